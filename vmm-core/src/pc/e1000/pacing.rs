//! When the card of a `q35-2` machine may interrupt and receive. Both delays are those of QEMU's e1000, with which
//! Windows' driver is known to work.
//!
//! Their time stands still while the card is paused, so a saved state has what remains of each.

use serde::{Deserialize, Serialize};

/// Frames stay in the tap for this long after each write to RCTL. A driver can enable the receiver before it is ready for
/// an interrupt.
const HOLD_NS: u64 = 1_000_000_000;
/// The least time from one interrupt to the next: 7813 a second, the card's highest rate (8254x manual, ITR).
const SPACING_MIN_NS: u64 = 128_000;
const ITR_UNIT_NS: u64 = 256;
const ITR_MAX: u32 = 0xffff;

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
enum Pin {
    #[default]
    Low,
    /// Low, although a cause is pending.
    Postponed,
    High,
}

/// Starts paused. Each `clock_ns` is the present time on one monotonic clock.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Pacing {
    /// Both count from 0 while it is paused.
    hold_until_ns: u64,
    quiet_until_ns: u64,
    pin: Pin,
    #[serde(skip)]
    is_running: bool,
}

fn spacing_ns(itr: u32) -> u64 {
    (u64::from(itr & ITR_MAX) * ITR_UNIT_NS).max(SPACING_MIN_NS)
}

impl Pacing {
    /// Whether a saved state has no delay that the card cannot have.
    pub(super) fn is_valid(&self) -> bool {
        self.hold_until_ns <= HOLD_NS && self.quiet_until_ns <= spacing_ns(ITR_MAX)
    }

    fn now_ns(&self, clock_ns: u64) -> u64 {
        if self.is_running { clock_ns } else { 0 }
    }

    /// Pauses or resumes.
    pub(super) fn set_running(&mut self, is_running: bool, clock_ns: u64) {
        let before_ns = self.now_ns(clock_ns);
        self.is_running = is_running;
        let after_ns = self.now_ns(clock_ns);
        for until_ns in [&mut self.hold_until_ns, &mut self.quiet_until_ns] {
            *until_ns = until_ns.saturating_sub(before_ns).saturating_add(after_ns);
        }
    }

    pub(super) fn hold_frames(&mut self, clock_ns: u64) {
        self.hold_until_ns = self.now_ns(clock_ns).saturating_add(HOLD_NS);
    }

    /// The end of the hold, while it lasts.
    pub(super) fn holds_until(&self, clock_ns: u64) -> Option<u64> {
        (self.now_ns(clock_ns) < self.hold_until_ns).then_some(self.hold_until_ns)
    }

    /// The level of the pin. It falls at once, but rises only when the last rise is far enough back.
    pub(super) fn drive_pin(&mut self, is_pending: bool, itr: u32, clock_ns: u64) -> bool {
        let now_ns = self.now_ns(clock_ns);
        self.pin = match self.pin {
            _ if !is_pending => Pin::Low,
            Pin::High => Pin::High,
            _ if now_ns < self.quiet_until_ns => Pin::Postponed,
            _ => {
                self.quiet_until_ns = now_ns.saturating_add(spacing_ns(itr));
                Pin::High
            }
        };
        self.pin == Pin::High
    }

    /// When [`Self::drive_pin`] must be called for a postponed interrupt.
    pub(super) fn interrupt_due_ns(&self) -> Option<u64> {
        (self.pin == Pin::Postponed).then_some(self.quiet_until_ns)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn running_since(clock_ns: u64) -> Pacing {
        let mut pacing = Pacing::default();
        pacing.set_running(true, clock_ns);
        pacing
    }

    #[test]
    fn interrupts_are_spaced_by_128_us_or_by_itr() {
        for (itr, spacing_ns) in [(0, 128_000), (499, 128_000), (1000, 256_000)] {
            let (mut pacing, due_ns) = (running_since(0), 10 + spacing_ns);
            assert!(pacing.drive_pin(true, itr, 10) && pacing.drive_pin(true, itr, 20));
            assert!(!pacing.drive_pin(false, itr, 30));
            assert_eq!(pacing.interrupt_due_ns(), None);
            assert!(!pacing.drive_pin(true, itr, due_ns - 1));
            assert_eq!(pacing.interrupt_due_ns(), Some(due_ns));
            assert!(pacing.drive_pin(true, itr, due_ns));
        }
    }

    #[test]
    fn what_remains_of_both_delays_moves_to_another_clock() {
        let mut source = running_since(7000);
        source.hold_frames(8000);
        let levels = [true, false, true].map(|is_pending| source.drive_pin(is_pending, 0, 8000));
        assert_eq!(levels, [true, false, false]);
        source.set_running(false, 9000);
        source.set_running(false, 5 * HOLD_NS);

        let bytes = postcard::to_vec(&source).unwrap();
        let mut target: Pacing = postcard::from_bytes(&bytes).unwrap();
        assert!(target.is_valid() && !target.drive_pin(true, 0, u64::MAX));
        target.set_running(true, 50);
        let end_ns = 50 + HOLD_NS - 1000;
        assert_eq!([end_ns - 1, end_ns].map(|at| target.holds_until(at)), [Some(end_ns), None]);
        assert_eq!(target.interrupt_due_ns(), Some(50 + 127_000));
        assert!(!Pacing { hold_until_ns: HOLD_NS + 1, ..source }.is_valid());
    }
}
