//! What was written and never reached the storage, and who is told of it.
//!
//! Linux tells of that once for each open file: whoever waits for the storage (fsync, O_DSYNC) takes all errors that there
//! are, and those who wait at the same time hear of none, though it may be their data that is lost (`errseq_t`, the
//! kernel's Documentation/core-api/errseq.rst). So who has waited asks once more, by a second open file of the same image
//! by which nothing is written. Where there is none, one waits at a time.

use std::fs::File;
use std::io;
use std::os::fd::AsRawFd;
use std::sync::{Mutex, MutexGuard, PoisonError};

/// Behind the end of every file: there is nothing to wait for.
const NOWHERE: i64 = i64::MAX - (1 << 20);

/// Errors of one image's storage.
#[derive(Debug, Default)]
pub(super) struct Losses(Mutex<Known>);

#[derive(Debug, Default)]
struct Known {
    /// The image, opened for a second time.
    reporter: Option<File>,
    /// How often it has told of an error.
    count: u64,
    /// The last one.
    errno: i32,
}

impl Losses {
    fn known(&self) -> MutexGuard<'_, Known> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Hears of errors by this file from now on.
    pub(super) fn hear_by(&self, reporter: File) {
        self.known().reporter = Some(reporter);
    }

    /// How many failed writebacks were seen; `None`: that cannot be known.
    pub(super) fn count(&self) -> Option<u64> {
        let known = self.known();
        known.reporter.as_ref().map(|_| known.count)
    }

    /// Does what returns when data is on the storage.
    ///
    /// # Errors
    /// Those of `wait`, or what was lost meanwhile, whoever has written it.
    pub(super) fn heed(&self, wait: impl FnOnce() -> io::Result<()>) -> io::Result<()> {
        let known = self.known();
        if known.reporter.is_none() {
            // With the lock held.
            return wait();
        }
        let before = known.count;
        drop(known);
        let done = wait();
        let mut known = self.known();
        known.ask();
        let is_told = done.is_err() || known.count == before;
        if is_told { done } else { Err(io::Error::from_raw_os_error(known.errno)) }
    }
}

impl Known {
    fn ask(&mut self) {
        let Some(reporter) = &self.reporter else { return };
        let (fd, flags) = (reporter.as_raw_fd(), libc::SYNC_FILE_RANGE_WAIT_BEFORE);
        // SAFETY: the call takes numbers alone.
        let asked = unsafe { libc::sync_file_range(fd, NOWHERE, 1, flags) };
        if asked != 0 {
            self.errno = io::Error::last_os_error().raw_os_error().unwrap_or(libc::EIO);
            self.count += 1;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn who_waited_while_data_was_lost_is_told_whoever_took_the_error() {
        let losses = Losses::default();
        // It can only answer with an error.
        losses.hear_by(File::open("/dev/null").unwrap());
        let first = losses.heed(|| {
            // As another thread does meanwhile. Then there is nothing more to hear.
            assert!(losses.heed(|| Ok(())).is_err());
            losses.hear_by(tempfile::tempfile().unwrap());
            Ok(())
        });
        assert!(first.is_err());
        losses.heed(|| Ok(())).unwrap();
        let own = losses.heed(|| Err(io::ErrorKind::WriteZero.into()));
        assert_eq!(own.unwrap_err().kind(), io::ErrorKind::WriteZero);
    }

    #[test]
    fn without_a_second_file_one_waits_at_a_time() {
        let losses = Losses::default();
        losses
            .heed(|| {
                assert!(losses.0.try_lock().is_err());
                Ok(())
            })
            .unwrap();
        assert!(losses.0.try_lock().is_ok());
    }
}
