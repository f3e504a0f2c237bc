//! What the loss of nodes would mean, and whether the cluster can bear it: by the plan itself.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use proto_types::record::{Phase, Placement, Requested};
use proto_types::{Name, NodeId, Revision};

use crate::detector::{NodeState, Verdict};
use crate::owner::forget_failures;
use crate::plan::{Action, plan};
use crate::policy::Policy;
use crate::state::{ClusterState, NodeView, Now, Observations};

/// Most sets of nodes that [`shortfall`] looks at, the most loaded nodes first.
const SETS_MAX: usize = 256;

/// Most VMs that are looked at for that, each time that a set is: it is asked for where heartbeats are
/// answered as well.
const WORK_MAX: usize = 500_000;

/// What becomes of the VMs of nodes that are lost at once.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Loss {
    /// HA VMs that start elsewhere.
    pub restart: Vec<Name>,
    /// HA VMs that no other node can take.
    pub unplaceable: Vec<Name>,
    /// VMs without HA, or that HA leaves alone: they go down with their node.
    pub wait: Vec<Name>,
}

/// What the loss of these nodes would mean, after their fencing, by the plan that would be made then.
#[must_use]
pub fn loss(
    state: &ClusterState,
    observations: &Observations,
    policy: &Policy,
    nodes: &BTreeSet<NodeId>,
) -> Loss {
    let (mut state, mut observations) = (state.clone(), observations.clone());
    for node in nodes {
        if let Some(view) = state.nodes.get_mut(node) {
            view.fenced = Some(Revision(1));
        }
        observations.verdicts.insert(*node, Verdict::Dead { age_ms: 0 });
    }
    let mut down = BTreeSet::new();
    let mut wait = Vec::new();
    for (name, vm) in &mut state.vms {
        if !nodes.contains(&vm.placement.owner) || !runs(&vm.placement) {
            continue;
        }
        if vm.wanted() {
            vm.placement.phase = Phase::Recovering;
            forget_failures(&mut vm.placement);
            down.insert(name.clone());
        } else if !vm.managed() {
            wait.push(name.clone());
        }
    }
    for vm in state.vms.values_mut() {
        // What is being started runs and answers in the end: nothing waits for it or for time.
        if vm.placement.phase == Phase::Starting && !nodes.contains(&vm.placement.owner) {
            vm.placement.phase = Phase::Started;
        }
        vm.placement.unready = false;
        forget_failures(&mut vm.placement);
    }
    // In the end, not at once.
    let policy = Policy { parallel_starts: usize::MAX, node_starts: usize::MAX, ..*policy };
    let mut restart = Vec::new();
    // Those that are started after others come in later rounds: when these run, or have no place.
    let mut goes_on = true;
    while goes_on {
        goes_on = false;
        for action in plan(&state, &observations, &policy, Now::default()).actions {
            let (vm, phase, owner) = match action {
                Action::Start { vm, to, .. } => (vm, Phase::Started, Some(to)),
                Action::MarkUnplaceable { vm, .. } => (vm, Phase::Unplaceable, None),
                _ => continue,
            };
            let Some(view) = state.vms.get_mut(&vm.name) else { continue };
            goes_on |= view.placement.phase != phase;
            view.placement.phase = phase;
            if let Some(owner) = owner {
                view.placement.owner = owner;
                restart.extend(down.contains(&vm.name).then_some(vm.name));
            }
        }
    }
    let restarted: BTreeSet<&Name> = restart.iter().collect();
    let unplaceable = down.iter().filter(|name| !restarted.contains(name)).cloned().collect();
    Loss { unplaceable, restart, wait }
}

/// Nodes whose loss at once leaves HA VMs without a place, and these VMs; `None`: any so many nodes
/// may be lost. Looks at no more than [`SETS_MAX`] sets, those of the nodes with the most memory in use
/// first.
///
/// A copy of a replicated disk counts while it is still synchronizing: its node needs the room soon.
#[must_use]
pub fn shortfall(
    state: &ClusterState,
    observations: &Observations,
    policy: &Policy,
    failures: usize,
) -> Option<(Vec<NodeId>, Vec<Name>)> {
    let synchronized = state.rules.synchronized();
    let synchronized =
        synchronized.map(|rules| ClusterState { rules: Arc::new(rules), ..state.clone() });
    let state = synchronized.as_ref().unwrap_or(state);
    let mut owned: BTreeMap<NodeId, u64> = BTreeMap::new();
    for vm in state.vms.values().filter(|vm| vm.wanted()) {
        let bytes = owned.entry(vm.placement.owner).or_default();
        *bytes = bytes.saturating_add(vm.placement.memory_bytes);
    }
    let bytes = |node: &NodeId| owned.get(node).copied().unwrap_or_default();
    let counts = |(node, view): &(&NodeId, &NodeView)| {
        // An empty node takes nothing away alone, but the room for what another loses.
        let matters = bytes(node) > 0 || failures > 1;
        state.node_state(observations, **node) == NodeState::Online
            && !view.record.witness
            && matters
    };
    let mut nodes: Vec<NodeId> = state.nodes.iter().filter(counts).map(|(node, _)| *node).collect();
    nodes.sort_by_key(|node| (Reverse(bytes(node)), *node));
    let size = failures.min(nodes.len());
    if size == 0 {
        return None;
    }
    let mut chosen: Vec<usize> = (0..size).collect();
    let sets = (WORK_MAX / state.vms.len().max(1)).clamp(1, SETS_MAX);
    for _ in 0..sets {
        let lost: BTreeSet<NodeId> =
            chosen.iter().filter_map(|at| nodes.get(*at)).copied().collect();
        let mut left = loss(state, observations, policy, &lost).unplaceable;
        // No capacity would help these, and they must not get other starts refused.
        left.retain(|name| {
            !state.rules.unreadable.holds(name) && !lacks_second_copy(state, observations, name)
        });
        if !left.is_empty() {
            return Some((lost.into_iter().collect(), left));
        }
        // The next set in lexicographic order.
        let last = |at: usize| nodes.len() - size + at;
        let moved = (0..size).rev().find(|at| chosen[*at] < last(*at))?;
        chosen[moved] += 1;
        for at in moved + 1..size {
            chosen[at] = chosen[at - 1] + 1;
        }
    }
    None
}

/// Whether fewer than two online nodes have copies of the VM's replicated disks.
fn lacks_second_copy(state: &ClusterState, observations: &Observations, name: &Name) -> bool {
    let is_online = |node: &&NodeId| state.node_state(observations, **node) == NodeState::Online;
    state.rules.copies(name).is_some_and(|nodes| nodes.iter().filter(is_online).count() < 2)
}

/// What [`shortfall`] found, in words.
#[must_use]
pub fn in_words(state: &ClusterState, lost: &[NodeId], left: &[Name]) -> String {
    let lost: Vec<String> = lost.iter().map(|node| state.node_name(*node)).collect();
    let left: Vec<&str> = left.iter().map(Name::as_str).collect();
    format!("the loss of {} would leave no place for {}", lost.join(" and "), left.join(", "))
}

fn runs(placement: &Placement) -> bool {
    match placement.phase {
        Phase::Starting | Phase::Started | Phase::Migrating { .. } | Phase::Relocating { .. } => {
            true
        }
        Phase::Stopping => placement.requested == Requested::Started,
        Phase::Stopped | Phase::Recovering | Phase::Error | Phase::Unplaceable | Phase::Frozen => {
            false
        }
    }
}
