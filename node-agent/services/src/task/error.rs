//! How a task ends without success, and how the errors of the services become a [`Failure`].

use cluster::StoreError;
use proto::Reason;

use crate::failure::Failure;
use crate::migration::MigrationError;
use crate::storage::StorageError;
use crate::store::{RecordError, UpdateError};
use crate::supervisor::VmError;

/// What the work of a task returns: its result as JSON, if it has one.
pub type TaskResult = Result<Option<serde_json::Value>, TaskError>;

/// Why a task did not complete.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum TaskError {
    /// It failed.
    #[error(transparent)]
    Failed(Failure),
    /// It was cancelled, and left nothing behind.
    #[error("cancelled")]
    Cancelled,
    /// Another request, named here, replaced it. The task ends as cancelled.
    #[error("cancelled: {0}")]
    Overruled(String),
}

/// Why a task did not do what it was for. The released form, without a reason code.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum TaskFailure {
    /// It failed: what, why, what to do.
    #[error("{0}")]
    Failed(String),
    /// It was cancelled, and everything is as before.
    #[error("cancelled")]
    Cancelled,
    /// Something else that was asked for took its place: who and what. Ends as cancelled, too.
    #[error("cancelled: {0}")]
    Overruled(String),
}

impl From<Failure> for TaskError {
    fn from(failure: Failure) -> Self {
        match failure.reason() {
            Reason::Cancelled => Self::Cancelled,
            _ => Self::Failed(failure),
        }
    }
}

impl From<TaskFailure> for TaskError {
    fn from(failure: TaskFailure) -> Self {
        match failure {
            TaskFailure::Failed(cause) => Self::Failed(Failure::new(Reason::Unknown, cause)),
            TaskFailure::Cancelled => Self::Cancelled,
            TaskFailure::Overruled(why) => Self::Overruled(why),
        }
    }
}

impl From<Failure> for TaskFailure {
    fn from(failure: Failure) -> Self {
        match failure.reason() {
            Reason::Cancelled => Self::Cancelled,
            _ => Self::Failed(failure.to_string()),
        }
    }
}

/// Lets `?` end a task with any of the listed errors.
macro_rules! through_failure {
    ($($error:ty),* => $target:ty) => {$(
        impl From<$error> for $target {
            fn from(error: $error) -> Self {
                Self::from(Failure::from(error))
            }
        }
    )*};
}

through_failure!(tonic::Status, MigrationError => TaskError);
through_failure!(RecordError, StorageError, StoreError, UpdateError, VmError => TaskError);
through_failure!(tonic::Status, UpdateError, VmError => TaskFailure);

impl From<RecordError> for Failure {
    fn from(error: RecordError) -> Self {
        match error {
            RecordError::Store(error) => error.into(),
            RecordError::Malformed { .. } => Self::new(Reason::DataLoss, error),
        }
    }
}

impl From<UpdateError> for Failure {
    fn from(error: UpdateError) -> Self {
        match error {
            UpdateError::Record(error) => error.into(),
            UpdateError::Unknown(vm) => Self::vm_not_found(&vm),
            UpdateError::Refused(cause) => Self::new(Reason::WrongState, cause),
            UpdateError::Contended(_) => Self::new(Reason::Conflict, error),
        }
    }
}

impl From<VmError> for Failure {
    fn from(error: VmError) -> Self {
        let reason = match &error {
            VmError::NotRunning(_) => Reason::WrongState,
            VmError::ShutdownTimeout { .. } => Reason::ShutdownTimeout,
            VmError::Process { .. } | VmError::Signal { .. } | VmError::Io { .. } => {
                Reason::VmProcessFailed
            }
        };
        Self::new(reason, error)
    }
}

impl From<MigrationError> for Failure {
    fn from(error: MigrationError) -> Self {
        let reason = match error {
            MigrationError::Vm(error) => return error.into(),
            MigrationError::Request(_) => Reason::InvalidArgument,
            MigrationError::UnknownIncoming { .. } => Reason::NotFound,
            MigrationError::Cancelled(_) => Reason::Cancelled,
            MigrationError::State { .. } => Reason::WrongState,
            MigrationError::StorageHangs(_) => Reason::StorageUnavailable,
            MigrationError::Target { .. }
            | MigrationError::Failed { .. }
            | MigrationError::Refused { .. }
            | MigrationError::Lost { .. }
            | MigrationError::Processor(_)
            | MigrationError::NoPostCopy(_)
            | MigrationError::Resolve(_)
            | MigrationError::Start(_) => Reason::MigrationFailed,
        };
        Self::new(reason, error)
    }
}
