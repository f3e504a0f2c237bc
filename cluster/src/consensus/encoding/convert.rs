//! Conversions between openraft's types and those of [`v0`].

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::io;

use openraft::EntryPayload;
use openraft::raft::{
    AppendEntriesRequest, AppendError, SnapshotResponse, TransferLeaderError,
    TransferLeaderRequest, VoteResponse,
};

use super::{Encoded, invalid, v0};
use crate::consensus::messages::{AppendResponse, Candidacy};
use crate::consensus::types::{
    Entry, LogId, MemberNode, Membership, SnapshotMeta, StoredMembership, TypeConfig, Vote,
};
use crate::consensus::wire::{Forward, Forwarded};

impl Encoded for LogId {
    type V0<'a> = v0::LogId;

    fn to_v0(&self) -> Self::V0<'_> {
        v0::LogId { term: self.leader_id.term, index: self.index }
    }

    fn from_v0(value: Self::V0<'static>) -> io::Result<Self> {
        Ok(Self::new_term_index(value.term, value.index))
    }
}

impl Encoded for Vote {
    type V0<'a> = v0::Vote;

    fn to_v0(&self) -> Self::V0<'_> {
        let (term, voted_for) = (self.leader_id.term, Some(self.leader_id.voted_for));
        v0::Vote { term, voted_for, committed: self.committed }
    }

    fn from_v0(value: Self::V0<'static>) -> io::Result<Self> {
        let node = value.voted_for.ok_or_else(|| invalid("a vote names no node"))?;
        Ok(Self { committed: value.committed, ..Self::new(value.term, node) })
    }
}

impl Encoded for Membership {
    type V0<'a> = v0::Membership<'a>;

    fn to_v0(&self) -> Self::V0<'_> {
        v0::Membership {
            voters: self.get_joint_config().clone(),
            nodes: self.nodes().map(|(id, node)| (*id, Cow::Borrowed(node))).collect(),
        }
    }

    fn from_v0(value: Self::V0<'static>) -> io::Result<Self> {
        let nodes: BTreeMap<u64, MemberNode> =
            value.nodes.into_iter().map(|(id, node)| (id, node.into_owned())).collect();
        Self::new(value.voters, nodes).map_err(invalid)
    }
}

impl Encoded for StoredMembership {
    type V0<'a> = v0::StoredMembership<'a>;

    fn to_v0(&self) -> Self::V0<'_> {
        v0::StoredMembership {
            log_id: self.log_id().to_v0(),
            membership: self.membership().to_v0(),
        }
    }

    fn from_v0(value: Self::V0<'static>) -> io::Result<Self> {
        let log_id = Option::<LogId>::from_v0(value.log_id)?;
        Ok(Self::new(log_id, Membership::from_v0(value.membership)?))
    }
}

impl Encoded for Entry {
    type V0<'a> = v0::Entry<'a>;

    fn to_v0(&self) -> Self::V0<'_> {
        let payload = match &self.payload {
            EntryPayload::Blank => v0::Payload::Blank,
            EntryPayload::Normal(command) => v0::Payload::Command(Cow::Borrowed(command)),
            EntryPayload::Membership(members) => v0::Payload::Membership(members.to_v0()),
        };
        v0::Entry { log_id: self.log_id.to_v0(), payload }
    }

    fn from_v0(value: Self::V0<'static>) -> io::Result<Self> {
        let payload = match value.payload {
            v0::Payload::Blank => EntryPayload::Blank,
            v0::Payload::Command(command) => EntryPayload::Normal(command.into_owned()),
            v0::Payload::Membership(members) => {
                EntryPayload::Membership(Membership::from_v0(members)?)
            }
        };
        Ok(Self { log_id: LogId::from_v0(value.log_id)?, payload })
    }
}

impl Encoded for SnapshotMeta {
    type V0<'a> = v0::SnapshotMeta<'a>;

    fn to_v0(&self) -> Self::V0<'_> {
        v0::SnapshotMeta {
            last_log_id: self.last_log_id.to_v0(),
            membership: self.last_membership.to_v0(),
            snapshot_id: String::new(),
        }
    }

    fn from_v0(value: Self::V0<'static>) -> io::Result<Self> {
        Ok(Self {
            last_log_id: Option::<LogId>::from_v0(value.last_log_id)?,
            last_membership: StoredMembership::from_v0(value.membership)?,
        })
    }
}

impl Encoded for AppendEntriesRequest<TypeConfig> {
    type V0<'a> = v0::AppendRequest<'a>;

    fn to_v0(&self) -> Self::V0<'_> {
        v0::AppendRequest {
            vote: self.vote.to_v0(),
            prev_log_id: self.prev_log_id.to_v0(),
            entries: self.entries.iter().map(|entry| entry.to_v0()).collect(),
            leader_commit: self.leader_commit.to_v0(),
        }
    }

    fn from_v0(value: Self::V0<'static>) -> io::Result<Self> {
        Ok(Self {
            vote: Vote::from_v0(value.vote)?,
            prev_log_id: Option::<LogId>::from_v0(value.prev_log_id)?,
            entries: value.entries.into_iter().map(Entry::from_v0).collect::<io::Result<_>>()?,
            leader_commit: Option::<LogId>::from_v0(value.leader_commit)?,
        })
    }
}

impl Encoded for AppendResponse {
    type V0<'a> = v0::AppendResponse;

    fn to_v0(&self) -> Self::V0<'_> {
        match self {
            Self::Success => v0::AppendResponse::Success,
            Self::PartialSuccess(last) => v0::AppendResponse::PartialSuccess(last.to_v0()),
            Self::Conflict => v0::AppendResponse::Conflict,
            Self::HigherVote(vote) => v0::AppendResponse::HigherVote(vote.to_v0()),
        }
    }

    fn from_v0(value: Self::V0<'static>) -> io::Result<Self> {
        Ok(match value {
            v0::AppendResponse::Success => Self::Success,
            v0::AppendResponse::PartialSuccess(last) => {
                Self::PartialSuccess(Option::<LogId>::from_v0(last)?)
            }
            v0::AppendResponse::Conflict => Self::Conflict,
            v0::AppendResponse::HigherVote(vote) => Self::HigherVote(Vote::from_v0(vote)?),
        })
    }
}

/// Version 0 has no conflict hints, so the leader finds the last common entry by a binary search.
impl Encoded for AppendError<TypeConfig> {
    type V0<'a> = v0::StreamAppendError;

    fn to_v0(&self) -> Self::V0<'_> {
        match self {
            Self::Conflict { log_id, hint: _ } => v0::StreamAppendError::Conflict(log_id.to_v0()),
            Self::HigherVote(vote) => v0::StreamAppendError::HigherVote(vote.to_v0()),
        }
    }

    fn from_v0(value: Self::V0<'static>) -> io::Result<Self> {
        Ok(match value {
            v0::StreamAppendError::Conflict(at) => {
                Self::Conflict { log_id: LogId::from_v0(at)?, hint: None }
            }
            v0::StreamAppendError::HigherVote(vote) => Self::HigherVote(Vote::from_v0(vote)?),
        })
    }
}

impl Encoded for Candidacy {
    type V0<'a> = v0::VoteRequest;

    fn to_v0(&self) -> Self::V0<'_> {
        v0::VoteRequest {
            vote: self.vote.to_v0(),
            last_log_id: self.last_log_id.to_v0(),
            leadership_transfer: self.is_transfer,
        }
    }

    fn from_v0(value: Self::V0<'static>) -> io::Result<Self> {
        Ok(Self {
            vote: Vote::from_v0(value.vote)?,
            last_log_id: Option::<LogId>::from_v0(value.last_log_id)?,
            is_transfer: value.leadership_transfer,
        })
    }
}

impl Encoded for VoteResponse<TypeConfig> {
    type V0<'a> = v0::VoteResponse;

    fn to_v0(&self) -> Self::V0<'_> {
        v0::VoteResponse {
            vote: self.vote.to_v0(),
            granted: self.vote_granted,
            last_log_id: self.last_log_id.to_v0(),
        }
    }

    fn from_v0(value: Self::V0<'static>) -> io::Result<Self> {
        Ok(Self {
            vote: Vote::from_v0(value.vote)?,
            vote_granted: value.granted,
            last_log_id: Option::<LogId>::from_v0(value.last_log_id)?,
        })
    }
}

impl Encoded for TransferLeaderRequest<TypeConfig> {
    type V0<'a> = v0::TransferRequest;

    fn to_v0(&self) -> Self::V0<'_> {
        v0::TransferRequest {
            from: self.from_leader().to_v0(),
            to: *self.to_node_id(),
            last_log_id: self.last_log_id().map(|last| last.to_v0()),
        }
    }

    fn from_v0(value: Self::V0<'static>) -> io::Result<Self> {
        let last_log_id = Option::<LogId>::from_v0(value.last_log_id)?;
        Ok(Self::new(Vote::from_v0(value.from)?, value.to, last_log_id))
    }
}

impl Encoded for TransferLeaderError<TypeConfig> {
    type V0<'a> = v0::TransferError;

    fn to_v0(&self) -> Self::V0<'_> {
        match self {
            Self::VoteChanged { expected, actual } => v0::TransferError::VoteChanged {
                expected: expected.to_v0(),
                actual: actual.to_v0(),
            },
            Self::LogNotFlushed { expected, actual } => v0::TransferError::LogNotFlushed {
                expected: expected.to_v0(),
                actual: actual.to_v0(),
            },
        }
    }

    fn from_v0(value: Self::V0<'static>) -> io::Result<Self> {
        Ok(match value {
            v0::TransferError::VoteChanged { expected, actual } => Self::VoteChanged {
                expected: Vote::from_v0(expected)?,
                actual: Vote::from_v0(actual)?,
            },
            v0::TransferError::LogNotFlushed { expected, actual } => Self::LogNotFlushed {
                expected: Option::<LogId>::from_v0(expected)?,
                actual: Option::<LogId>::from_v0(actual)?,
            },
        })
    }
}

impl Encoded for SnapshotResponse<TypeConfig> {
    type V0<'a> = v0::Vote;

    fn to_v0(&self) -> Self::V0<'_> {
        self.vote.to_v0()
    }

    fn from_v0(value: Self::V0<'static>) -> io::Result<Self> {
        Ok(Self::new(Vote::from_v0(value)?))
    }
}

impl Encoded for Forward {
    type V0<'a> = Cow<'a, Forward>;

    fn to_v0(&self) -> Self::V0<'_> {
        Cow::Borrowed(self)
    }

    fn from_v0(value: Self::V0<'static>) -> io::Result<Self> {
        Ok(value.into_owned())
    }
}

impl Encoded for Forwarded {
    type V0<'a> = Cow<'a, Forwarded>;

    fn to_v0(&self) -> Self::V0<'_> {
        Cow::Borrowed(self)
    }

    fn from_v0(value: Self::V0<'static>) -> io::Result<Self> {
        Ok(value.into_owned())
    }
}

impl Encoded for () {
    type V0<'a> = ();

    fn to_v0(&self) -> Self::V0<'_> {}

    fn from_v0(value: Self::V0<'static>) -> io::Result<Self> {
        Ok(value)
    }
}

impl<T: Encoded> Encoded for Option<T> {
    type V0<'a>
        = Option<T::V0<'a>>
    where
        Self: 'a;

    fn to_v0(&self) -> Self::V0<'_> {
        self.as_ref().map(|value| value.to_v0())
    }

    fn from_v0(value: Self::V0<'static>) -> io::Result<Self> {
        value.map(T::from_v0).transpose()
    }
}

impl<T: Encoded, E: Encoded> Encoded for Result<T, E> {
    type V0<'a>
        = Result<T::V0<'a>, E::V0<'a>>
    where
        Self: 'a;

    fn to_v0(&self) -> Self::V0<'_> {
        match self {
            Ok(value) => Ok(value.to_v0()),
            Err(error) => Err(error.to_v0()),
        }
    }

    fn from_v0(value: Self::V0<'static>) -> io::Result<Self> {
        Ok(match value {
            Ok(value) => Ok(T::from_v0(value)?),
            Err(error) => Err(E::from_v0(error)?),
        })
    }
}

impl<A: Encoded, B: Encoded> Encoded for (A, B) {
    type V0<'a>
        = (A::V0<'a>, B::V0<'a>)
    where
        Self: 'a;

    fn to_v0(&self) -> Self::V0<'_> {
        (self.0.to_v0(), self.1.to_v0())
    }

    fn from_v0(value: Self::V0<'static>) -> io::Result<Self> {
        Ok((A::from_v0(value.0)?, B::from_v0(value.1)?))
    }
}
