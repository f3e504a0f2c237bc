//! The loop that undoes or finishes operations whose executor has crashed or is lost.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use cluster::Consistency;
use proto::record::Placement;
use proto::{Name, NodeId, Reason, keys};
use tokio::task::JoinSet;
use uuid::Uuid;

use super::record::Record;
use super::storing::Place;
use super::takeover::{self, Nodes, Wait};
use super::{Operation, Operations, Resource};
use crate::failure::Failure;
use crate::task::TaskError;

const IDLE_POLL: Duration = Duration::from_secs(1);
/// While there are records, or no quorum.
const BUSY_POLL: Duration = Duration::from_millis(250);
const RETRY_MAX: Duration = Duration::from_secs(300);
const PRUNE_EVERY: Duration = Duration::from_secs(3600);

/// When each failed cleanup was last tried, and the pause after that.
type Retries = BTreeMap<Uuid, (Instant, Duration)>;

impl Operations {
    /// Runs for the agent's life.
    pub async fn recover(self) {
        let (mut retries, mut running) = (Retries::new(), JoinSet::new());
        let mut pruned = Instant::now();
        loop {
            while running.try_join_next().is_some() {}
            let polled = self.poll(&mut retries, &mut running).await;
            if let Err(failure) = &polled {
                tracing::debug!("cannot look for interrupted tasks: {failure}");
            }
            if pruned.elapsed() > PRUNE_EVERY {
                pruned = Instant::now();
                drop(self.prune_tasks().await);
            }
            tokio::time::sleep(if polled == Ok(0) { IDLE_POLL } else { BUSY_POLL }).await;
        }
    }

    /// Starts the recoveries that are this node's, and returns the number of records. Stale reads
    /// are enough, because each recovery begins with a comparison.
    pub(super) async fn poll(
        &self,
        retries: &mut Retries,
        running: &mut JoinSet<()>,
    ) -> Result<usize, Failure> {
        let records = self.records(Consistency::Stale).await?;
        retries.retain(|id, _| records.iter().any(|(record, _)| record.id == *id));
        let count = records.len();
        if count == 0 {
            return Ok(0);
        }
        let nodes = self.nodes().await?;
        for (record, place) in records {
            if let Some(active) = self.active().get(&record.id) {
                if active.record().epoch < record.epoch {
                    active.task().cancel().cancel();
                }
            } else if self.executor(&record, &nodes).await == Ok(self.node)
                && is_due(retries, &record)
                && let Ok(Some(operation)) = self.claim(record, place).await
            {
                running.spawn(async move {
                    if let Err(failure) = operation.resume().await {
                        tracing::warn!(task = operation.task().id(), "cannot recover: {failure}");
                    }
                });
            }
        }
        Ok(count)
    }

    pub(super) async fn nodes(&self) -> Result<Nodes, Failure> {
        let cluster = self.store.cluster();
        let fenced = cluster.range(keys::FENCED, "", 0, Consistency::Stale).await?.kvs;
        let members: BTreeSet<NodeId> = cluster.members().iter().map(|it| it.node_id).collect();
        let live = cluster.members().into_iter().filter(|it| !it.witness).map(|it| it.node_id);
        let live = live.filter(|id| fenced.iter().all(|kv| kv.key != keys::fenced(*id))).collect();
        Ok(Nodes { cluster: cluster.cluster_id().to_owned(), members, live })
    }

    pub(super) async fn executor(&self, record: &Record, nodes: &Nodes) -> Result<NodeId, Wait> {
        takeover::executor(record, nodes, self.owner(record).await)
    }

    async fn owner(&self, record: &Record) -> Option<NodeId> {
        let key = keys::placement(&record.vm);
        let placement = self.store.record::<Placement>(&key, Consistency::Stale).await;
        let placement = placement.ok().flatten().filter(|it| Some(it.value.vm_id) == record.vm_id);
        placement.map(|it| it.value.owner)
    }

    /// Makes this process the executor. From then on, no earlier one can commit.
    async fn claim(&self, mut record: Record, place: Place) -> Result<Option<Operation>, Failure> {
        // A file has no revision to compare, and its operation may just have ended.
        if place == Place::File {
            let present = self.records(Consistency::Linearizable).await?;
            if present.iter().all(|(it, _)| *it != record) {
                return Ok(None);
            }
        } else if record.changes_in_place()
            && let Some(owner) = self.owner(&record).await.filter(|owner| *owner != self.node)
            && !self.is_lost(owner).await?
        {
            // Only the owner can attach the disks, and this node knows that it has stopped.
            record.executor = owner;
            record.recovery.off.insert(self.node);
            return self.supersede(&mut record, place).await.map(|_| None);
        }
        let Ok(job) = record.locked.then(|| self.hold_locally(&record.vm)).transpose() else {
            return Ok(None);
        };
        let is_own = std::mem::replace(&mut record.executor, self.node) == self.node;
        record.recovery.off.remove(&self.node);
        let place = match self.supersede(&mut record, place).await {
            Ok(Some(place)) => place,
            Ok(None) => return Ok(None),
            // No commit is left to exclude, and finishing frees space.
            Err(full) if is_own && record.committed && record.may_skip_write(&full) => place,
            Err(failure) => return Err(failure),
        };
        // The task may have ended here while there was no quorum.
        if !record.task.has_ended()
            && let Some(ended) = self.tasks.stored(&record.task.task.task_id)
        {
            record.task = ended;
        }
        let task = crate::task::TaskContext::detached(&record.task);
        Ok(Some(Operation::new(self, record, place, task, job)))
    }
}

fn is_due(retries: &mut Retries, record: &Record) -> bool {
    if record.recovery.problem.is_empty() {
        return true;
    }
    let (tried, pause) = retries.entry(record.id).or_insert_with(|| (Instant::now(), IDLE_POLL));
    let is_due = tried.elapsed() >= *pause;
    if is_due {
        (*tried, *pause) = (Instant::now(), RETRY_MAX.min(*pause * 2));
    }
    is_due
}

impl Operation {
    async fn resume(&self) -> Result<(), Failure> {
        let (operations, before) = (&self.0.operations, self.record());
        let verb = if before.committed { "finishing" } else { "undoing" };
        self.task().log(format!("interrupted at step `{}`: {verb} the task", before.step));
        let cleaned = match before.node == operations.node {
            true => self.clean(before.pending()).await,
            false => self.clean_for_lost_node(&before).await,
        };
        // A cleaner may find that the work was complete, or that nobody can tell.
        let after = self.record();
        let is_unknown = after.recovery.problem.is_empty()
            && matches!(&cleaned, Err(failure) if failure.reason() == Reason::OutcomeUnknown);
        let outcome =
            if after.committed || is_unknown { cleaned } else { Err(before.interrupted()) };
        let outcome = outcome.map(|()| None).map_err(TaskError::Failed);
        // A committed task that failed would be repeated by its user, and then take effect twice.
        let is_postponed = after.committed && !after.recovery.problem.is_empty();
        let outcome = (!before.task.has_ended() && !is_postponed).then_some(outcome);
        self.state().job = None;
        self.conclude(outcome.as_ref()).await?;
        if let Some(outcome) = outcome {
            operations.tasks.close(self.task(), outcome);
        }
        Ok(())
    }

    /// Cleans what this node can reach without racing an executor that is only cut off.
    async fn clean_for_lost_node(&self, before: &Record) -> Result<(), Failure> {
        let pools = self.0.operations.store.open_pools(Consistency::Stale).await?;
        let is_off = before.recovery.off.contains(&before.node);
        // The blocks of a deleted volume go to another one, where late writes would land.
        let is_safe = |pool: &Name| {
            pools.records().any(|it| it.name == *pool && it.kind.capabilities().shared)
                && (is_off || pools.block(pool).is_none())
        };
        let mut reachable: Vec<Resource> = before.pending();
        reachable.retain(|it| it.is_in_place() || it.pools().iter().all(is_safe));
        let cleaned = self.clean(reachable).await;
        self.edit(|record| {
            if !is_off {
                // The lost node may still make them, so it repeats the undo when it returns.
                record.resources.made.clone_from(&before.resources.made);
                record.resources.temporary.clone_from(&before.resources.temporary);
            }
            record.recovery.awaits_node = record.recovery.problem.is_empty();
        });
        cleaned
    }
}
