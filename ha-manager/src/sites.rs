//! What a plan knows of each node, worked out once: it is asked for each VM.

use proto_types::NodeId;

use crate::detector::NodeState;
use crate::state::{ClusterState, NodeView, Observations};

/// A value for each member, in the order of [`ClusterState::nodes`].
#[derive(Debug, Clone)]
pub(crate) struct PerNode<T> {
    nodes: Vec<NodeId>,
    values: Vec<T>,
}

impl<T> Default for PerNode<T> {
    fn default() -> Self {
        Self { nodes: Vec::new(), values: Vec::new() }
    }
}

impl<T> PerNode<T> {
    pub(crate) fn new(state: &ClusterState, value: impl Fn(NodeId, &NodeView) -> T) -> Self {
        let values = state.nodes.iter().map(|(node, view)| value(*node, view)).collect();
        Self { nodes: state.nodes.keys().copied().collect(), values }
    }

    /// `None`: it is no member.
    pub(crate) fn get(&self, node: NodeId) -> Option<&T> {
        self.values.get(self.index(node)?)
    }

    pub(crate) fn get_mut(&mut self, node: NodeId) -> Option<&mut T> {
        let index = self.index(node)?;
        self.values.get_mut(index)
    }

    /// Ids are given one after the other: as long as no node has left, they say the place, and none is behind it.
    fn index(&self, node: NodeId) -> Option<usize> {
        let offset = node.0.checked_sub(self.nodes.first()?.0)?;
        let last = usize::try_from(offset).unwrap_or(usize::MAX).min(self.nodes.len() - 1);
        if self.nodes[last] == node {
            return Some(last);
        }
        self.nodes[..last].binary_search(&node).ok()
    }
}

#[derive(Debug, Clone, Copy)]
struct Site {
    state: NodeState,
    calm: bool,
}

/// The members, as all VMs see them.
#[derive(Debug, Clone)]
pub(crate) struct Sites(PerNode<Site>);

impl Sites {
    pub(crate) fn of(state: &ClusterState, observations: &Observations) -> Self {
        Self(PerNode::new(state, |node, view| {
            let node_state = state.node_state(observations, node);
            let calm = node_state == NodeState::Online
                && view.record.absence.is_none()
                && !view.record.maintenance
                && !view.record.witness
                && view.runs_ha()
                && !observations.pools_lost.contains_key(&node)
                && !observations.uplinks_down.contains_key(&node)
                && !observations.hot.contains_key(&node);
            Site { state: node_state, calm }
        }))
    }

    pub(crate) fn state(&self, node: NodeId) -> NodeState {
        self.0.get(node).map_or(NodeState::Gone, |site| site.state)
    }

    /// No VM leaves it but for a rule, its home, its disks, or the load.
    pub(crate) fn is_calm(&self, node: NodeId) -> bool {
        self.0.get(node).is_some_and(|site| site.calm)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_is_found_also_where_others_have_left() {
        let nodes = [3, 4, 7, 8, 20].map(NodeId).to_vec();
        let members = PerNode { values: nodes.iter().map(|node| node.0).collect(), nodes };
        for id in 0..30 {
            let is_member = members.nodes.contains(&NodeId(id));
            assert_eq!(members.get(NodeId(id)).copied(), is_member.then_some(id), "{id}");
        }
        assert_eq!(PerNode::<u64>::default().get(NodeId(1)), None);
    }
}
