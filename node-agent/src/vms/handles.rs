//! The handles that VM operations take. Entry points build them from the node.

use std::sync::Arc;

use ha_manager::Timing;
use proto::record::Placement;
use proto::{Name, NodeId};

use crate::config::Config;
use crate::failure::Failure;
use crate::ha::Leader;
use crate::lease::Lease;
use crate::node::Node;
use crate::peers::Peers;
use crate::reconcile::departure::Departure;
use crate::reconcile::{self, LaunchError, ha_binding};
use crate::store::{Board, Store};
use crate::supervisor::{Launch, Supervisor};
use crate::task::vm_lock::Jobs;
use crate::task::{Shutdowns, TaskStore};
use crate::volumes::Replication;

/// The handles that VM operations use. Cheap to clone.
#[derive(Debug, Clone)]
pub(crate) struct Vms {
    /// This node.
    pub(super) node_id: NodeId,
    pub(super) timing: Timing,
    pub(super) store: Store,
    pub(super) board: Board,
    pub(super) supervisor: Supervisor,
    pub(super) tasks: TaskStore,
    pub(super) peers: Peers,
    pub(super) leader: Leader,
    pub(super) lease: Lease,
    /// Held while a VM's process or placement is changed.
    pub(super) jobs: Jobs,
    /// Held while a VM's disks are copied or restored.
    pub(super) copies: Jobs,
    pub(super) shutdowns: Shutdowns,
}

impl Vms {
    pub(crate) fn of(node: &Node) -> Self {
        Self {
            node_id: node.id,
            timing: node.lease.timing(),
            store: node.store.clone(),
            board: node.board.clone(),
            supervisor: node.supervisor.clone(),
            tasks: node.tasks.clone(),
            peers: node.peers(),
            leader: node.leader.clone(),
            lease: node.lease.clone(),
            jobs: node.jobs.clone(),
            copies: node.copies.clone(),
            shutdowns: node.shutdowns.clone(),
        }
    }

    pub(super) fn replication(&self) -> Replication {
        Replication::new(self.timing, &self.store, &self.peers, &self.tasks)
    }
}

/// The handles for changing a running VM. Cheap to clone.
#[derive(Debug, Clone)]
pub(crate) struct HotPlug {
    /// This node.
    pub(super) node_id: NodeId,
    pub(super) store: Store,
    pub(super) supervisor: Supervisor,
    pub(super) peers: Peers,
    pub(super) jobs: Jobs,
    pub(super) reconciler: Reconciler,
}

impl HotPlug {
    pub(crate) fn of(node: &Arc<Node>) -> Self {
        Self {
            node_id: node.id,
            store: node.store.clone(),
            supervisor: node.supervisor.clone(),
            peers: node.peers(),
            jobs: node.jobs.clone(),
            reconciler: Reconciler(node.clone()),
        }
    }
}

/// The handles for receiving a VM by live migration.
#[derive(Debug)]
pub(crate) struct MigrationTarget {
    /// This node.
    pub(super) node_id: NodeId,
    pub(super) config: Arc<Config>,
    pub(super) store: Store,
    pub(super) supervisor: Supervisor,
    pub(super) peers: Peers,
    pub(super) lease: Lease,
    pub(super) jobs: Jobs,
    pub(super) departure: Departure,
    pub(super) reconciler: Reconciler,
}

impl MigrationTarget {
    pub(crate) fn of(node: &Arc<Node>) -> Self {
        Self {
            node_id: node.id,
            config: node.config.clone(),
            store: node.store.clone(),
            supervisor: node.supervisor.clone(),
            peers: node.peers(),
            lease: node.lease.clone(),
            jobs: node.jobs.clone(),
            departure: node.absence.clone(),
            reconciler: Reconciler(node.clone()),
        }
    }
}

/// The steps of the reconciler that operations also run. The control loops share the node, so this
/// holds it, but exposes only these calls.
#[derive(Debug, Clone)]
pub(super) struct Reconciler(Arc<Node>);

impl Reconciler {
    /// Checks that this node may run such a VM at all.
    pub(super) async fn may_run(&self, placement: &Placement) -> Result<(), LaunchError> {
        reconcile::may_run(&self.0, placement).await
    }

    /// Resolves the VM's document to this node's files and bridges.
    pub(super) async fn make_launch(
        &self,
        vm: &Name,
        placement: &Placement,
    ) -> Result<Launch, LaunchError> {
        reconcile::make_launch(&self.0, vm, placement).await
    }

    /// Enforces the node lease on the VM's process. The caller holds the VM's job.
    pub(super) async fn enforce_lease(&self, vm: &Name) -> Result<(), Failure> {
        ha_binding::begin(&self.0, vm).await.map_err(Failure::from)
    }

    /// Stops enforcing the lease, unless the placement says HA. The caller holds the VM's job.
    pub(super) async fn release_lease(&self, vm: &Name) -> Result<(), Failure> {
        ha_binding::end(&self.0, vm).await.map_err(Failure::from)
    }

    /// Wakes the cleanup of migrated disks.
    pub(super) fn wake_disk_cleanup(&self) {
        self.0.transit.notify_one();
    }
}
