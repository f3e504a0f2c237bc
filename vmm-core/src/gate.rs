//! The write gate: until when a process may write to the disks of its virtual machine.
//!
//! Owns one deadline in nanoseconds of `CLOCK_BOOTTIME` (a clock that goes on while the machine is
//! suspended). Every disk write, discard and write-zeroes asks [`WriteGate::check`] when it is
//! submitted, so a process that wakes up after a long stop writes nothing more. It never decides
//! what the deadline is: that comes from the node's lease.
//!
//! Invariant: a gate that was closed stays closed; no renewal opens it again.

mod changes;
mod hold;
mod vcpus;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};

pub(crate) use hold::{Pass, PendingWrites};
pub use vcpus::VcpuHold;

/// The deadline of a virtual machine that is bound to no lease.
pub const NO_DEADLINE: u64 = u64::MAX;

/// The value that stands for "closed for good".
const CLOSED: u64 = 0;

/// Why a write was refused.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum Refused {
    /// The lease ended without being renewed.
    #[error(
        "disk write refused: the lease expired at {deadline_ns} ns, and it is now {now_ns} ns \
         (CLOCK_BOOTTIME); the VM may be running on another node"
    )]
    DeadlinePassed {
        /// The deadline, nanoseconds of `CLOCK_BOOTTIME`.
        deadline_ns: u64,
        /// The time of the check, same clock.
        now_ns: u64,
    },
    /// The gate was closed: this process gave up the virtual machine.
    #[error("disk write refused: this process has permanently released the VM's disks")]
    Closed,
}

/// A shared, cheap to check deadline. Clones are the same gate.
#[derive(Debug, Clone)]
pub struct WriteGate {
    deadline_ns: Arc<AtomicU64>,
    hold: Arc<hold::Hold>,
    vcpu_holds: Arc<AtomicUsize>,
    changes: Arc<changes::Changes>,
}

impl Default for WriteGate {
    fn default() -> Self {
        Self::new(NO_DEADLINE)
    }
}

impl WriteGate {
    /// A gate that is open until `deadline_ns` of `CLOCK_BOOTTIME`; [`NO_DEADLINE`] for ever.
    #[must_use]
    pub fn new(deadline_ns: u64) -> Self {
        let deadline_ns = Arc::new(AtomicU64::new(deadline_ns));
        Self {
            deadline_ns,
            hold: Arc::default(),
            vcpu_holds: Arc::default(),
            changes: Arc::default(),
        }
    }

    pub(crate) fn changes(&self) -> &changes::Changes {
        &self.changes
    }

    /// Asks whether a write may be submitted now.
    ///
    /// # Errors
    /// [`Refused`] when the deadline has passed or the gate is closed.
    pub fn check(&self) -> Result<(), Refused> {
        let is_isolated = self.is_isolated();
        match self.deadline_ns.load(Ordering::Acquire) {
            NO_DEADLINE if !is_isolated => Ok(()),
            CLOSED => Err(Refused::Closed),
            deadline_ns => {
                let now_ns = boottime_ns();
                if now_ns < deadline_ns && !is_isolated {
                    Ok(())
                } else {
                    Err(Refused::DeadlinePassed { deadline_ns, now_ns })
                }
            }
        }
    }

    /// Takes a new deadline, earlier or later ([`NO_DEADLINE`] lifts it).
    ///
    /// Returns false, and changes nothing, when the gate is closed.
    pub fn renew(&self, deadline_ns: u64) -> bool {
        let deadline_ns = deadline_ns.max(CLOSED + 1);
        self.deadline_ns
            .try_update(Ordering::AcqRel, Ordering::Acquire, |current| {
                (current != CLOSED).then_some(deadline_ns)
            })
            .inspect(|_| self.changes.notify())
            .is_ok()
    }

    /// Takes a later deadline, where there is one that has not passed at `now_ns`; as one step, so
    /// that it undoes no [`Self::renew`] beside it. False if the gate is closed or the deadline has
    /// passed: then it is too late. A gate without a deadline keeps having none.
    pub fn raise(&self, deadline_ns: u64, now_ns: u64) -> bool {
        let raised = self.deadline_ns.try_update(Ordering::AcqRel, Ordering::Acquire, |current| {
            let holds = current != CLOSED && current != NO_DEADLINE && now_ns < current;
            (holds && deadline_ns > current && deadline_ns != NO_DEADLINE).then_some(deadline_ns)
        });
        match raised {
            Ok(_) | Err(NO_DEADLINE) => true,
            Err(current) => current != CLOSED && now_ns < current,
        }
    }

    /// Refuses every write from now on; cannot be undone.
    pub fn close(&self) {
        self.deadline_ns.store(CLOSED, Ordering::Release);
        self.changes.notify();
    }

    /// The deadline in nanoseconds of `CLOCK_BOOTTIME`; `None` when there is none or it is closed.
    #[must_use]
    pub fn deadline_ns(&self) -> Option<u64> {
        Some(self.deadline_ns.load(Ordering::Acquire))
            .filter(|deadline| ![NO_DEADLINE, CLOSED].contains(deadline))
    }

    /// Whether [`Self::close`] was called.
    #[must_use]
    pub fn is_closed(&self) -> bool {
        self.deadline_ns.load(Ordering::Acquire) == CLOSED
    }
}

/// Now, in nanoseconds of `CLOCK_BOOTTIME`.
#[must_use]
pub fn boottime_ns() -> u64 {
    let mut now = libc::timespec { tv_sec: 0, tv_nsec: 0 };
    // SAFETY: `now` is a valid timespec that the call fills; CLOCK_BOOTTIME exists on every Linux
    // that has KVM.
    let result = unsafe { libc::clock_gettime(libc::CLOCK_BOOTTIME, &raw mut now) };
    if result != 0 {
        // A clock that cannot be read proves no lease: the end of time closes every deadline.
        return NO_DEADLINE;
    }
    let seconds = u64::try_from(now.tv_sec).unwrap_or(0);
    let nanos = u64::try_from(now.tv_nsec).unwrap_or(0);
    seconds.saturating_mul(1_000_000_000).saturating_add(nanos)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn it_is_raised_only_where_there_is_a_deadline_that_has_not_passed() {
        let gate = WriteGate::new(100);
        assert!(gate.raise(200, 99) && gate.deadline_ns() == Some(200));
        assert!(gate.raise(150, 99) && gate.deadline_ns() == Some(200), "an older one comes late");
        assert!(!gate.raise(300, 200) && gate.deadline_ns() == Some(200), "too late");
        assert!(gate.raise(NO_DEADLINE, 99) && gate.deadline_ns() == Some(200), "that is no raise");
        gate.renew(NO_DEADLINE);
        assert!(gate.raise(300, 0) && gate.deadline_ns().is_none(), "it has none to raise");
        gate.close();
        assert!(!gate.raise(300, 0) && gate.is_closed());
    }

    #[test]
    fn opens_until_the_deadline_and_not_after() {
        let gate = WriteGate::default();
        assert_eq!(gate.check(), Ok(()));
        let later = boottime_ns() + 60_000_000_000;
        assert!(gate.renew(later));
        assert_eq!(gate.check(), Ok(()));
        assert_eq!(gate.deadline_ns(), Some(later));
        assert!(gate.renew(boottime_ns()));
        assert!(matches!(gate.check(), Err(Refused::DeadlinePassed { .. })));
        assert!(gate.renew(0), "a deadline of zero is long past, not closed for good");
        assert!(matches!(gate.check(), Err(Refused::DeadlinePassed { .. })));
        assert!(gate.renew(NO_DEADLINE));
        assert_eq!(gate.check(), Ok(()));
    }

    #[test]
    fn a_closed_gate_stays_closed_for_every_clone() {
        let gate = WriteGate::default();
        let clone = gate.clone();
        gate.close();
        assert_eq!(clone.check(), Err(Refused::Closed));
        assert!(!clone.renew(NO_DEADLINE));
        assert_eq!(gate.check(), Err(Refused::Closed));
        assert!(gate.is_closed());
    }
}
