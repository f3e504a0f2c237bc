//! What is wrong with more than one node: storage pools and networks that no node has which takes VMs, pools
//! that fail on several, and heat everywhere. Whoever would leave for it is no better off elsewhere: that is
//! seen once, not for each VM on each node.

use std::collections::{BTreeMap, BTreeSet};

use proto_types::{Name, NodeId};

use crate::detector::NodeState;
use crate::state::{ClusterState, Observations, Outages, VmView};

#[derive(Debug, Default)]
pub(super) struct Lost<'a> {
    pools: BTreeSet<&'a Name>,
    networks: BTreeSet<&'a Name>,
    /// Pools that answer, and fail VMs of several nodes.
    failing: BTreeSet<&'a Name>,
    /// All nodes overheat.
    pub(super) all_hot: bool,
}

impl<'a> Lost<'a> {
    pub(super) fn everywhere(state: &ClusterState, observations: &'a Observations) -> Self {
        let takes_vms = |node: &NodeId| {
            let witness = state.nodes.get(node).is_some_and(|view| view.record.witness);
            state.node_state(observations, *node) == NodeState::Online && !witness
        };
        let nodes: Vec<NodeId> = state.nodes.keys().copied().filter(takes_vms).collect();
        Self {
            pools: on_all(&nodes, &observations.pools_lost),
            networks: on_all(&nodes, &observations.uplinks_down),
            failing: on_several(state, observations),
            all_hot: nodes.iter().all(|node| observations.hot.contains_key(node)),
        }
    }

    /// Whether the pool is to blame for a VM's failing disk, and not the VM's node.
    pub(super) fn fails_on_several(&self, pool: &Name) -> bool {
        self.failing.contains(pool)
    }

    /// A pool of the VM: it can neither start nor move.
    pub(super) fn pool_of<'v>(&self, vm: &'v VmView) -> Option<&'v Name> {
        vm.wishes.pools.iter().find(|pool| self.pools.contains(pool))
    }

    /// A network of the VM: it cannot move.
    pub(super) fn network_of<'v>(&self, vm: &'v VmView) -> Option<&'v Name> {
        vm.wishes.networks.iter().find(|network| self.networks.contains(network))
    }
}

/// Pools that fail VMs of more than one node. One that has left another node for it says nothing: its image may
/// be damaged.
fn on_several<'a>(state: &ClusterState, observations: &'a Observations) -> BTreeSet<&'a Name> {
    let mut first: BTreeMap<&Name, NodeId> = BTreeMap::new();
    let mut several = BTreeSet::new();
    for (name, fault) in observations.disk_faults.iter().filter(|(_, fault)| !fault.full) {
        let Some(placement) = state.vms.get(name).map(|vm| &vm.placement) else { continue };
        let owner = placement.owner;
        let stayed = placement.disks_failed.is_none_or(|failed| failed.node == owner);
        if stayed && *first.entry(&fault.pool).or_insert(owner) != owner {
            several.insert(&fault.pool);
        }
    }
    several
}

fn on_all<'a>(nodes: &[NodeId], lost: &'a BTreeMap<NodeId, Outages>) -> BTreeSet<&'a Name> {
    let of_first =
        nodes.first().and_then(|node| lost.get(node)).into_iter().flat_map(Outages::keys);
    let is_lost = |name: &&Name| {
        nodes.iter().all(|node| lost.get(node).is_some_and(|outages| outages.contains_key(*name)))
    };
    of_first.filter(is_lost).collect()
}
