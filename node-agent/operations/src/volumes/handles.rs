//! The handles that operations on pools and replicated disks take.

use ha_manager::Timing;

use crate::node::Node;
use crate::peers::Peers;
use crate::store::Store;
use crate::task::TaskStore;

/// Cheap to clone.
#[derive(Debug, Clone)]
pub struct Replication {
    pub(super) timing: Timing,
    pub(super) store: Store,
    pub(super) peers: Peers,
    pub(super) tasks: TaskStore,
}

impl Replication {
    pub fn of(node: &Node) -> Self {
        Self::new(node.lease.timing(), &node.store, &node.peers(), &node.tasks)
    }

    /// For another operation, from its own handles.
    pub fn new(timing: Timing, store: &Store, peers: &Peers, tasks: &TaskStore) -> Self {
        Self { timing, store: store.clone(), peers: peers.clone(), tasks: tasks.clone() }
    }
}
