//! Entry points build the handles of firewall operations from the node.

use std::sync::Arc;

use super::Firewalls;
use crate::documents::Documents;
use crate::node::Node;

impl Firewalls {
    pub fn of(node: &Arc<Node>) -> Self {
        Self {
            node_id: node.id,
            store: node.store.clone(),
            peers: node.peers(),
            documents: Documents::of(node),
            networks: node.supervisor.networks().clone(),
        }
    }
}
