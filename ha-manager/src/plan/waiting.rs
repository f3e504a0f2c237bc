//! Starts that wait at their owner.

use proto_types::Name;

use super::{Action, Planner, because, vm_ref};
use crate::detector::NodeState;
use crate::state::VmView;

impl<'a> Planner<'a> {
    /// Takes an HA VM back from an owner that cannot run it, to be placed like any other that is down.
    pub(super) fn plan_waiting(&mut self, name: &'a Name, vm: &'a VmView) {
        let owner = vm.placement.owner;
        let Some(view) = self.state().nodes.get(&owner) else { return };
        let reachable =
            matches!(self.node_state(owner), NodeState::Online | NodeState::Maintenance);
        if !(vm.placement.waits_for().is_some() && vm.wanted() && reachable) {
            return;
        }
        let obstacle = match self.placer.check_node(vm, view, owner, true) {
            Err(denied) => Some(denied.to_string()),
            Ok(()) if self.state().rules.is_eligible(name, owner) => None,
            Ok(()) => Some("the node has no current copy of the VM's disks".to_owned()),
        };
        if let Some(obstacle) = obstacle {
            let reason = format!("start on {} abandoned: {obstacle}", view.record.name);
            self.act(name, because(reason.clone()), Action::Stop { vm: vm_ref(name, vm), reason });
        }
    }
}
