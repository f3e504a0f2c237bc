//! What a drain would do to each running VM of a node, before the node is drained.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use proto_types::{Name, NodeId};

use crate::drain::copy_target;
use crate::placement::{Placer, Wanted};
use crate::{ClusterState, Mobility, Observations, Policy, VmView};

/// What a drain does to a running VM.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum DrainEffect {
    /// It leaves while it runs.
    Migrates,
    /// HA stops it and starts it on another node, for this reason.
    Restarts(String),
    /// It keeps running on the drained node, for this reason.
    Stays(String),
}

/// The effect on each VM that runs on `node`. VMs of higher priority get the free memory first.
#[must_use]
pub fn forecast_drain(
    state: &ClusterState,
    observations: &Observations,
    policy: &Policy,
    node: NodeId,
) -> BTreeMap<Name, DrainEffect> {
    let mut state = state.clone();
    if let Some(view) = state.nodes.get_mut(&node) {
        view.record.maintenance = true;
    }
    let mut running: Vec<_> =
        state.vms.iter().filter(|(_, vm)| vm.places().at == Some(node)).collect();
    running.sort_by_key(|(_, vm)| Reverse(vm.wishes.priority));
    let mut placer = Placer::new(&state, observations, policy);
    running.into_iter().map(|(name, vm)| (name.clone(), effect(&mut placer, name, vm))).collect()
}

fn effect(placer: &mut Placer<'_>, name: &Name, vm: &VmView) -> DrainEffect {
    const COLD: &str = "it cannot migrate live";
    if vm.places().to.is_some() {
        return DrainEffect::Migrates;
    }
    if !vm.can_leave() {
        let cause = match vm.mobility {
            Mobility::Bound => "it has files in a local pool",
            Mobility::Cold => COLD,
            Mobility::Live => "HA ignores it",
        };
        return DrainEffect::Stays(cause.to_owned());
    }
    let (state, wanted) = (placer.state, Wanted::fleeing(name, vm));
    let to = match placer.choose(wanted) {
        Ok(choice) => choice.node,
        Err(mut no_place) => {
            let nodes: BTreeSet<NodeId> = state.nodes.keys().copied().collect();
            let Some(to) = copy_target(state, placer.observations, placer.policy, name, &nodes)
            else {
                no_place.0.retain(|_, denied| *denied != crate::Denied::AlreadyThere);
                return DrainEffect::Stays(no_place.to_string());
            };
            to
        }
    };
    let takes = placer.takes(name, vm);
    placer.load.take(to, takes);
    placer.load.place(name, |places| places.to = Some(to));
    if vm.mobility == Mobility::Cold {
        DrainEffect::Restarts(COLD.to_owned())
    } else if state.nodes.get(&to).is_some_and(|view| placer.changes_cpu(wanted, (to, view))) {
        DrainEffect::Restarts("no other node can provide its CPU".to_owned())
    } else {
        DrainEffect::Migrates
    }
}
