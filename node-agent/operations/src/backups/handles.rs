//! The handles that backup operations take. Entry points build them from the node.

use std::sync::Arc;

use proto::NodeId;

use super::jobs::BackupJobs;
use crate::config::Config;
use crate::documents::Documents;
use crate::images::Images;
use crate::node::Node;
use crate::operation::Operations;
use crate::peers::Peers;
use crate::store::{Board, Store};
use crate::supervisor::Supervisor;
use crate::task::TaskStore;
use crate::vms::Vms;

/// The handles that backup operations use. Cheap to clone.
#[derive(Debug, Clone)]
pub struct Backups {
    /// This node.
    pub(super) node_id: NodeId,
    pub(super) config: Arc<Config>,
    pub(super) store: Store,
    pub(super) tasks: TaskStore,
    pub(super) operations: Operations,
    pub(super) peers: Peers,
    pub(super) vms: Vms,
    pub(super) documents: Documents,
}

impl Backups {
    pub fn of(node: &Arc<Node>) -> Self {
        Self {
            node_id: node.id,
            config: node.config.clone(),
            store: node.store.clone(),
            tasks: node.tasks.clone(),
            operations: node.operations.clone(),
            peers: node.peers(),
            vms: Vms::of(node),
            documents: Documents::of(node),
        }
    }
}

/// The handles of restores and verifications. Cheap to clone.
#[derive(Debug, Clone)]
pub struct Restores {
    pub(super) backups: Backups,
    pub(super) board: Board,
    pub(super) images: Images,
    pub(super) supervisor: Supervisor,
}

impl Restores {
    pub fn of(node: &Arc<Node>) -> Self {
        Self {
            backups: Backups::of(node),
            board: node.board.clone(),
            images: Images::of(node),
            supervisor: node.supervisor.clone(),
        }
    }
}

impl BackupJobs {
    pub fn of(node: &Arc<Node>) -> Self {
        Self { backups: Backups::of(node), restores: Restores::of(node) }
    }
}
