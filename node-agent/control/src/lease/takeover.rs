//! Has a leader replaced that no longer renews this node's lease, while there is time left.
//!
//! ```text
//!  age of the lease   0.2 L                       0.3 L                         0.6 L
//!                     a heartbeat is unanswered:  still not renewed: another    HA VMs
//!                     does a majority answer?     voter is asked to take over   would end
//! ```
//!
//! Raft alone does not replace a leader that is starved of CPU, waits for its disk, or has lost the link to one node.
//! Nothing here extends a lease or shortens the wait before a node is fenced.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, PoisonError};
use std::time::{Duration, Instant};

use ha_manager::Timing;
use tokio::runtime::Handle;
use tokio::sync::Mutex;

use crate::node::Node;

/// Lease times between two takeovers that one node causes. A new leader fences nobody for one lease time, so a node
/// with a bad link must not keep the cluster electing.
const PAUSE_LEASES: u64 = 3;

/// No node asks after three leader changes within this many lease times, whoever caused them. Several nodes with bad
/// links could otherwise take turns, and no leader would stay long enough to fence a dead node.
const CHURN_LEASES: u64 = 5;

/// When the last three new leaders first renewed the lease, oldest first.
#[derive(Debug, Default)]
struct Changes([Option<Instant>; 3]);

impl Changes {
    fn note(&mut self, now: Instant) {
        self.0 = [self.0[1], self.0[2], Some(now)];
    }

    fn are_too_frequent(&self, now: Instant, timing: Timing) -> bool {
        let window = Duration::from_millis(CHURN_LEASES * timing.lease_ms());
        self.0[0].is_some_and(|oldest| now.duration_since(oldest) < window)
    }
}

/// Watches the renewals of the lease.
#[derive(Debug, Default)]
pub(super) struct Takeover {
    /// The last term that renewed the lease. A leader that has not done so yet may still be taking office.
    term: AtomicU64,
    changes: std::sync::Mutex<Changes>,
    /// Held during an attempt, and for the pause after a successful one.
    busy: Arc<Mutex<()>>,
}

impl Takeover {
    /// The leader of this term has renewed the lease.
    pub(super) fn renewed(&self, term: u64) {
        let former = self.term.swap(term, Ordering::Relaxed);
        if former != 0 && former != term {
            self.changes.lock().unwrap_or_else(PoisonError::into_inner).note(Instant::now());
        }
    }

    /// Whether the lease is overdue and there has been an election since its renewal.
    pub(super) fn awaits_new_leader(&self, node: &Node) -> bool {
        has_missed(1, node.lease.age_ms(), node.lease.timing())
            && node.cluster().term() != self.term.load(Ordering::Relaxed)
    }

    /// Call this when a heartbeat is due. An attempt runs on `agent`, which serves the connections that it uses.
    pub(super) fn poll(&self, node: &Arc<Node>, agent: &Handle) {
        let (timing, term) = (node.lease.timing(), self.term.load(Ordering::Relaxed));
        if !has_missed(1, node.lease.age_ms(), timing) || node.cluster().term() != term {
            return;
        }
        let changes = self.changes.lock().unwrap_or_else(PoisonError::into_inner);
        if changes.are_too_frequent(Instant::now(), timing) {
            return;
        }
        drop(changes);
        let Ok(busy) = Arc::clone(&self.busy).try_lock_owned() else { return };
        let node = Arc::clone(node);
        agent.spawn(async move {
            if attempt(&node, term).await {
                tokio::time::sleep(Duration::from_millis(PAUSE_LEASES * timing.lease_ms())).await;
            }
            drop(busy);
        });
    }
}

/// Whether another voter has agreed to take over.
async fn attempt(node: &Node, term: u64) -> bool {
    let timing = node.lease.timing();
    let beat = Duration::from_millis(timing.heartbeat_interval_ms());
    // The fault is this node's own if it is cut off, or if it wakes up late.
    if !node.cluster().reaches_majority(beat).await {
        return false;
    }
    let asleep = Instant::now();
    tokio::time::sleep(beat).await;
    let age_ms = node.lease.age_ms();
    if asleep.elapsed() > beat + beat / 2 || !has_missed(2, age_ms, timing) {
        return false;
    }
    let Some(candidate) = node.cluster().replace_leader(term).await else { return false };
    tracing::warn!(
        "the leader has not renewed this node's lease for {} ms: asked {} to take over",
        age_ms.unwrap_or(0),
        node.name_of(candidate)
    );
    true
}

/// Whether so many heartbeats in a row are overdue, and the lease can still be saved.
fn has_missed(heartbeats: u64, age_ms: Option<u64>, timing: Timing) -> bool {
    let beat_ms = timing.heartbeat_interval_ms();
    let overdue_ms = heartbeats * beat_ms + beat_ms / 2;
    age_ms.is_some_and(|age_ms| (overdue_ms..timing.self_stop_ms()).contains(&age_ms))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn three_leader_changes_in_five_leases_stop_further_requests() {
        let (begin, timing) = (Instant::now(), Timing::default());
        let at = |seconds| begin + Duration::from_secs(seconds);
        let mut changes = Changes::default();
        changes.note(at(0));
        changes.note(at(8));
        assert!(!changes.are_too_frequent(at(9), timing));
        changes.note(at(16));
        assert!(changes.are_too_frequent(at(49), timing));
        assert!(!changes.are_too_frequent(at(50), timing));
        changes.note(at(51));
        assert!(changes.are_too_frequent(at(57), timing));
    }

    #[test]
    fn only_a_lease_that_is_overdue_and_still_runs_is_a_reason() {
        let missed = |heartbeats, age_ms| has_missed(heartbeats, age_ms, Timing::default());
        assert!(!missed(1, Some(1_010)), "the last heartbeat was answered");
        assert!(missed(1, Some(1_990)) && !missed(2, Some(2_010)));
        assert!(missed(2, Some(2_990)) && missed(2, Some(5_999)));
        assert!(!missed(2, Some(6_000)) && !missed(1, None));
    }
}
