//! What openraft takes for granted of the entries that a leader sends. Where it does not hold, this
//! member's log, and then its state, would become another one than everybody else's.
//!
//! Not only a broken member sends such entries: the openraft of release 0.2 may still read its log for a follower while it
//! cuts that log off, and may say of a former leadership's entries how far a later one has committed.

use std::cmp::Ordering;

use openraft::raft::AppendEntriesRequest;

use super::types::{LogId, TypeConfig};

/// Why the entries of a request must not be taken; `None`: they may be.
pub(crate) fn fault(request: &AppendEntriesRequest<TypeConfig>) -> Option<&'static str> {
    let mut last = request.prev_log_id;
    for entry in &request.entries {
        if last.map_or(Some(0), |last| last.index.checked_add(1)) != Some(entry.log_id.index) {
            return Some("are not consecutive");
        }
        if last >= Some(entry.log_id) {
            return Some("go back to an earlier term");
        }
        last = Some(entry.log_id);
    }
    let term = request.vote.leader_id.term;
    let is_later = |id: Option<LogId>| id.is_some_and(|id| id.committed_leader_id().term > term);
    (is_later(last) || is_later(request.leader_commit))
        .then_some("have a later term than their leader")
}

/// Whether a request shows that its leader lacks the entry that was `applied` here last, in `term` or before.
///
/// No leader of that term or a later one does while all members keep what they promised (Leader Completeness, Raft
/// paper 5.4). Where one did not, this copy may be the last with those writes; and openraft would acknowledge whatever
/// is said to be in their place.
pub(crate) fn lacks_committed(
    request: &AppendEntriesRequest<TypeConfig>,
    term: u64,
    applied: Option<LogId>,
) -> bool {
    let Some(applied) = applied.filter(|_| request.vote.leader_id.term >= term) else {
        return false;
    };
    let entries = request.entries.iter().map(|entry| entry.log_id);
    request.prev_log_id.into_iter().chain(entries).any(|id| match id.index.cmp(&applied.index) {
        Ordering::Less => id > applied,
        Ordering::Equal => id != applied,
        Ordering::Greater => false,
    })
}

#[cfg(test)]
mod tests {
    use openraft::testing::{blank_ent, log_id};

    use super::super::types::Vote;
    use super::*;

    /// Entries of a leader of term 3, each with its term and index.
    fn request(
        prev: Option<(u64, u64)>,
        entries: &[(u64, u64)],
        committed: Option<(u64, u64)>,
    ) -> AppendEntriesRequest<TypeConfig> {
        AppendEntriesRequest {
            vote: Vote::new_committed(3, 1),
            prev_log_id: prev.map(id),
            entries: entries.iter().map(|at| blank_ent::<TypeConfig>(at.0, 0, at.1)).collect(),
            leader_commit: committed.map(id),
        }
    }

    fn id((term, index): (u64, u64)) -> LogId {
        log_id::<TypeConfig>(term, 0, index)
    }

    fn judged(
        prev: Option<(u64, u64)>,
        entries: &[(u64, u64)],
        committed: Option<(u64, u64)>,
    ) -> Option<&'static str> {
        fault(&request(prev, entries, committed))
    }

    #[test]
    fn a_leader_with_other_entries_where_these_are_committed_is_seen() {
        let lacks = |prev, entries: &[(u64, u64)], term| {
            lacks_committed(&request(Some(prev), entries, None), term, Some(id((2, 9))))
        };
        assert!(!lacks((1, 7), &[(2, 8), (2, 9), (3, 10)], 3));
        assert!(!lacks((3, 20), &[], 3));
        assert!(lacks((1, 7), &[(3, 8)], 3));
        assert!(lacks((1, 8), &[(1, 9)], 2));
        assert!(lacks((3, 9), &[], 3));
        assert!(!lacks((1, 7), &[(3, 8)], 4), "one that was deposed is told so by Raft");
    }

    #[test]
    fn what_a_leader_sends_is_taken() {
        assert_eq!(judged(None, &[], None), None);
        assert_eq!(judged(None, &[(0, 0), (1, 1), (3, 2)], Some((1, 1))), None);
        assert_eq!(judged(Some((2, 7)), &[(2, 8), (3, 9)], Some((3, 20))), None);
        assert_eq!(judged(Some((3, 7)), &[], Some((3, 7))), None);
    }

    #[test]
    fn entries_after_a_gap_are_not_taken() {
        let gap = Some("are not consecutive");
        assert_eq!(judged(Some((2, 7)), &[(2, 11), (2, 12)], None), gap);
        assert_eq!(judged(Some((2, 7)), &[(2, 8), (2, 10)], None), gap);
        assert_eq!(judged(None, &[(2, 1)], None), gap);
        assert_eq!(judged(Some((2, u64::MAX)), &[(2, 0)], None), gap);
        assert!(judged(Some((2, 7)), &[(1, 8)], None).is_some());
    }

    #[test]
    fn a_former_leader_does_not_say_what_a_later_one_has_committed() {
        assert!(judged(Some((3, 7)), &[(3, 8)], Some((5, 9))).is_some());
        assert!(judged(Some((3, 7)), &[(4, 8)], None).is_some());
    }
}
