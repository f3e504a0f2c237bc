//! Which node recovers an operation. Pure.

use std::collections::BTreeSet;

use proto::NodeId;

use super::record::Record;

/// The cluster as a recovery sees it.
#[derive(Debug)]
pub(super) struct Nodes {
    pub(super) cluster: String,
    pub(super) members: BTreeSet<NodeId>,
    /// The members that are neither fenced nor witnesses.
    pub(super) live: BTreeSet<NodeId>,
}

/// Why no node works on an operation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Wait {
    /// The record may be older than the pools' content.
    Restored,
    /// The lost executor may still write to the VM's disks.
    MayWrite,
    /// Only the node where it began can do the rest.
    Node,
}

/// The node that executes an operation from now on. `owner` owns its VM.
pub(super) fn executor(
    record: &Record,
    nodes: &Nodes,
    owner: Option<NodeId>,
) -> Result<NodeId, Wait> {
    if record.cluster != nodes.cluster {
        return Err(Wait::Restored);
    }
    if nodes.live.contains(&record.executor) {
        return Ok(record.executor);
    }
    if record.changes_in_place() && !record.recovery.off.contains(&record.executor) {
        return Err(Wait::MayWrite);
    }
    if nodes.live.contains(&record.node) {
        return Ok(record.node);
    }
    if record.recovery.awaits_node {
        return Err(Wait::Node);
    }
    let any = nodes.live.first().copied().filter(|_| !record.changes_in_place());
    owner.filter(|owner| nodes.live.contains(owner)).or(any).ok_or(Wait::Node)
}
