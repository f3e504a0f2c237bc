//! Ends an HA VM whose guest has reported a crash and does not reboot, as one that hangs.
//!
//! The guest may be writing a dump, so only time without disk I/O counts. A guest that says that it handles the crash
//! itself is left alone: kdump may be sending the dump over the network.

use std::sync::{MutexGuard, PoisonError};
use std::time::Duration;

use proto_internal::v1::{DiskTransfers, GuestCrash};
use vmm_core::pc::{Crash, CrashKind, CrashLog};

use super::control::Control;
use super::heartbeat::LOOK;

/// How long the disks of a crashed guest have been idle.
#[derive(Debug, Default)]
pub(super) struct CrashWatch {
    /// The crash and the disks' counters at the last poll. `None`: the guest has not crashed.
    seen: Option<(Crash, DiskTransfers)>,
    idle: Duration,
}

impl CrashWatch {
    /// Called every [`LOOK`] or less often. `limit` is `None` while the time does not count. Returns the crash for which
    /// the VM is to be restarted.
    fn poll(
        &mut self,
        crash: Option<Crash>,
        transfers: DiskTransfers,
        limit: Option<Duration>,
    ) -> Option<CrashKind> {
        let now = crash.filter(|crash| !crash.rebooted).map(|crash| (crash, transfers));
        let is_idle = now.is_some() && now == self.seen && limit.is_some();
        self.idle = if is_idle { self.idle + LOOK } else { Duration::ZERO };
        self.seen = now;
        let kind = now?.0.kind;
        (kind != CrashKind::Handled && self.idle >= limit?).then_some(kind)
    }

    fn is_dumping(&self) -> bool {
        self.seen.is_some() && self.idle.is_zero()
    }
}

impl Control {
    fn crash_watch(&self) -> MutexGuard<'_, CrashWatch> {
        self.crash_watch.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn last_crash(&self) -> Option<Crash> {
        self.machine.part::<CrashLog>()?.last()
    }

    pub(super) fn guest_crash(&self) -> Option<GuestCrash> {
        let Crash { kind, unix_seconds, rebooted } = self.last_crash()?;
        Some(GuestCrash { cause: kind.to_string(), unix_seconds, rebooted })
    }

    /// Whether the guest has crashed and still uses its disks.
    pub(super) fn is_dumping(&self) -> bool {
        self.crash_watch().is_dumping()
    }

    /// See [`CrashWatch::poll`].
    pub(super) fn poll_crash(&self, limit: Option<Duration>) {
        let (crash, transfers) = (self.last_crash(), self.disks.transfers());
        let overdue = self.crash_watch().poll(crash, transfers, limit);
        if let Some(kind) = overdue {
            self.end_hung(format!("it crashed and did not reboot: {kind}"));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LIMIT: Option<Duration> = Some(Duration::from_secs(10));
    const PANIC: Crash = Crash { kind: CrashKind::Panic, unix_seconds: 1, rebooted: false };

    fn written(writes: u64) -> DiskTransfers {
        DiskTransfers { writes, ..DiskTransfers::default() }
    }

    #[test]
    fn a_crashed_guest_is_restarted_only_after_its_dump() {
        let mut watch = CrashWatch::default();
        for writes in 0..=100 {
            assert_eq!(watch.poll(Some(PANIC), written(writes), LIMIT), None);
            assert!(watch.is_dumping());
        }
        let idle = [(); 2].map(|()| watch.poll(Some(PANIC), written(100), LIMIT));
        assert_eq!(idle, [None, Some(CrashKind::Panic)]);
        assert!(!watch.is_dumping());
    }

    #[test]
    fn kdump_a_reboot_and_a_pause_cause_no_restart() {
        let kdump = Crash { kind: CrashKind::Handled, ..PANIC };
        let rebooted = Crash { rebooted: true, ..PANIC };
        for (crash, limit) in [(kdump, LIMIT), (rebooted, LIMIT), (PANIC, None)] {
            let mut watch = CrashWatch::default();
            assert!((0..9).all(|_| watch.poll(Some(crash), written(0), limit).is_none()));
            assert_eq!(watch.poll(Some(PANIC), written(0), LIMIT), None, "{crash:?}");
        }
    }
}
