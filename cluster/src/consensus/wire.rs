//! The messages that members exchange. They are encoded with postcard, which is positional: do not
//! add or reorder fields. A new variant goes at the end and needs a feature level.

use openraft::EntryPayload;
use openraft::raft::AppendEntriesRequest;
use serde::{Deserialize, Serialize};

use super::checksum::Checked;
use super::types::{MemberNode, Resume, TypeConfig};
use crate::machine::{Command, Judged, Reply};

/// Log entries from a leader, or its heartbeat.
pub(crate) type AppendRequest = AppendEntriesRequest<TypeConfig>;

/// Whether the request holds one of a new leader's first entries: its blank entry or its epoch.
pub(crate) fn begins_a_term(request: &AppendRequest) -> bool {
    request.entries.iter().any(|entry| match &entry.payload {
        EntryPayload::Blank => true,
        EntryPayload::Normal(Command::Txn(txn)) => txn.opens_epoch(),
        _ => false,
    })
}

/// What a member asks the leader for.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) enum Forward {
    /// Nothing: is this node still known?
    Hello,
    /// Propose a transaction.
    Txn(Judged),
    /// Confirm leadership with a quorum, then say which log index a read must have applied.
    ReadIndex,
    /// Take a node in as a learner.
    AddLearner { id: u64, node: MemberNode },
    /// Take a node out.
    Remove { id: u64 },
    /// How the others are doing.
    Progress,
    /// Hand leadership over, if `from` leads.
    Transfer { from: u64, to: Option<u64> },
    /// What the asking node says of itself (all but its name) goes into the membership.
    Describe { id: u64, node: MemberNode },
    /// Change the label that people see.
    Rename { id: u64, name: String },
    /// Have every member compute a checksum at one place of the log.
    Check,
    /// What came of that on the member that is asked, leader or not.
    Checked { index: u64 },
    /// Propose transactions, each for itself.
    Txns(Vec<Judged>),
    /// The asking node, which is down but for that, comes back with an empty log.
    BeginAnew { id: u64 },
    /// Nothing, but refused as a write is: has the member that is asked room on its disk, leader or not?
    Room,
}

/// What the leader answers.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) enum Forwarded {
    /// Done.
    Done,
    /// A transaction's reply.
    Reply(Reply),
    /// A read is good once this index is applied.
    ReadIndex(u64),
    /// Not done: this node does not lead.
    NotLeader { leader: Option<u64> },
    /// Not done, and trying again may help.
    Unavailable(String),
    /// Perhaps done.
    Unknown(String),
    /// Not done: the leader's disk is full.
    DiskFull { folder: String, free_bytes: u64 },
    /// Not done: the members that would be left are no quorum.
    QuorumAtRisk { left: usize, voters: usize },
    /// Not done: there is no such node.
    UnknownNode,
    /// Not done: it is the only one.
    LastNode,
    /// Lag (log entries) and milliseconds since the last contact, by node.
    Progress(Vec<(u64, Option<u64>, Option<u64>)>),
    /// Who leads now.
    Leader(u64),
    /// Not done, and trying again will not help: why.
    Refused(String),
    /// A member's checksum.
    Checked(Checked),
    /// What became of each.
    Each(Vec<Forwarded>),
    /// Done: the node may come back with an empty log.
    Anew(Resume),
}

impl std::fmt::Display for Forwarded {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Done => f.write_str("done"),
            Self::Reply(reply) => write!(f, "{reply}"),
            Self::ReadIndex(index) => write!(f, "read index {index}"),
            Self::NotLeader { leader: Some(id) } => write!(f, "node {id} is the leader now"),
            Self::NotLeader { leader: None } => f.write_str("no leader is known"),
            Self::Unavailable(why) | Self::Unknown(why) | Self::Refused(why) => f.write_str(why),
            Self::DiskFull { folder, .. } => write!(f, "the leader's disk is full ({folder})"),
            Self::QuorumAtRisk { left, voters } => {
                write!(f, "only {left} of {voters} voters would be reachable")
            }
            Self::UnknownNode => f.write_str("the node is not a member"),
            Self::LastNode => f.write_str("the node is the last member"),
            Self::Progress(_) => f.write_str("a replication progress report"),
            Self::Leader(id) => write!(f, "node {id} is the leader"),
            Self::Checked(_) => f.write_str("a checksum report"),
            Self::Each(answers) => write!(f, "a batch of {} answers", answers.len()),
            Self::Anew(_) => f.write_str("permission to rebuild"),
        }
    }
}
