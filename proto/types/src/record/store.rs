//! The replicated store itself: the age of its history, and checksum comparisons of its replicas.

use serde::{Deserialize, Serialize};

use super::Unknown;
use crate::{NodeId, Revision};

/// How much time the cluster's leaders have seen pass, and which revision the store had when. By this
/// it is known how old history is, whatever the time of day is on any node.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct AgeRecord {
    /// All of it, milliseconds.
    pub passed_ms: u64,
    /// The oldest first.
    pub marks: Vec<AgeMark>,
    /// Fields of a newer release.
    #[serde(flatten)]
    pub unknown: Unknown,
}

/// One revision of an [`AgeRecord`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct AgeMark {
    /// What [`AgeRecord::passed_ms`] was then.
    pub passed_ms: u64,
    /// The store's revision then.
    pub revision: Revision,
}

/// How the members' copies of the configuration compared, each at the same place of the log.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct VerificationRecord {
    /// When, in Unix milliseconds of the node that compared them; for people.
    pub at_unix_ms: u64,
    /// The log entry after which each computed its checksum.
    pub log_index: u64,
    /// The store's revision there.
    pub revision: u64,
    /// By node id.
    pub members: Vec<MemberVerification>,
}

/// One member's part of a [`VerificationRecord`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemberVerification {
    /// Who.
    pub node: NodeId,
    /// Its name then.
    pub name: String,
    /// How its copy compares.
    pub outcome: VerificationOutcome,
    /// SHA-256, hexadecimal; empty: unknown.
    #[serde(default)]
    pub checksum: String,
    /// What differs, why it is unknown, or how it cannot be read.
    #[serde(default)]
    pub detail: String,
}

/// How a member's copy compares with what most members have.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum VerificationOutcome {
    /// It is the same.
    Same,
    /// It is not; or there is no telling which copies are right.
    Differs,
    /// It gave no checksum.
    Unknown,
    /// It cannot be read: its node has a fault.
    Faulty,
}

impl VerificationOutcome {
    /// The word shown to people.
    #[must_use]
    pub fn word(self) -> &'static str {
        match self {
            Self::Same => "same",
            Self::Differs => "differs",
            Self::Unknown => "unknown",
            Self::Faulty => "faulty",
        }
    }
}
