//! A timer that expires at the gate's deadline, so that the deadline thread need not poll the clock.

use std::io;
use std::os::fd::{AsFd, BorrowedFd};
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use nix::sys::time::TimeSpec;
use nix::sys::timerfd::{ClockId, Expiration, TimerFd, TimerFlags, TimerSetTimeFlags};
use vmm_core::gate::WriteGate;

/// Readable from the deadline on. It counts on the gate's clock, which includes a suspend of the host.
#[derive(Debug)]
pub(crate) struct Alarm {
    timer: TimerFd,
    /// Held from reading the deadline until the timer is set, so that an older deadline never replaces a newer one.
    setting: Mutex<()>,
}

impl Alarm {
    pub(crate) fn new() -> io::Result<Self> {
        let timer = TimerFd::new(ClockId::CLOCK_BOOTTIME, TimerFlags::TFD_CLOEXEC)?;
        Ok(Self { timer, setting: Mutex::default() })
    }

    /// Whoever gives the gate its first or an earlier deadline must call this afterwards. The end of an isolation need
    /// not: the deadline thread waits for it, and then calls this itself.
    pub(super) fn follow(&self, gate: &WriteGate) -> nix::Result<()> {
        let _setting = self.setting.lock().unwrap_or_else(PoisonError::into_inner);
        let Some(deadline_ns) = gate.deadline_ns() else { return self.timer.unset() };
        let at = TimeSpec::from_duration(Duration::from_nanos(deadline_ns));
        self.timer.set(Expiration::OneShot(at), TimerSetTimeFlags::TFD_TIMER_ABSTIME)
    }
}

impl AsFd for Alarm {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.timer.as_fd()
    }
}

#[cfg(test)]
mod tests {
    use std::os::fd::AsRawFd;

    use nix::poll::{PollFd, PollFlags, poll};
    use vmm_core::gate::{NO_DEADLINE, boottime_ns};

    use super::*;

    #[test]
    fn it_counts_a_suspend_of_the_host() {
        let alarm = Alarm::new().unwrap();
        let path = format!("/proc/self/fdinfo/{}", alarm.as_fd().as_raw_fd());
        let info = std::fs::read_to_string(path).unwrap();
        assert!(info.contains(&format!("clockid: {}\n", libc::CLOCK_BOOTTIME)), "{info}");
    }

    #[test]
    fn it_rings_only_once_the_present_deadline_has_passed() {
        let (alarm, gate) = (Alarm::new().unwrap(), WriteGate::default());
        let rings = |deadline_ns, limit_ms: u16| {
            gate.renew(deadline_ns);
            alarm.follow(&gate).unwrap();
            poll(&mut [PollFd::new(alarm.as_fd(), PollFlags::POLLIN)], limit_ms).unwrap() == 1
        };
        let soon_ns = boottime_ns() + 20_000_000;
        assert!(rings(soon_ns, 30_000) && boottime_ns() >= soon_ns);
        assert!(!rings(NO_DEADLINE - 1, 20));
        assert!(rings(1, 30_000));
        assert!(!rings(NO_DEADLINE, 20));
    }
}
