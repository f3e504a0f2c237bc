//! The time base of the PM timer, the HPET and the RTC.
//!
//! Machine time behaves as the TSC and KVM's clock do, so that a guest which compares its clock sources finds no skew: it
//! runs during a pause, and after a restore it continues from the value that was saved.

use std::time::{Instant, SystemTime, UNIX_EPOCH};

/// One moment on both clocks.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Now {
    /// Machine time.
    pub(super) ns: u64,
    /// The host's wall clock.
    pub(super) unix_us: i64,
}

#[derive(Debug)]
pub(super) struct Clock {
    start_ns: u64,
    started: Instant,
}

impl Clock {
    pub(super) fn starting_at(start_ns: u64) -> Self {
        Self { start_ns, started: Instant::now() }
    }

    pub(super) fn now(&self) -> Now {
        let elapsed = u64::try_from(self.started.elapsed().as_nanos()).unwrap_or(u64::MAX);
        let unix = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        Now {
            ns: self.start_ns.saturating_add(elapsed),
            unix_us: i64::try_from(unix.as_micros()).unwrap_or(i64::MAX),
        }
    }
}
