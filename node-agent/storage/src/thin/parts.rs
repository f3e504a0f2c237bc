//! The two files or LVs that hold a pool, and the room that they have to grow.

use std::fs::File;
use std::io::{self, Seek, SeekFrom};
use std::os::unix::fs::{FileExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant, SystemTime};

use nix::errno::Errno;
use nix::fcntl::{FallocateFlags, fallocate};

use super::{MIB, Result, ThinPool, lock};
use crate::loop_device::LoopDevice;
use crate::lvm::{growing, plain};
use crate::{StorageError, space};

/// Allocated beyond the end of the metadata file. A pool whose metadata is full cannot delete.
const SPARE_BYTES: i64 = 4 << 20;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Part {
    Metadata,
    Data,
}

/// The space of the file system or the volume group.
#[derive(Debug, Clone, Copy)]
pub(super) struct Room {
    pub(super) capacity_bytes: u64,
    pub(super) free_bytes: u64,
    pub(super) reserve_bytes: u64,
    /// Space is taken in multiples of this.
    pub(super) unit_bytes: u64,
}

impl Room {
    pub(super) fn for_data(self) -> u64 {
        self.leaving(self.reserve_bytes)
    }

    /// Metadata may take half of the reserve: without it, the free data space is of no use.
    pub(super) fn for_metadata(self) -> u64 {
        self.leaving(self.reserve_bytes / 2)
    }

    fn leaving(self, bytes: u64) -> u64 {
        self.free_bytes.saturating_sub(bytes) / self.unit_bytes * self.unit_bytes
    }
}

/// The last answer of `vgs`.
#[derive(Debug, Clone, Copy)]
pub(super) struct GroupSpace {
    room: Room,
    measured: Instant,
    /// When LVM last saved the group's metadata, which by default it does after each change.
    changed: Option<SystemTime>,
}

impl ThinPool {
    fn part_name(&self, part: Part) -> String {
        let name = if part == Part::Data { "data" } else { "metadata" };
        if self.vg.is_some() { format!("{}.{name}", self.prefix) } else { name.to_owned() }
    }

    pub(super) fn file(&self, part: Part) -> PathBuf {
        self.directory.join(self.part_name(part))
    }

    pub(super) fn describe(&self, part: Part) -> String {
        match &self.vg {
            Some(vg) => format!("the LV {vg}/{}", self.part_name(part)),
            None => format!("the file {}", self.file(part).display()),
        }
    }

    /// The file, or the device of the LV, which is activated.
    pub(super) fn find(&self, part: Part) -> Result<Option<PathBuf>> {
        if let Some(vg) = &self.vg {
            return plain::device(vg, &self.part_name(part));
        }
        let path = self.file(part);
        Ok(path.try_exists().map_err(StorageError::io("reading", &path))?.then_some(path))
    }

    pub(super) fn require(&self, part: Part) -> Result<PathBuf> {
        self.find(part)?.ok_or_else(|| self.lost(&self.describe(part)))
    }

    /// A block device with the part. The loop device must be kept until the pool has opened it.
    pub(super) fn expose(&self, part: Part) -> Result<(PathBuf, Option<LoopDevice>)> {
        let path = self.require(part)?;
        if self.vg.is_some() {
            return Ok((path, None));
        }
        let device = LoopDevice::over(&path, 0)?;
        Ok((device.path.clone(), Some(device)))
    }

    /// Creates a part that begins with zeros, which makes the kernel format the metadata.
    pub(super) fn create_part(&self, part: Part, size_bytes: u64) -> Result<()> {
        let Some(vg) = &self.vg else {
            let path = self.file(part);
            let created = File::options().write(true).create_new(true).mode(0o600).open(&path);
            created.map_err(StorageError::io("creating", path))?;
            return self.extend(part, size_bytes);
        };
        growing::create(vg, &self.part_name(part), size_bytes)?;
        *lock(&self.shared.group) = None;
        zero_start(&self.require(part)?)
    }

    /// Durably makes a part at least this large.
    pub(super) fn extend(&self, part: Part, size_bytes: u64) -> Result<()> {
        let path = self.require(part)?;
        let Some(vg) = &self.vg else {
            return allocate(&path, part, size_bytes).map_err(StorageError::io("growing", &path));
        };
        if size_of(&path)? < size_bytes {
            growing::extend(vg, &self.part_name(part), size_bytes)?;
            self.measure(Duration::ZERO)?;
        }
        Ok(())
    }

    /// Idempotent.
    pub(super) fn remove_part(&self, part: Part) -> Result<()> {
        if let Some(vg) = &self.vg {
            *lock(&self.shared.group) = None;
            return plain::remove(vg, &self.part_name(part));
        }
        let Some(path) = self.find(part)? else { return Ok(()) };
        std::fs::remove_file(&path).map_err(StorageError::io("removing", &path))
    }

    /// Starts a program only once after each change of the volume group.
    pub(super) fn room(&self) -> Result<Room> {
        self.measure(Duration::MAX)
    }

    pub(super) fn measure(&self, max_age: Duration) -> Result<Room> {
        let Some(vg) = &self.vg else {
            let room = file_system_room(self.parent())?;
            let free_bytes = room.free_bytes.saturating_sub(self.unallocated_bytes());
            return Ok(Room { free_bytes, ..room });
        };
        let backup = Path::new("/etc/lvm/backup").join(vg);
        let changed = backup.metadata().and_then(|it| it.modified()).ok();
        let known = *lock(&self.shared.group);
        let known = known.filter(|it| it.changed == changed && it.measured.elapsed() < max_age);
        if let Some(known) = known {
            return Ok(known.room);
        }
        let [capacity_bytes, free_bytes, extent_bytes] = growing::space(vg)?;
        let unit_bytes = extent_bytes.max(MIB);
        let reserve_bytes = (capacity_bytes / 256).min(4 << 30).max(4 * unit_bytes);
        let room = Room { capacity_bytes, free_bytes, reserve_bytes, unit_bytes };
        *lock(&self.shared.group) = Some(GroupSpace { room, measured: Instant::now(), changed });
        Ok(room)
    }

    /// What the data file can still take from its file system without growing.
    /// It is 0 unless the file system cannot preallocate, or compresses.
    pub(crate) fn unallocated_bytes(&self) -> u64 {
        let file = self.file(Part::Data).metadata();
        file.map_or(0, |it| it.len().saturating_sub(it.blocks() * 512))
    }

    /// The pool's path.
    pub(super) fn parent(&self) -> &Path {
        self.directory.parent().unwrap_or(&self.directory)
    }
}

fn file_system_room(path: &Path) -> Result<Room> {
    let stats = nix::sys::statvfs::statvfs(path).map_err(io::Error::from);
    let stats = stats.map_err(StorageError::io("measuring", path))?;
    let capacity_bytes = stats.blocks().saturating_mul(stats.fragment_size());
    Ok(Room {
        capacity_bytes,
        free_bytes: stats.blocks_available().saturating_mul(stats.fragment_size()),
        reserve_bytes: space::reserve_bytes(capacity_bytes),
        unit_bytes: 4 * MIB,
    })
}

fn allocate(path: &Path, part: Part, size_bytes: u64) -> io::Result<()> {
    let file = File::options().write(true).open(path)?;
    let signed = |bytes: u64| i64::try_from(bytes).map_err(io::Error::other);
    let (start, end) = (signed(file.metadata()?.len())?, signed(size_bytes)?);
    if start < end {
        match fallocate(&file, FallocateFlags::empty(), start, end - start) {
            Err(Errno::EOPNOTSUPP) => file.set_len(size_bytes)?,
            allocated => allocated?,
        }
    }
    if part == Part::Metadata {
        // This fails when the spare space has just been needed.
        let _ = fallocate(&file, FallocateFlags::FALLOC_FL_KEEP_SIZE, end, SPARE_BYTES);
    }
    file.sync_all()
}

/// The size of a file or a device.
pub(super) fn size_of(path: &Path) -> Result<u64> {
    let size = File::open(path).and_then(|mut file| file.seek(SeekFrom::End(0)));
    size.map_err(StorageError::io("measuring", path))
}

/// The size that a pool can use. A failed allocation may leave a file of any length.
pub(super) fn usable_size(path: &Path) -> Result<u64> {
    Ok(size_of(path)? / MIB * MIB)
}

pub(super) fn zero_start(device: &Path) -> Result<()> {
    let write = || {
        let file = File::options().write(true).open(device)?;
        file.write_all_at(&[0; 4096], 0)?;
        file.sync_all()
    };
    write().map_err(StorageError::io("writing", device))
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;

    #[test]
    fn holes_in_the_data_file_are_no_room_to_grow() {
        let path = tempfile::tempdir().unwrap();
        let directory = path.path().to_owned();
        let pool = ThinPool { directory, vg: None, prefix: String::new(), shared: Arc::default() };
        assert_eq!(pool.unallocated_bytes(), 0);
        let capacity_bytes = pool.room().unwrap().capacity_bytes;
        let hole_bytes = capacity_bytes.min(1 << 40);
        File::create(pool.file(Part::Data)).unwrap().set_len(hole_bytes).unwrap();
        assert!(pool.room().unwrap().for_data() <= capacity_bytes - hole_bytes);
    }
}
