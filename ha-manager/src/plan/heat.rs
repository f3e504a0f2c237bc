//! Nodes that overheat. VMs that can move while they run leave one, as long as another node is better off: a
//! machine that reaches its critical limit switches itself off, with all that runs there. That goes for VMs
//! without HA, too: they would be down until it is back.
//!
//! Never: stops a VM for it, or moves one where nothing should go either.

use proto_types::Name;

use super::moves::Move;
use super::{Cause, Planner};
use crate::state::{Heat, Mobility, NodeView, VmView};

impl<'a> Planner<'a> {
    /// The move of a running VM whose node overheats, if it is due.
    pub(super) fn leaves_heat(
        &mut self,
        name: &'a Name,
        vm: &'a VmView,
        view: &NodeView,
    ) -> Option<Move<'a>> {
        let observations = self.placer.observations;
        let heat = observations.hot.get(&vm.placement.owner)?;
        // Those that must be with it follow it, stopped for that if need be.
        let stopped = |name: &Name| {
            let mate = self.state().vms.get(name);
            mate.is_some_and(|vm| vm.places().at.is_some() && vm.mobility != Mobility::Live)
        };
        let together = self.state().rules.moved_with(name);
        if heat.cools || self.lost.all_hot || together.iter().any(stopped) {
            return None;
        }
        let why = format!("{} overheats ({heat})", view.record.name);
        if self.now.boottime_ms.saturating_sub(heat.since_ms) < self.policy.outage_hold_ms {
            self.wait(name, format!("{why}: the VM will be moved if this persists"));
            return None;
        }
        Some(Move { name, vm, cause: Cause::Heat, why, to: None })
    }
}

/// What an operator should know of it. `all`: there is no cooler node.
pub(super) fn degraded(node: &Name, heat: &Heat, all: bool) -> String {
    let (is, follows) = match (heat.cools, all) {
        (true, _) => ("is cooling down after overheating", "No VMs return to it yet"),
        (false, true) => ("overheats", "All nodes are overheating, so no VM is moved"),
        (false, false) => (
            "overheats",
            "VMs that can migrate live are moved away, and it receives only VMs that no other \
             node can take",
        ),
    };
    format!("{node} {is}: {heat}. {follows}. Check its fans, filters and airflow")
}
