//! Encoding version 0 of Raft's values, as release 0.1.0 wrote them.
//!
//! postcard is positional: never add, remove or reorder a field or a variant here. A change needs a
//! new encoding version; see docs/reference/formats.md.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::consensus::types::MemberNode;
use crate::machine::Command;

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct LogId {
    pub(super) term: u64,
    pub(super) index: u64,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Vote {
    pub(super) term: u64,
    /// Always set.
    pub(super) voted_for: Option<u64>,
    pub(super) committed: bool,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Membership<'a> {
    /// One set of voters, or more during a joint consensus.
    pub(super) voters: Vec<BTreeSet<u64>>,
    pub(super) nodes: BTreeMap<u64, Cow<'a, MemberNode>>,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct StoredMembership<'a> {
    pub(super) log_id: Option<LogId>,
    pub(super) membership: Membership<'a>,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Entry<'a> {
    pub(super) log_id: LogId,
    pub(super) payload: Payload<'a>,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Payload<'a> {
    Blank,
    Command(Cow<'a, Command>),
    Membership(Membership<'a>),
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct SnapshotMeta<'a> {
    pub(super) last_log_id: Option<LogId>,
    pub(super) membership: StoredMembership<'a>,
    /// Always empty.
    pub(super) snapshot_id: String,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct AppendRequest<'a> {
    pub(super) vote: Vote,
    pub(super) prev_log_id: Option<LogId>,
    pub(super) entries: Vec<Entry<'a>>,
    pub(super) leader_commit: Option<LogId>,
}

/// The answer to `AppendOnce`.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum AppendResponse {
    Success,
    PartialSuccess(Option<LogId>),
    Conflict,
    HigherVote(Vote),
}

/// An answer in the `Append` stream is `Result<Option<LogId>, StreamAppendError>`.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum StreamAppendError {
    Conflict(LogId),
    HigherVote(Vote),
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct VoteRequest {
    pub(super) vote: Vote,
    pub(super) last_log_id: Option<LogId>,
    pub(super) leadership_transfer: bool,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct VoteResponse {
    pub(super) vote: Vote,
    pub(super) granted: bool,
    pub(super) last_log_id: Option<LogId>,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct TransferRequest {
    pub(super) from: Vote,
    pub(super) to: u64,
    pub(super) last_log_id: Option<LogId>,
}

/// The answer to `TransferLeader` is `Result<(), TransferError>`.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum TransferError {
    VoteChanged { expected: Vote, actual: Vote },
    LogNotFlushed { expected: Option<LogId>, actual: Option<LogId> },
}
