//! What the checks need of a node that belongs to a cluster. Entry points build it from the node.

use proto::{Name, NodeId};
use tokio::sync::watch;

use crate::node::Node;
use crate::peers::Peers;
use crate::store::Store;
use crate::supervisor::Supervisor;

/// The handles for checking this node.
#[derive(Debug)]
pub struct LocalNode {
    pub(super) id: NodeId,
    pub(super) name: Name,
    /// The identity of its watchdog; empty if it has none.
    pub(super) watchdog: watch::Receiver<String>,
    pub(super) store: Store,
    pub(super) supervisor: Supervisor,
    pub(super) peers: Peers,
    pub(super) links: Vec<proto::v1::NodeLink>,
    pub(super) timing: ha_manager::Timing,
    pub(super) missing_reserve_bytes: u64,
}

impl LocalNode {
    pub fn of(node: &Node) -> Self {
        Self {
            id: node.id,
            name: node.name(),
            watchdog: node.watchdog.clone(),
            store: node.store.clone(),
            supervisor: node.supervisor.clone(),
            peers: node.peers(),
            links: node.health.links.borrow().clone(),
            timing: node.lease.timing(),
            missing_reserve_bytes: node.missing_reserve_bytes(),
        }
    }
}
