//! The released signatures of the maintenance operations, which take a [`Node`] and have no reason code.
//! The module of each operation re-exports them under their released names.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use proto::record::AbsenceKind;
use proto::{Name, NodeId};

use super::absence::{self, Left};
use super::{Drain, Machine, drain, leader_transfer};
use crate::access::Caller;
use crate::node::Node;
use crate::store::RecordError;
use crate::task::{TaskContext, TaskError, TaskFailure};

/// The released form of the task of `node drain`.
///
/// # Errors
/// VMs that should leave and cannot: each with the plan's reason.
pub async fn run_drain(
    node: &Arc<Node>,
    caller: &Caller,
    task: &TaskContext,
    id: NodeId,
) -> Result<Option<serde_json::Value>, TaskFailure> {
    drain::watch(&Drain::of(node), caller, task, id).await.map_err(without_reason)
}

/// The released form of the task of `node reboot` and `node shutdown`.
///
/// # Errors
/// HA VMs that are still here when the time is over: the machine stays up, and takes VMs again.
pub async fn run_departure(
    node: &Arc<Node>,
    task: &TaskContext,
    kind: AbsenceKind,
    limit: Duration,
) -> Result<Option<serde_json::Value>, TaskFailure> {
    absence::depart(&Machine::of(node), task, kind, limit).await.map_err(without_reason)
}

/// Waits at most `limit` for the HA VMs to leave this node, and reports each change of those that remain.
///
/// # Errors
/// The configuration cannot be written.
pub async fn leave(
    node: &Arc<Node>,
    kind: AbsenceKind,
    limit: Duration,
    report: impl Fn(&BTreeSet<Name>),
) -> Result<Left, RecordError> {
    absence::clear_node(&Machine::of(node), kind, limit, report).await
}

/// Transfers leadership if `from` is the leader and is drained.
pub async fn leave_if_drained(node: &Node, from: NodeId) {
    leader_transfer::transfer_if_drained(&node.store, from).await;
}

fn without_reason(error: TaskError) -> TaskFailure {
    match error {
        TaskError::Failed(failure) => failure.into(),
        TaskError::Cancelled => TaskFailure::Cancelled,
        TaskError::Overruled(why) => TaskFailure::Overruled(why),
    }
}
