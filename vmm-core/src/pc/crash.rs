//! What a guest reports of its own crash, by the pvpanic port or the Hyper-V crash MSRs.
//!
//! A report never stops the guest: Windows and kdump write their dumps after it.
//!
//! Facts: QEMU's pvpanic specification; the Hypervisor Top Level Functional Specification, "Partition Crash Enlightenment".

use std::fmt;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{SystemTime, UNIX_EPOCH};

use serde::{Deserialize, Serialize};

/// How the guest has reported a crash. Saved states rely on the order.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum CrashKind {
    /// pvpanic: the guest handles the crash itself, for example with kdump.
    Handled,
    /// pvpanic: the kernel has panicked.
    Panic,
    /// The five Hyper-V crash parameters. Windows puts its bug check code first.
    Hyperv([u64; 5]),
}

impl CrashKind {
    /// Of several reports of one crash, the highest counts.
    fn rank(self) -> u8 {
        match self {
            Self::Handled => 0,
            Self::Panic => 1,
            Self::Hyperv(_) => 2,
        }
    }
}

impl fmt::Display for CrashKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Handled => f.write_str("kernel panic with a crash dump"),
            Self::Panic => f.write_str("kernel panic"),
            Self::Hyperv([code, a, b, c, d]) => {
                write!(f, "bug check {code:#x} ({a:#x}, {b:#x}, {c:#x}, {d:#x})")
            }
        }
    }
}

/// A crash of the guest.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Crash {
    /// What the guest has reported.
    pub kind: CrashKind,
    /// When, by the host's clock. A restored state can have any value.
    pub unix_seconds: u64,
    /// The machine has been reset since.
    pub rebooted: bool,
}

/// The last crash of a machine's guest. Get it with [`Machine::part`](crate::machine::Machine::part).
#[derive(Debug, Default)]
pub struct CrashLog(Mutex<Option<Crash>>);

impl CrashLog {
    /// The last crash, also after a reset.
    #[must_use]
    pub fn last(&self) -> Option<Crash> {
        *self.lock()
    }

    /// Takes each kind at most once in a boot, so that a guest cannot fill the log.
    pub(crate) fn report(&self, kind: CrashKind) {
        let mut last = self.lock();
        if last.is_some_and(|crash| !crash.rebooted && crash.kind.rank() >= kind.rank()) {
            return;
        }
        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        *last = Some(Crash { kind, unix_seconds: now.as_secs(), rebooted: false });
        drop(last);
        tracing::warn!("the guest crashed: {kind}");
    }

    pub(super) fn reset(&self) {
        if let Some(crash) = self.lock().as_mut() {
            crash.rebooted = true;
        }
    }

    pub(super) fn restore(&self, crash: Option<Crash>) {
        *self.lock() = crash;
    }

    fn lock(&self) -> MutexGuard<'_, Option<Crash>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_most_telling_report_of_a_boot_counts() {
        let log = CrashLog::default();
        let after = |kind| {
            log.report(kind);
            log.last().unwrap().kind.to_string()
        };
        assert_eq!(after(CrashKind::Handled), "kernel panic with a crash dump");
        assert_eq!(after(CrashKind::Panic), "kernel panic");
        for kind in
            [CrashKind::Hyperv([0x7b, 1, 2, 3, 0]), CrashKind::Handled, CrashKind::Hyperv([0; 5])]
        {
            assert_eq!(after(kind), "bug check 0x7b (0x1, 0x2, 0x3, 0x0)");
        }
        log.reset();
        assert_eq!(after(CrashKind::Panic), "kernel panic");
    }
}
