//! Limits how much unflushed guest data an image on NFS, SMB or CephFS keeps in the page cache.
//!
//! Dirty pages count against the VM's cgroup memory limit. These have no cgroup writeback, so the
//! kernel throttles the writer only at the whole host's dirty limit, long after the VM would have
//! been killed for lack of memory. Local file systems need no help.

use std::io;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, OnceLock, PoisonError};

use super::Image;
use super::lock::SMB_MAGICS;
use super::sparse::file_system;

/// For each image. The 16 disks that a VM can have stay within its cgroup's 256 MiB headroom.
const LIMIT_BYTES: u64 = 12 << 20;
/// What a write counts at least: it dirties whole folios, which can be larger than a page.
const WRITE_MIN_BYTES: u64 = 16 << 10;

/// Running totals of bytes written to the page cache and flushed from it.
#[derive(Debug, Default)]
pub(super) struct Dirty {
    written: AtomicU64,
    flushed: AtomicU64,
    /// Whether the limit applies; determined when it is first reached.
    limited: OnceLock<bool>,
    /// Held by the writer that flushes on behalf of all.
    flushing: Mutex<()>,
}

impl Dirty {
    pub(super) fn add(&self, bytes: u64) {
        self.written.fetch_add(bytes.max(WRITE_MIN_BYTES), Ordering::AcqRel);
    }

    /// Runs a flush of the whole file. After a failed one the kernel has dropped the pages, too.
    pub(super) fn flush(&self, flush: impl FnOnce() -> io::Result<()>) -> io::Result<()> {
        let before = self.written.load(Ordering::Acquire);
        let result = flush();
        self.flushed.fetch_max(before, Ordering::AcqRel);
        result
    }
}

fn is_remote(magic: libc::__fsword_t) -> bool {
    const CEPH_MAGIC: libc::__fsword_t = 0x00c3_6400;
    [libc::NFS_SUPER_MAGIC, CEPH_MAGIC].contains(&magic) || SMB_MAGICS.contains(&magic)
}

impl Image {
    /// Whether no write that a guest saw complete is only in the page cache, so that a failed writeback loses none.
    pub(crate) fn caches_nothing(&self) -> bool {
        let Dirty { written, flushed, .. } = &self.dirty;
        let is_flushed = || written.load(Ordering::Acquire) <= flushed.load(Ordering::Acquire);
        self.is_direct() || (self.writes_through() && is_flushed())
    }

    /// Whether the next cached write may have to wait for a flush.
    pub(crate) fn is_cache_full(&self) -> bool {
        let Dirty { written, flushed, limited, .. } = &self.dirty;
        let bytes = written.load(Ordering::Acquire).saturating_sub(flushed.load(Ordering::Acquire));
        bytes >= LIMIT_BYTES && limited.get() != Some(&false)
    }

    /// Flushes the image if it has reached its limit. The guest learns of a failure at its next flush.
    pub(crate) fn make_cache_room(&self) -> io::Result<()> {
        // If the file system cannot be identified, flushing is the safe choice.
        let is_limited = || file_system(&self.file).ok().is_none_or(|it| is_remote(it.f_type));
        if !self.is_cache_full() || !*self.dirty.limited.get_or_init(is_limited) {
            return Ok(());
        }
        let _flushing = self.dirty.flushing.lock().unwrap_or_else(PoisonError::into_inner);
        if self.is_cache_full() { self.flush() } else { Ok(()) }
    }
}

#[cfg(test)]
mod tests {
    use std::fs::File;
    use std::path::Path;

    use super::*;

    /// An image that takes all writes and fails every flush, which makes flushes visible.
    fn image(limited: Option<bool>) -> Image {
        let file = tempfile::tempfile().unwrap();
        file.set_len(512).unwrap();
        let mut image = Image::from_file(file, Path::new("disk"), false).unwrap();
        image.file = File::options().write(true).open("/dev/zero").unwrap();
        image.dirty.limited = limited.map(OnceLock::from).unwrap_or_default();
        image
    }

    #[test]
    fn cached_writes_to_nfs_are_flushed_at_the_limit() {
        let image = image(Some(true));
        image.zero(0, LIMIT_BYTES, false, || Ok(())).unwrap();
        assert!(image.is_cache_full());
        image.zero(0, 512, false, || Ok(())).unwrap_err();
        assert!(!image.is_cache_full());
        assert!(image.untold.load(Ordering::Acquire), "the guest's next flush must fail");
    }

    #[test]
    fn cached_writes_elsewhere_than_nfs_are_not_limited() {
        let image = image(None);
        image.zero(0, 2 * LIMIT_BYTES, false, || Ok(())).unwrap();
        assert!(!image.is_cache_full());
    }
}
