//! Conversions between a [`Failure`] and a gRPC status, and from the errors of the lowest layers.

use cluster::{SecretError, StoreError};
use proto::Reason;
use tonic::Status;

use super::Failure;
use crate::storage::StorageError;

impl From<Failure> for Status {
    fn from(failure: Failure) -> Self {
        failure.reason.status(failure.to_string())
    }
}

/// Keeps the gRPC code, the reason and the message. It drops the source, which marks a transport
/// error: pass the status of a call to another node through `Peers::unreachable` first.
impl From<Status> for Failure {
    fn from(status: Status) -> Self {
        Self::new(Reason::of(&status), status.message())
    }
}

impl From<StoreError> for Failure {
    fn from(error: StoreError) -> Self {
        let reason = match &error {
            StoreError::NoQuorum { .. } => Reason::NoQuorum,
            StoreError::UnknownOutcome { .. } => Reason::OutcomeUnknown,
            StoreError::DiskFull { .. } | StoreError::NoSpace { .. } => Reason::StoreFull,
            other => Reason::general(Status::from(other).code()),
        };
        Self::new(reason, error)
    }
}

impl From<SecretError> for Failure {
    fn from(error: SecretError) -> Self {
        match error {
            SecretError::Store(error) => error.into(),
            SecretError::Unknown(_) => Self::new(Reason::SecretNotFound, error),
            SecretError::Sealed(..) => Self::new(Reason::FailedPrecondition, error),
        }
    }
}

impl From<StorageError> for Failure {
    fn from(error: StorageError) -> Self {
        Self::new(error.reason(), error)
    }
}

impl From<std::io::Error> for Failure {
    fn from(error: std::io::Error) -> Self {
        Status::from(error).into()
    }
}

impl From<tokio::task::JoinError> for Failure {
    fn from(error: tokio::task::JoinError) -> Self {
        Self::internal(error)
    }
}

#[cfg(test)]
mod tests {
    use tonic::Code;

    use super::*;

    #[test]
    fn a_forwarded_failure_keeps_its_code_reason_and_message() {
        let failure = Failure::vm_not_found(&"web".parse().unwrap());
        assert_eq!(failure.cause(), "no VM `web` in this cluster");
        assert_eq!(failure.remedy(), Some("see `clusterctl vm list`"));
        let forwarded = Status::from(Failure::from(Status::from(failure)));
        assert_eq!(
            (forwarded.code(), Reason::of(&forwarded)),
            (Code::NotFound, Reason::VmNotFound)
        );
        assert_eq!(forwarded.message(), "no VM `web` in this cluster: see `clusterctl vm list`");
    }

    #[test]
    fn a_secret_that_may_have_been_stored_says_so() {
        let error = SecretError::Store(StoreError::UnknownOutcome { why: "cut off".into() });
        assert_eq!(Failure::from(error).reason(), Reason::OutcomeUnknown);
    }

    #[test]
    fn store_errors_keep_the_status_that_the_cluster_crate_gives_them() {
        for (error, reason) in [
            (StoreError::NoQuorum { why: "cut off".into() }, Reason::NoQuorum),
            (StoreError::UnknownOutcome { why: "cut off".into() }, Reason::OutcomeUnknown),
            (StoreError::DiskFull { path: "/data".into(), free_bytes: 0 }, Reason::StoreFull),
            (StoreError::Shutdown, Reason::Unavailable),
        ] {
            let (expected, typed) = (Status::from(&error), Status::from(Failure::from(error)));
            assert_eq!((typed.code(), typed.message()), (expected.code(), expected.message()));
            assert_eq!(Reason::of(&typed), reason);
        }
    }
}
