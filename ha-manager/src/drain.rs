//! Where a drain moves the second copy of a VM's replicated disks, if the VM cannot leave otherwise.
//! The plan moves the VM itself, once that copy is current.

use std::collections::BTreeSet;
use std::sync::Arc;

use proto_types::record::{Phase, Requested};
use proto_types::{Name, NodeId};

use crate::placement::{Placer, Wanted};
use crate::{ClusterState, Denied, Observations, Policy, Rules};

/// The best of the `usable` nodes for a VM on a drained node, and for the VMs that must run with it.
///
/// `None` if copying would not help, or may not be needed: a node that has the copies can take the
/// VM once they are in sync, or its state is not known yet.
#[must_use]
pub fn copy_target(
    state: &ClusterState,
    observations: &Observations,
    policy: &Policy,
    name: &Name,
    usable: &BTreeSet<NodeId>,
) -> Option<NodeId> {
    let (vm, holders) = (state.vms.get(name)?, state.rules.copies(name)?);
    let placement = &vm.placement;
    let wanted = match placement.phase {
        Phase::Started if vm.can_leave() => Wanted::fleeing(name, vm),
        Phase::Stopped | Phase::Error => Wanted::moving(name, vm),
        _ => return None,
    };
    let is_drained = state.nodes.get(&placement.owner)?.record.maintenance;
    if !is_drained || placement.requested == Requested::Ignored || placement.lock.is_some() {
        return None;
    }
    // As if all replicated disks of the bundle had current copies on `nodes`.
    let choose = |nodes: &BTreeSet<NodeId>| {
        let rules = &state.rules;
        let eligible = rules.bundle(name).iter().chain([name]).filter_map(|vm| {
            let nodes = rules.copies(vm).map(|_| nodes).or(rules.eligible_nodes(vm))?;
            Some((vm.clone(), nodes.clone()))
        });
        let rules = Arc::new(Rules::clone(rules).with_eligible_nodes(eligible.collect()));
        let state = ClusterState { rules, ..state.clone() };
        Placer::new(&state, observations, policy).choose(wanted)
    };
    if choose(holders).err()?.0.values().any(|denied| *denied == Denied::Unknown) {
        return None;
    }
    choose(usable).ok().map(|choice| choice.node)
}
