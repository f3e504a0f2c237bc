//! What an administrator sees of unfinished operations, and decides about them.

use cluster::Consistency;
use proto::v1::UnfinishedTask;
use proto::{NodeId, Reason};

use super::record::{Record, Recovery, Resources};
use super::storing::Place;
use super::takeover::{Nodes, Wait};
use super::{Kind, Operations};
use crate::failure::Failure;
use crate::task::{TaskContext, TaskError};

impl Operations {
    /// The operations that run or have something left to clean, oldest first.
    pub async fn unfinished(&self) -> Result<Vec<UnfinishedTask>, Failure> {
        let mut records = self.records(Consistency::Linearizable).await?;
        records.sort_by_key(|(record, _)| record.task.task.started_unix_ms);
        let (nodes, mut all) = (self.nodes().await?, Vec::new());
        for (record, _) in records {
            let wait = self.executor(&record, &nodes).await.err();
            all.push(describe(record, wait));
        }
        Ok(all)
    }

    /// Lets a waiting operation proceed, or with `forget` drops it and cleans nothing. `id` is the
    /// operation's or its task's. The caller vouches that a lost executor is off.
    pub async fn resolve(&self, id: &str, forget: bool) -> Result<(), Failure> {
        cluster::retry_cas!(Failure::contended(format!("task {id}")), {
            let (mut record, mut place) = self.find(id).await?;
            let nodes = self.nodes().await?;
            if record.cluster != nodes.cluster {
                self.adopt(&mut record, &nodes, forget)?;
                // Locks are not restored: the VM's present lock is another operation's.
                if let Place::Store { locked, .. } = &mut place {
                    *locked = false;
                }
            } else if !nodes.live.contains(&record.executor) {
                record.recovery.off.insert(record.executor);
            } else if !record.task.has_ended() && record.recovery.problem.is_empty() {
                let cause = format!("task {id} is still running, and its node is not fenced");
                return Err(Failure::new(Reason::WrongState, cause)
                    .with_remedy("wait for it, or use `clusterctl task cancel`"));
            }
            record.recovery.problem.clear();
            record.recovery.awaits_node = false;
            if forget {
                record.resources = Resources::default();
                abandon(&mut record);
            }
            if self.supersede(&mut record, place).await?.is_some() {
                return Ok(());
            }
        })
    }

    /// Lets other nodes finish the operations of a fenced node that is confirmed off.
    pub async fn confirm_off(&self, node: NodeId) -> Result<(), Failure> {
        cluster::retry_cas!(Failure::contended("the node's tasks"), {
            let records = self.records(Consistency::Linearizable).await?;
            let (nodes, mut is_complete) = (self.nodes().await?, true);
            for (mut record, place) in records {
                if record.cluster == nodes.cluster
                    && [record.node, record.executor].contains(&node)
                    && !nodes.live.contains(&node)
                    && record.recovery.off.insert(node)
                {
                    record.recovery.awaits_node = false;
                    is_complete &= self.supersede(&mut record, place).await?.is_some();
                }
            }
            if is_complete {
                return Ok(());
            }
        })
    }

    async fn find(&self, id: &str) -> Result<(Record, Place), Failure> {
        let mut found = self.records(Consistency::Linearizable).await?;
        let uuid = id.parse::<uuid::Uuid>().ok();
        found.retain(|(record, _)| record.task.task.task_id == id || Some(record.id) == uuid);
        if found.len() > 1 {
            let cause = format!("a task from before the restore also has the ID {id}");
            return Err(Failure::new(Reason::InvalidArgument, cause)
                .with_remedy("use the `id` from `clusterctl task unfinished -o json`"));
        }
        found.pop().ok_or_else(|| {
            Failure::new(Reason::TaskNotFound, format!("no unfinished task `{id}`"))
                .with_remedy("see `clusterctl task unfinished`")
        })
    }

    /// Makes a restored record this node's.
    fn adopt(&self, record: &mut Record, nodes: &Nodes, forget: bool) -> Result<(), Failure> {
        if record.changes_in_place() && !forget {
            let cause = format!("VM `{}` may have written to its disks since this task", record.vm);
            return Err(Failure::new(Reason::WrongState, cause)
                .with_remedy("use `--forget`, and repeat the original command if it is needed"));
        }
        record.cluster.clone_from(&nodes.cluster);
        (record.node, record.executor, record.locked) = (self.node, self.node, false);
        record.recovery = Recovery { adopted: true, ..Recovery::default() };
        abandon(record);
        Ok(())
    }
}

fn abandon(record: &mut Record) {
    if !record.task.has_ended() {
        // A backup commits in its repository, before its record says so.
        let may_be_done = record.committed || record.task.task.kind == Kind::Backup.word();
        let reason = if may_be_done { Reason::OutcomeUnknown } else { Reason::Aborted };
        let failure = Failure::new(reason, "an administrator ended the interrupted task");
        let outcome = Err(TaskError::Failed(failure));
        record.task = TaskContext::detached(&record.task).stored(Some(&outcome));
    }
}

fn describe(record: Record, wait: Option<Wait>) -> UnfinishedTask {
    let is_running = record.epoch == 1 && !record.task.has_ended();
    let pending = record.pending().iter().map(ToString::to_string).collect();
    let task = record.task.task;
    let (state, note) = match wait {
        Some(Wait::Restored) => ("restored", "it began before the cluster was restored".to_owned()),
        Some(Wait::MayWrite) => {
            ("waiting", "its node is lost, but may still write to the VM's disks".to_owned())
        }
        Some(Wait::Node) => ("waiting", format!("the rest needs node {}", task.node)),
        None if is_running => ("running", String::new()),
        None if record.committed => ("finishing", record.recovery.problem),
        None => ("undoing", record.recovery.problem),
    };
    UnfinishedTask {
        id: record.id.to_string(),
        task_id: task.task_id,
        kind: task.kind,
        vm: record.vm.to_string(),
        node: task.node,
        state: state.to_owned(),
        step: record.step,
        committed: record.committed,
        locked: record.locked && wait != Some(Wait::Restored),
        pending,
        note,
    }
}
