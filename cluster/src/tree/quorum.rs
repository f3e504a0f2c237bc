//! What is known of the quorum, so that a write without one is refused at once.
//!
//! Lost: a write is not done soon, and no majority of the voters answers a roll call; or there has been no leader for a
//! while, or as the leader no word of a majority. Who follows a leader that falls silent asks before anybody writes. A
//! slow write is no loss, as long as a majority answers the leader's heartbeats. Found again: by an answer of the quorum.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use super::source::Source;

/// So long without contact is a loss.
const SILENCE: Duration = Duration::from_millis(700);
/// So long without a leader is a loss: an election takes no longer, as a rule.
const PATIENCE: Duration = Duration::from_millis(900);
/// Between two looks.
const EVERY: Duration = Duration::from_millis(100);
/// So many of them a roll call lasts. With the one before it, a write without a quorum fails within a second.
const ROLL_CALL: u32 = 7;
/// Between two looks while there is a quorum. A write that finds none before the next look says so itself.
const AT_REST: Duration = Duration::from_millis(500);
/// How long the quorum may take to answer a question.
const ANSWER: Duration = Duration::from_millis(1000);
/// A leader that says nothing for so long, asked after [`SILENCE`], is gone; where another one is elected it is by then.
const SILENT_LEADER: Duration = Duration::from_millis(1500);

/// Whether there is one.
#[derive(Debug, Clone, Default)]
pub(super) struct Quorum {
    lost: Arc<AtomicBool>,
    /// It did not answer when it was asked last, for somebody who only looks.
    unheard: Arc<AtomicBool>,
}

impl Quorum {
    pub(super) fn is_lost(&self) -> bool {
        self.lost.load(Ordering::SeqCst)
    }

    /// For those who only look: as it was when it was asked last, or is known since.
    pub(super) fn seems_lost(&self) -> bool {
        self.is_lost() || self.unheard.load(Ordering::SeqCst)
    }

    /// Asks, as `cluster status` does and with its patience: a follower whose leader says nothing
    /// knows of no loss by itself. No write is refused for it: one finds out in its own time.
    pub(super) async fn ask(&self, source: &Source) {
        if self.is_lost() {
            return;
        }
        let patience = source.node().config().request_timeout / 2;
        self.unheard.store(!answers(source, patience).await, Ordering::SeqCst);
    }

    /// A write found none.
    pub(super) fn lose(&self) {
        if !self.lost.swap(true, Ordering::SeqCst) {
            tracing::warn!(
                "no quorum: the cluster filesystem is read-only until the quorum is back"
            );
        }
    }

    /// Resolves if a write that begins now has to be given up for want of a quorum.
    pub(super) async fn missed(&self, source: &Source) {
        loop {
            tokio::time::sleep(EVERY).await;
            tokio::select! {
                biased;
                () = source.node().majority_answers(), if !self.is_lost() => {}
                // Who reaches the leader alone may have a quorum all the same.
                Ok(()) = source.quorum(), if !self.is_lost() => {}
                () = self.end_of_roll_call() => return self.lose(),
            }
        }
    }

    /// Counted in looks: time in which this node itself stood still is not the others' silence.
    async fn end_of_roll_call(&self) {
        for _ in 0..ROLL_CALL {
            if self.is_lost() {
                return;
            }
            tokio::time::sleep(EVERY).await;
        }
    }

    /// Keeps watch until it is dropped.
    pub(super) async fn follow(self, source: Source) {
        let mut silent_since: Option<Instant> = None;
        loop {
            let at_rest = silent_since.is_none() && !self.is_lost();
            tokio::time::sleep(if at_rest { AT_REST } else { EVERY }).await;
            let node = source.node();
            if node.out_of_touch(SILENCE) {
                let since = *silent_since.get_or_insert_with(Instant::now);
                if since.elapsed() >= PATIENCE {
                    self.lose();
                }
                continue;
            }
            silent_since = None;
            if self.is_lost() {
                if answers(&source, ANSWER).await {
                    self.lost.store(false, Ordering::SeqCst);
                    self.unheard.store(false, Ordering::SeqCst);
                    tracing::info!("the quorum is back: the cluster filesystem is writable");
                }
            } else if !node.leads()
                && node.silence() > SILENCE
                && !answers(&source, SILENT_LEADER).await
            {
                self.lose();
            }
        }
    }
}

/// Whether the quorum answers a question within a limit.
async fn answers(source: &Source, limit: Duration) -> bool {
    matches!(tokio::time::timeout(limit, source.quorum()).await, Ok(Ok(())))
}
