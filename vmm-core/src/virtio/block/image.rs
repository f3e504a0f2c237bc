//! A disk image: raw, in a file or on a block device, or a qcow2 file; with an OFD lock.
//!
//! The lock is explicit: a migration target opens the image before it owns it, and takes the lock
//! only when it runs. Taking it drops cached pages, and reads a qcow2 image's tables, since another machine may have
//! written.

mod capture;
mod copy;
mod direct;
mod dirty;
mod discard;
mod erase;
mod error;
mod fua;
mod lock;
mod losses;
mod pages;
mod parts;
mod qcow2;
mod read;
mod reconnect;
mod sparse;
mod transfer;
mod versions;
mod write;

use std::fs::File;
use std::io::{self, Seek, SeekFrom};
use std::os::fd::{AsRawFd, RawFd};
use std::os::unix::fs::FileTypeExt;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock, PoisonError, RwLock, RwLockReadGuard};

use proto_types::DiskFormat;

pub use self::capture::{Capture, Scratch};
use self::copy::Written;
use self::direct::Direct;
use self::dirty::Dirty;
use self::discard::Provisioning;
pub use self::error::ImageError;
use self::lock::Locking;
pub(super) use self::lock::SMB_MAGICS;
pub use self::lock::{FencedLock, LockHolder, Writer};
use self::losses::Losses;
use self::qcow2::Qcow2;
pub use self::qcow2::Qcow2Header;
use self::read::Pace;
pub use self::sparse::SparseReader;
pub use self::transfer::ImageTransfer;
use self::versions::Tracking;
pub use self::versions::{SEGMENT_BYTES, Versions};
use super::DiskHealth;
use super::space::{Postponed, SpaceWait, is_no_space};
use super::uring::Urings;
use crate::gate::{Pass, PendingWrites, WriteGate};

/// Bytes of a sector of the virtio block device.
pub(crate) const SECTOR: u64 = 512;

/// An open image.
#[derive(Debug)]
pub struct Image {
    file: File,
    path: PathBuf,
    readonly: bool,
    locking: Locking,
    /// This open file holds the lock.
    locked: AtomicBool,
    /// A block device, not a file.
    is_device: bool,
    /// Set once the device bypasses the page cache.
    direct: OnceLock<Direct>,
    provisioning: Provisioning,
    /// Set for a guest's disk.
    space: OnceLock<Arc<SpaceWait>>,
    sectors: AtomicU64,
    /// Where the parts of the disk lie in the file; `None`: as on the disk.
    qcow2: Option<Qcow2>,
    health: Arc<DiskHealth>,
    pace: Pace,
    urings: Option<Arc<Urings>>,
    /// They may be used now.
    lets_uring: AtomicBool,
    losses: Losses,
    dirty: Dirty,
    /// The file system was seen to know no FALLOC_FL_ZERO_RANGE.
    no_zero_range: AtomicBool,
    /// A flush that the guest did not ask for failed, and the guest has not heard of it.
    untold: AtomicBool,
    /// A write is complete only once it is on the storage.
    through: AtomicBool,
    /// That cannot be switched off.
    always_through: bool,
    /// Held for reading while the guest's writes are under way.
    writing: RwLock<()>,
    pending: PendingWrites,
    /// What was written, while somebody copies the disk.
    written: RwLock<Option<Written>>,
    /// What was changed since the last backup, and the backup under way.
    tracking: RwLock<Tracking>,
    /// While a test holds it, no flush ends.
    #[cfg(test)]
    pub(crate) stall: std::sync::Mutex<()>,
}

impl Image {
    /// Opens a raw image, without locking it.
    ///
    /// # Errors
    /// [`ImageError`].
    pub fn open(path: &Path, readonly: bool) -> Result<Self, ImageError> {
        let open = |readonly: bool| {
            let opened = super::open_undelegated(File::options().read(true).write(!readonly), path);
            opened.map_err(|source| ImageError::Open { path: path.to_owned(), source })
        };
        let image = Self::from_file(open(readonly)?, path, readonly)?;
        Ok(if readonly { image } else { image.with_reporter(open(true)?) })
    }

    /// A raw image that somebody else opened, with the access that `readonly` says. `path` is for
    /// messages.
    ///
    /// # Errors
    /// [`ImageError`].
    pub fn from_file(mut file: File, path: &Path, readonly: bool) -> Result<Self, ImageError> {
        let path = path.to_owned();
        let open = |source| ImageError::Open { path: path.clone(), source };
        let metadata = file.metadata().map_err(open)?;
        let kind = metadata.file_type();
        if !kind.is_file() && !kind.is_block_device() {
            return Err(ImageError::Kind { path });
        }
        let bytes = file.seek(SeekFrom::End(0)).map_err(open)?;
        let sectors = bytes / SECTOR;
        if sectors == 0 {
            return Err(ImageError::Size { path, bytes });
        }
        let health = Arc::new(DiskHealth::new(&path));
        health.set_size(bytes);
        Ok(Self {
            file,
            path,
            readonly,
            locking: if readonly { Locking::Reader } else { Locking::Exclusive },
            locked: AtomicBool::new(false),
            is_device: kind.is_block_device(),
            direct: OnceLock::new(),
            provisioning: Provisioning::of(&metadata),
            space: OnceLock::new(),
            sectors: AtomicU64::new(sectors),
            qcow2: None,
            health,
            pace: Pace::default(),
            urings: None,
            lets_uring: AtomicBool::new(true),
            losses: Losses::default(),
            dirty: Dirty::default(),
            no_zero_range: AtomicBool::new(false),
            untold: AtomicBool::new(false),
            through: AtomicBool::new(false),
            always_through: false,
            writing: RwLock::default(),
            pending: PendingWrites::default(),
            written: RwLock::default(),
            tracking: RwLock::default(),
            #[cfg(test)]
            stall: std::sync::Mutex::default(),
        })
    }

    /// The same as an image of this format. That of a qcow2 disk can be read and written once it is locked.
    ///
    /// # Errors
    /// [`ImageError::Qcow2`].
    pub fn with_format(mut self, format: DiskFormat) -> Result<Self, ImageError> {
        if format == DiskFormat::Qcow2 {
            let header = Qcow2Header::read(&self.file).map_err(|source| self.unfit(source))?;
            self.sectors = AtomicU64::new(header.disk_bytes() / SECTOR);
            self.health.set_size(header.disk_bytes());
            self.qcow2 = Some(Qcow2::new(header));
        }
        Ok(self)
    }

    /// The same, locked in the name of this writer. A read-only image keeps its shared lock.
    #[must_use]
    pub fn with_writer(self, writer: &Writer) -> Self {
        if self.readonly { self } else { Self { locking: Locking::of(self.fd(), writer), ..self } }
    }

    fn unfit(&self, source: io::Error) -> ImageError {
        ImageError::Qcow2 { path: self.path.clone(), source }
    }

    /// The same with a second open file of it (not a duplicate of the first), which may be for reading only. With that,
    /// writes that are to reach the storage wait for it together, and without it one by one.
    #[must_use]
    pub fn with_reporter(self, reporter: File) -> Self {
        self.losses.hear_by(reporter);
        self
    }

    /// The same, where reads that wait for the storage go through io_uring, if this kernel allows it; else they have a
    /// thread each, as without this. It opens the file once more and makes rings, which a process in its jail may not.
    #[must_use]
    pub fn with_uring(self) -> Self {
        if lock::enforces_locks(self.fd()) {
            // The image's own lock would refuse reads through the second open file.
            return self;
        }
        let path = self.path.display();
        let urings = Urings::new(self.fd());
        let urings = urings.inspect_err(
            |error| tracing::info!(%path, %error, "io_uring is unavailable; using threads"),
        );
        Self { urings: urings.ok().map(Arc::new), ..self }
    }

    /// The same as a guest's disk: requests that find no space wait in `space` instead of failing, and a block device
    /// is used with direct I/O. Call it after [`Self::with_format`] and [`Self::with_uring`].
    #[must_use]
    pub fn for_guest(self, space: &Arc<SpaceWait>) -> Self {
        self.serve_guest(space);
        self
    }

    fn serve_guest(&self, space: &Arc<SpaceWait>) {
        self.space.get_or_init(|| Arc::clone(space));
        self.bypass_cache();
    }

    pub(crate) fn space(&self) -> Option<&SpaceWait> {
        self.space.get().map(Arc::as_ref)
    }

    /// Counts a request as waiting for space.
    pub(crate) fn postpone(&self) -> Option<Postponed> {
        self.space.get().map(|space| space.postpone(&self.path))
    }

    /// Says whether reads that begin from now on may go through io_uring.
    pub(super) fn let_uring(&self, allowed: bool) {
        self.lets_uring.store(allowed, Ordering::Release);
    }

    pub(super) fn urings(&self) -> Option<&Arc<Urings>> {
        self.urings.as_ref()
    }

    /// The same, where each write of the guest is to be on the storage before it is complete, for good.
    #[must_use]
    pub fn always_through(self) -> Self {
        Self { through: AtomicBool::new(true), always_through: true, ..self }
    }

    /// Where it is.
    #[must_use]
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Whether it was opened for reading only.
    #[must_use]
    pub fn readonly(&self) -> bool {
        self.readonly
    }

    /// Sectors of 512 bytes; a rest at the end is not part of the disk.
    #[must_use]
    pub fn sectors(&self) -> u64 {
        self.sectors.load(Ordering::Acquire)
    }

    /// Extends a raw disk to the present size of its file or device, which must be at least `bytes`. Not while writes
    /// are tracked: the record has the old size.
    pub(crate) fn grow(&self, bytes: u64) -> io::Result<()> {
        let refuse = |reason: String| Err(io::Error::new(io::ErrorKind::InvalidInput, reason));
        if self.qcow2.is_some() {
            return refuse("a qcow2 disk cannot grow".to_owned());
        }
        if self.written.read().unwrap_or_else(PoisonError::into_inner).is_some() {
            return refuse("the disk is being copied".to_owned());
        }
        let found = (&self.file).seek(SeekFrom::End(0))?;
        let needed = bytes.max(self.bytes());
        if found < needed {
            return refuse(format!("the image has {found} bytes, but the disk needs {needed}"));
        }
        self.health.set_size(found);
        let before = self.sectors.swap(found / SECTOR, Ordering::AcqRel);
        if before != found / SECTOR {
            self.grow_versions(before * SECTOR);
        }
        Ok(())
    }

    /// How its storage serves those who read and write it for a guest.
    pub(crate) fn health(&self) -> &Arc<DiskHealth> {
        &self.health
    }

    pub(crate) fn fd(&self) -> RawFd {
        self.file.as_raw_fd()
    }

    /// Takes the lock of this open file (F_OFD_SETLK): exclusive, or shared when read-only.
    ///
    /// # Errors
    /// [`ImageError::InUse`] or [`ImageError::Lock`]; [`ImageError::Qcow2`] if it is damaged.
    pub fn lock(&self) -> Result<(), ImageError> {
        self.retake_lock()?;
        self.locked.store(true, Ordering::Release);
        self.drop_cache();
        if let Some(tables) = &self.qcow2
            && let Err(error) = tables.load(&self.file)
        {
            self.unlock()?;
            return Err(self.unfit(error));
        }
        Ok(())
    }

    /// Drops the image's clean pages from this machine's page cache.
    pub fn drop_cache(&self) {
        // SAFETY: plain advice on an open file, which touches no memory of ours.
        unsafe { libc::posix_fadvise(self.fd(), 0, 0, libc::POSIX_FADV_DONTNEED) };
    }

    /// Gives the lock up.
    ///
    /// # Errors
    /// [`ImageError::Lock`].
    pub fn unlock(&self) -> Result<(), ImageError> {
        self.locked.store(false, Ordering::Release);
        self.release_lock()
    }

    /// Releases the lock during an isolation. Unlike after [`Self::unlock`], the image stays this machine's.
    ///
    /// # Errors
    /// [`ImageError::Lock`].
    pub fn release_lock(&self) -> Result<(), ImageError> {
        lock::release(self.fd()).map_err(|source| self.lock_error(source))
    }

    /// Undoes [`Self::release_lock`]. It reloads nothing, because waiting writes are using the tables. The caller must
    /// know that nobody else has written the image.
    ///
    /// # Errors
    /// [`ImageError::InUse`] or [`ImageError::Lock`].
    pub fn retake_lock(&self) -> Result<(), ImageError> {
        let is_taken = self.locking.take(self.fd()).map_err(|source| self.lock_error(source))?;
        if is_taken { Ok(()) } else { Err(ImageError::InUse { path: self.path.clone() }) }
    }

    /// Whether a write has passed the gate and is not finished.
    #[must_use]
    pub fn has_pending_writes(&self) -> bool {
        self.pending.any()
    }

    /// Begins a write request.
    pub(crate) fn pass<'a>(&'a self, gate: &'a WriteGate) -> Pass<'a> {
        self.pending.pass(gate)
    }

    /// Who holds a lock that [`lock`](Self::lock) would not get past, even once its writer's fenced locks may be passed.
    ///
    /// # Errors
    /// [`ImageError::Lock`].
    pub fn lock_holder(&self) -> Result<Option<LockHolder>, ImageError> {
        self.locking.obstacle(self.fd()).map_err(|source| self.lock_error(source))
    }

    fn lock_error(&self, source: io::Error) -> ImageError {
        ImageError::Lock { path: self.path.clone(), source }
    }

    /// Has each write of the guest be on the storage before it is complete, from now on, or not any more.
    /// If so, it returns when none is under way that is not written so. With a [`flush`](Self::flush) after it,
    /// nothing that the [`crate::gate::WriteGate`] let through waits in this machine's page cache, to reach
    /// a shared disk after the VM has begun to run elsewhere.
    pub fn write_through(&self, through: bool) {
        self.through.store(through || self.always_through, Ordering::SeqCst);
        if through {
            // Whoever began before this may not have seen it.
            drop(self.writing.write().unwrap_or_else(PoisonError::into_inner));
        }
    }

    /// See [`Self::write_through`]. Always true for a DRBD device.
    #[must_use]
    pub fn writes_through(&self) -> bool {
        self.provisioning.is_drbd || self.through.load(Ordering::SeqCst)
    }

    /// Whether a write of the guest that begins now goes through to the storage. The guard is to be held until it has
    /// ended.
    pub(crate) fn begin_write(&self) -> (RwLockReadGuard<'_, ()>, bool) {
        let writing = self.writing.read().unwrap_or_else(PoisonError::into_inner);
        (writing, self.writes_through())
    }

    /// Waits until all completed writes are on stable storage: a flush by the machine's keeper.
    ///
    /// # Errors
    /// What fdatasync says. It says so once: the guest is told with its next flush.
    pub fn flush(&self) -> io::Result<()> {
        let is_clean = self.caches_nothing();
        self.sync().inspect_err(|error| {
            if !(is_clean && is_no_space(error)) {
                self.untold.store(true, Ordering::Release);
            }
        })
    }

    /// Waits until all completed writes are on stable storage: a flush by the guest.
    ///
    /// # Errors
    /// What fdatasync says, or EIO if a [`flush`](Self::flush) before has failed.
    pub(crate) fn flush_for_guest(&self) -> io::Result<()> {
        self.sync()?;
        if self.untold.swap(false, Ordering::AcqRel) {
            return Err(io::Error::from_raw_os_error(libc::EIO));
        }
        Ok(())
    }

    fn sync(&self) -> io::Result<()> {
        #[cfg(test)]
        drop(self.stall.lock());
        if self.readonly || self.is_another_nodes_device() {
            return Ok(());
        }
        let flush = || self.dirty.flush(|| self.heed(|| reconnect::sync_data(&self.file)));
        match self.direct.get() {
            Some(direct) => direct.flush(flush),
            None => flush(),
        }
    }

    /// A flush of a block device is a write request even if nothing is dirty. A VM process must send none before or
    /// after it owns the VM, as at either end of a migration.
    fn is_another_nodes_device(&self) -> bool {
        self.is_device
            && matches!(self.locking, Locking::Writer(..))
            && !self.locked.load(Ordering::Acquire)
    }

    /// Does what returns when data is on the storage; an error if some was lost meanwhile, by whomever it was written.
    fn heed(&self, wait: impl FnOnce() -> io::Result<()>) -> io::Result<()> {
        // A backup may have read the lost data from the page cache.
        self.losses.heed(wait).inspect_err(|_| self.forget_versions())
    }

    /// A guest's disk of 64 sectors on which every write fails with ENOSPC.
    #[cfg(test)]
    pub(crate) fn full_for_test(space: &Arc<SpaceWait>) -> Self {
        let file = tempfile::tempfile().unwrap();
        file.set_len(64 * SECTOR).unwrap();
        let mut image = Self::from_file(file, Path::new("full"), false).unwrap();
        image.file = File::options().read(true).write(true).open("/dev/full").unwrap();
        image.for_guest(space)
    }

    /// Puts another file behind the disk, of whatever kind.
    #[cfg(test)]
    pub(crate) fn replace_file_for_test(&mut self, file: File) {
        self.file = file;
    }
}

fn check(result: libc::c_int) -> io::Result<()> {
    if result == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_locked_image_is_refused_to_others_until_it_is_given_up() {
        let file = tempfile::NamedTempFile::new().unwrap();
        file.as_file().set_len(4096).unwrap();
        let open = |readonly| Image::open(file.path(), readonly).unwrap();
        let (writer, other, reader, reader2) = (open(false), open(false), open(true), open(true));
        writer.lock().unwrap();
        writer.lock().unwrap();
        assert!(matches!(other.lock(), Err(ImageError::InUse { .. })));
        assert!(matches!(reader.lock(), Err(ImageError::InUse { .. })));
        writer.unlock().unwrap();
        reader.lock().unwrap();
        reader2.lock().unwrap();
        assert!(matches!(other.lock(), Err(ImageError::InUse { .. })));
        drop((reader, reader2));
        other.lock().unwrap();
    }

    #[test]
    fn a_failed_flush_is_told_to_the_guest_once() {
        let good = tempfile::tempfile().unwrap();
        good.set_len(512).unwrap();
        let mut image = Image::from_file(good, Path::new("disk"), false).unwrap();
        let (pipe, _writer) = std::io::pipe().unwrap();
        // fdatasync of a pipe fails.
        let good = std::mem::replace(&mut image.file, File::from(std::os::fd::OwnedFd::from(pipe)));
        image.flush().unwrap_err();
        image.file = good;
        image.flush().unwrap();
        assert_eq!(image.flush_for_guest().unwrap_err().raw_os_error(), Some(libc::EIO));
        image.flush_for_guest().unwrap();
    }

    #[test]
    fn no_write_is_under_way_that_stays_in_the_cache() {
        let file = tempfile::tempfile().unwrap();
        file.set_len(512).unwrap();
        let image = Image::from_file(file, Path::new("disk"), false).unwrap();
        let (writing, through) = image.begin_write();
        assert!(!through);
        std::thread::scope(|scope| {
            let switched = scope.spawn(|| image.write_through(true));
            // Whoever is to write next waits for that.
            while image.writing.try_read().is_ok() {
                std::thread::yield_now();
            }
            assert!(!switched.is_finished());
            drop(writing);
        });
        let (_writing, through) = image.begin_write();
        assert!(through);
        image.write_through(false); // waits for nobody
    }

    #[test]
    fn a_disk_that_is_always_written_through_stays_so() {
        let file = tempfile::tempfile().unwrap();
        file.set_len(512).unwrap();
        let image = Image::from_file(file, Path::new("disk"), false).unwrap().always_through();
        assert!(image.begin_write().1);
        image.write_through(false);
        assert!(image.begin_write().1);
    }

    #[test]
    fn a_vm_flushes_a_block_device_only_while_it_holds_the_lock() {
        let file = tempfile::tempfile().unwrap();
        file.set_len(512).unwrap();
        let vm_id = proto_types::VmId(uuid::Uuid::from_u128(7));
        let writer = Writer { vm_id, generation: proto_types::Generation(2), fenced: Vec::new() };
        let mut image = Image::from_file(file, Path::new("disk"), false).unwrap();
        image = image.with_writer(&writer);
        image.is_device = true;
        // fdatasync of a pipe fails, which shows whether it was called.
        let (pipe, _writer) = std::io::pipe().unwrap();
        let pipe = File::from(std::os::fd::OwnedFd::from(pipe));
        let flushes = |image: &mut Image| {
            let good = std::mem::replace(&mut image.file, pipe.try_clone().unwrap());
            let failed = image.flush().is_err();
            image.file = good;
            failed
        };
        assert!(!flushes(&mut image));
        image.lock().unwrap();
        assert!(flushes(&mut image));
        image.unlock().unwrap();
        assert!(!flushes(&mut image));
    }

    #[test]
    fn what_is_no_disk_is_refused() {
        let folder = tempfile::tempdir().unwrap();
        assert!(matches!(Image::open(folder.path(), true), Err(ImageError::Kind { .. })));
        let path = folder.path().join("tiny");
        assert!(matches!(Image::open(&path, true), Err(ImageError::Open { .. })));
        std::fs::write(&path, [0; 511]).unwrap();
        assert!(matches!(Image::open(&path, true), Err(ImageError::Size { bytes: 511, .. })));
        std::fs::write(&path, [0; 1025]).unwrap();
        assert_eq!(Image::open(&path, true).unwrap().sectors(), 2);
    }
}
