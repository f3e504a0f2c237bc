//! Copies of disks as they were at one moment, beside the disks in their pools: `.snapshots/IMAGE@TAG`, with the
//! tag of their snapshot, which no other has.
//!
//! Where the file system can share blocks between files (XFS, btrfs), a copy takes no time and no space;
//! else what is in use is copied, and holes and blocks of zeros take no space. When to copy is the caller's to know.

use std::fs::{self, File, OpenOptions};
use std::io::{self, ErrorKind, Seek, SeekFrom};
use std::os::unix::fs::{FileExt, FileTypeExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};

use nix::errno::Errno;
use nix::fcntl::{FallocateFlags, FcntlArg, OFlag, fallocate, fcntl};
use nix::sys::statvfs::fstatvfs;
use nix::unistd::Whence;
use vmm_core::virtio::{Image, open_undelegated};

use super::unfinished::{Unfinished, hidden, refreshed_snapshot_path};
use super::{Directory, Import, MemoryCopy, memory, open_file, sparse};
use crate::block::Room;
use crate::driver::{OpenDisk, Restore, Sequel, Snapshots, Volumes};
use crate::{ImageKind, StorageError};

/// Bytes copied at once.
const PIECE: u64 = 1 << 20;
const PAGE: usize = 4096;
const DRBD_MAJOR: u32 = 147;

nix::ioctl_write_int!(
    /// `FICLONE` of linux/fs.h: makes a file share all blocks of another.
    share_blocks,
    0x94,
    9
);

/// Told how many bytes were copied; an error ends the copying.
pub type Copied<'a> = &'a mut dyn FnMut(u64) -> io::Result<()>;
/// As [`Copied`], with the data itself.
type CopiedPiece<'a> = &'a mut dyn FnMut(&[u8]) -> io::Result<()>;

/// A disk and its copy, which is a snapshot's once it is complete. Dropped before, it leaves nothing behind.
#[derive(Debug)]
pub struct DiskCopy {
    disk: OpenDisk,
    /// `None`: the storage makes the copy itself.
    copy: Option<File>,
    /// Bytes of the disk's file when this was begun; one with tables of its own grows.
    pub size_bytes: u64,
    /// How much of the disk was allocated then.
    data_bytes: Option<u64>,
    /// Nothing has been written to the copy yet.
    blank: AtomicBool,
    /// `None`: the copy is not a file in a directory.
    becomes: Option<Becomes>,
    /// `None`: the copy is not a new volume.
    room: Option<Box<Room>>,
    sequel: Option<Box<dyn Sequel>>,
}

/// What a copy is once it is complete.
#[derive(Debug)]
enum Becomes {
    Snapshot(Unfinished),
    Image(Box<Import>, ImageKind),
}

impl Snapshots for Directory {
    fn begin_copy(&self, name: &str, tag: &str) -> Result<DiskCopy, StorageError> {
        self.begin_copy_of(self.open_disk(name)?, name, tag)
    }

    fn open_disk(&self, image: &str) -> Result<OpenDisk, StorageError> {
        let path = self.existing(image)?;
        let disk = open_file(&path).map_err(StorageError::io("opening", &path))?;
        let found = disk.metadata().map_err(StorageError::io("reading", &path))?;
        if !found.is_file() {
            return Err(StorageError::NotAFile { image: self.reference(image), path });
        }
        if self.is_locked_out(&disk) {
            return Err(self.locked_out(image));
        }
        Ok(OpenDisk { file: disk, size_bytes: found.len(), hold: None })
    }

    fn begin_clone(
        &self,
        disk: OpenDisk,
        new: &str,
        kind: ImageKind,
    ) -> Result<DiskCopy, StorageError> {
        let import = self.import(new, None)?;
        let copy = import.file().map_err(StorageError::io("opening", new))?;
        copy.set_len(disk.size_bytes).map_err(StorageError::io("sizing", new))?;
        let becomes = Some(Becomes::Image(Box::new(import), kind));
        let data_bytes = disk.data_bytes();
        Ok(DiskCopy { becomes, ..DiskCopy::of(disk, Some(copy), data_bytes) })
    }

    fn begin_restore(&self, name: &str, tag: &str) -> Result<DiskRestore, StorageError> {
        let (from, path) = (refreshed_snapshot_path(self, name, tag), self.existing(name)?);
        let copy = open_file(&from).map_err(|error| missing(error, self, name, &from))?;
        let size_bytes = copy.metadata().map_err(StorageError::io("reading", &from))?.len();
        let disk = open_undelegated(OpenOptions::new().read(true).write(true), &path);
        let disk = disk.map_err(StorageError::io("opening", &path))?;
        let _locked = locked(&disk, &path)?;
        // Found out now, and not in the middle.
        let room = has_room(&copy, &disk, &hidden(&from));
        if !room.map_err(StorageError::io("measuring", &path))? {
            let full = io::Error::from(ErrorKind::StorageFull);
            return Err(StorageError::io("restoring", path)(full));
        }
        Ok(DiskRestore::new(FileRestore { copy, disk, _locked, path, size_bytes }))
    }

    fn delete_copy(&self, name: &str, tag: &str) -> Result<(), StorageError> {
        let path = refreshed_snapshot_path(self, name, tag);
        [hidden(&path), path].into_iter().try_for_each(|path| match fs::remove_file(&path) {
            Err(error) if error.kind() != ErrorKind::NotFound => {
                Err(StorageError::io("deleting", path)(error))
            }
            _ => Ok(()),
        })
    }

    fn begin_memory(&self, name: &str, tag: &str, bytes: u64) -> Result<MemoryCopy, StorageError> {
        memory::begin(self, name, tag, bytes)
    }

    fn memory_files(&self, name: &str, tag: &str) -> Result<Vec<PathBuf>, StorageError> {
        memory::files(self, name, tag)
    }

    fn delete_memory(&self, name: &str, tag: &str) -> Result<(), StorageError> {
        memory::tags(tag).try_for_each(|tag| self.delete_copy(name, &tag))
    }
}

impl Directory {
    /// Begins a snapshot of a disk that may be stored elsewhere.
    pub(crate) fn begin_copy_of(
        &self,
        disk: OpenDisk,
        image: &str,
        tag: &str,
    ) -> Result<DiskCopy, StorageError> {
        let (unfinished, copy) = Unfinished::create(self, image, tag, 0)?;
        copy.set_len(disk.size_bytes).map_err(StorageError::io("sizing", image))?;
        let becomes = Some(Becomes::Snapshot(unfinished));
        let data_bytes = disk.data_bytes();
        Ok(DiskCopy { becomes, ..DiskCopy::of(disk, Some(copy), data_bytes) })
    }
}

fn missing(error: io::Error, pool: &Directory, image: &str, path: &Path) -> StorageError {
    if error.kind() == ErrorKind::NotFound {
        return StorageError::MissingImage { image: pool.reference(image), path: path.to_owned() };
    }
    StorageError::io("opening", path)(error)
}

/// Locks a disk against VM processes for as long as `disk` is open.
pub(crate) fn lock(disk: &File, path: &Path) -> Result<(), StorageError> {
    locked(disk, path).map(drop)
}

/// On SMB the result must be kept: closing any descriptor of an open file ends its locks there.
fn locked(disk: &File, path: &Path) -> Result<Image, StorageError> {
    // The lock belongs to the open file, which the clone shares.
    let shared = disk.try_clone().map_err(StorageError::io("opening", path))?;
    let locked = Image::from_file(shared, path, false).and_then(|it| it.lock().map(|()| it));
    locked.map_err(|error| StorageError::io("locking", path)(io::Error::other(error.to_string())))
}

/// A copy and its disk, which is locked as long as this lives.
#[derive(Debug)]
pub struct DiskRestore(Box<dyn Restore>);

#[derive(Debug)]
struct FileRestore {
    copy: File,
    disk: File,
    _locked: Image,
    path: PathBuf,
    size_bytes: u64,
}

impl DiskRestore {
    pub(crate) fn new(restore: impl Restore + 'static) -> Self {
        Self(Box::new(restore))
    }

    /// Makes the disk what the copy is. Cut off in the middle it leaves a disk that is neither: the caller
    /// keeps VMs from starting until it has been done as a whole.
    ///
    /// # Errors
    /// The system's.
    pub fn run(&self, copied: Copied<'_>) -> Result<(), StorageError> {
        self.0.run(copied)
    }
}

impl Restore for FileRestore {
    fn run(&self, copied: Copied<'_>) -> Result<(), StorageError> {
        let restored = self.disk.set_len(self.size_bytes).and_then(|()| {
            match share(&self.copy, &self.disk)? {
                true => copied(self.size_bytes),
                false => {
                    copy_in_use(&self.copy, &self.disk, self.size_bytes, false, &mut |piece| {
                        copied(piece.len() as u64)
                    })
                }
            }
        });
        restored
            .and_then(|()| self.disk.sync_all())
            .map_err(StorageError::io("restoring", &self.path))
    }
}

impl DiskCopy {
    /// `copy` reads as zeros and has the disk's size. Without one, the sequel makes the copy.
    pub(crate) fn of(disk: OpenDisk, copy: Option<File>, data_bytes: Option<u64>) -> Self {
        let size_bytes = disk.size_bytes;
        let blank = true.into();
        Self { disk, copy, size_bytes, data_bytes, blank, becomes: None, room: None, sequel: None }
    }

    pub(crate) fn within(self, room: Room) -> Self {
        Self { room: Some(Box::new(room)), ..self }
    }

    /// Fails if copies that have not begun do not fit their block pools together.
    pub fn check_room<'a>(copies: impl Iterator<Item = &'a Self>) -> Result<(), StorageError> {
        Room::check_together(copies.filter_map(|copy| copy.room.as_deref()))
    }

    pub(crate) fn then(self, sequel: Box<dyn Sequel>) -> Self {
        Self { sequel: Some(sequel), ..self }
    }

    /// Bytes that the disk takes up. The whole size, if its storage cannot tell.
    #[must_use]
    pub fn used_bytes(&self) -> u64 {
        let file = self.disk.file.metadata().ok().filter(fs::Metadata::is_file);
        file.map_or(self.data_bytes.unwrap_or(self.size_bytes), |found| {
            found.blocks().saturating_mul(512)
        })
    }

    /// Whether the disk and its copy can share blocks. Makes the copy the disk, as it is now, if so.
    ///
    /// # Errors
    /// The system's.
    pub fn share(&self) -> io::Result<bool> {
        let Some(copy) = &self.copy else { return Ok(true) };
        let shared = share(&self.disk.file, copy);
        self.blank.fetch_and(matches!(shared, Ok(false)), Ordering::AcqRel);
        shared
    }

    /// Copies all that is in use. What is written meanwhile may be missing.
    ///
    /// # Errors
    /// Where it would fill the pool, which others write to as well; the system's, and `copied`'s.
    pub fn copy_all(&self, copied: Copied<'_>) -> io::Result<()> {
        let Some(copy) = &self.copy else { return Ok(()) };
        let Some(room) = &self.room else {
            return self.fill(copy, &mut |piece| copied(piece.len() as u64));
        };
        self.fill(copy, &mut |piece| {
            room.count_data(piece);
            room.check(copy)?;
            copied(piece.len() as u64)
        })?;
        // The checks for the next disk must see all of this one.
        copy.sync_data()
    }

    fn fill(&self, copy: &File, copied: CopiedPiece<'_>) -> io::Result<()> {
        let disk = &self.disk.file;
        // A new volume has its `room` instead.
        let free = if self.becomes.is_none() { u64::MAX } else { free_bytes(copy)? };
        let check_room = |needed: u64| {
            if needed <= free / 10 * 9 {
                return Ok(());
            }
            let (needed, free) = (needed >> 20, free >> 20);
            let full = format!("a copy takes {needed} MiB, and {free} MiB are free");
            Err(io::Error::new(ErrorKind::StorageFull, full))
        };
        let (size, blank) = (self.keep_up(copy)?, self.blank.swap(false, Ordering::AcqRel));
        // Asked only now, because the caller records the writes from here on.
        if blank && let Some(ranges) = self.disk.data_ranges().map_err(io::Error::other)? {
            check_room(ranges.iter().map(|range| range.end - range.start).sum())?;
            return ranges
                .iter()
                .try_for_each(|it| copy_range(disk, copy, it.start, it.end, true, copied));
        }
        if !is_device(disk)? {
            check_room(self.used_bytes())?;
            return copy_in_use(disk, copy, size, blank, copied);
        }
        // Only reading a device shows how much of it is zeros.
        copy_in_use(disk, copy, size, blank, &mut |piece| {
            check_room(copy.metadata()?.blocks().saturating_mul(512))?;
            copied(piece)
        })
    }

    /// Makes the copy as long as the disk's file is by now; gives its bytes.
    fn keep_up(&self, copy: &File) -> io::Result<u64> {
        let bytes = length(&self.disk.file)?;
        if length(copy)? < bytes {
            copy.set_len(bytes)?;
        }
        Ok(bytes)
    }

    /// Copies a range of the disk's file again; what of it is beyond its end is left out.
    ///
    /// # Errors
    /// As [`DiskCopy::copy_all`].
    pub fn copy(&self, offset: u64, length: u64, copied: Copied<'_>) -> io::Result<()> {
        let Some(copy) = &self.copy else { return Ok(()) };
        let end = offset.saturating_add(length).min(self.keep_up(copy)?);
        self.blank.store(false, Ordering::Release);
        copy_range(&self.disk.file, copy, offset, end, false, &mut |piece| {
            let bytes = piece.len() as u64;
            // The guest may be paused for this, so the pool is measured only when it must be.
            if let Some(room) = &self.room
                && room.count(bytes)
            {
                room.check_without_waiting(copy)?;
            }
            copied(bytes)
        })
    }

    /// Makes what was copied so far durable.
    ///
    /// # Errors
    /// The system's.
    pub fn sync(&self) -> io::Result<()> {
        // The storage's own snapshot has only what has left this node's page cache.
        self.copy.as_ref().unwrap_or(&self.disk.file).sync_data()
    }

    /// Whether the storage makes the copy itself, at [`Self::capture`].
    pub fn is_native(&self) -> bool {
        self.copy.is_none()
    }

    /// Fixes the moment of a copy that the storage makes itself. Nothing may write to the disk meanwhile.
    pub fn capture(&self) -> Result<(), StorageError> {
        let (None, Some(sequel)) = (&self.copy, &self.sequel) else { return Ok(()) };
        self.sync().map_err(StorageError::io("flushing", "the disk"))?;
        sequel.capture()
    }

    /// Makes the copy durable under its name.
    ///
    /// # Errors
    /// The system's.
    pub fn commit(mut self) -> Result<(), StorageError> {
        self.capture()?;
        match (&mut self.becomes, self.copy.take()) {
            (Some(Becomes::Image(import, kind)), _) => drop(import.publish(*kind)?),
            (Some(Becomes::Snapshot(unfinished)), Some(copy)) => unfinished.publish(&copy)?,
            _ => {}
        }
        self.sequel.take().map_or(Ok(()), |sequel| sequel.commit())
    }
}

fn is_device(file: &File) -> io::Result<bool> {
    Ok(file.metadata()?.file_type().is_block_device())
}

/// The bytes of a file or a block device.
pub(crate) fn length(mut file: &File) -> io::Result<u64> {
    file.seek(SeekFrom::End(0))
}

/// Whether a disk can become what its copy is: it takes no more than there is, or they can share blocks, which is
/// tried with a file at `probe`.
fn has_room(copy: &File, disk: &File, probe: &Path) -> io::Result<bool> {
    let used = |file: &File| file.metadata().map(|found| found.blocks().saturating_mul(512));
    if used(copy)?.saturating_sub(used(disk)?) <= free_bytes(disk)? {
        return Ok(true);
    }
    let file =
        OpenOptions::new().write(true).create(true).truncate(true).mode(0o600).open(probe)?;
    let shared = share(copy, &file);
    fs::remove_file(probe)?;
    shared
}

/// Makes `to` share all blocks of `from`; `false` where the file system cannot.
fn share(from: &File, to: &File) -> io::Result<bool> {
    use std::os::fd::AsRawFd;
    if is_device(from)? || is_device(to)? {
        return Ok(false);
    }
    let source = u64::try_from(from.as_raw_fd()).map_err(io::Error::other)?;
    // SAFETY: both descriptors are open files of ours for the whole call, which touches no memory.
    match unsafe { share_blocks(to.as_raw_fd(), source) } {
        Ok(_) => Ok(true),
        Err(Errno::EOPNOTSUPP | Errno::EINVAL | Errno::EXDEV | Errno::ENOTTY | Errno::ENOSYS) => {
            Ok(false)
        }
        Err(errno) => Err(errno.into()),
    }
}

/// Makes the first `size` bytes of `to` those of `from`, with holes where that has holes. `blank`: `to` is all zeros.
pub(crate) fn copy_in_use(
    from: &File,
    to: &File,
    size: u64,
    blank: bool,
    copied: CopiedPiece<'_>,
) -> io::Result<()> {
    if is_device(from)? {
        // A device does not report holes.
        return copy_range(from, to, 0, size, blank, copied);
    }
    let mut at = 0;
    while at < size {
        let data = seek(from, at, Whence::SeekData)?.map_or(size, |data| data.min(size));
        if !blank {
            clear(to, at, data)?;
        }
        let hole = seek(from, data, Whence::SeekHole)?.map_or(size, |hole| hole.min(size));
        // What was data when it was looked for may be a hole by now: on by a piece, whatever it is.
        let end = if hole > data { hole } else { data.saturating_add(PIECE).min(size) };
        copy_range(from, to, data, end, blank, copied)?;
        at = end;
    }
    Ok(())
}

/// Where data or a hole begins, from `offset` on; `None`: nowhere up to the file's end.
pub(super) fn seek(file: &File, offset: u64, what: Whence) -> io::Result<Option<u64>> {
    let offset = i64::try_from(offset).map_err(io::Error::other)?;
    match super::seek_extent(file, offset, what) {
        Ok(found) => Ok(u64::try_from(found).ok()),
        Err(Errno::ENXIO) => Ok(None),
        Err(errno) => Err(errno.into()),
    }
}

/// What is free where a file lies, for others than root.
pub(super) fn free_bytes(file: &File) -> io::Result<u64> {
    let found = fstatvfs(file)?;
    Ok(found.blocks_available().saturating_mul(found.fragment_size()))
}

/// Makes a range of a file read as zeros.
pub(crate) fn clear(file: &File, from: u64, end: u64) -> io::Result<()> {
    let length = end.saturating_sub(from);
    let on_device = is_device(file)?;
    let is_hole =
        || Ok::<_, io::Error>(seek(file, from, Whence::SeekData)?.is_none_or(|it| it >= end));
    if length == 0 || !on_device && is_hole()? {
        return Ok(());
    }
    let (offset, bytes) = (i64::try_from(from), i64::try_from(length));
    let (offset, bytes) = (offset.map_err(io::Error::other)?, bytes.map_err(io::Error::other)?);
    let flags = FallocateFlags::FALLOC_FL_PUNCH_HOLE | FallocateFlags::FALLOC_FL_KEEP_SIZE;
    match fallocate(file, flags, offset, bytes) {
        // A device also refuses a range that is not aligned to its blocks.
        Err(errno) if on_device || matches!(errno, Errno::EOPNOTSUPP | Errno::ENOSYS) => {
            let zeros = vec![0; usize::try_from(length.min(PIECE)).unwrap_or(0)];
            let mut at = from;
            while at < end {
                let piece = usize::try_from(end - at).unwrap_or(usize::MAX).min(zeros.len());
                sparse::overwrite(file, &zeros[..piece], at)?;
                at += piece as u64;
            }
            Ok(())
        }
        cleared => cleared.map_err(io::Error::from),
    }
}

/// A VM's writes to DRBD do not invalidate what is read into the page cache while they are in flight.
fn bypass_cache_of_drbd(file: &File) -> io::Result<()> {
    if libc::major(file.metadata()?.rdev()) == DRBD_MAJOR {
        let flags = OFlag::from_bits_retain(fcntl(file, FcntlArg::F_GETFL)?);
        fcntl(file, FcntlArg::F_SETFL(flags | OFlag::O_DIRECT))?;
    }
    Ok(())
}

fn copy_range(
    from: &File,
    to: &File,
    offset: u64,
    end: u64,
    blank: bool,
    copied: CopiedPiece<'_>,
) -> io::Result<()> {
    bypass_cache_of_drbd(from)?;
    let most = usize::try_from(end.saturating_sub(offset).min(PIECE)).unwrap_or(0);
    let mut buffer = vec![0; most + PAGE];
    let aligned = buffer.as_ptr().addr().wrapping_neg() % PAGE;
    let piece = &mut buffer[aligned..aligned + most];
    let mut at = offset;
    while at < end {
        let length = usize::try_from(end - at).unwrap_or(usize::MAX).min(piece.len());
        let piece = &mut piece[..length];
        from.read_exact_at(piece, at)?;
        if blank {
            sparse::write_to_blank(to, piece, at)?;
        } else if sparse::is_zero(piece) {
            clear(to, at, at + length as u64)?;
        } else {
            sparse::overwrite(to, piece, at)?;
        }
        at += length as u64;
        copied(piece)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use proto_types::record::{PoolKind, PoolRecord};

    use super::*;
    use crate::Pools;
    use crate::directory::unfinished::FOLDER;

    const SIZE: u64 = 64 << 20;

    fn pools(folder: &Path) -> Pools {
        let path = folder.to_str().unwrap().to_owned();
        Pools::new(vec![PoolRecord { name: "p".parse().unwrap(), kind: PoolKind::LocalDir, path }])
    }

    fn byte_at(path: &Path, offset: u64) -> u8 {
        let mut byte = [0];
        File::open(path).unwrap().read_exact_at(&mut byte, offset).unwrap();
        byte[0]
    }

    #[test]
    fn a_disk_goes_back_to_what_it_was() {
        let folder = tempfile::tempdir().unwrap();
        let pools = pools(folder.path());
        let path = pools.ensure_disk("p/disk", SIZE).unwrap();
        let disk = OpenOptions::new().write(true).open(&path).unwrap();
        disk.write_all_at(&[1; 8192], 4096).unwrap();
        disk.write_all_at(&[2; 512], SIZE - 512).unwrap();
        let mut sum = 0;
        let mut count = |bytes| {
            sum += bytes;
            Ok(())
        };
        let copy = pools.begin_copy("p/disk", "before-1").unwrap();
        copy.copy_all(&mut count).unwrap();
        disk.write_all_at(&[3; 512], 4096).unwrap();
        copy.copy(4096, 512, &mut count).unwrap();
        copy.commit().unwrap();
        assert!(sum < 4 << 20, "{sum} bytes were copied of a disk that is all but empty");

        disk.write_all_at(&[9; 8192], 0).unwrap();
        disk.write_all_at(&[9; 8192], 32 << 20).unwrap();
        disk.set_len(2 * SIZE).unwrap();
        pools.begin_restore("p/disk", "before-1").unwrap().run(&mut |_| Ok(())).unwrap();
        assert_eq!(fs::metadata(&path).unwrap().len(), SIZE);
        for (offset, byte) in
            [(0, 0), (4096, 3), (4096 + 512, 1), (12288, 0), (32 << 20, 0), (SIZE - 1, 2)]
        {
            assert_eq!(byte_at(&path, offset), byte, "at {offset}");
        }
        pools.delete_copy("p/disk", "before-1").unwrap();
        pools.delete_copy("p/disk", "before-1").unwrap();
        let error = pools.begin_restore("p/disk", "before-1").unwrap_err();
        assert!(matches!(error, StorageError::MissingImage { .. }), "{error}");
        let left = fs::read_dir(folder.path().join(FOLDER)).unwrap().count();
        assert_eq!(left, 0, "files are left");
    }

    #[test]
    fn a_disk_in_use_is_not_restored_and_none_is_used_meanwhile() {
        let folder = tempfile::tempdir().unwrap();
        let pools = pools(folder.path());
        let path = pools.ensure_disk("p/disk", 4096).unwrap();
        let vm = Image::open(&path, false).unwrap();
        vm.lock().unwrap();
        // Copied while it runs, it is not locked.
        pools.begin_copy("p/disk", "a").unwrap().commit().unwrap();
        let error = pools.begin_restore("p/disk", "a").unwrap_err().to_string();
        assert!(error.contains("in use"), "{error}");
        vm.unlock().unwrap();
        let restore = pools.begin_restore("p/disk", "a").unwrap();
        assert!(vm.lock().is_err());
        assert!(pools.begin_restore("p/disk", "a").is_err());
        drop(restore);
        vm.lock().unwrap();
    }

    #[test]
    fn a_clone_is_an_image_of_its_own() {
        let folder = tempfile::tempdir().unwrap();
        let pools = pools(folder.path());
        let path = pools.ensure_disk("p/disk", SIZE).unwrap();
        OpenOptions::new().write(true).open(&path).unwrap().write_all_at(&[7; 512], 4096).unwrap();
        let clone = pools.begin_clone("p/disk", "p/other", ImageKind::Disk).unwrap();
        clone.copy_all(&mut |_| Ok(())).unwrap();
        assert!(pools.existing("p/other").is_err(), "it is there before it is complete");
        clone.commit().unwrap();
        let other = pools.existing_disk("p/other").unwrap();
        assert_eq!((byte_at(&other, 4096), byte_at(&other, 0)), (7, 0));
        let again = pools.begin_clone("p/disk", "p/other", ImageKind::Disk);
        assert!(matches!(again, Err(StorageError::Exists(_))));
        // One that nobody has imported, with what its guest wrote.
        let content = [b"QFI\xfb".as_slice(), &[0; 508]].concat();
        fs::write(folder.path().join("found"), content).unwrap();
        let clone = pools.begin_clone("p/found", "p/third", ImageKind::Disk).unwrap();
        clone.commit().unwrap();
        pools.existing_as("p/third", ImageKind::Disk).unwrap();
    }

    #[test]
    fn an_end_in_the_middle_leaves_nothing() {
        let folder = tempfile::tempdir().unwrap();
        let pools = pools(folder.path());
        let path = pools.ensure_disk("p/disk", SIZE).unwrap();
        fs::write(&path, vec![1; 4 << 20]).unwrap();
        let copy = pools.begin_copy("p/disk", "a").unwrap();
        let mut calls = 0;
        let cancelled = copy.copy_all(&mut |_| {
            calls += 1;
            if calls == 2 { Err(io::Error::other("cancelled")) } else { Ok(()) }
        });
        assert_eq!(cancelled.unwrap_err().to_string(), "cancelled");
        drop(copy);
        assert_eq!(fs::read_dir(folder.path().join(FOLDER)).unwrap().count(), 0);
    }
}
