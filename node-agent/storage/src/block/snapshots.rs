//! Snapshots, restores and clones of the disks in a block pool.

use std::fs::File;
use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};

use super::attachments::{Hold, Turn};
use super::files::Files;
use super::{BlockDriver, BlockPool, Hint, Role, SnapshotMode, Staged, User};
use crate::directory::{clear, copy_in_use, length, lock, memory_tags, snapshot_file};
use crate::driver::{OpenDisk, Restore, Sequel, Snapshots};
use crate::{Copied, Creator, DiskCopy, DiskRestore, ImageKind, MemoryCopy, StorageError};

type Result<T> = std::result::Result<T, StorageError>;

/// The volume of a snapshot in [`SnapshotMode::Volume`].
fn snapshot_volume(name: &str, tag: &str) -> String {
    format!("{name}@{tag}")
}

fn memory_files(name: &str, tag: &str) -> Vec<String> {
    memory_tags(tag).map(|tag| snapshot_file(name, &tag)).collect()
}

fn open(path: &Path, write: bool) -> Result<OpenDisk> {
    let file = File::options().read(true).write(write).open(path);
    let file = file.map_err(StorageError::io("opening", path))?;
    let size_bytes = length(&file).map_err(StorageError::io("reading", path))?;
    Ok(OpenDisk { file, size_bytes, hold: None })
}

fn open_attached(hold: Hold, write: bool) -> Result<OpenDisk> {
    let disk = open(&hold.device, write)?;
    Ok(OpenDisk { hold: Some(hold), ..disk })
}

impl BlockPool {
    fn copy_to_volume(&self, disk: OpenDisk, name: &str) -> Result<DiskCopy> {
        let data_bytes = disk.data_bytes();
        // ZFS knows how much data a volume has, but not where.
        let needed_bytes = data_bytes.or_else(|| disk.hold.as_ref()?.allocated_bytes().ok()?);
        // A disk without holes may be preallocated, and its zeros are not copied.
        let likely_bytes = needed_bytes.filter(|bytes| *bytes < disk.size_bytes);
        let room = self.room_for_copy(name, disk.size_bytes, likely_bytes)?;
        let staged = self.stage(name, disk.size_bytes, likely_bytes)?;
        let copy = staged.file().try_clone().map_err(StorageError::io("opening", name))?;
        let copy = DiskCopy::of(disk, Some(copy), data_bytes).within(room);
        Ok(copy.then(Box::new(NewVolume(Some(staged)))))
    }

    fn native(&self, disk: OpenDisk, name: &str, tag: &str, clone: Option<&str>) -> DiskCopy {
        DiskCopy::of(disk, None, None).then(Box::new(Native {
            driver: Arc::clone(&self.driver),
            name: name.to_owned(),
            tag: tag.to_owned(),
            clone: clone.map(str::to_owned),
            hint: self.hint.clone(),
            taken: Mutex::new(false),
        }))
    }

    fn publish(&self, files: Vec<String>) -> Box<dyn Sequel> {
        Box::new(Publish { pool: self.files.clone(), files })
    }
}

impl Snapshots for BlockPool {
    fn begin_copy(&self, name: &str, tag: &str) -> Result<DiskCopy> {
        let disk = open_attached(self.writable(name, None)?, false)?;
        match self.driver.snapshot_mode_of(name, None)? {
            SnapshotMode::Native => Ok(self.native(disk, name, tag, None)),
            SnapshotMode::Volume => self.copy_to_volume(disk, &snapshot_volume(name, tag)),
            SnapshotMode::File => {
                let copy = self.files.directory.begin_copy_of(disk, name, tag)?;
                Ok(copy.then(self.publish(vec![snapshot_file(name, tag)])))
            }
        }
    }

    fn open_disk(&self, name: &str) -> Result<OpenDisk> {
        match self.driver.volume(name)? {
            Some(_) => open_attached(self.attach(name, self.user(name)?)?, false),
            None => open(&self.files.local(name)?, false),
        }
    }

    fn begin_clone(&self, disk: OpenDisk, name: &str, kind: ImageKind) -> Result<DiskCopy> {
        if kind != ImageKind::Disk {
            return Err(self.only_raw(name));
        }
        self.check_vacant(name)?;
        self.copy_to_volume(disk, name)
    }

    fn begin_native_clone(&self, name: &str, new: &str) -> Result<Option<DiskCopy>> {
        if self.driver.snapshot_mode_of(name, None)? != SnapshotMode::Native
            || self.driver.volume(name)?.is_none()
        {
            return Ok(None);
        }
        self.check_vacant(new)?;
        let disk = open_attached(self.attach(name, self.user(name)?)?, false)?;
        Ok(Some(self.native(disk, name, &Creator::clone_tag(self.hint.creator), Some(new))))
    }

    fn begin_restore(&self, name: &str, tag: &str) -> Result<DiskRestore> {
        let copy = match self.driver.snapshot_mode_of(name, Some(tag))? {
            SnapshotMode::Native => {
                self.driver.check_snapshot(name, tag)?;
                None
            }
            SnapshotMode::Volume => {
                let volume = snapshot_volume(name, tag);
                self.driver.volume(&volume)?.ok_or_else(|| self.files.missing(&volume))?;
                let reader = User { role: Role::Reader, ..self.user(name)?.clone() };
                Some(open_attached(self.attach(&volume, &reader)?, false)?)
            }
            SnapshotMode::File => Some(open(&self.files.local(&snapshot_file(name, tag))?, false)?),
        };
        // As the owner, so that no earlier writer overwrites what is restored.
        let hold = self.writable(name, None)?;
        let path = hold.device.clone();
        let disk = open(&path, true)?;
        lock(&disk.file, &path)?;
        let (driver, name, tag) = (Arc::clone(&self.driver), name.to_owned(), tag.to_owned());
        let disk = Mutex::new(Some(disk));
        Ok(DiskRestore::new(VolumeRestore { driver, name, tag, copy, disk, hold }))
    }

    fn delete_copy(&self, name: &str, tag: &str) -> Result<()> {
        match self.driver.snapshot_mode_of(name, Some(tag))? {
            SnapshotMode::Native => self.driver.delete_snapshot(name, tag),
            SnapshotMode::Volume => {
                let volume = snapshot_volume(name, tag);
                let turn = Turn::of_volume(&self.context, &volume)?;
                self.driver.volume(&volume)?.map_or(Ok(()), |_| self.delete_volume(&turn, &volume))
            }
            SnapshotMode::File => {
                self.files.remove(&snapshot_file(name, tag))?;
                self.files.directory.delete_copy(name, tag)
            }
        }
    }

    fn begin_memory(&self, name: &str, tag: &str, bytes: u64) -> Result<MemoryCopy> {
        let copy = self.files.directory.begin_memory(name, tag, bytes)?;
        Ok(copy.then(self.publish(memory_files(name, tag))))
    }

    fn memory_files(&self, name: &str, tag: &str) -> Result<Vec<PathBuf>> {
        memory_files(name, tag).iter().map(|file| self.files.local(file)).collect()
    }

    fn delete_memory(&self, name: &str, tag: &str) -> Result<()> {
        memory_files(name, tag).iter().try_for_each(|file| self.files.remove(file))?;
        self.files.directory.delete_memory(name, tag)
    }
}

/// A copy may be dropped in async code, where a driver must not block.
fn clean_up(work: impl FnOnce() + Send + 'static) {
    if let Err(error) = std::thread::Builder::new().name("copy-cleanup".to_owned()).spawn(work) {
        tracing::warn!(%error, "cannot start the cleanup of an unfinished disk copy");
    }
}

#[derive(Debug)]
struct Publish {
    pool: Files,
    files: Vec<String>,
}

impl Sequel for Publish {
    fn commit(self: Box<Self>) -> Result<()> {
        self.pool.publish(&self.files)?;
        self.pool.wait_copied(&self.files);
        Ok(())
    }
}

#[derive(Debug)]
struct NewVolume(Option<Box<dyn Staged>>);

impl Sequel for NewVolume {
    fn commit(mut self: Box<Self>) -> Result<()> {
        self.0.take().map_or(Ok(()), |staged| staged.commit())
    }
}

impl Drop for NewVolume {
    fn drop(&mut self) {
        if let Some(staged) = self.0.take() {
            clean_up(move || drop(staged));
        }
    }
}

/// A snapshot that the storage takes itself. Whoever drops that of a VM's snapshot deletes it by its tag.
#[derive(Debug)]
struct Native {
    driver: Arc<dyn BlockDriver>,
    name: String,
    tag: String,
    /// The volume to create from the snapshot, which is deleted afterwards.
    clone: Option<String>,
    hint: Hint,
    taken: Mutex<bool>,
}

impl Native {
    /// Returns the deletion of a clone's snapshot, if there is one to delete.
    fn deletion(&mut self) -> Option<impl FnOnce() + Send + use<>> {
        let taken = std::mem::take(self.taken.get_mut().unwrap_or_else(PoisonError::into_inner));
        let (driver, name, tag) = (Arc::clone(&self.driver), self.name.clone(), self.tag.clone());
        (taken && self.clone.is_some()).then_some(move || {
            if let Err(error) = driver.delete_snapshot(&name, &tag) {
                tracing::warn!(volume = %name, %tag, "cannot delete the snapshot of a clone: {error}");
            }
        })
    }
}

impl Sequel for Native {
    fn capture(&self) -> Result<()> {
        let mut taken = self.taken.lock().unwrap_or_else(PoisonError::into_inner);
        if !*taken {
            self.driver.snapshot(&self.name, &self.tag)?;
            *taken = true;
        }
        Ok(())
    }

    fn commit(mut self: Box<Self>) -> Result<()> {
        self.capture()?;
        let Some(new) = &self.clone else { return Ok(()) };
        let cloned = self.driver.clone_snapshot(&self.name, &self.tag, new, &self.hint);
        if let Some(delete) = self.deletion() {
            delete();
        }
        cloned
    }
}

impl Drop for Native {
    fn drop(&mut self) {
        if let Some(delete) = self.deletion() {
            clean_up(delete);
        }
    }
}

#[derive(Debug)]
struct VolumeRestore {
    driver: Arc<dyn BlockDriver>,
    name: String,
    tag: String,
    /// `None`: the snapshot is native.
    copy: Option<OpenDisk>,
    /// Locked against VM processes. A native rollback closes it.
    disk: Mutex<Option<OpenDisk>>,
    hold: Hold,
}

impl Restore for VolumeRestore {
    /// A volume that has grown since keeps its size, unless the snapshot is native.
    fn run(&self, copied: Copied<'_>) -> Result<()> {
        let mut disk = self.disk.lock().unwrap_or_else(PoisonError::into_inner);
        let (Some(copy), Some(target)) = (&self.copy, disk.as_ref()) else {
            *disk = None;
            return self.driver.rollback(&self.name, &self.tag);
        };
        if target.size_bytes < copy.size_bytes {
            self.driver.grow(&self.name, copy.size_bytes)?;
        }
        let allocated = self.hold.data_ranges()?;
        overwrite(copy, target, allocated, copied)
            .map_err(StorageError::io("restoring", &self.hold.device))
    }
}

fn overwrite(
    copy: &OpenDisk,
    target: &OpenDisk,
    allocated: Option<Vec<Range<u64>>>,
    copied: Copied<'_>,
) -> io::Result<()> {
    if let Some(ranges) = allocated {
        // Zeroing the rest too could allocate all of a thin volume.
        ranges.iter().try_for_each(|range| clear(&target.file, range.start, range.end))?;
        copy_in_use(&copy.file, &target.file, copy.size_bytes, true, &mut |piece| {
            copied(piece.len() as u64)
        })?;
    } else {
        copy_in_use(&copy.file, &target.file, copy.size_bytes, false, &mut |piece| {
            copied(piece.len() as u64)
        })?;
        clear(&target.file, copy.size_bytes, target.size_bytes)?;
    }
    target.file.sync_all()
}
