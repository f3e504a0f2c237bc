//! Wakes the threads that sleep while a gate is open, when it may stop the vCPUs sooner than they expect.

use std::sync::{Condvar, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

/// Counts a gate's changes. Read [`Self::count`] before the gate, and pass it to [`Self::wait`], so that none is missed.
#[derive(Debug, Default)]
pub(crate) struct Changes {
    count: Mutex<u64>,
    counted: Condvar,
}

impl Changes {
    pub(crate) fn count(&self) -> u64 {
        *self.lock()
    }

    /// Call it after the change.
    pub(crate) fn notify(&self) {
        *self.lock() += 1;
        self.counted.notify_all();
    }

    /// Returns when the count differs from `seen`, or after `limit`.
    pub(crate) fn wait(&self, seen: u64, limit: Duration) {
        drop(self.counted.wait_timeout_while(self.lock(), limit, |count| *count == seen));
    }

    fn lock(&self) -> MutexGuard<'_, u64> {
        self.count.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use super::*;
    use crate::gate::WriteGate;

    #[test]
    fn whatever_stops_the_vcpus_ends_a_wait() {
        let changes: [fn(&WriteGate); 4] = [
            WriteGate::close,
            WriteGate::isolate,
            |gate| assert!(gate.renew(1)),
            |gate| drop(gate.hold_vcpus()),
        ];
        for (index, change) in changes.into_iter().enumerate() {
            let gate = WriteGate::default();
            let (seen, watched) = (gate.changes().count(), gate.clone());
            let (woke, woken) = mpsc::channel();
            std::thread::spawn(move || {
                watched.changes().wait(seen, Duration::from_secs(3600));
                woke.send(())
            });
            change(&gate);
            assert!(woken.recv_timeout(Duration::from_secs(30)).is_ok(), "change {index}");
        }
    }
}
