//! Starts that wait at their owner.

use proto::Name;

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
        if let Err(denied) = self.placer.check_node(vm, view, owner, true) {
            let reason = format!("start on {} abandoned: {denied}", view.record.name);
            self.act(name, because(reason.clone()), Action::Stop { vm: vm_ref(name, vm), reason });
        }
    }
}
