//! Members that Raft's messages did not reach.
//!
//! After a failure openraft waits before it tries again, for up to a second while failures go on. A
//! member that asks for something meanwhile is back, and is not to wait for what it lacks.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::time::Instant;

/// Between two attempts that a member brings about. One that can ask but not be reached would else be
/// dialled with each question.
const PAUSE: Duration = Duration::from_millis(50);

/// From when on such a member may bring about an attempt.
#[derive(Debug, Default)]
pub(super) struct Away(Mutex<BTreeMap<u64, Instant>>);

impl Away {
    fn lock(&self) -> MutexGuard<'_, BTreeMap<u64, Instant>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// A message did not reach a member.
    pub(super) fn note(&self, member: u64, now: Instant) {
        self.lock().entry(member).or_insert(now);
    }

    /// Log entries do again.
    pub(super) fn forget(&self, member: u64) {
        self.lock().remove(&member);
    }

    /// A member was heard of: whether it is to be tried again now.
    pub(super) fn returns(&self, member: u64, now: Instant) -> bool {
        match self.lock().get_mut(&member) {
            Some(next) if *next <= now => {
                *next = now + PAUSE;
                true
            }
            _ => false,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn who_was_away_is_tried_again_when_heard_of() {
        let (away, now) = (Away::default(), Instant::now());
        assert!(!away.returns(2, now));
        away.note(2, now);
        assert!(away.returns(2, now));
        assert!(!away.returns(3, now));
        away.forget(2);
        assert!(!away.returns(2, now + PAUSE));
    }

    #[test]
    fn who_cannot_be_reached_is_not_dialled_with_each_question() {
        let (away, begin) = (Away::default(), Instant::now());
        let mut tried = 0;
        for ms in 0..1000 {
            let now = begin + Duration::from_millis(ms);
            away.note(2, now);
            tried += u32::from(away.returns(2, now));
        }
        assert_eq!(tried, 20);
    }
}
