//! Copies of disks as they were at one moment, beside the disks in their pools: `.snapshots/IMAGE@TAG`, with the
//! tag of their snapshot, which no other has.
//!
//! Where the file system can share blocks between files (XFS, btrfs), a copy takes no time and no space;
//! else what is in use is copied, and holes and blocks of zeros take no space. When to copy is the caller's to know.

use std::fs::{self, File, OpenOptions};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{FileExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};

use nix::errno::Errno;
use nix::fcntl::{FallocateFlags, fallocate};
use nix::sys::statvfs::fstatvfs;
use nix::unistd::{Whence, lseek64};
use vmm_core::virtio::{Image, open_undelegated};

use super::unfinished::{Unfinished, hidden, snapshot_path};
use super::{Directory, Import, MemoryCopy, memory, open_file, sparse};
use crate::storage::driver::{Snapshots, Volumes};
use crate::storage::{ImageKind, StorageError};

/// Bytes copied at once.
const PIECE: u64 = 1 << 20;

nix::ioctl_write_int!(
    /// `FICLONE` of linux/fs.h: makes a file share all blocks of another.
    share_blocks,
    0x94,
    9
);

/// Told how many bytes were copied; an error ends the copying.
pub type Copied<'a> = &'a mut dyn FnMut(u64) -> io::Result<()>;

/// A disk and its copy, which is a snapshot's once it is complete. Dropped before, it leaves nothing behind.
#[derive(Debug)]
pub struct DiskCopy {
    disk: File,
    copy: File,
    /// Bytes of the disk's file when this was begun; one with tables of its own grows.
    pub size_bytes: u64,
    /// Nothing has been written to the copy yet.
    blank: AtomicBool,
    becomes: Becomes,
}

/// What a copy is once it is complete.
#[derive(Debug)]
enum Becomes {
    Snapshot(Unfinished),
    Image(Box<Import>, ImageKind),
}

impl Snapshots for Directory {
    fn begin_copy(&self, name: &str, tag: &str) -> Result<DiskCopy, StorageError> {
        DiskCopy::begin(self, name, tag)
    }

    fn open_disk(&self, image: &str) -> Result<(File, u64), StorageError> {
        let path = self.existing(image)?;
        let disk = open_file(&path).map_err(StorageError::io("opening", &path))?;
        let found = disk.metadata().map_err(StorageError::io("reading", &path))?;
        if !found.is_file() {
            return Err(StorageError::NotAFile { image: self.reference(image), path });
        }
        Ok((disk, found.len()))
    }

    fn begin_clone(
        &self,
        disk: File,
        size_bytes: u64,
        new: &str,
        kind: ImageKind,
    ) -> Result<DiskCopy, StorageError> {
        let import = self.import(new, None)?;
        let copy = import.file().map_err(StorageError::io("opening", new))?;
        copy.set_len(size_bytes).map_err(StorageError::io("sizing", new))?;
        let becomes = Becomes::Image(Box::new(import), kind);
        Ok(DiskCopy { disk, copy, size_bytes, blank: true.into(), becomes })
    }

    fn begin_restore(&self, name: &str, tag: &str) -> Result<DiskRestore, StorageError> {
        let (from, path) = (snapshot_path(self, name, tag), self.existing(name)?);
        let copy = open_file(&from).map_err(|error| missing(error, self, name, &from))?;
        let size_bytes = copy.metadata().map_err(StorageError::io("reading", &from))?.len();
        let disk = open_undelegated(OpenOptions::new().read(true).write(true), &path);
        let disk = disk.map_err(StorageError::io("opening", &path))?;
        lock(&disk, &path)?;
        // Found out now, and not in the middle.
        let room = has_room(&copy, &disk, &hidden(&from));
        if !room.map_err(StorageError::io("measuring", &path))? {
            let full = io::Error::from(ErrorKind::StorageFull);
            return Err(StorageError::io("restoring", path)(full));
        }
        Ok(DiskRestore { copy, disk, path, size_bytes })
    }

    fn delete_copy(&self, name: &str, tag: &str) -> Result<(), StorageError> {
        let path = snapshot_path(self, name, tag);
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

fn missing(error: io::Error, pool: &Directory, image: &str, path: &Path) -> StorageError {
    if error.kind() == ErrorKind::NotFound {
        return StorageError::MissingImage { image: pool.reference(image), path: path.to_owned() };
    }
    StorageError::io("opening", path)(error)
}

/// Locks a disk against VM processes for as long as `disk` is open.
fn lock(disk: &File, path: &Path) -> Result<(), StorageError> {
    // The lock belongs to the open file, which the clone shares.
    let shared = disk.try_clone().map_err(StorageError::io("opening", path))?;
    let locked = Image::from_file(shared, path, false).and_then(|image| image.lock());
    locked.map_err(|error| StorageError::io("locking", path)(io::Error::other(error.to_string())))
}

/// A copy and its disk, which is locked as long as this lives.
#[derive(Debug)]
pub struct DiskRestore {
    copy: File,
    disk: File,
    path: PathBuf,
    size_bytes: u64,
}

impl DiskRestore {
    /// Makes the disk what the copy is. Cut off in the middle it leaves a disk that is neither: the caller
    /// keeps VMs from starting until it has been done as a whole.
    ///
    /// # Errors
    /// The system's.
    pub fn run(&self, copied: Copied<'_>) -> Result<(), StorageError> {
        let restored = self.disk.set_len(self.size_bytes).and_then(|()| {
            match share(&self.copy, &self.disk)? {
                true => copied(self.size_bytes),
                false => copy_in_use(&self.copy, &self.disk, self.size_bytes, false, copied),
            }
        });
        restored
            .and_then(|()| self.disk.sync_all())
            .map_err(StorageError::io("restoring", &self.path))
    }
}

impl DiskCopy {
    fn begin(pool: &Directory, image: &str, tag: &str) -> Result<Self, StorageError> {
        let (disk, size_bytes) = pool.open_disk(image)?;
        let (unfinished, copy) = Unfinished::create(pool, image, tag, 0)?;
        copy.set_len(size_bytes).map_err(StorageError::io("sizing", image))?;
        Ok(Self {
            disk,
            copy,
            size_bytes,
            blank: true.into(),
            becomes: Becomes::Snapshot(unfinished),
        })
    }

    /// Bytes that the disk takes up.
    #[must_use]
    pub fn used_bytes(&self) -> u64 {
        self.disk.metadata().map_or(self.size_bytes, |found| found.blocks().saturating_mul(512))
    }

    /// Whether the disk and its copy can share blocks. Makes the copy the disk, as it is now, if so.
    ///
    /// # Errors
    /// The system's.
    pub fn share(&self) -> io::Result<bool> {
        let shared = share(&self.disk, &self.copy);
        self.blank.fetch_and(matches!(shared, Ok(false)), Ordering::AcqRel);
        shared
    }

    /// Copies all that is in use. What is written meanwhile may be missing.
    ///
    /// # Errors
    /// Where it would fill the pool, which others write to as well; the system's, and `copied`'s.
    pub fn copy_all(&self, copied: Copied<'_>) -> io::Result<()> {
        let (needed, free) = (self.used_bytes(), free_bytes(&self.copy)?);
        if needed > free / 10 * 9 {
            return Err(io::Error::new(
                ErrorKind::StorageFull,
                format!("a copy takes {} MiB, and {} MiB are free", needed >> 20, free >> 20),
            ));
        }
        let blank = self.blank.swap(false, Ordering::AcqRel);
        copy_in_use(&self.disk, &self.copy, self.keep_up()?, blank, copied)
    }

    /// Makes the copy as long as the disk's file is by now; gives its bytes.
    fn keep_up(&self) -> io::Result<u64> {
        let length = self.disk.metadata()?.len();
        if self.copy.metadata()?.len() < length {
            self.copy.set_len(length)?;
        }
        Ok(length)
    }

    /// Copies a range of the disk's file again; what of it is beyond its end is left out.
    ///
    /// # Errors
    /// As [`DiskCopy::copy_all`].
    pub fn copy(&self, offset: u64, length: u64, copied: Copied<'_>) -> io::Result<()> {
        let end = offset.saturating_add(length).min(self.keep_up()?);
        self.blank.store(false, Ordering::Release);
        copy_range(&self.disk, &self.copy, offset, end, false, copied)
    }

    /// Makes what was copied so far durable.
    ///
    /// # Errors
    /// The system's.
    pub fn sync(&self) -> io::Result<()> {
        self.copy.sync_data()
    }

    /// Makes the copy durable under its name.
    ///
    /// # Errors
    /// The system's.
    pub fn commit(mut self) -> Result<(), StorageError> {
        match &mut self.becomes {
            Becomes::Image(import, kind) => import.publish(*kind, String::new()).map(drop),
            Becomes::Snapshot(unfinished) => unfinished.publish(&self.copy),
        }
    }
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
fn copy_in_use(
    from: &File,
    to: &File,
    size: u64,
    blank: bool,
    copied: Copied<'_>,
) -> io::Result<()> {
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
fn seek(file: &File, offset: u64, what: Whence) -> io::Result<Option<u64>> {
    let offset = i64::try_from(offset).map_err(io::Error::other)?;
    match lseek64(file, offset, what) {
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
fn clear(file: &File, from: u64, end: u64) -> io::Result<()> {
    let length = end.saturating_sub(from);
    if length == 0 || seek(file, from, Whence::SeekData)?.is_none_or(|data| data >= end) {
        return Ok(());
    }
    let (offset, bytes) = (i64::try_from(from), i64::try_from(length));
    let (offset, bytes) = (offset.map_err(io::Error::other)?, bytes.map_err(io::Error::other)?);
    let flags = FallocateFlags::FALLOC_FL_PUNCH_HOLE | FallocateFlags::FALLOC_FL_KEEP_SIZE;
    match fallocate(file, flags, offset, bytes) {
        Err(Errno::EOPNOTSUPP | Errno::ENOSYS) => {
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

fn copy_range(
    from: &File,
    to: &File,
    offset: u64,
    end: u64,
    blank: bool,
    copied: Copied<'_>,
) -> io::Result<()> {
    let mut piece = vec![0; usize::try_from(end.saturating_sub(offset).min(PIECE)).unwrap_or(0)];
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
        copied(length as u64)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use proto::record::{PoolKind, PoolRecord};

    use super::*;
    use crate::storage::Pools;
    use crate::storage::directory::unfinished::FOLDER;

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
