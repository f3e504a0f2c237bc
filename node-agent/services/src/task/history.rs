//! Copies of tasks in the replicated store, from feature level 2. Each node has a ring of keys, so
//! retention needs no cleanup. No task waits for its copy.

use std::time::Duration;

use cluster::{Cluster, StoreError, Txn};
use proto::v1::Task;
use proto::{Level, Revision, keys};
use serde::{Deserialize, Serialize};

use super::{TaskContext, TaskStore, parse_id};
use crate::store::json;

/// The size of each node's ring.
const SLOTS: u64 = 256;
const LOG_BYTES: usize = 4 << 10;
const RESULT_BYTES: usize = 16 << 10;
const ERROR_CHARS: usize = 4 << 10;
/// Tasks in one transaction.
const BATCH: usize = 64;
/// Changes are collected for this long, so a short task is written once.
const DELAY: Duration = Duration::from_millis(250);
const RETRY_AFTER: Duration = Duration::from_secs(5);

/// A task without its progress, and with the end of its log.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct StoredTask {
    pub task: Task,
    pub log: Vec<String>,
    /// See [`TaskStore::began_at`].
    pub began_at: Revision,
}

impl StoredTask {
    pub(super) fn new<'a>(
        mut task: Task,
        newest_first: impl Iterator<Item = &'a String>,
        began_at: Revision,
    ) -> Self {
        task.progress = None;
        task.error = task.error.chars().take(ERROR_CHARS).collect();
        if task.result.len() > RESULT_BYTES {
            task.result.clear();
        }
        let (mut log, mut bytes) = (Vec::new(), 0);
        for line in newest_first {
            bytes += line.len() + 1;
            if bytes > LOG_BYTES {
                log.push("(earlier lines are no longer kept)".to_owned());
                break;
            }
            log.push(line.clone());
        }
        log.reverse();
        Self { task, log, began_at }
    }

    /// The key that has this task, until a later one replaces it.
    pub fn key(id: &str) -> Option<String> {
        parse_id(id).map(|(node, number)| format!("{}{}", keys::tasks(node), number % SLOTS))
    }

    pub fn has_ended(&self) -> bool {
        self.task.ended_unix_ms.is_some()
    }

    pub fn put(&self, txn: Txn) -> Txn {
        match Self::key(&self.task.task_id) {
            Some(key) if !txn.names(&key) => txn.put(key, json(self)),
            _ => txn,
        }
    }
}

/// Stores the tasks that have begun or ended since the last call. Operations store their own.
async fn flush(tasks: &TaskStore, cluster: &Cluster) -> Result<(), StoreError> {
    while cluster.level() >= Level::TWO {
        let batch = tasks.unstored(BATCH);
        if batch.is_empty() {
            break;
        }
        let txn = batch.iter().rev().fold(Txn::new(), |txn, task| task.put(txn));
        cluster.txn(txn).await?;
        tasks.mark_stored(&batch);
    }
    Ok(())
}

/// Stores the last tasks, if that is possible at once.
pub async fn flush_at_exit(tasks: &TaskStore, cluster: &Cluster) {
    drop(tokio::time::timeout(DELAY, flush(tasks, cluster)).await);
}

/// Stores a running task as done, because its last step ends the agent. If that step fails, the
/// task's real end replaces this copy.
pub async fn store_as_done(tasks: &TaskStore, cluster: &Cluster, task: &TaskContext) {
    if cluster.level() < Level::TWO {
        return;
    }
    let storing = async {
        // Otherwise the task's beginning could be stored afterwards.
        flush(tasks, cluster).await?;
        cluster.txn(task.stored(Some(&Ok(None))).put(Txn::new())).await
    };
    if !matches!(tokio::time::timeout(RETRY_AFTER, storing).await, Ok(Ok(_))) {
        tracing::warn!("cannot store the task's end, so it may be listed as interrupted");
    }
}

/// Runs for the agent's life.
pub async fn follow(tasks: TaskStore, cluster: Cluster) {
    loop {
        let mut changes = tasks.changes();
        match flush(&tasks, &cluster).await {
            Ok(()) => drop(changes.recv().await),
            Err(error) => {
                tracing::debug!("cannot store the tasks yet: {error}");
                tokio::time::sleep(RETRY_AFTER).await;
            }
        }
        tokio::time::sleep(DELAY).await;
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn retention_is_bounded_in_keys_and_bytes() {
        let used: BTreeSet<_> = (0..1000).map(|n| StoredTask::key(&format!("1-{n}"))).collect();
        assert_eq!(used.len(), 256);
        assert!(!used.contains(&StoredTask::key("11-1")));
        let log: Vec<String> = (0..2000).map(|n| format!("line {n}")).collect();
        let task = Task { result: "1".repeat(1 << 20), ..Task::default() };
        let stored = StoredTask::new(task, log.iter().rev(), Revision(1));
        assert_eq!(stored.log.last(), log.last());
        assert!(json(&stored).len() < 2 * LOG_BYTES);
    }
}
