//! What the decisions must allow for because a document or record cannot be read.

use std::collections::{BTreeMap, BTreeSet};

use proto_types::{Name, NodeId};

/// The VMs and nodes whose configuration cannot be read. See [`crate::Rules::with_unreadable`].
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Unreadable {
    /// VMs whose document, pool, network or rule is unreadable. They are fenced with their node like
    /// any other, but no node takes them.
    pub held_vms: BTreeSet<Name>,
    /// VMs whose placement is unreadable, each with its owner if that much is known. They are not in
    /// [`crate::ClusterState::vms`], so no plan changes them, but they may be running.
    pub placements: BTreeMap<Name, Option<NodeId>>,
    /// Nodes whose record is unreadable. They take no VMs.
    pub nodes: BTreeSet<NodeId>,
}

impl Unreadable {
    pub(crate) fn holds(&self, vm: &Name) -> bool {
        self.held_vms.contains(vm)
    }

    /// Whether this VM has an unreadable placement and may run on the node.
    pub(crate) fn may_run(&self, vm: &Name, node: NodeId) -> bool {
        self.placements.get(vm).is_some_and(|owner| owner.is_none_or(|owner| owner == node))
    }

    /// Whether any VM with an unreadable placement may run on the node.
    pub(crate) fn may_run_any(&self, node: NodeId) -> bool {
        self.placements.keys().any(|vm| self.may_run(vm, node))
    }
}
