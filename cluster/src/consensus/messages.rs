//! Two Raft messages that carry less on the wire than openraft's types hold.

use openraft::raft::{AppendError, AppendResult, VoteRequest};

use super::types::{LogId, TypeConfig, Vote};

/// The answer to a single append request. Unlike [`AppendResult`], it does not repeat the request's log IDs.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum AppendResponse {
    Success,
    PartialSuccess(Option<LogId>),
    Conflict,
    HigherVote(Vote),
}

impl AppendResponse {
    /// `last` is the last log ID of the request that `result` answers.
    pub(crate) fn of(result: AppendResult<TypeConfig>, last: Option<LogId>) -> Self {
        match result {
            Ok(matching) if matching == last => Self::Success,
            Ok(matching) => Self::PartialSuccess(matching),
            Err(AppendError::Conflict { .. }) => Self::Conflict,
            Err(AppendError::HigherVote(vote)) => Self::HigherVote(vote),
        }
    }

    /// `prev` and `last` are the request's log IDs. `None` for a conflict without `prev`, which no correct peer reports.
    pub(super) fn into_result(
        self,
        prev: Option<LogId>,
        last: Option<LogId>,
    ) -> Option<AppendResult<TypeConfig>> {
        Some(match self {
            Self::Success => Ok(last),
            Self::PartialSuccess(matching) => Ok(matching),
            Self::Conflict => Err(AppendError::Conflict { log_id: prev?, hint: None }),
            Self::HigherVote(vote) => Err(AppendError::HigherVote(vote)),
        })
    }
}

/// A request for a vote or a pre-vote. Unlike [`VoteRequest`], it does not name the leader that started a transfer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Candidacy {
    pub(crate) vote: Vote,
    pub(crate) last_log_id: Option<LogId>,
    pub(crate) is_transfer: bool,
}

impl Candidacy {
    /// The request for a voter whose vote is `own`.
    ///
    /// A transfer's target campaigns in the term after that of the leader that chose it, and a term has one leader.
    /// So a transfer overrides the voter's loyalty only to the leader of the term before.
    pub(crate) fn into_request(self, own: Vote) -> VoteRequest<TypeConfig> {
        let follows = own.leader_id.term.checked_add(1) == Some(self.vote.leader_id.term);
        VoteRequest {
            vote: self.vote,
            last_log_id: self.last_log_id,
            leadership_transfer_from: (self.is_transfer && own.committed && follows).then_some(own),
        }
    }
}

impl From<VoteRequest<TypeConfig>> for Candidacy {
    fn from(request: VoteRequest<TypeConfig>) -> Self {
        let VoteRequest { vote, last_log_id, leadership_transfer_from } = request;
        Self { vote, last_log_id, is_transfer: leadership_transfer_from.is_some() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_transfer_overrides_only_the_leader_of_the_term_before() {
        let authority = |is_transfer, own| {
            let candidacy = Candidacy { vote: Vote::new(5, 2), last_log_id: None, is_transfer };
            candidacy.into_request(own).leadership_transfer_from
        };
        let leader = Vote::new_committed(4, 1);
        assert_eq!(authority(true, leader), Some(leader));
        assert_eq!(authority(false, leader), None);
        assert_eq!(authority(true, Vote::new_committed(3, 1)), None);
        assert_eq!(authority(true, Vote::new_committed(5, 3)), None);
        assert_eq!(authority(true, Vote::new(4, 1)), None);
    }

    #[test]
    fn an_append_result_survives_the_wire() {
        let id =
            |index| LogId::new(openraft::vote::leader_id_std::CommittedLeaderId::new(1), index);
        let (prev, last) = (Some(id(3)), Some(id(6)));
        let conflict = AppendError::Conflict { log_id: id(3), hint: None };
        let higher = AppendError::HigherVote(Vote::new(2, 1));
        for result in [Ok(last), Ok(Some(id(4))), Err(conflict), Err(higher)] {
            let response = AppendResponse::of(result.clone(), last);
            assert_eq!(response.into_result(prev, last), Some(result));
        }
        assert_eq!(AppendResponse::Conflict.into_result(None, last), None);
    }
}
