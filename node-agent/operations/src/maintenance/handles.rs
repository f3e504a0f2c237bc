//! The handles that maintenance operations take. Entry points build them from the node.

use std::sync::Arc;
use std::time::Duration;

use ha_manager::Timing;
use proto::NodeId;
use proto::v1::{ClusterStatus, HaStatus, NodeCheck};
use tokio::sync::watch;

use super::{leader_transfer, termination};
use crate::access::Caller;
use crate::check::{self, LocalNode};
use crate::config::Config;
use crate::failure::Failure;
use crate::ha::Leader;
use crate::ha::status::{cluster_status, ha_status};
use crate::lease::Lease;
use crate::node::Node;
use crate::peers::Peers;
use crate::reconcile::departure::Departure;
use crate::store::{Board, Store};
use crate::supervisor::Supervisor;
use crate::task::TaskStore;
use crate::task::vm_lock::Jobs;

/// The handles for draining any node. Cheap to clone.
#[derive(Debug, Clone)]
pub struct Drain {
    pub(super) timing: Timing,
    pub(super) store: Store,
    pub(super) board: Board,
    pub(super) tasks: TaskStore,
    pub(super) peers: Peers,
    pub(super) leader: Leader,
}

impl Drain {
    pub fn of(node: &Node) -> Self {
        Self {
            timing: node.lease.timing(),
            store: node.store.clone(),
            board: node.board.clone(),
            tasks: node.tasks.clone(),
            peers: node.peers(),
            leader: node.leader.clone(),
        }
    }
}

/// The handles for shutting down this machine or its agent. Cheap to clone.
#[derive(Debug, Clone)]
pub struct Machine {
    /// This node.
    pub(super) node_id: NodeId,
    /// How long a guest has to power off.
    pub(super) guest_shutdown: Duration,
    pub(super) store: Store,
    pub(super) board: Board,
    pub(super) supervisor: Supervisor,
    pub(super) tasks: TaskStore,
    pub(super) peers: Peers,
    pub(super) lease: Lease,
    pub(super) jobs: Jobs,
    pub(super) departure: Departure,
}

impl Machine {
    pub fn of(node: &Node) -> Self {
        Self {
            node_id: node.id,
            guest_shutdown: Duration::from_millis(node.config.timing.guest_shutdown_ms),
            store: node.store.clone(),
            board: node.board.clone(),
            supervisor: node.supervisor.clone(),
            tasks: node.tasks.clone(),
            peers: node.peers(),
            lease: node.lease.clone(),
            jobs: node.jobs.clone(),
            departure: node.absence.clone(),
        }
    }
}

/// The handles for `cluster update`. Cheap to clone.
#[derive(Debug, Clone)]
pub struct Updater {
    pub(super) config: Arc<Config>,
    pub(super) drain: Drain,
    pub(super) machine: Machine,
    pub(super) checker: Checker,
}

impl Updater {
    pub fn of(node: &Arc<Node>) -> Self {
        Self {
            config: node.config.clone(),
            drain: Drain::of(node),
            machine: Machine::of(node),
            checker: Checker(node.clone()),
        }
    }
}

/// Runs `node check` on this node, with the node's present state each time.
#[derive(Debug, Clone)]
pub(super) struct Checker(Arc<Node>);

impl Checker {
    pub(super) async fn run(&self) -> Result<Vec<NodeCheck>, Failure> {
        check::run(&self.0.config, Some(&LocalNode::of(&self.0))).await
    }
}

/// The handles for resetting a node's machine. Cheap to clone.
#[derive(Debug, Clone)]
pub struct Reset {
    /// This node.
    pub(super) node_id: NodeId,
    pub(super) peers: Peers,
    /// The identity of this node's watchdog; empty if it has none.
    pub(super) watchdog: watch::Receiver<String>,
}

impl Reset {
    pub fn of(node: &Node) -> Self {
        Self { node_id: node.id, peers: node.peers(), watchdog: node.watchdog.clone() }
    }
}

/// The handles for `ha rehearse`. Cheap to clone.
#[derive(Debug, Clone)]
pub struct Rehearsal {
    pub(super) tasks: TaskStore,
    pub(super) peers: Peers,
    pub(super) reset: Reset,
    pub(super) status: StatusReader,
}

impl Rehearsal {
    pub fn of(node: &Arc<Node>) -> Self {
        Self {
            tasks: node.tasks.clone(),
            peers: node.peers(),
            reset: Reset::of(node),
            status: StatusReader(node.clone()),
        }
    }
}

/// Reads the status from the HA loop. The control loops share the node, so this holds it, but exposes
/// only these calls.
#[derive(Debug, Clone)]
pub(super) struct StatusReader(Arc<Node>);

impl StatusReader {
    pub(super) async fn ha(&self, caller: &Caller) -> Result<HaStatus, Failure> {
        ha_status(&self.0, caller).await
    }

    pub(super) async fn cluster(&self, caller: &Caller) -> Result<ClusterStatus, Failure> {
        cluster_status(&self.0, caller).await
    }
}

/// The agent's entry to [`termination::run`].
pub async fn prepare_exit(node: &Node, signal: &str) {
    termination::run(&Machine::of(node), signal).await;
}

/// The agent's entry to [`leader_transfer::transfer_while_drained`].
pub async fn leave_while_drained(node: Arc<Node>) {
    leader_transfer::transfer_while_drained(&node.store, &node.absence, node.id).await;
}
