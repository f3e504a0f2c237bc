//! Mutual exclusion by name among the agent's threads. Drivers are short-lived, so the state is global.

use std::collections::BTreeSet;
use std::sync::{Condvar, Mutex, MutexGuard, PoisonError};

static HELD: Mutex<BTreeSet<String>> = Mutex::new(BTreeSet::new());
static RELEASED: Condvar = Condvar::new();

fn held() -> MutexGuard<'static, BTreeSet<String>> {
    HELD.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Holds a name until it is dropped.
#[derive(Debug)]
pub(crate) struct Busy(String);

impl Busy {
    pub(crate) fn wait(name: &str) -> Self {
        let free = RELEASED.wait_while(held(), |held| held.contains(name));
        free.unwrap_or_else(PoisonError::into_inner).insert(name.to_owned());
        Self(name.to_owned())
    }

    pub(crate) fn if_free(name: &str) -> Option<Self> {
        let inserted = held().insert(name.to_owned());
        inserted.then(|| Self(name.to_owned()))
    }
}

impl Drop for Busy {
    fn drop(&mut self) {
        held().remove(&self.0);
        RELEASED.notify_all();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_has_one_holder() {
        let first = Busy::wait("test a");
        assert!(Busy::if_free("test a").is_none());
        assert!(Busy::if_free("test a").is_none(), "a refusal released the name");
        assert!(Busy::if_free("test b").is_some());
        let waiter = std::thread::spawn(|| Busy::wait("test a"));
        drop(first);
        let _second = waiter.join().unwrap();
        assert!(Busy::if_free("test a").is_none());
    }
}
