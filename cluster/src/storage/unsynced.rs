//! Which entries of the log are written, but not known to be durable yet.

use std::collections::VecDeque;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::time::Instant;

/// Appends in their order. What one brings may replace what an earlier one brought.
#[derive(Debug, Default)]
pub(super) struct Unsynced(Mutex<Appends>);

#[derive(Debug, Default)]
struct Appends {
    /// Of all that there were.
    count: u64,
    /// Those that may not be durable: their numbers, from 1, the first entry of each, and when it was written.
    waiting: VecDeque<(u64, u64, Instant)>,
}

impl Unsynced {
    fn lock(&self) -> MutexGuard<'_, Appends> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Entries from this index on were written.
    pub(super) fn add(&self, first: u64) {
        let mut appends = self.lock();
        appends.count += 1;
        let number = appends.count;
        appends.waiting.push_back((number, first, Instant::now()));
    }

    /// How many appends there were: those that a sync which begins now makes durable.
    pub(super) fn count(&self) -> u64 {
        self.lock().count
    }

    /// So many appends, the first ones, are durable.
    pub(super) fn synced(&self, count: u64) {
        let mut appends = self.lock();
        while appends.waiting.front().is_some_and(|(number, ..)| *number <= count) {
            appends.waiting.pop_front();
        }
    }

    /// How long the oldest append has waited.
    pub(super) fn age(&self) -> Duration {
        self.lock().waiting.front().map_or(Duration::ZERO, |(.., written)| written.elapsed())
    }

    /// Whether an entry up to this index may not be durable.
    pub(super) fn reaches(&self, index: u64) -> bool {
        self.lock().waiting.iter().any(|(_, first, _)| *first <= index)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn entries_are_unsynced_until_their_own_append_is_durable() {
        let log = Unsynced::default();
        assert!(!log.reaches(u64::MAX), "what was there at the opening is durable");
        log.add(10);
        let begun = log.count();
        log.add(20);
        assert!(!log.reaches(9));
        assert!(log.reaches(10) && log.reaches(25));
        log.synced(begun);
        assert!(!log.reaches(19), "the first append is durable");
        assert!(log.reaches(20));
        log.synced(log.count());
        assert!(!log.reaches(u64::MAX));
    }

    #[test]
    fn an_entry_that_replaces_a_durable_one_is_not_durable_with_it() {
        let log = Unsynced::default();
        log.add(10);
        let begun = log.count();
        // From 12 on, the log was cut off and written anew while the first fsync ran.
        log.add(12);
        log.synced(begun);
        assert!(!log.reaches(11));
        assert!(log.reaches(12));
    }
}
