//! The handles that document writes take. Entry points build them from the node.

use std::sync::Arc;

use ha_manager::Timing;
use proto::NodeId;

use crate::config::Config;
use crate::ha::Leader;
use crate::node::Node;
use crate::peers::Peers;
use crate::reconcile::Reconciler;
use crate::store::Store;
use crate::supervisor::Supervisor;
use crate::task::vm_lock::Jobs;

/// Writes documents, for the API, the VM operations and the mounted directory. Cheap to clone.
#[derive(Debug, Clone)]
pub struct Documents {
    /// This node.
    pub(super) node_id: NodeId,
    pub(super) timing: Timing,
    pub(super) config: Arc<Config>,
    pub(super) store: Store,
    pub(super) peers: Peers,
    pub(super) leader: Leader,
    /// Applies a changed document to its running VM.
    pub(super) hot_plug: HotPlug,
}

impl Documents {
    /// Writes documents through this member.
    #[must_use]
    pub fn new(node: Arc<Node>) -> Self {
        Self::of(&node)
    }

    pub fn of(node: &Arc<Node>) -> Self {
        Self {
            node_id: node.id,
            timing: node.lease.timing(),
            config: node.config.clone(),
            store: node.store.clone(),
            peers: node.peers(),
            leader: node.leader.clone(),
            hot_plug: HotPlug::of(node),
        }
    }
}

/// The handles for changing a running VM. Cheap to clone.
#[derive(Debug, Clone)]
pub struct HotPlug {
    /// This node.
    pub(super) node_id: NodeId,
    pub(super) store: Store,
    pub(super) supervisor: Supervisor,
    pub(super) peers: Peers,
    pub(super) jobs: Jobs,
    pub(super) reconciler: Reconciler,
}

impl HotPlug {
    pub fn of(node: &Arc<Node>) -> Self {
        Self {
            node_id: node.id,
            store: node.store.clone(),
            supervisor: node.supervisor.clone(),
            peers: node.peers(),
            jobs: node.jobs.clone(),
            reconciler: Reconciler::of(node),
        }
    }
}
