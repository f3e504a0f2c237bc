//! Starts take turns: a VM's start is work for a processor, and many at a time all end late. One after the
//! other, the first of a dead node's VMs run while the last still wait.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// As many starts at a time as there are processors.
#[derive(Debug)]
pub(super) struct Turns {
    starts: Arc<Semaphore>,
    /// A start that takes longer waits for something else, its storage perhaps, and holds up nobody more.
    longest: Duration,
    /// Starts that have taken longer, and go on. There may be many more of them: turns are short then.
    overdue: Arc<AtomicUsize>,
}

/// A start's turn.
#[derive(Debug)]
pub(super) struct Turn {
    permit: OwnedSemaphorePermit,
    longest: Duration,
    overdue: Arc<AtomicUsize>,
}

impl Default for Turns {
    fn default() -> Self {
        let processors = std::thread::available_parallelism().map_or(1, usize::from);
        Self::new(processors, Duration::from_secs(5))
    }
}

impl Turns {
    fn new(starts: usize, longest: Duration) -> Self {
        Self { starts: Arc::new(Semaphore::new(starts)), longest, overdue: Arc::default() }
    }

    /// A turn, if there is one now. Else ask again when one has ended.
    pub(super) fn begin(&self) -> Option<Turn> {
        let permit = Arc::clone(&self.starts).try_acquire_owned().ok()?;
        let hangs = self.overdue.load(Ordering::Relaxed) > 0;
        let longest = if hangs { self.longest / 10 } else { self.longest };
        Some(Turn { permit, longest, overdue: Arc::clone(&self.overdue) })
    }
}

impl Turn {
    /// Does `start`, and calls `ended` when it is the next one's turn.
    pub(super) async fn take<T>(self, start: impl Future<Output = T>, ended: impl FnOnce()) -> T {
        tokio::pin!(start);
        let done = tokio::time::timeout(self.longest, &mut start).await;
        drop(self.permit);
        ended();
        match done {
            Ok(done) => done,
            Err(_) => {
                self.overdue.fetch_add(1, Ordering::Relaxed);
                let done = start.await;
                self.overdue.fetch_sub(1, Ordering::Relaxed);
                done
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::sync::Notify;

    use super::*;

    #[tokio::test]
    async fn one_at_a_time_and_one_that_hangs_holds_up_nobody() {
        let turns = Turns::new(1, Duration::from_millis(20));
        let turn = turns.begin().unwrap();
        assert!(turns.begin().is_none());
        let ran = turn.take(async { turns.begin().is_none() }, || assert!(turns.begin().is_some()));
        assert!(ran.await, "two at a time");

        let (storage, free) = (Notify::new(), Notify::new());
        let hangs = turns.begin().unwrap().take(storage.notified(), || free.notify_one());
        let next = async {
            free.notified().await;
            let next = turns.begin().unwrap();
            assert_eq!(next.longest, Duration::from_millis(2), "there may be more that hang");
            storage.notify_one();
        };
        tokio::join!(hangs, next);
        assert_eq!(turns.begin().unwrap().longest, Duration::from_millis(20));
    }
}
