//! The handles that operations on physical disks take.

use std::sync::Arc;

use proto::{NodeId, v1};
use tokio::sync::watch;

use crate::config::Config;
use crate::documents::Documents;
use crate::node::Node;
use crate::peers::Peers;
use crate::store::Store;

/// Lists the nodes' disks, and creates pools on them.
#[derive(Debug)]
pub struct NodeDisks {
    /// This node.
    pub(super) node_id: NodeId,
    pub(super) config: Arc<Config>,
    pub(super) store: Store,
    pub(super) peers: Peers,
    pub(super) documents: Documents,
    /// This node's disks with their last SMART status.
    pub(super) monitored: watch::Receiver<Vec<v1::NodeDisk>>,
}

impl NodeDisks {
    pub fn of(node: &Arc<Node>) -> Self {
        Self {
            node_id: node.id,
            config: node.config.clone(),
            store: node.store.clone(),
            peers: node.peers(),
            documents: Documents::of(node),
            monitored: node.health.disks.subscribe(),
        }
    }
}
