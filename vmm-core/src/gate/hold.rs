//! A gate that makes vCPUs and writes wait after its deadline, instead of refusing them.
//!
//! Invariant: after [`WriteGate::isolate`], an image that is once seen without pending writes gets no write until
//! [`WriteGate::end_isolation`]. A writer counts itself before it checks the gate, and both sides use `SeqCst`.

use std::cell::Cell;
use std::io;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use super::{Refused, WriteGate};

/// How often a waiting thread checks the gate.
const POLL_EVERY: Duration = Duration::from_millis(50);

#[derive(Debug, Default)]
pub(super) struct Hold {
    is_enabled: AtomicBool,
    is_isolated: AtomicBool,
}

impl WriteGate {
    /// From now on, vCPUs and writes wait after the deadline, and the machine reports no event for it. The caller must
    /// then isolate the machine or close the gate.
    pub fn hold_at_deadline(&self) {
        self.hold.is_enabled.store(true, Ordering::SeqCst);
    }

    /// Keeps the gate shut whatever its deadline becomes.
    pub fn isolate(&self) {
        self.hold.is_isolated.store(true, Ordering::SeqCst);
        self.changes.notify();
    }

    /// Opens an isolated gate until `deadline_ns`. A closed gate stays closed.
    pub fn end_isolation(&self, deadline_ns: u64) {
        // Nobody would renew a deadline that was lifted just as it passed.
        if self.deadline_ns().is_some() {
            self.renew(deadline_ns);
        }
        self.hold.is_isolated.store(false, Ordering::SeqCst);
    }

    /// Whether [`Self::isolate`] is in effect.
    #[must_use]
    pub fn is_isolated(&self) -> bool {
        self.hold.is_isolated.load(Ordering::SeqCst)
    }

    /// Whether a thread that got this refusal must wait rather than fail.
    pub(crate) fn holds(&self, refused: Refused) -> bool {
        refused != Refused::Closed && self.hold.is_enabled.load(Ordering::SeqCst)
    }

    /// If so, waits until the next check is due.
    pub(crate) fn wait_if_held(&self, refused: Refused) -> bool {
        let holds = self.holds(refused);
        if holds {
            std::thread::sleep(POLL_EVERY);
        }
        holds
    }
}

/// Counts the requests to one image that have passed the gate and are not finished.
#[derive(Debug, Default)]
pub(crate) struct PendingWrites(AtomicUsize);

impl PendingWrites {
    pub(crate) fn any(&self) -> bool {
        self.0.load(Ordering::SeqCst) > 0
    }

    pub(crate) fn pass<'a>(&'a self, gate: &'a WriteGate) -> Pass<'a> {
        Pass { gate, pending: self, is_counted: Cell::new(false) }
    }
}

/// One write request. It is pending from a successful check until it waits at the gate or is dropped.
#[derive(Debug)]
pub(crate) struct Pass<'a> {
    gate: &'a WriteGate,
    pending: &'a PendingWrites,
    is_counted: Cell<bool>,
}

impl Pass<'_> {
    /// Call it before each system call. Blocks while the gate holds.
    pub(crate) fn check(&self) -> io::Result<()> {
        loop {
            if !self.is_counted.replace(true) {
                self.pending.0.fetch_add(1, Ordering::SeqCst);
            }
            let Err(refused) = self.gate.check() else { return Ok(()) };
            self.uncount();
            if !self.gate.wait_if_held(refused) {
                return Err(io::Error::other(refused));
            }
        }
    }

    fn uncount(&self) {
        if self.is_counted.replace(false) {
            self.pending.0.fetch_sub(1, Ordering::SeqCst);
        }
    }
}

impl Drop for Pass<'_> {
    fn drop(&mut self) {
        self.uncount();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::gate::NO_DEADLINE;

    const FAR: u64 = NO_DEADLINE - 1;

    /// Isolates a request between two system calls, and returns the result of its second check after `end`.
    fn second_check(end: impl FnOnce(&WriteGate)) -> io::Result<()> {
        let (gate, pending) = (WriteGate::new(FAR), PendingWrites::default());
        gate.hold_at_deadline();
        let pass = pending.pass(&gate);
        pass.check().unwrap();
        gate.isolate();
        assert!(pending.any(), "its first system call may be running");
        let result = std::thread::scope(|scope| {
            let writer = scope.spawn(move || pass.check());
            while pending.any() {
                std::thread::yield_now();
            }
            end(&gate);
            writer.join().unwrap()
        });
        assert!(!pending.any());
        result
    }

    #[test]
    fn a_held_write_is_not_pending_and_continues_only_after_a_resume() {
        second_check(|gate| gate.end_isolation(FAR)).unwrap();
        second_check(WriteGate::close).unwrap_err();
    }

    #[test]
    fn no_renewal_opens_an_isolated_gate() {
        let gate = WriteGate::new(1);
        gate.isolate();
        for deadline_ns in [NO_DEADLINE, FAR] {
            gate.renew(deadline_ns);
            assert!(gate.check().is_err());
        }
        gate.end_isolation(1);
        assert!(gate.check().is_err(), "the resume came too late");
        gate.close();
        gate.end_isolation(FAR);
        assert_eq!(gate.check(), Err(Refused::Closed));
    }
}
