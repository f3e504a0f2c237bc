//! What the other members have answered this leader, by its own count.
//!
//! Leases and linearizable reads rest on a quorum's answers to what was sent after they were asked
//! for. This count does not depend on how openraft matches answers to requests: a leader that stood still,
//! and was replaced meanwhile, must not take the old answers that it finds for new ones.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicU64, Ordering};

use tokio::sync::watch;

/// A message of a leader.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Sent {
    term: u64,
    /// Among all that this node has sent as a leader, from 1.
    number: u64,
}

/// The last message that each member has answered.
type Latest = BTreeMap<u64, Sent>;

/// Counts messages and their answers.
#[derive(Debug)]
pub(super) struct Answered {
    sent: AtomicU64,
    latest: watch::Sender<Latest>,
}

impl Answered {
    /// Nothing was sent.
    pub(super) fn nothing() -> Self {
        Self { sent: AtomicU64::new(0), latest: watch::Sender::new(Latest::new()) }
    }

    /// A message of the leader of this term is about to be sent.
    pub(super) fn send(&self, term: u64) -> Sent {
        Sent { term, number: self.sent.fetch_add(1, Ordering::SeqCst) + 1 }
    }

    /// How many were sent.
    pub(super) fn count(&self) -> u64 {
        self.sent.load(Ordering::SeqCst)
    }

    /// A member has answered a message, and follows the leader that sent it.
    pub(super) fn note(&self, member: u64, sent: Sent) {
        self.latest.send_modify(|latest| {
            let last = latest.entry(member).or_insert(sent);
            if last.number < sent.number {
                *last = sent;
            }
        });
    }

    /// Resolves once `enough` holds of who has answered the leader of this term something that was
    /// sent after the first `count` messages.
    pub(super) async fn wait(
        &self,
        term: u64,
        count: u64,
        enough: impl Fn(&BTreeSet<u64>) -> bool,
    ) {
        // It only fails where the sender is gone, which is part of this.
        let _ =
            self.latest.subscribe().wait_for(|latest| enough(&since(latest, term, count))).await;
    }

    /// The members that [`Self::wait`] would count now.
    pub(super) fn since(&self, term: u64, count: u64) -> BTreeSet<u64> {
        since(&self.latest.borrow(), term, count)
    }
}

fn since(latest: &Latest, term: u64, count: u64) -> BTreeSet<u64> {
    let members = latest.iter().filter(|(_, sent)| sent.term == term && sent.number > count);
    members.map(|(member, _)| *member).collect()
}

/// Whether those who have answered are, with the leader itself, a majority of each set of voters.
pub(super) fn is_quorum(sets: &[BTreeSet<u64>], leader: u64, answered: &BTreeSet<u64>) -> bool {
    sets.iter().all(|voters| {
        let agree = voters.iter().filter(|voter| **voter == leader || answered.contains(*voter));
        agree.count() > voters.len() / 2
    })
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    #[test]
    fn an_answer_to_what_was_sent_before_confirms_nothing() {
        let answered = Answered::nothing();
        let before = answered.send(4);
        let count = answered.count();
        let is_confirmed = || {
            let voters = [BTreeSet::from([1, 2, 3])];
            let enough = |members: &BTreeSet<u64>| is_quorum(&voters, 1, members);
            answered.wait(4, count, enough).now_or_never().is_some()
        };
        // Only says how far the log is committed, and is not answered.
        answered.send(4);
        answered.note(2, before);
        assert!(!is_confirmed());
        answered.note(3, answered.send(5));
        assert!(!is_confirmed(), "that is another leadership");
        answered.note(2, answered.send(4));
        assert!(is_confirmed());
        answered.note(2, before);
        assert!(is_confirmed(), "answers may overtake each other");
    }

    #[test]
    fn a_quorum_is_one_of_each_set_of_voters() {
        let joint = [BTreeSet::from([1, 2, 3]), BTreeSet::from([1, 4, 5])];
        assert!(!is_quorum(&joint, 1, &BTreeSet::from([2, 3])));
        assert!(is_quorum(&joint, 1, &BTreeSet::from([2, 5])));
        assert!(is_quorum(&joint[..1], 1, &BTreeSet::from([3])));
        assert!(!is_quorum(&joint[..1], 4, &BTreeSet::from([3])), "the leader has no vote");
        assert!(is_quorum(&[BTreeSet::from([1])], 1, &BTreeSet::new()), "it is alone");
        assert!(!is_quorum(&[BTreeSet::from([1, 2])], 1, &BTreeSet::new()));
    }
}
