//! How the errors of `cluster init`, `cluster join` and `cluster restore` become a [`Failure`].

use cluster::{InitError, JoinError, RestoreError};
use proto::Reason;
use proto::backup::BackupError;

use crate::failure::Failure;

impl From<InitError> for Failure {
    fn from(error: InitError) -> Self {
        let reason = match error {
            InitError::Store(error) => return error.into(),
            InitError::Name(_) => Reason::InvalidArgument,
            InitError::Identity(_) | InitError::Open(_) => Reason::Internal,
        };
        Self::new(reason, error)
    }
}

impl From<RestoreError> for Failure {
    fn from(error: RestoreError) -> Self {
        let reason = match error {
            RestoreError::Init(error) => return error.into(),
            RestoreError::Backup(BackupError::Version(_)) => Reason::FailedPrecondition,
            RestoreError::Backup(_) | RestoreError::Content { .. } => Reason::InvalidArgument,
            RestoreError::Read(_) => Reason::Internal,
        };
        Self::new(reason, error)
    }
}

impl From<JoinError> for Failure {
    fn from(error: JoinError) -> Self {
        let reason = match &error {
            JoinError::Name(_) | JoinError::Malformed(_) => Reason::InvalidArgument,
            JoinError::Refused(_) | JoinError::WrongCluster { .. } => Reason::PermissionDenied,
            JoinError::Unreachable(_) => Reason::NodeUnreachable,
            JoinError::Identity(_) | JoinError::Open(_) => Reason::Internal,
        };
        Self::new(reason, error)
    }
}
