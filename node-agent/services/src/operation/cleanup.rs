//! Undoing or finishing an operation: the same code for an error, a cancellation and a crash.

use std::fmt::Debug;
use std::sync::Arc;

use cluster::Txn;
use proto::{Name, VmId};
use tracing::Instrument as _;
use uuid::Uuid;

use super::storing::Place;
use super::{Operation, Resource};
use crate::failure::Failure;
use crate::task::TaskContext;

/// Cleans resources. Implemented above the modules that make them.
#[tonic::async_trait]
pub trait Cleaner: Debug + Send + Sync {
    /// Must be idempotent, and must keep what is in use. After an error it is called again later.
    async fn clean(&self, cleanup: &Cleanup, resource: &Resource) -> Result<Cleaned, Failure>;
}

/// The final outcome for one resource.
#[derive(Debug)]
pub enum Cleaned {
    Done,
    /// Left on purpose. The text goes to the task's log.
    Kept(String),
    /// Another attempt would not help. The task fails with this error.
    Failed(Failure),
}

/// What a cleaner knows of the operation.
#[derive(Debug, Clone)]
pub struct Cleanup {
    pub id: Uuid,
    /// The VM's name when the operation began.
    pub vm: Name,
    pub vm_id: Option<VmId>,
    pub user: String,
    pub committed: bool,
    /// The original task is gone.
    pub recovering: bool,
    pub task: Arc<TaskContext>,
    pub operation: Operation,
}

impl Cleanup {
    /// The record comes from a restored configuration, so the operation may have gone further.
    pub fn is_restored(&self) -> bool {
        self.operation.record().recovery.adopted
    }

    /// See [`Operation::guard`].
    pub fn guard(&self, txn: Txn) -> Txn {
        self.operation.guard(txn)
    }

    /// See [`Operation::point`].
    pub fn point(&self, name: &str) {
        self.operation.point(name);
    }
}

impl Operation {
    /// Cleans `resources` in order, and drops them from the record. Stops at one that has to be
    /// retried, because the later ones may depend on it.
    pub(super) async fn clean(&self, resources: Vec<Resource>) -> Result<(), Failure> {
        self.edit(|record| record.recovery.problem.clear());
        let point = if self.record().committed { "finish" } else { "undo" };
        if !resources.is_empty() {
            self.point(point);
        }
        let mut outcome = Ok(());
        for resource in resources {
            match self.clean_one(resource.clone()).await {
                Ok(Cleaned::Done) => {}
                Ok(Cleaned::Kept(why)) => self.task().log(why),
                Ok(Cleaned::Failed(failure)) => {
                    self.task().log(format!("cannot {resource}: {}", failure.cause()));
                    outcome = outcome.and(Err(failure));
                }
                Err(failure) => return Err(self.postpone(&resource, &failure)),
            }
            self.forget(|it| *it == resource);
            self.point(point);
        }
        outcome
    }

    async fn clean_one(&self, resource: Resource) -> Result<Cleaned, Failure> {
        let cleaner = self.0.operations.cleaner.get().cloned();
        let cleaner = cleaner.ok_or_else(|| Failure::internal("the agent is still starting"))?;
        let record = self.record();
        let cleanup = Cleanup {
            id: record.id,
            vm: record.vm,
            vm_id: record.vm_id,
            user: record.task.task.user,
            committed: record.committed,
            recovering: record.epoch > 1,
            task: self.task().clone(),
            operation: self.clone(),
        };
        // Spawned, so that a panic is an error.
        let clean = async move { cleaner.clean(&cleanup, &resource).await };
        tokio::spawn(clean.in_current_span()).await?
    }

    fn postpone(&self, resource: &Resource, failure: &Failure) -> Failure {
        let problem = format!("cannot {resource}: {failure}");
        self.task().log(problem.as_str());
        self.edit(|record| record.recovery.problem.clone_from(&problem));
        if self.state().place == Place::Memory {
            return failure.clone();
        }
        Failure::new(failure.reason(), problem).with_remedy_after(
            ". ",
            "The node keeps trying, so do not repeat the command: see `clusterctl task unfinished`",
        )
    }
}
