//! Why the level was not raised.

use cluster::StoreError;
use proto::{Level, Reason};

use crate::failure::Failure;
use crate::store::RecordError;

/// Why `cluster upgrade finish` failed. Lists of nodes are text, such as `nodes a, b`.
#[derive(Debug, thiserror::Error)]
pub enum FinishError {
    #[error("feature level {target} is not supported by {nodes}")]
    TooOld { nodes: String, target: Level },
    #[error("no answer from {0}, and every member must confirm its release")]
    Offline(String),
    #[error("the new feature level is not published yet by {0}")]
    Unpublished(String),
    #[error("the members or their records keep changing")]
    Conflict,
    #[error(transparent)]
    Record(#[from] RecordError),
}

impl FinishError {
    /// Whether the cause usually goes away by itself within seconds.
    pub(super) fn is_transient(&self) -> bool {
        matches!(self, Self::Unpublished(_) | Self::Conflict)
    }
}

impl From<StoreError> for FinishError {
    fn from(error: StoreError) -> Self {
        Self::Record(error.into())
    }
}

impl From<FinishError> for Failure {
    fn from(error: FinishError) -> Self {
        let cause = error.to_string();
        let (reason, remedy) = match error {
            FinishError::Record(error) => return error.into(),
            FinishError::TooOld { .. } => (
                Reason::NodeTooOld,
                "upgrade every node first; see `clusterctl cluster upgrade status`",
            ),
            FinishError::Offline(_) => (
                Reason::NodeUnreachable,
                "start the agent there, or remove a lost node with `clusterctl cluster remove NODE`",
            ),
            FinishError::Unpublished(_) => {
                (Reason::WrongState, "try again; if it persists, see `clusterctl cluster status`")
            }
            FinishError::Conflict => (Reason::Conflict, "try again"),
        };
        Self::new(reason, cause).with_remedy(remedy)
    }
}
