//! Parses the state words that HA reads from the API. They are part of the protocol: released nodes send them.

use crate::record::{Phase, Requested};
use crate::v1::{HaNode, HaResource, Task};

/// A node's state as the leader reports it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum NodeState {
    /// Up, and accepts VMs.
    Online,
    /// Drained, or shut down as planned.
    Maintenance,
    /// No recent heartbeat, or a state that this release does not know.
    Unknown,
    /// Declared dead; the fenced record is not committed yet.
    Fencing,
    /// Declared dead by a committed record.
    Fenced,
    /// No longer a member.
    Gone,
}

impl HaNode {
    /// The parsed `state`.
    #[must_use]
    pub fn node_state(&self) -> NodeState {
        match self.state.as_str() {
            "online" => NodeState::Online,
            "maintenance" => NodeState::Maintenance,
            "fencing" => NodeState::Fencing,
            "fenced" => NodeState::Fenced,
            "gone" => NodeState::Gone,
            _ => NodeState::Unknown,
        }
    }
}

/// A task's state.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum TaskState {
    /// Not ended yet.
    Running,
    /// Succeeded.
    Done,
    /// Failed, or in a state that this release does not know.
    Failed,
    /// Cancelled, or replaced by another request.
    Cancelled,
}

impl Task {
    /// The parsed `state`.
    #[must_use]
    pub fn task_state(&self) -> TaskState {
        match self.state.as_str() {
            "running" => TaskState::Running,
            "done" => TaskState::Done,
            "cancelled" => TaskState::Cancelled,
            _ => TaskState::Failed,
        }
    }
}

impl HaResource {
    /// Whether the VM is in [`Phase::Started`].
    #[must_use]
    pub fn is_started(&self) -> bool {
        self.state == Phase::Started.word()
    }

    /// Whether HA is to keep the VM running.
    #[must_use]
    pub fn should_run(&self) -> bool {
        self.requested == Requested::Started.word()
    }
}
