//! Parts of a placement that govern a start: what it waits for, and which disk locks it may pass.

use serde::{Deserialize, Serialize};

use crate::{Generation, NodeId};

/// A start that cannot proceed yet. The owner retries it; the placement's message has the details.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Waiting {
    /// The generation whose start waits. The record means nothing for any other.
    pub generation: Generation,
    /// What it waits for.
    pub cause: WaitCause,
}

/// What a start waits for.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum WaitCause {
    /// Another process, perhaps a dead node's, holds the lock of one of its disks.
    Lock,
    /// One of its pools is not mounted or does not answer.
    Storage,
    /// The node has no usable `/dev/kvm`.
    Kvm,
    /// The uplink of one of its networks does not exist.
    Network,
}

/// A generation of a VM that was taken from its node by fencing. A storage server may still hold its disk locks.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct FencedWriter {
    /// The node that ran it.
    pub node: NodeId,
    /// The generation that it ran.
    pub generation: Generation,
    /// How it is known that it cannot write any more.
    pub proof: EndProof,
}

/// How it is known that a fenced generation cannot write any more.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum EndProof {
    /// It is not known: the node has no watchdog, or may be paused together with it.
    Unproven,
    /// The node's watchdog resets it within a known time after the fencing.
    Watchdog,
    /// The node was confirmed off, or that time has passed.
    Ended,
}
