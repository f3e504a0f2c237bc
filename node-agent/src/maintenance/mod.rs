//! Taking a node out of service: drain, reboot, power-off, the agent's own termination, and a failover
//! test.

pub mod absence;
pub(crate) mod crash;
pub mod drain;
mod guests;
pub mod leader_transfer;
pub(crate) mod rehearsal;
pub(crate) mod termination;

use crate::task::{TaskError, TaskFailure};

/// For the released signatures, which have no reason code.
fn released(error: TaskError) -> TaskFailure {
    match error {
        TaskError::Failed(failure) => failure.into(),
        TaskError::Cancelled => TaskFailure::Cancelled,
        TaskError::Overruled(why) => TaskFailure::Overruled(why),
    }
}
