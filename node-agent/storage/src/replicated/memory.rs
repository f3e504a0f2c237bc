//! What the agent remembers of a copy between turns: failures and how long things have lasted. It is
//! lost at a restart, so it decides only when something is tried, never whether that is safe.

use std::time::{Duration, Instant};

use proto_types::{NodeId, Revision};

use super::device::{Connection, Device};
use super::queue::Ticket;
use super::ranges::Ranges;
use super::worker::Worker;

const FIRST_REATTACH: Duration = Duration::from_secs(5);
const SLOWEST_REATTACH: Duration = Duration::from_secs(60);
/// A reattached disk counts as working after this time.
const PROBATION: Duration = Duration::from_secs(30);
/// A failure after this time is not a repetition.
const FORGET_FAILURES: Duration = Duration::from_secs(900);
/// How long an unconfirmed copy may be absent before it is recorded as stale.
const PATIENCE: Duration = Duration::from_secs(20);
/// How long a current copy may take to connect after a move, a clone or a rollback.
pub(super) const CONNECTION_WAIT: Duration = Duration::from_secs(15);
/// After so many refused connections in a row, the other copy is made anew.
const MOST_REFUSALS: u32 = 8;

#[derive(Debug, Default)]
pub(super) struct Memory {
    /// The volume's id and the incarnation that all this is about.
    pub(super) copy: Option<(String, u64)>,
    /// This node's store has applied every commit made here, so a local read is recent enough.
    pub(super) caught_up: bool,
    /// Set from a failure of the disk until it is attached again.
    pub(super) disk_problem: Option<String>,
    disk_failures: u32,
    failed_at: Option<Instant>,
    attached_at: Option<Instant>,
    apart_since: Option<Instant>,
    /// This node has left `StandAlone`, and no connection has come of it yet.
    pub(super) dialing: bool,
    pub(super) refusals: u32,
    refused_at: Option<Instant>,
    pub(super) verifying: bool,
    /// DRBD knows where its last verify stopped.
    pub(super) verify_interrupted: bool,
    /// The ranges of a thin volume whose checksums differed, and that DRBD has yet to compare.
    pub(super) suspects: Option<Ranges>,
    /// When and at which revision the place of the other copy was last checked, and where it should go.
    pub(super) placed_at: Option<Instant>,
    pub(super) placed_for: Option<Revision>,
    pub(super) replacement: Option<NodeId>,
    awaited_since: Option<Instant>,
    pub(super) worker: Option<Worker>,
    /// The place in the queue of a replacement that DRBD copies.
    pub(super) ticket: Option<Ticket>,
}

/// Whether `since` is unset or at least `delay` ago.
pub(super) fn is_past(since: Option<Instant>, delay: Duration, now: Instant) -> bool {
    since.is_none_or(|since| now.saturating_duration_since(since) >= delay)
}

impl Memory {
    pub(super) fn disk_failed(&mut self, problem: String, now: Instant) {
        if is_past(self.failed_at, FORGET_FAILURES, now) {
            self.disk_failures = 0;
        }
        self.disk_failures += 1;
        (self.disk_problem, self.failed_at) = (Some(problem), Some(now));
    }

    pub(super) fn disk_attached(&mut self, now: Instant) {
        (self.disk_problem, self.attached_at) = (None, Some(now));
    }

    pub(super) fn may_attach(&self, now: Instant) -> bool {
        let delay = FIRST_REATTACH * 2_u32.pow(self.disk_failures.saturating_sub(1).min(8));
        self.disk_problem.is_none() || is_past(self.failed_at, delay.min(SLOWEST_REATTACH), now)
    }

    pub(super) fn disk_works(&self, now: Instant) -> bool {
        self.disk_problem.is_none() && is_past(self.attached_at, PROBATION, now)
    }

    pub(super) fn observe(&mut self, device: &Device, peer_is_stale: bool, now: Instant) {
        if peer_is_stale || device.is_connected() && device.peer_disk.is_attached() {
            self.apart_since = None;
        } else {
            self.apart_since.get_or_insert(now);
        }
        match device.connection {
            Connection::StandAlone if self.dialing => {
                (self.dialing, self.refused_at) = (false, Some(now));
                self.refusals += 1;
            }
            Connection::Connected | Connection::Resync | Connection::Verify => {
                (self.dialing, self.refusals) = (false, 0);
            }
            Connection::StandAlone | Connection::Connecting | Connection::BeforeResync => {}
        }
        // A verify that is interrupted has no result.
        if !device.is_in_sync() {
            self.verify_interrupted |= self.verifying;
            (self.verifying, self.suspects) = (false, None);
        }
        if peer_is_stale || device.is_connected() {
            self.awaited_since = None;
        }
    }

    /// The copies are apart on purpose, so the other is not to be given up yet.
    pub(super) fn await_peer(&mut self, now: Instant) {
        self.awaited_since = Some(now);
    }

    pub(super) fn awaits_peer(&self, now: Instant) -> bool {
        !is_past(self.awaited_since, CONNECTION_WAIT, now)
    }

    pub(super) fn peer_is_overdue(&self, now: Instant) -> bool {
        self.apart_since.is_some() && is_past(self.apart_since, PATIENCE, now)
    }

    pub(super) fn may_connect(&self, now: Instant) -> bool {
        let delay = Duration::from_secs(self.refusals.saturating_sub(1).min(10).into());
        is_past(self.refused_at, delay, now)
    }

    pub(super) fn is_always_refused(&self) -> bool {
        self.refusals >= MOST_REFUSALS
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_disk_that_keeps_failing_is_tried_less_and_less_often() {
        let (mut memory, mut now) = (Memory::default(), Instant::now());
        assert!(memory.may_attach(now));
        for seconds in [5, 10, 20, 40, 60, 60] {
            memory.disk_failed("failed".to_owned(), now);
            assert!(!memory.may_attach(now + Duration::from_secs(seconds - 1)));
            now += Duration::from_secs(seconds);
            assert!(memory.may_attach(now));
            memory.disk_attached(now);
            assert!(!memory.disk_works(now));
        }
        now += FORGET_FAILURES;
        assert!(memory.disk_works(now));
        memory.disk_failed("failed".to_owned(), now);
        assert!(memory.may_attach(now + FIRST_REATTACH));
    }

    #[test]
    fn only_connections_that_drbd_drops_count_as_refused() {
        let (mut memory, now) = (Memory::default(), Instant::now());
        memory.observe(&Device::UNCONFIGURED, false, now);
        assert_eq!(memory.refusals, 0);
        for _ in 0..MOST_REFUSALS {
            memory.dialing = true;
            memory.observe(&Device::UNCONFIGURED, false, now);
        }
        assert!(memory.is_always_refused() && !memory.may_connect(now));
        let resyncing = Device { connection: Connection::Resync, ..Device::UNCONFIGURED };
        memory.observe(&resyncing, false, now);
        assert!(!memory.is_always_refused() && memory.may_connect(now));
    }
}
