//! Whether a majority of the voters is there at all, whoever leads. Raft does not tell in time: with pre-vote a voter
//! that finds no majority remembers its last leader for ever, and one that lost its power refuses no connection.

use std::collections::BTreeSet;
use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesUnordered;

use super::Node;
use crate::consensus::{Forward, Forwarded, lead};

/// Between two greetings of a voter that refuses them.
const PAUSE: Duration = Duration::from_millis(50);

impl Node {
    /// Resolves when a majority of the voters has answered a greeting; never, where none is there. One whose disk is slow
    /// answers at once, and so do those that elect a leader.
    pub(crate) async fn majority_answers(&self) {
        // A joint consensus has two sets, and each needs its majority (the Raft paper, section 6).
        let sets: Vec<BTreeSet<u64>> = lead::look(&self.raft, |now| {
            now.membership_config.membership().get_joint_config().clone()
        });
        let mut there = BTreeSet::from([self.id().0]);
        let others: BTreeSet<u64> = sets.iter().flat_map(|set| set - &there).collect();
        let mut answers: FuturesUnordered<_> =
            others.into_iter().map(|voter| self.answers(voter)).collect();
        while !sets.iter().all(|set| 2 * set.intersection(&there).count() > set.len()) {
            let Some(voter) = answers.next().await else { return };
            there.insert(voter);
        }
    }

    /// Gives a member back when it has answered.
    async fn answers(&self, member: u64) -> u64 {
        let greet = || self.ask_member(member, &Forward::Hello, self.config.request_timeout);
        while !matches!(greet().await, Forwarded::Done) {
            tokio::time::sleep(PAUSE).await;
        }
        member
    }
}
