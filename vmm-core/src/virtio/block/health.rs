//! How the host's storage serves a disk or a CD-ROM: what failed, and how long the oldest request takes.
//!
//! The guest is told of each failure at once, as by a real disk: by the request's status byte (virtio 1.2
//! §5.2.6, `VIRTIO_BLK_S_IOERR`), of a CD-ROM by its sense data. Only a request that finds no space is
//! tried again ([`super::space`]); each try counts. This is for whoever can move the machine.
//!
//! Does not count: what the guest asks for wrongly, and what the write gate refuses.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicI32, AtomicU64, Ordering};
use std::time::Duration;

use super::REQUESTS_MAX;
use crate::gate::boottime_ns;

/// In place of an error's number: the system gave none.
const CUT_OFF: i32 = 0;

/// A request that has been under way for this long is stalled.
const STALLED_AFTER: Duration = Duration::from_secs(1);

/// What an image's storage has done since it was opened.
#[derive(Debug)]
pub struct DiskHealth {
    path: PathBuf,
    size_bytes: AtomicU64,
    read: Transfers,
    written: Transfers,
    failed: AtomicU64,
    full: AtomicU64,
    /// Of the last of `failed`.
    errno: AtomicI32,
    /// When the requests that are under way began, nanoseconds of `CLOCK_BOOTTIME`; 0: there is none here.
    begun_ns: [AtomicU64; REQUESTS_MAX],
}

/// Successful requests in one direction.
#[derive(Debug, Default)]
struct Transfers {
    requests: AtomicU64,
    bytes: AtomicU64,
}

impl Transfers {
    fn add(&self, bytes: u64) {
        self.requests.fetch_add(1, Ordering::Relaxed);
        self.bytes.fetch_add(bytes, Ordering::Relaxed);
    }

    fn get(&self) -> (u64, u64) {
        (self.requests.load(Ordering::Relaxed), self.bytes.load(Ordering::Relaxed))
    }
}

/// A request that is under way, until this is dropped.
#[derive(Debug)]
pub(crate) struct UnderWay<'a>(Option<&'a AtomicU64>);

impl Drop for UnderWay<'_> {
    fn drop(&mut self) {
        if let Some(begun_ns) = self.0 {
            begun_ns.store(0, Ordering::Relaxed);
        }
    }
}

impl DiskHealth {
    pub(super) fn new(path: &Path) -> Self {
        Self {
            path: path.to_owned(),
            size_bytes: AtomicU64::new(0),
            read: Transfers::default(),
            written: Transfers::default(),
            failed: AtomicU64::new(0),
            full: AtomicU64::new(0),
            errno: AtomicI32::new(CUT_OFF),
            begun_ns: [const { AtomicU64::new(0) }; REQUESTS_MAX],
        }
    }

    /// The image.
    #[must_use]
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// The size of the disk.
    #[must_use]
    pub fn size_bytes(&self) -> u64 {
        self.size_bytes.load(Ordering::Relaxed)
    }

    pub(super) fn set_size(&self, bytes: u64) {
        self.size_bytes.store(bytes, Ordering::Relaxed);
    }

    /// The guest's successful reads, and their bytes.
    #[must_use]
    pub fn reads(&self) -> (u64, u64) {
        self.read.get()
    }

    /// The guest's successful writes, and their bytes.
    #[must_use]
    pub fn writes(&self) -> (u64, u64) {
        self.written.get()
    }

    pub(crate) fn count_read(&self, bytes: u64) {
        self.read.add(bytes);
    }

    pub(crate) fn count_write(&self, bytes: u64) {
        self.written.add(bytes);
    }

    /// Requests that failed because of the host, but for want of room.
    #[must_use]
    pub fn failed(&self) -> u64 {
        self.failed.load(Ordering::Acquire)
    }

    /// Requests that failed because the storage has no room, or a quota is used up.
    #[must_use]
    pub fn full(&self) -> u64 {
        self.full.load(Ordering::Acquire)
    }

    /// Why the last of [`Self::failed`] did; `None`: none has.
    #[must_use]
    pub fn error(&self) -> Option<String> {
        let any = self.failed() > 0;
        any.then(|| match self.errno.load(Ordering::Acquire) {
            CUT_OFF => "the image is shorter than the disk".to_owned(),
            errno => io::Error::from_raw_os_error(errno).to_string(),
        })
    }

    /// How long the oldest request has taken that is under way; zero: there is none.
    #[must_use]
    pub fn oldest(&self) -> Duration {
        self.oldest_at(boottime_ns())
    }

    /// Whether the guest is waiting for storage that does not answer, such as a restarting NFS server.
    #[must_use]
    pub fn is_stalled(&self) -> bool {
        self.oldest() >= STALLED_AFTER
    }

    fn oldest_at(&self, now_ns: u64) -> Duration {
        let begun = self.begun_ns.iter().map(|begun_ns| begun_ns.load(Ordering::Relaxed));
        let first = begun.filter(|begun_ns| *begun_ns != 0).min();
        Duration::from_nanos(first.map_or(0, |begun_ns| now_ns.saturating_sub(begun_ns)))
    }

    /// A request begins.
    pub(crate) fn begin(&self) -> UnderWay<'_> {
        self.begin_at(boottime_ns())
    }

    fn begin_at(&self, now_ns: u64) -> UnderWay<'_> {
        let take = |begun_ns: &&AtomicU64| {
            begun_ns.compare_exchange(0, now_ns, Ordering::Relaxed, Ordering::Relaxed).is_ok()
        };
        UnderWay(self.begun_ns.iter().find(take))
    }

    /// A request failed because of the host.
    pub(crate) fn note(&self, error: &io::Error) {
        let errno = error.raw_os_error();
        if super::space::is_no_space(error) {
            self.full.fetch_add(1, Ordering::AcqRel);
            return;
        }
        self.errno.store(errno.unwrap_or(CUT_OFF), Ordering::Release);
        self.failed.fetch_add(1, Ordering::AcqRel);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_oldest_of_many_requests_counts_until_it_ends() {
        let health = DiskHealth::new(Path::new("disk"));
        let oldest = || health.oldest_at(12_000_000_000).as_secs();
        assert_eq!(oldest(), 0);
        let second = health.begin_at(5_000_000_000);
        let first = health.begin_at(2_000_000_000);
        assert_eq!(oldest(), 10);
        drop(first);
        assert_eq!(oldest(), 7);
        drop(second);
        let all: Vec<_> = (0..=REQUESTS_MAX).map(|_| health.begin()).collect();
        assert!(all.last().is_some_and(|one| one.0.is_none()), "there is no place for one more");
        drop(all);
        assert_eq!(health.oldest(), Duration::ZERO);
        assert!(!health.is_stalled());
        let _old = health.begin_at(boottime_ns() - 2_000_000_000);
        assert!(health.is_stalled());
    }

    #[test]
    fn want_of_room_is_another_failure_than_all_others() {
        let health = DiskHealth::new(Path::new("disk"));
        for errno in [libc::ENOSPC, libc::EDQUOT, libc::EIO, libc::ESTALE] {
            health.note(&io::Error::from_raw_os_error(errno));
        }
        assert_eq!((health.full(), health.failed()), (2, 2));
        assert!(health.error().is_some_and(|error| error.contains("116")), "{:?}", health.error());
        health.note(&io::ErrorKind::UnexpectedEof.into());
        assert_eq!(health.error().as_deref(), Some("the image is shorter than the disk"));
    }
}
