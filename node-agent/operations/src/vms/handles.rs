//! The handles that VM operations take. Entry points build them from the node.

use std::sync::Arc;

use ha_manager::Timing;
use proto::{Name, NodeId};

use crate::config::Config;
use crate::ha::Leader;
use crate::lease::Lease;
use crate::node::Node;
use crate::node::departure::Departure;
use crate::node::ended::EndedVms;
use crate::operation::Operations;
use crate::peers::Peers;
use crate::reconcile::Reconciler;
use crate::store::{Board, Store};
use crate::supervisor::Supervisor;
use crate::task::vm_lock::Jobs;
use crate::task::{Shutdowns, TaskStore};
use crate::volumes::Replication;

/// The handles that VM operations use. Cheap to clone.
#[derive(Debug, Clone)]
pub struct Vms {
    /// This node.
    pub(super) node_id: NodeId,
    pub(super) timing: Timing,
    pub(super) store: Store,
    pub(super) board: Board,
    pub(super) supervisor: Supervisor,
    pub(super) tasks: TaskStore,
    pub(super) operations: Operations,
    pub(super) peers: Peers,
    pub(super) leader: Leader,
    pub(super) lease: Lease,
    pub(super) ended: EndedVms,
    /// Held while a VM's process or placement is changed.
    pub(super) jobs: Jobs,
    /// Held while a VM's disks are copied or restored.
    pub(super) copies: Jobs,
    pub(super) shutdowns: Shutdowns,
}

impl Vms {
    pub fn of(node: &Node) -> Self {
        Self {
            node_id: node.id,
            timing: node.lease.timing(),
            store: node.store.clone(),
            board: node.board.clone(),
            supervisor: node.supervisor.clone(),
            tasks: node.tasks.clone(),
            operations: node.operations.clone(),
            peers: node.peers(),
            leader: node.leader.clone(),
            lease: node.lease.clone(),
            ended: node.health.ended_vms.clone(),
            jobs: node.jobs.clone(),
            copies: node.copies.clone(),
            shutdowns: node.shutdowns.clone(),
        }
    }

    /// Tells later whether this node lacks a lease or, for a running HA VM, has lacked one since now.
    pub(crate) fn watch_lease(&self, vm: &Name) -> impl Fn() -> bool + use<> {
        let (lease, changes) = (self.lease.clone(), self.lease.subscribe());
        let was_isolated = self.supervisor.is_isolated(vm);
        let is_ha = self.supervisor.get(vm).is_some_and(|process| process.ha);
        move || {
            was_isolated || !lease.may_start() || (is_ha && changes.has_changed().unwrap_or(false))
        }
    }

    pub(super) fn replication(&self) -> Replication {
        Replication::new(self.timing, &self.store, &self.peers, &self.tasks)
    }
}

/// The handles for receiving a VM by live migration.
#[derive(Debug)]
pub struct MigrationTarget {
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
    pub fn of(node: &Arc<Node>) -> Self {
        Self {
            node_id: node.id,
            config: node.config.clone(),
            store: node.store.clone(),
            supervisor: node.supervisor.clone(),
            peers: node.peers(),
            lease: node.lease.clone(),
            jobs: node.jobs.clone(),
            departure: node.absence.clone(),
            reconciler: Reconciler::of(node),
        }
    }
}
