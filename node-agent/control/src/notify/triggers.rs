//! What is reported, and by which node.
//!
//! | Event | Sender |
//! | --- | --- |
//! | A task failed | The node that ran it |
//! | A node was fenced | The node that fenced it |
//! | Problems began or ended | The leader. It first records them, so the next leader does not repeat them. |
//! | The quorum was lost | Of the nodes that reach each other, the one with the lowest ID |

use std::sync::Arc;
use std::time::{Duration, Instant};

use cluster::{Consistency, Txn, TxnOutcome, WatchEvent};
use futures::StreamExt as _;
use proto::documents::NotificationEvent::{Degraded, Fencing, TaskFailed};
use proto::record::FencedRecord;
use proto::v1::Task;
use proto::{NodeId, Revision, keys};
use serde::{Deserialize, Serialize};
use tokio::sync::broadcast::error::RecvError;

use super::outbox::{Outbox, is_wanted, post};
use super::problems::{Problems, change, problems};
use crate::access::Caller;
use crate::failure::Failure;
use crate::ha::await_heartbeats;
use crate::monitoring::events::{View, view};
use crate::monitoring::measure;
use crate::node::Node;
use crate::store::json;

const CHECK_EVERY: Duration = Duration::from_secs(5);
/// Some problems, such as a lost pool, change neither the store nor a node's state.
const RECHECK_EVERY: Duration = Duration::from_secs(30);
/// Tasks that fail within this time share a message.
const TASK_BATCH: Duration = Duration::from_secs(2);
/// Checks in a row without a quorum. An election is over sooner.
const QUORUM_CHECKS: u32 = 2;
const ANSWER_LIMIT: Duration = Duration::from_secs(3);

/// The record [`keys::NOTIFIED`].
#[derive(Debug, Default, Serialize, Deserialize)]
struct Notified {
    problems: Vec<String>,
}

/// Never returns.
pub async fn run(node: Arc<Node>, outbox: Outbox) {
    let (node, outbox) = (&*node, &outbox);
    tokio::join!(
        failed_tasks(node, outbox),
        fencings(node, outbox),
        degradation(node, outbox),
        quorum(node, outbox)
    );
}

async fn failed_tasks(node: &Node, outbox: &Outbox) {
    let mut failures = node.tasks.failures();
    loop {
        let (mut failed, mut missed) = (Vec::new(), 0);
        let mut until = None;
        loop {
            let next = match until {
                None => failures.recv().await,
                Some(until) => match tokio::time::timeout_at(until, failures.recv()).await {
                    Ok(next) => next,
                    Err(_) => break,
                },
            };
            match next {
                Ok(task) => failed.push(task),
                Err(RecvError::Lagged(count)) => missed += count,
                Err(RecvError::Closed) => return,
            }
            until = until.or(Some(tokio::time::Instant::now() + TASK_BATCH));
        }
        let title = match failed.as_slice() {
            [task] if missed == 0 => format!("Task {} of {} failed", task.kind, task.subject),
            tasks => format!("{} tasks failed", tasks.len() as u64 + missed),
        };
        let details: Vec<String> = failed.iter().map(|task| describe(task)).collect();
        post(node, outbox, TaskFailed, "error", &title, &details).await;
    }
}

fn describe(task: &Task) -> String {
    let Task { task_id, kind, subject, user, error, .. } = task;
    format!("Task {task_id} ({kind} {subject}, requested by {user}): {error}")
}

async fn fencings(node: &Node, outbox: &Outbox) {
    loop {
        if let Err(error) = watch_fencings(node, outbox).await {
            tracing::debug!("cannot watch for fenced nodes: {error}");
        }
        tokio::time::sleep(Duration::from_secs(1)).await;
    }
}

async fn watch_fencings(node: &Node, outbox: &Outbox) -> anyhow::Result<()> {
    // After a crash the log is applied again. A confirmed read skips the fencings in it.
    let (_, now) = node.cluster().get(keys::HA_LEADER, Consistency::Linearizable).await?;
    let mut watch = node.cluster().watch(keys::FENCED, Revision(now.0 + 1))?;
    while let Some(batch) = watch.next().await {
        for event in batch?.events {
            if let WatchEvent::Put(kv) = event
                && kv.create_revision == kv.mod_revision
                && let Ok(id) = kv.key[keys::FENCED.len()..].parse::<u64>()
                && let Ok(record) = serde_json::from_slice::<FencedRecord>(&kv.value)
                && record.by == node.id
            {
                let title = format!("Node {} was fenced", node.name_of(NodeId(id)));
                let mut details = vec![record.reason, record.vms];
                details.retain(|line| !line.is_empty());
                post(node, outbox, Fencing, "error", &title, &details).await;
            }
        }
    }
    Ok(())
}

/// One check of the cluster's problems, and what it was based on.
struct Check {
    at: Instant,
    basis: (Revision, View),
    problems: Problems,
}

async fn degradation(node: &Node, outbox: &Outbox) {
    let mut last = None;
    loop {
        tokio::time::sleep(CHECK_EVERY).await;
        let before = last.take();
        if node.cluster().leader() == Some(node.id) && is_wanted(node, Degraded).await {
            match report_problems(node, outbox, before).await {
                Ok(check) => last = Some(check),
                Err(failure) => tracing::debug!("cannot check the cluster's problems: {failure}"),
            }
        }
    }
}

async fn report_problems(
    node: &Node,
    outbox: &Outbox,
    before: Option<Check>,
) -> Result<Check, Failure> {
    let (cluster, timing) = (node.cluster(), node.lease.timing());
    await_heartbeats(&node.store, &node.leader, timing).await?;
    let (record, revision) = cluster.get(keys::NOTIFIED, Consistency::Linearizable).await?;
    let basis = (revision, view(node));
    let same = before.as_ref().filter(|it| it.basis == basis && it.at.elapsed() < RECHECK_EVERY);
    let now = match same {
        Some(same) => Check { at: same.at, basis, problems: same.problems.clone() },
        None => {
            let snapshot = node.store.observe(timing).await?;
            let lines = measure::degraded(node, &snapshot, &node.leader.observations(&snapshot));
            Check { at: Instant::now(), basis, problems: problems(&lines) }
        }
    };
    // A node that lost the lead meanwhile knows nothing of the others.
    let Some(before) = before.filter(|_| cluster.leader() == Some(node.id)) else { return Ok(now) };
    let notified = record.as_ref().and_then(|kv| serde_json::from_slice(&kv.value).ok());
    let notified: Notified = notified.unwrap_or_default();
    let change = change(&problems(&notified.problems), &before.problems, &now.problems);
    if change.is_empty() {
        return Ok(now);
    }
    let next = Notified { problems: [&change.remaining[..], &change.new[..]].concat() };
    let txn = match record {
        Some(kv) => Txn::new().if_revision(keys::NOTIFIED, kv.mod_revision),
        None => Txn::new().if_absent(keys::NOTIFIED),
    };
    let outcome = cluster.txn(txn.put(keys::NOTIFIED, json(&next)).by("system")).await;
    // If the outcome is unknown, a repeated message is better than none.
    if !matches!(outcome, Ok(TxnOutcome::Conflict { .. })) {
        let (severity, title, details) = change.words();
        post(node, outbox, Degraded, severity, title, &details).await;
    }
    outcome?;
    Ok(now)
}

async fn quorum(node: &Node, outbox: &Outbox) {
    let (mut failed_checks, mut reported) = (0_u32, false);
    loop {
        tokio::time::sleep(CHECK_EVERY).await;
        if !is_wanted(node, Degraded).await {
            continue;
        }
        let read = node.cluster().get(keys::HA_LEADER, Consistency::Linearizable);
        if matches!(tokio::time::timeout(ANSWER_LIMIT, read).await, Ok(Ok(_))) {
            failed_checks = 0;
            if std::mem::take(&mut reported) {
                post(node, outbox, Degraded, "info", "The quorum is restored", &[]).await;
            }
            continue;
        }
        failed_checks = failed_checks.saturating_add(1);
        if failed_checks >= QUORUM_CHECKS && !reported {
            reported = report_lost_quorum(node, outbox).await;
        }
    }
}

/// Returns whether this node is the one to report it.
async fn report_lost_quorum(node: &Node, outbox: &Outbox) -> bool {
    let caller = Caller::local("system");
    let reached = measure::others(node, &caller, ANSWER_LIMIT).await;
    if reached.iter().any(|(id, _)| *id < node.id) {
        return false;
    }
    let mut silent = node.cluster().members();
    silent.retain(|it| it.node_id != node.id && reached.iter().all(|(id, _)| *id != it.node_id));
    let mut details: Vec<String> =
        silent.iter().map(|member| format!("{} does not answer.", member.name)).collect();
    details.push(
        "Nodes without a quorum accept no changes and stop or pause their HA VMs. See \
         `clusterctl cluster status`."
            .to_owned(),
    );
    post(node, outbox, Degraded, "error", &format!("{} has no quorum", node.name()), &details)
        .await;
    true
}
