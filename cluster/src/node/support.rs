//! When this member can last have counted towards the quorum of an earlier term's leader.
//!
//! A follower counts by answering a message, and a leader counts itself in each confirmation. Both
//! are noted before Raft sees them. After a restart, any noted time is later than all forgotten ones.
//!
//! A leader also notes a change of the voters. A majority of the new voters must accept that change, so each
//! of their majorities includes a time after the last renewal that the former voters confirmed alone.
//! openraft skips the joint consensus only if each new majority overlaps each former one, and only after the leader
//! has committed an entry of its own term. A majority of the former voters noted that entry, which gives the same.

use std::collections::BTreeSet;
use std::sync::PoisonError;
use std::time::Duration;

use proto_types::NodeId;
use tokio::time::Instant;

use super::Node;
use crate::consensus::lead;

#[derive(Debug, Default)]
pub(super) struct Support {
    /// The highest term that was noted.
    term: u64,
    in_any_term: Option<Instant>,
    in_lower_term: Option<Instant>,
}

impl Support {
    fn note(&mut self, term: u64, now: Instant) {
        if term > self.term {
            (self.term, self.in_lower_term) = (term, self.in_any_term);
        }
        if term < self.term {
            self.in_lower_term = Some(now);
        }
        self.in_any_term = Some(now);
    }

    fn last_below(&self, term: u64) -> Option<Instant> {
        if term > self.term { self.in_any_term } else { self.in_lower_term }
    }
}

impl Node {
    pub(crate) fn note_support(&self, term: u64) {
        self.support.lock().unwrap_or_else(PoisonError::into_inner).note(term, Instant::now());
    }

    /// See [`crate::Cluster::since_earlier_term`].
    pub(crate) fn since_earlier_term(&self) -> Option<(u64, Duration)> {
        // The flushed vote first: from then on Raft refuses earlier terms, also after a crash.
        let term = lead::look(&self.raft, |now| now.vote.leader_id.term);
        let last = self.support.lock().unwrap_or_else(PoisonError::into_inner).last_below(term)?;
        Some((term, last.elapsed()))
    }

    /// See [`crate::Cluster::voters_since_before`].
    pub(crate) fn voters_since_before(&self, term: u64) -> Option<BTreeSet<NodeId>> {
        lead::look(&self.raft, |now| {
            let changed_in = now.membership_config.log_id().as_ref()?.committed_leader_id().term;
            match &now.membership_config.membership().get_joint_config()[..] {
                [voters] if changed_in < term => Some(voters.iter().copied().map(NodeId).collect()),
                _ => None,
            }
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_messages_of_lower_terms_count() {
        let (mut support, start) = (Support::default(), Instant::now());
        let at = |seconds| start + Duration::from_secs(seconds);
        support.note(4, at(1));
        assert_eq!((support.last_below(4), support.last_below(5)), (None, Some(at(1))));
        support.note(5, at(2));
        support.note(5, at(3));
        assert_eq!((support.last_below(5), support.last_below(6)), (Some(at(1)), Some(at(3))));
        // Raft may not have seen term 5 yet, and then answers this message.
        support.note(4, at(4));
        assert_eq!(support.last_below(5), Some(at(4)));
    }
}
