//! What the work of an operation calls: steps, resources and the commit.

use std::sync::{Arc, Mutex, MutexGuard};

use cluster::Txn;
use proto::{Name, Reason};
use uuid::Uuid;

use super::record::Record;
use super::storing::Place;
use super::{Operations, Resource, crash, lock};
use crate::failure::Failure;
use crate::store::ticket::Ticket;
use crate::task::TaskContext;
use crate::task::vm_lock::Job;

/// An operation that this process executes. Clones share it.
#[derive(Debug, Clone)]
pub struct Operation(pub(super) Arc<Shared>);

#[derive(Debug)]
pub(super) struct Shared {
    pub(super) operations: Operations,
    task: Arc<TaskContext>,
    state: Mutex<State>,
    /// Held while the record is written.
    pub(super) writing: tokio::sync::Mutex<()>,
}

#[derive(Debug)]
pub(super) struct State {
    pub(super) record: Record,
    pub(super) place: Place,
    /// The VM's local lock.
    pub(super) job: Option<Job>,
    /// A commit may have been sent.
    pub(super) has_ticket: bool,
    /// Another executor has the record.
    pub(super) superseded: bool,
}

impl Operation {
    pub(super) fn new(
        operations: &Operations,
        record: Record,
        place: Place,
        task: TaskContext,
        job: Option<Job>,
    ) -> Self {
        let id = record.id;
        let shared = Arc::new(Shared {
            operations: operations.clone(),
            task: Arc::new(task),
            state: Mutex::new(State { record, place, job, has_ticket: false, superseded: false }),
            writing: tokio::sync::Mutex::default(),
        });
        let mut active = lock(&operations.active);
        active.retain(|_, operation| operation.strong_count() > 0);
        active.entry(id).or_insert_with(|| Arc::downgrade(&shared));
        Self(shared)
    }

    pub(super) fn state(&self) -> MutexGuard<'_, State> {
        lock(&self.0.state)
    }

    pub(super) fn record(&self) -> Record {
        self.state().record.clone()
    }

    pub(super) fn edit(&self, change: impl FnOnce(&mut Record)) {
        change(&mut self.state().record);
    }

    /// Unique, and recorded before anything is made.
    pub fn id(&self) -> Uuid {
        self.state().record.id
    }

    pub fn task(&self) -> &Arc<TaskContext> {
        &self.0.task
    }

    /// Names the VM of an operation without a lock.
    pub fn set_subject(&self, vm: &Name) {
        self.edit(|record| record.vm = vm.clone());
        self.task().set_subject(vm.as_str());
    }

    /// A place where a test can kill the agent.
    pub fn point(&self, name: &str) {
        let kind = self.state().record.task.task.kind.clone();
        crash::point(&kind, name);
    }

    /// Records the next step. Fails if this executor has been superseded.
    pub async fn step(&self, name: &str) -> Result<(), Failure> {
        let task = self.task().stored(None);
        self.edit(|record| (record.step, record.task) = (name.to_owned(), task));
        if let Err(failure) = self.save().await
            && !self.record().may_skip_write(&failure)
        {
            return Err(failure);
        }
        self.point(name);
        Ok(())
    }

    /// A step that is about to make resources, which are cleaned unless the operation commits.
    pub async fn making(&self, step: &str, new: Vec<Resource>) -> Result<(), Failure> {
        self.edit(|record| record.resources.made.extend(new));
        self.step(step).await
    }

    /// A step that records what to clean after the commit.
    pub async fn afterwards(&self, step: &str, new: Vec<Resource>) -> Result<(), Failure> {
        self.edit(|record| record.resources.afterwards.extend(new));
        self.step(step).await
    }

    /// A step that is about to make resources, which are cleaned however the operation ends.
    pub async fn temporary(&self, step: &str, new: Vec<Resource>) -> Result<(), Failure> {
        self.edit(|record| record.resources.temporary.extend(new));
        self.step(step).await
    }

    /// Drops resources that need no cleaning any more. The next write records that.
    pub fn forget(&self, which: impl Fn(&Resource) -> bool) {
        self.edit(|record| record.resources.remove(which));
    }

    /// Releases the VM before the operation ends.
    pub async fn unlock(&self) -> Result<(), Failure> {
        self.edit(|record| record.locked = false);
        self.state().job = None;
        self.save().await
    }

    fn current_ticket(&self) -> Ticket {
        let state = self.state();
        match state.place {
            Place::Store { revision, .. } => Ticket::new(state.record.id, revision),
            Place::File | Place::Memory => Ticket::default(),
        }
    }

    /// Makes `txn` fail if this executor has been superseded.
    pub fn guard(&self, txn: Txn) -> Txn {
        self.current_ticket().guard(txn)
    }

    /// For a commit that other code sends. Valid until the next step.
    pub fn ticket(&self) -> Ticket {
        self.state().has_ticket = true;
        self.current_ticket()
    }

    /// Sends `txn` as the commit point. False: it has not committed and never will.
    pub async fn commit(&self, txn: Txn) -> Result<bool, Failure> {
        self.point("commit");
        let ticket = self.ticket();
        let txn = ticket.join(txn);
        let sent = match txn.is_empty() {
            true => Ok(true),
            false => self.0.operations.store.cluster().txn(txn).await.map(|it| it.committed()),
        };
        let committed = match sent.map_err(Failure::from) {
            Ok(false) if !ticket.is_empty() => self.refresh().await?,
            Err(failure) if !ticket.is_empty() && is_uncertain(&failure) => {
                self.settle().await.map_err(|_| failure)?
            }
            known => known?,
        };
        if committed {
            self.committed().await;
        }
        Ok(committed)
    }

    /// Notes that a transaction with the ticket has committed.
    pub async fn committed(&self) {
        self.edit(|record| record.committed = true);
        if self.current_ticket().is_empty()
            && let Err(failure) = self.save().await
        {
            tracing::warn!("cannot record the commit of an operation: {failure}");
        }
        self.point("committed");
    }

    /// Invalidates all tickets, then returns whether one of them has committed.
    pub(super) async fn settle(&self) -> Result<bool, Failure> {
        self.save().await?;
        self.refresh().await
    }
}

/// Whether a transaction that failed like this can still take effect.
pub(super) fn is_uncertain(failure: &Failure) -> bool {
    matches!(failure.reason(), Reason::OutcomeUnknown | Reason::DeadlineExceeded)
}
