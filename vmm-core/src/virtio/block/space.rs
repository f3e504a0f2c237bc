//! Requests that wait for storage space instead of failing.
//!
//! A device keeps such a request unanswered, together with a [`Postponed`], and retries it. The machine's owner watches
//! the [`SpaceWait`] and keeps the vCPUs stopped meanwhile.
//!
//! Invariant: only a request that can be repeated is postponed. If acknowledged data was lost in the page cache, the
//! guest gets the error.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};

/// The time between two tries of a postponed request.
pub(crate) const RETRY_NS: u64 = 500_000_000;

/// Why the disks of one machine cannot be written at present.
#[derive(Debug, Default)]
pub struct SpaceWait {
    reasons: Mutex<Reasons>,
    changed: Condvar,
    /// Whether there is a shortage; each write reads this.
    is_short: AtomicBool,
}

#[derive(Debug, Default)]
struct Reasons {
    shortage: Option<String>,
    /// The image of each postponed request.
    postponed: Vec<PathBuf>,
}

impl Reasons {
    fn any(&self) -> bool {
        self.shortage.is_some() || !self.postponed.is_empty()
    }
}

/// Counts one request as postponed until it is dropped.
#[derive(Debug)]
pub(crate) struct Postponed {
    space: Arc<SpaceWait>,
    path: PathBuf,
}

impl SpaceWait {
    fn lock(&self) -> MutexGuard<'_, Reasons> {
        self.reasons.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// While a reason is set, writes are postponed without being tried. For storage that must never run full.
    pub fn set_shortage(&self, reason: Option<String>) {
        let mut reasons = self.lock();
        self.is_short.store(reason.is_some(), Ordering::Release);
        reasons.shortage = reason;
        self.changed.notify_all();
    }

    /// The reason given to [`Self::set_shortage`].
    #[must_use]
    pub fn shortage(&self) -> Option<String> {
        self.lock().shortage.clone()
    }

    /// The image of the oldest postponed request.
    #[must_use]
    pub fn full_path(&self) -> Option<PathBuf> {
        self.lock().postponed.first().cloned()
    }

    /// Whether there is a shortage or a postponed request.
    #[must_use]
    pub fn is_waiting(&self) -> bool {
        self.lock().any()
    }

    /// Blocks until [`Self::is_waiting`] has this value.
    pub fn wait_until(&self, is_waiting: bool) {
        drop(self.changed.wait_while(self.lock(), |reasons| reasons.any() != is_waiting));
    }

    pub(super) fn is_short(&self) -> bool {
        self.is_short.load(Ordering::Acquire)
    }

    pub(super) fn postpone(self: &Arc<Self>, path: &Path) -> Postponed {
        self.lock().postponed.push(path.to_owned());
        self.changed.notify_all();
        Postponed { space: Arc::clone(self), path: path.to_owned() }
    }
}

impl Drop for Postponed {
    fn drop(&mut self) {
        let mut reasons = self.space.lock();
        if let Some(index) = reasons.postponed.iter().position(|path| *path == self.path) {
            reasons.postponed.remove(index);
        }
        self.space.changed.notify_all();
    }
}

pub(super) fn is_no_space(error: &io::Error) -> bool {
    matches!(error.raw_os_error(), Some(libc::ENOSPC | libc::EDQUOT))
}
