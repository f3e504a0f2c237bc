//! A scratch file on a pool's file system, which an import fills and may publish as an image.
//!
//! The file has no name, so it vanishes even if the agent is killed. Where the file system cannot do
//! that (NFS), it has a hidden name, and a later import deletes what a killed agent left.
//!
//! For a VM's disk in a block pool, a volume takes the file's place: see `block/incoming.rs`.

use std::fs::{self, File, Permissions};
use std::io::{self, ErrorKind};
use std::os::fd::AsRawFd;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt, PermissionsExt, fchown};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use nix::errno::Errno;
use nix::fcntl::{AT_FDCWD, AtFlags};
use nix::sys::statvfs::fstatvfs;
use nix::unistd::{Whence, linkat};
use proto_types::DiskFormat;
use vmm_core::virtio::Image;

use super::import::{HIDDEN_PREFIX, hidden_file};
use super::{Copied, qcow2, seek_extent, sparse};
use crate::block::Incoming;
use crate::{Creator, StorageError};

const MODE: u32 = 0o640;
/// Left free for the VMs of the pool: this much, or a twentieth of a small file system.
const RESERVE_BYTES: u64 = 1 << 30;
/// Free space is measured again after this much data.
const CHECK_BYTES: u64 = 16 << 20;
/// A hidden file that has not changed for this long belongs to no running import on any node.
const ABANDONED_AFTER: Duration = Duration::from_secs(24 * 3600);

#[derive(Debug)]
pub struct Staged {
    file: File,
    /// After the file, which must be closed before the volume is removed.
    volume: Option<Box<Incoming>>,
    path: Option<PathBuf>,
    owner: u32,
    unchecked_bytes: AtomicU64,
}

impl Staged {
    pub(super) fn create(directory: &Path, creator: Option<Creator>) -> Result<Self, StorageError> {
        let mut options = File::options();
        options.read(true).write(true).mode(MODE).custom_flags(libc::O_TMPFILE);
        let (path, file) = match options.open(directory) {
            Ok(file) => (None, file),
            Err(_) => {
                delete_abandoned(directory);
                hidden_file(directory, creator).map(|(path, file)| (Some(path), file))?
            }
        };
        let mut staged =
            Self { file, volume: None, path, owner: 0, unchecked_bytes: AtomicU64::new(0) };
        let metadata = staged.file.metadata().map_err(StorageError::io("reading", directory))?;
        staged.owner = metadata.uid();
        Ok(staged)
    }

    pub(crate) fn of_volume(file: File, volume: Incoming) -> io::Result<Self> {
        let (owner, volume) = (file.metadata()?.uid(), Some(Box::new(volume)));
        Ok(Self { file, volume, path: None, owner, unchecked_bytes: AtomicU64::new(0) })
    }

    pub(crate) fn volume(&self) -> Option<&Incoming> {
        self.volume.as_deref()
    }

    /// Closes the file, and takes back what [`Self::lend`] allowed.
    pub(crate) fn into_volume(mut self) -> io::Result<Box<Incoming>> {
        fchown(&self.file, Some(self.owner), None)?;
        self.volume.take().ok_or_else(|| ErrorKind::InvalidInput.into())
    }

    /// Whether [`Self::file`] is a volume, which may be longer than [`Self::size`].
    pub fn is_volume(&self) -> bool {
        self.volume.is_some()
    }

    /// A volume cannot grow.
    pub fn set_len(&self, bytes: u64) -> io::Result<()> {
        self.volume().map_or_else(|| self.file.set_len(bytes), |volume| volume.set_len(bytes))
    }

    pub fn file(&self) -> &File {
        &self.file
    }

    pub fn size(&self) -> io::Result<u64> {
        if let Some(volume) = &self.volume {
            return Ok(volume.size());
        }
        Ok(self.file.metadata()?.len())
    }

    /// Writes to a range that was not written before. Zeros are skipped, so the caller sets the
    /// file's length at the end.
    pub fn write_at(&self, data: &[u8], offset: u64) -> io::Result<()> {
        if sparse::is_zero(data) {
            return Ok(());
        }
        let length = data.len() as u64;
        if let Some(volume) = &self.volume {
            volume.before_write(offset, length)?;
        }
        if self.unchecked_bytes.fetch_add(length, Ordering::Relaxed) + length >= CHECK_BYTES {
            self.unchecked_bytes.store(0, Ordering::Relaxed);
            self.check_room()?;
        }
        sparse::write_to_blank(&self.file, data, offset)
    }

    /// Fails before an import takes the last space from running VMs.
    pub fn check_room(&self) -> io::Result<()> {
        self.volume().map_or_else(|| self.check_file_room(0), Incoming::check_room)
    }

    /// As [`Self::check_room`] for a file that is about to get `more_bytes`.
    pub fn check_file_room(&self, more_bytes: u64) -> io::Result<()> {
        let found = fstatvfs(&self.file)?;
        let bytes = |blocks: u64| blocks.saturating_mul(found.fragment_size());
        let reserve = RESERVE_BYTES.min(bytes(found.blocks()) / 20);
        if bytes(found.blocks_available()) < reserve.saturating_add(more_bytes) {
            let cause =
                format!("the pool is full (an import leaves {} MiB free for VMs)", reserve >> 20);
            return Err(io::Error::new(ErrorKind::StorageFull, cause));
        }
        Ok(())
    }

    /// The first offset at or after `offset` that is not in a hole, or the file's size.
    pub fn next_data(&self, offset: u64) -> io::Result<u64> {
        if let Some(volume) = &self.volume {
            return Ok(volume.next_data(offset));
        }
        match seek_extent(&self.file, offset.cast_signed(), Whence::SeekData) {
            Ok(data) => Ok(data.cast_unsigned()),
            Err(Errno::ENXIO) => Ok(self.size()?.max(offset)),
            Err(Errno::EINVAL) => Ok(offset),
            Err(errno) => Err(errno.into()),
        }
    }

    /// The path under which a process that has this descriptor opens the file again.
    pub fn descriptor_path(&self) -> String {
        format!("/proc/self/fd/{}", self.file.as_raw_fd())
    }

    /// Lets a program that runs as `uid` open [`Self::descriptor_path`].
    pub fn lend(&self, uid: u32) -> io::Result<()> {
        if let Some(volume) = &self.volume {
            volume.forget_holes();
        }
        // A server that squashes root refuses to change the owner.
        fchown(&self.file, Some(uid), None)
            .or_else(|_| self.file.set_permissions(Permissions::from_mode(0o666)))
    }

    /// Checks that this qcow2 image has a sound header and all of its tables.
    pub fn check_qcow2(&self, has_backing: bool) -> io::Result<()> {
        qcow2::check_whole(&self.file, self.size()?, has_backing).map(drop)
    }

    /// Writes the disk in this qcow2 image to the empty file `raw`. `copied` gets the offset reached.
    pub fn unpack_qcow2(
        &self,
        backing: Option<&Image>,
        raw: &Self,
        copied: Copied<'_>,
    ) -> io::Result<()> {
        let packed = self.file.try_clone()?;
        if let Some(volume) = &raw.volume {
            volume.forget_holes();
        }
        let mut copied = |offset| {
            raw.volume().map_or(Ok(()), Incoming::check_room)?;
            copied(offset)
        };
        qcow2::unpack_reporting(packed, backing, &raw.file, DiskFormat::Raw, &mut copied).map(drop)
    }

    /// Writes this raw disk to the empty file `packed`. `copied` gets the offset reached.
    pub fn pack_qcow2(&self, packed: &Self, copied: Copied<'_>) -> io::Result<()> {
        let mut next = |offset: u64| -> io::Result<u64> {
            copied(offset)?;
            packed.check_room()?;
            self.next_data(offset)
        };
        qcow2::pack_data(&self.file, &packed.file, DiskFormat::Qcow2, &mut next).map(drop)
    }

    /// Gives the file a name on its file system, and takes back what [`Self::lend`] allowed.
    pub(crate) fn name(self, path: &Path) -> io::Result<File> {
        let metadata = self.file.metadata()?;
        if metadata.uid() != self.owner {
            fchown(&self.file, Some(self.owner), None)?;
        }
        if metadata.mode() & 0o7777 & !MODE != 0 {
            // Some file systems have one mode for all files.
            let _ = self.file.set_permissions(Permissions::from_mode(MODE));
        }
        self.file.sync_all()?;
        match &self.path {
            Some(hidden) => fs::rename(hidden, path)?,
            None => {
                let source = self.descriptor_path();
                linkat(AT_FDCWD, source.as_str(), AT_FDCWD, path, AtFlags::AT_SYMLINK_FOLLOW)?;
            }
        }
        self.file.try_clone()
    }
}

impl Drop for Staged {
    fn drop(&mut self) {
        if let Some(path) = &self.path {
            // Already gone if it was published.
            let _ = fs::remove_file(path);
        }
    }
}

fn delete_abandoned(directory: &Path) {
    for entry in fs::read_dir(directory).into_iter().flatten().flatten() {
        let age = || entry.metadata().ok()?.modified().ok()?.elapsed().ok();
        if entry.file_name().to_string_lossy().starts_with(HIDDEN_PREFIX)
            && age().is_some_and(|age| age > ABANDONED_AFTER)
        {
            let _ = fs::remove_file(entry.path());
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::SystemTime;

    use super::*;

    #[test]
    fn a_file_that_cannot_fit_is_refused_before_it_is_written() {
        let directory = tempfile::tempdir().unwrap();
        let refused = Staged::create(directory.path(), None).unwrap().check_file_room(1 << 60);
        assert_eq!(refused.unwrap_err().kind(), ErrorKind::StorageFull);
    }

    #[test]
    fn only_old_scratch_files_are_deleted() {
        let directory = tempfile::tempdir().unwrap();
        let old = SystemTime::now() - 2 * ABANDONED_AFTER;
        let files = [(".import-a", old), (".import-b", SystemTime::now()), ("disk", old)];
        for (name, modified) in files {
            File::create(directory.path().join(name)).unwrap().set_modified(modified).unwrap();
        }
        delete_abandoned(directory.path());
        assert_eq!(
            files.map(|(name, _)| directory.path().join(name).exists()),
            [false, true, true]
        );
    }
}
