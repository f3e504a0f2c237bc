//! The end of an operation in the process that began it.

use std::sync::Arc;
use std::time::{Duration, Instant};

use proto::Reason;

use super::handle::is_uncertain;
use super::storing::Place;
use super::{Kind, Operation};
use crate::failure::Failure;
use crate::task::{TaskError, TaskResult};

/// How long the threads of a dropped request get to notice the cancellation.
const STOP_LIMIT: Duration = Duration::from_secs(600);
const STOP_POLL: Duration = Duration::from_millis(20);
const MAY_HAVE_COMMITTED: &str = "the change may have been committed";

/// An operation that runs inside a request. Dropping it cancels the operation.
#[derive(Debug)]
pub struct Running(pub(super) Option<Operation>);

impl Running {
    /// Undoes or finishes the operation, and ends its task.
    pub async fn end<T: Send>(mut self, result: Result<T, Failure>) -> Result<T, Failure> {
        let Some(operation) = self.0.take() else { return result };
        let outcome = result.as_ref().map(|_| None).map_err(|it| TaskError::from(it.clone()));
        // Spawned, because the request may be dropped.
        match tokio::spawn(operation.end(outcome)).await? {
            Err(TaskError::Failed(failure)) => Err(failure),
            _ => result,
        }
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        let Some(operation) = self.0.take() else { return };
        let Ok(runtime) = tokio::runtime::Handle::try_current() else { return };
        operation.task().cancel().cancel();
        runtime.spawn(async move {
            let since = Instant::now();
            while Arc::strong_count(&operation.0) > 1 && since.elapsed() < STOP_LIMIT {
                tokio::time::sleep(STOP_POLL).await;
            }
            drop(operation.end(Err(TaskError::Overruled("the client left".to_owned()))).await);
        });
    }
}

impl Operation {
    /// Undoes or finishes the work, and ends the task. Recovery does whatever is not possible now.
    pub(super) async fn end(self, mut outcome: TaskResult) -> TaskResult {
        let has_ticket = self.state().has_ticket;
        // A verification leaves no change, so its job may repeat it.
        let may_change = has_ticket && self.record().task.task.kind != Kind::Verify.word();
        match self.decide(&outcome).await {
            Ok(()) => {
                if self.record().committed
                    && let Err(TaskError::Failed(failure)) = &outcome
                    && is_uncertain(failure)
                {
                    let cause = format!(
                        "the change was committed, but the task failed: {}",
                        failure.cause()
                    );
                    let failure = Failure::new(Reason::OutcomeUnknown, cause);
                    outcome = Err(failure.with_remedy("do not repeat it; check the VM").into());
                }
                if let Err(failure) = self.clean(self.record().pending()).await {
                    outcome = outcome.and(Err(TaskError::Failed(failure)));
                }
                if self.record().committed {
                    outcome = self.admit_commit(outcome, "the change was committed");
                }
                if let Err(failure) = self.conclude(Some(&outcome)).await {
                    tracing::warn!("cannot record the end of the task: {failure}");
                }
            }
            Err(failure) => {
                outcome = outcome.and(Err(TaskError::Failed(failure)));
                if may_change {
                    outcome = self.admit_commit(outcome, MAY_HAVE_COMMITTED);
                }
            }
        }
        let superseded = self.state().superseded;
        // The other executor may have finished the operation and deleted its record.
        let stored = match superseded {
            true => self.0.operations.stored_task(self.task().id()).await.ok().flatten(),
            false => None,
        };
        let stored = stored.map(|it| it.task);
        if stored.as_ref().is_some_and(|it| it.state == "done") {
            outcome = outcome.or(Ok(None));
        } else if superseded && !self.record().committed {
            outcome = Err(TaskError::Failed(self.record().interrupted()));
            // The commit's mark is deleted with the record. Then only the stored task can tell.
            let is_undone =
                stored.is_some_and(|it| it.state == "running" || it.reason == "aborted");
            if may_change && !is_undone {
                outcome = self.admit_commit(outcome, MAY_HAVE_COMMITTED);
            }
        }
        self.state().job = None;
        self.0.operations.tasks.close(self.task(), outcome.clone());
        outcome
    }

    /// Replaces the two errors that promise that nothing was changed, because a client repeats the request after them.
    fn admit_commit(&self, outcome: TaskResult, commit: &str) -> TaskResult {
        let Err(TaskError::Failed(failure)) = &outcome else { return outcome };
        let unknown = |cause| Failure::new(Reason::OutcomeUnknown, cause);
        if failure.reason() == Reason::NoQuorum {
            Err(unknown(format!("{commit}, but the task could not finish: {failure}")).into())
        } else if *failure == self.record().interrupted() {
            let failure = unknown(format!("{commit}, but the task was interrupted"));
            Err(failure.with_remedy("see `clusterctl task unfinished`, and check the VM").into())
        } else {
            outcome
        }
    }

    /// Makes it final whether the operation has committed.
    async fn decide(&self, outcome: &TaskResult) -> Result<(), Failure> {
        let record = self.record();
        let has_ticket = self.state().has_ticket;
        let is_in_store = matches!(self.state().place, Place::Store { .. });
        if record.committed {
            return Ok(());
        }
        let may_commit = match outcome {
            Ok(_) if record.resources.made.is_empty() && record.resources.afterwards.is_empty() => {
                return Ok(());
            }
            Ok(_) => {
                return match self.commit(cluster::Txn::new()).await {
                    // Finishing frees space, and a crash would have nothing to undo.
                    Err(full) if record.may_skip_write(&full) => {
                        self.committed().await;
                        Ok(())
                    }
                    sent => sent?.then_some(()).ok_or_else(|| record.interrupted()),
                };
            }
            Err(TaskError::Failed(failure)) => {
                is_uncertain(failure) || failure.reason() == Reason::NodeUnreachable
            }
            Err(TaskError::Overruled(_)) => true,
            Err(TaskError::Cancelled) => false,
        };
        if has_ticket && is_in_store {
            if self.settle().await? {
                self.task().log("the change was committed before the task failed");
            }
        } else if has_ticket && may_commit {
            for resource in record.resources.made.iter().chain(&record.resources.afterwards) {
                self.task().log(format!("did not {resource}: the change may have been committed"));
            }
            self.edit(|record| record.resources.made.clear());
        }
        Ok(())
    }

    /// Records the task's end, and releases the VM unless a disk is half changed. Without an
    /// outcome, the recorded task stays as it is.
    pub(super) async fn conclude(&self, outcome: Option<&TaskResult>) -> Result<(), Failure> {
        self.edit(|record| {
            if outcome.is_some() {
                record.task = self.task().stored(outcome);
            }
            record.locked = record.locked && record.changes_in_place();
            record.executor = record.node;
        });
        self.save().await
    }
}
