//! The tasks that no agent has in memory: in the records of operations, and in the history.

use std::collections::BTreeMap;

use cluster::{Consistency, Txn};
use proto::{NodeId, Reason, keys};

use super::Operations;
use crate::failure::Failure;
use crate::task::history::StoredTask;
use crate::task::parse_id;

impl Operations {
    /// Whether a node is fenced, or no member any more.
    pub async fn is_lost(&self, node: NodeId) -> Result<bool, Failure> {
        let cluster = self.store.cluster();
        let (fenced, _) = cluster.get(&keys::fenced(node), Consistency::Stale).await?;
        Ok(fenced.is_some() || cluster.members().iter().all(|member| member.node_id != node))
    }

    /// One stored task.
    pub async fn stored_task(&self, id: &str) -> Result<Option<StoredTask>, Failure> {
        let (Some((node, _)), Some(key)) = (parse_id(id), StoredTask::key(id)) else {
            return Ok(None);
        };
        Ok(self.read_tasks(node, &key, 1).await?.remove(id))
    }

    /// A node's stored tasks, by ID. A task in that node's memory is more recent.
    pub async fn stored_tasks(
        &self,
        node: NodeId,
    ) -> Result<BTreeMap<String, StoredTask>, Failure> {
        self.read_tasks(node, &keys::tasks(node), 0).await
    }

    async fn read_tasks(
        &self,
        node: NodeId,
        prefix: &str,
        limit: usize,
    ) -> Result<BTreeMap<String, StoredTask>, Failure> {
        let cluster = self.store.cluster();
        // Records first: a task moves from its record to the history.
        let records = self.records(Consistency::Stale).await?;
        let history = cluster.range(prefix, "", limit, Consistency::Stale).await?;
        let is_gone = node == self.node || self.is_lost(node).await?;
        let mut tasks = BTreeMap::new();
        for (record, _) in records {
            let is_restored = record.recovery.adopted || record.cluster != cluster.cluster_id();
            if record.node == node && !is_restored {
                tasks.insert(record.task.task.task_id.clone(), record.task);
            }
        }
        for kv in history.kvs {
            let Ok(mut stored) = serde_json::from_slice::<StoredTask>(&kv.value) else { continue };
            if is_gone && !stored.has_ended() {
                interrupt(&mut stored);
            }
            tasks.insert(stored.task.task_id.clone(), stored);
        }
        Ok(tasks)
    }

    /// On the leader, deletes the history of removed nodes.
    pub(super) async fn prune_tasks(&self) -> Result<(), Failure> {
        let cluster = self.store.cluster();
        if cluster.leader() != Some(self.node) {
            return Ok(());
        }
        let mut kvs = cluster.range(keys::TASKS, "", 0, Consistency::Stale).await?.kvs;
        let kept: Vec<String> = self.nodes().await?.members.into_iter().map(keys::tasks).collect();
        kvs.retain(|kv| !kept.iter().any(|prefix| kv.key.starts_with(prefix)));
        let txn = kvs.into_iter().take(4096).fold(Txn::new(), |txn, kv| txn.delete(kv.key));
        if !txn.is_empty() {
            cluster.txn(txn).await?;
        }
        Ok(())
    }
}

/// Ends a task that is no operation, and whose agent is gone. When that happened is not known.
fn interrupt(stored: &mut StoredTask) {
    let task = &mut stored.task;
    task.ended_unix_ms = Some(task.started_unix_ms);
    task.state = "failed".to_owned();
    task.reason = Reason::OutcomeUnknown.to_string();
    task.error = format!(
        "the task was interrupted because the agent of node {} stopped or was cut off: check the \
         state of `{}` before you run the command again",
        task.node, task.subject
    );
}
