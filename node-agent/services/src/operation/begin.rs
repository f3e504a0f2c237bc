//! Beginning an operation, and the lock of a VM.

use cluster::{Consistency, Txn};
use futures::future::BoxFuture;
use proto::{Level, Name, Reason, Revision, VmId, keys};
use tracing::Instrument as _;
use uuid::Uuid;

use super::end::Running;
use super::record::{Holder, Record, Recovery, Resources};
use super::storing::Place;
use super::{Kind, Operation, Operations, Resource};
use crate::failure::Failure;
use crate::store::json;
use crate::task::vm_lock::Job;
use crate::task::{TaskError, TaskResult};

/// An operation that is about to begin.
#[derive(Debug)]
pub struct Begin {
    id: Uuid,
    kind: Kind,
    vm: Name,
    vm_id: Option<VmId>,
    user: String,
    locked: bool,
    resources: Resources,
}

impl Begin {
    /// An operation that locks `vm`.
    pub fn new(kind: Kind, vm: &Name, user: &str) -> Self {
        let (id, vm, user) = (Uuid::new_v4(), vm.clone(), user.to_owned());
        Self { id, kind, vm, vm_id: None, user, locked: true, resources: Resources::default() }
    }

    /// Refuses to lock another VM that has taken the name.
    pub fn of(self, vm_id: VmId) -> Self {
        Self { vm_id: Some(vm_id), ..self }
    }

    /// Takes no lock. The VM need not exist.
    pub fn unlocked(self) -> Self {
        Self { locked: false, ..self }
    }

    /// See [`Resources::made`].
    pub fn making(mut self, resources: Vec<Resource>) -> Self {
        self.resources.made.extend(resources);
        self
    }

    /// See [`Resources::afterwards`].
    pub fn afterwards(mut self, resources: Vec<Resource>) -> Self {
        self.resources.afterwards.extend(resources);
        self
    }

    /// See [`Resources::temporary`].
    pub fn temporary(mut self, resources: Vec<Resource>) -> Self {
        self.resources.temporary.extend(resources);
        self
    }
}

impl Operations {
    /// Runs `work` in the background, then undoes or finishes it. Returns the task's ID.
    pub async fn start<F, Fut>(&self, begin: Begin, work: F) -> Result<String, Failure>
    where
        F: FnOnce(Operation) -> Fut + Send + 'static,
        Fut: Future<Output = TaskResult> + Send + 'static,
    {
        let operation = self.open(begin).await?;
        Ok(spawn(operation.clone(), Box::pin(work(operation))))
    }

    /// Begins an operation whose work the caller runs itself.
    pub async fn begin(&self, begin: Begin) -> Result<(Operation, Running), Failure> {
        let operation = self.open(begin).await?;
        Ok((operation.clone(), Running(Some(operation))))
    }

    fn open(&self, begin: Begin) -> BoxFuture<'_, Result<Operation, Failure>> {
        Box::pin(async move {
            let Begin { id, kind, vm, vm_id, user, locked, resources } = begin;
            let job = locked.then(|| self.hold_locally(&vm)).transpose()?;
            let cluster = self.store.cluster();
            let (_, revision) = cluster.get(keys::LEVEL, Consistency::Stale).await?;
            let task = self.tasks.reserve(kind.word(), vm.as_str(), &user, revision)?;
            let record = Record {
                id,
                cluster: cluster.cluster_id().to_owned(),
                task: task.stored(None),
                vm,
                vm_id,
                locked,
                node: self.node,
                executor: self.node,
                epoch: 1,
                step: "begin".to_owned(),
                committed: false,
                resources,
                recovery: Recovery::default(),
            };
            let operation = Operation::new(self, record, Place::File, task, job);
            if let Err(failure) = self.create_record(&operation).await {
                // Deleting data may be the only way to free space, and saving it must stay possible.
                let is_urgent = matches!(
                    kind,
                    Kind::Delete | Kind::SnapshotDelete | Kind::Backup | Kind::Export
                );
                if !is_urgent || failure.reason() != Reason::StoreFull {
                    return Err(failure);
                }
                operation.state().place = Place::Memory;
            }
            self.tasks.publish(operation.task());
            operation.point("begin");
            Ok(operation)
        })
    }

    async fn create_record(&self, operation: &Operation) -> Result<(), Failure> {
        let mut record = operation.record();
        let (vm, key) = (record.vm.clone(), keys::operation(record.id));
        cluster::retry_cas!(Failure::contended(format!("VM `{vm}`")), {
            let mut txn = Txn::new().if_absent(key.clone());
            if record.locked {
                let found = self.find_unlocked(&vm).await?;
                let (vm_id, revision) = found.ok_or_else(|| Failure::vm_not_found(&vm))?;
                if *record.vm_id.get_or_insert(vm_id) != vm_id {
                    let cause = format!("another VM has taken the name `{vm}`");
                    return Err(Failure::new(Reason::Conflict, cause).with_remedy("try again"));
                }
                operation.state().record.vm_id = Some(vm_id);
                txn = txn
                    .if_revision(keys::placement(&vm), revision)
                    .if_absent(keys::vm_lock(vm_id))
                    .put(keys::vm_lock(vm_id), json(&record.holder()));
            }
            if self.store.cluster().level() < Level::TWO {
                return operation.save().await;
            }
            let outcome = self.store.cluster().txn(txn.put(key.clone(), json(&record))).await?;
            if outcome.committed() {
                operation.state().place = Place::of(&record, outcome.revision());
                return Ok(());
            }
        })
    }

    /// A VM's UUID and the revision of its placement. Fails if a record locks the VM.
    async fn find_unlocked(&self, vm: &Name) -> Result<Option<(VmId, Revision)>, Failure> {
        let Some(placement) = self.store.placement(vm).await? else { return Ok(None) };
        let key = keys::vm_lock(placement.value.vm_id);
        match self.store.record::<Holder>(&key, Consistency::Stale).await? {
            Some(holder) => Err(holder.value.busy(vm)),
            None => Ok(Some((placement.value.vm_id, placement.revision))),
        }
    }

    /// Keeps this node's operations off a VM, for work that leaves nothing to recover.
    pub async fn hold(&self, vm: &Name) -> Result<Job, Failure> {
        let job = self.hold_locally(vm)?;
        self.find_unlocked(vm).await?;
        Ok(job)
    }

    /// Fails if the VM is locked now.
    pub async fn check_free(&self, vm: &Name) -> Result<(), Failure> {
        if self.copies.is_held(vm) {
            return Err(self.busy(vm));
        }
        self.find_unlocked(vm).await.map(drop)
    }

    /// The ID of a running task, on any node, that copies a pool image to the disk of a VM.
    pub async fn copying_from(&self, image: &str) -> Result<Option<String>, Failure> {
        let source = Resource::CloneSnapshot { image: image.to_owned() };
        let records = self.records(Consistency::Linearizable).await?;
        let found = records.into_iter().map(|(record, _)| record).find(|record| {
            !record.committed && !record.task.has_ended() && record.resources.made.contains(&source)
        });
        Ok(found.map(|record| record.task.task.task_id))
    }

    pub(super) fn hold_locally(&self, vm: &Name) -> Result<Job, Failure> {
        self.copies.try_begin(vm).ok_or_else(|| self.busy(vm))
    }

    /// The error for a VM that is locked on this node.
    pub fn busy(&self, vm: &Name) -> Failure {
        for operation in self.active().into_values() {
            let state = operation.state();
            if state.job.is_some() && state.record.vm == *vm {
                return state.record.holder().busy(vm);
            }
        }
        let cause = format!(
            "VM `{vm}` is busy with an export, a refresh, a rename or a transfer of its disks"
        );
        Failure::new(Reason::VmBusy, cause).with_remedy("try again when that has ended")
    }
}

fn spawn(operation: Operation, work: BoxFuture<'static, TaskResult>) -> String {
    let task = operation.record().task.task;
    let span = tracing::info_span!(
        "task", id = %task.task_id, kind = %task.kind, subject = %task.subject, user = %task.user
    );
    let run = async move {
        // A panic is undone like any other failure.
        let outcome = tokio::spawn(work.in_current_span()).await;
        let outcome = outcome.unwrap_or_else(|error| Err(TaskError::Failed(error.into())));
        drop(operation.end(outcome).await);
    };
    tokio::spawn(run.instrument(span));
    task.task_id
}
