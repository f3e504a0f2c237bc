//! The interface between the agent and a kind of storage.
//!
//! A [`StorageDriver`] opens pools of one kind. An open pool is a [`Volumes`]. Volumes are named
//! without their pool. A returned path is a file or a block device that a VM process can open.
//! The methods of the same names on `Pools` and `Pool` document the errors.

use std::collections::BTreeSet;
use std::fmt::Debug;
use std::fs::File;
use std::ops::Range;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use proto_types::record::{PoolKind, PoolRecord};
use proto_types::{DiskSpec, NodeId};
use vmm_core::virtio::Image;

use super::block::{ByRecord, Hold};
use super::directory::{LocalDir, SharedDir};
use super::mounted::Mounted;
use super::{
    Arrival, Confirm, Copied, Creator, DiskCopy, DiskRestore, ImageInfo, ImageKind, Import,
    MemoryCopy, PoolUsage, StorageError, Transit,
};

type Result<T> = std::result::Result<T, StorageError>;

/// The driver of a pool.
pub(crate) fn driver(record: &PoolRecord) -> &'static dyn StorageDriver {
    match record.kind {
        PoolKind::LocalDir => &LocalDir,
        PoolKind::SharedDir => &SharedDir,
        PoolKind::Nfs | PoolKind::Smb | PoolKind::Cephfs => &Mounted,
        PoolKind::Replicated | PoolKind::Rbd | PoolKind::Lvm | PoolKind::LvmThin => &ByRecord,
        PoolKind::Zfs => &ByRecord,
    }
}

/// One kind of pool.
pub(crate) trait StorageDriver {
    /// Checks that the storage behind the pool exists on this node. Changes nothing.
    fn check_exists(&self, record: &PoolRecord) -> Result<()>;

    /// Claims the storage for a new pool. Idempotent.
    fn initialise(&self, record: &PoolRecord) -> Result<Arc<dyn Volumes>>;

    /// Opens the pool on this node. Fails if the storage is missing or belongs to another pool.
    fn open(&self, record: &PoolRecord) -> Result<Arc<dyn Volumes>>;

    /// Checks that the storage responds, bypassing caches, and is writable. May block forever.
    fn probe(&self, record: &PoolRecord) -> Result<()>;

    /// The name of the volume at `path`, if the path belongs to this pool. Must not do I/O: it
    /// is called for disks that hang.
    fn volume_at<'a>(&self, record: &PoolRecord, path: &'a str) -> Option<&'a str>;

    /// The nodes that can use a volume of a VM that `owner` owns; `None`: every node. Must not do
    /// I/O: the leader calls it for every VM.
    fn eligible_nodes(
        &self,
        record: &PoolRecord,
        volume: &str,
        owner: NodeId,
    ) -> Option<BTreeSet<NodeId>>;
}

/// The volumes of an open pool.
pub(crate) trait Volumes: Disks + Snapshots + Transfers + Debug + Send + Sync {
    /// The path of an existing volume.
    fn existing(&self, name: &str) -> Result<PathBuf>;

    /// The path of an existing volume whose content is suitable for `used_as`.
    fn existing_as(&self, name: &str, used_as: ImageKind) -> Result<PathBuf>;

    /// The SHA-256 of an imported volume that has not changed since.
    fn digest(&self, name: &str) -> Option<String>;

    /// Begins an upload. The volume appears only when the upload is committed.
    fn import(&self, name: &str, size_bytes: Option<u64>) -> Result<Import>;

    /// Puts a complete file in the place of an imported one.
    fn replace(
        &self,
        name: &str,
        staged: super::Staged,
        kind: &str,
        sha256: String,
        confirm: Confirm<'_>,
    ) -> Result<ImageInfo>;

    /// Creates a scratch file that an upload can take over.
    fn stage(&self) -> Result<super::Staged>;

    /// Lists the volumes whose names are `wanted`, sorted by name. Opens no other volume.
    fn images(&self, wanted: &dyn Fn(&str) -> bool) -> Result<Vec<ImageInfo>>;

    /// Deletes a volume.
    fn delete(&self, name: &str) -> Result<()> {
        self.delete_confirmed(name, &mut || Ok(()))
    }

    fn delete_confirmed(&self, name: &str, confirm: Confirm<'_>) -> Result<()>;

    /// Deletes a volume if `creator` created it. Returns whether it did.
    fn discard(&self, name: &str, creator: Creator) -> Result<bool>;

    /// Deletes the unfinished files of `creator`.
    fn discard_scratch(&self, creator: Creator) -> Result<()>;

    /// Text that differs for a later volume of this name. `None`: there is no such volume.
    fn identity(&self, name: &str) -> Result<Option<String>>;

    /// Measures capacity and free space.
    fn usage(&self) -> Result<PoolUsage>;
}

/// Volumes as disks of VMs.
pub(crate) trait Disks {
    /// Creates a zeroed raw disk, durably. Never replaces a volume.
    fn create_disk(&self, name: &str, size_bytes: u64) -> Result<PathBuf>;

    /// Creates a raw disk if it is missing; otherwise checks that it has at least this size.
    fn ensure_disk(&self, name: &str, size_bytes: u64) -> Result<PathBuf>;

    /// The path of an existing raw disk. Refuses one that a migration left incomplete.
    fn existing_disk(&self, name: &str) -> Result<PathBuf>;

    /// Prepares a disk for a VM that boots: creates it if needed, checks its format, and grows a
    /// writable one to its `size`. With `had_bytes` the disk existed: it is not created again, and not
    /// grown from less than that.
    fn boot_disk(&self, name: &str, disk: &DiskSpec, had_bytes: Option<u64>) -> Result<PathBuf>;

    /// Opens a disk that no VM writes, as the backing file of an import.
    fn backing_disk(&self, name: &str) -> Result<Image>;

    /// The path of a VM's UEFI variables, which are copied from `template` if missing.
    fn ensure_variables(&self, name: &str, template: &Path) -> Result<PathBuf>;

    /// The size of a raw disk in bytes.
    fn disk_size(&self, name: &str) -> Result<u64>;

    /// Extends a raw disk with zeros, durably. Never shrinks it.
    fn grow_disk(&self, name: &str, size_bytes: u64) -> Result<()>;
}

/// A disk that the agent has opened, to copy it.
#[derive(Debug)]
pub(crate) struct OpenDisk {
    pub(crate) file: File,
    pub(crate) size_bytes: u64,
    /// Keeps a volume attached until the file is closed.
    pub(crate) hold: Option<Hold>,
}

impl OpenDisk {
    /// `None`: it is no volume, or its driver cannot tell.
    pub(crate) fn data_ranges(&self) -> Result<Option<Vec<Range<u64>>>> {
        self.hold.as_ref().map_or(Ok(None), Hold::data_ranges)
    }

    /// How much of it is allocated, if that is known.
    pub(crate) fn data_bytes(&self) -> Option<u64> {
        if let Ok(Some(ranges)) = self.data_ranges() {
            return Some(ranges.iter().map(|range| range.end - range.start).sum());
        }
        let file = self.file.metadata().ok().filter(std::fs::Metadata::is_file)?;
        Some(file.blocks().saturating_mul(512))
    }
}

/// What a pool does to complete an import or a copy, once its data is durable.
pub(crate) trait Sequel: Debug + Send + Sync {
    /// Takes the snapshot, where the storage does that itself. Idempotent.
    fn capture(&self) -> Result<()> {
        Ok(())
    }

    fn commit(self: Box<Self>) -> Result<()>;
}

/// A snapshot and its locked disk.
pub(crate) trait Restore: Debug + Send + Sync {
    fn run(&self, copied: Copied<'_>) -> Result<()>;
}

/// Snapshots and clones. `tag` identifies a snapshot.
pub(crate) trait Snapshots {
    /// Begins a snapshot of a disk.
    fn begin_copy(&self, name: &str, tag: &str) -> Result<DiskCopy>;

    /// Opens a disk as the source of a clone.
    fn open_disk(&self, name: &str) -> Result<OpenDisk>;

    /// Begins to copy `disk`, which may be in another pool, to the new volume `name`.
    fn begin_clone(&self, disk: OpenDisk, name: &str, kind: ImageKind) -> Result<DiskCopy>;

    /// Begins a clone within the pool, if the storage can make that one itself.
    fn begin_native_clone(&self, _name: &str, _new: &str) -> Result<Option<DiskCopy>> {
        Ok(None)
    }

    /// Locks a disk against VMs, to restore a snapshot. Changes nothing yet.
    fn begin_restore(&self, name: &str, tag: &str) -> Result<DiskRestore>;

    /// Deletes a snapshot of a disk. Idempotent.
    fn delete_copy(&self, name: &str, tag: &str) -> Result<()>;

    /// Creates the files for up to `bytes` of a VM's memory, stored with a snapshot of a disk.
    fn begin_memory(&self, name: &str, tag: &str, bytes: u64) -> Result<MemoryCopy>;

    /// The paths of a snapshot's machine state and memory.
    fn memory_files(&self, name: &str, tag: &str) -> Result<Vec<PathBuf>>;

    /// Deletes a snapshot's machine state and memory. Idempotent.
    fn delete_memory(&self, name: &str, tag: &str) -> Result<()>;
}

/// Disks that a migration copies between the local pools of two nodes.
pub(crate) trait Transfers {
    /// The directory whose snapshots can be copied to another node. `None`: they stay.
    fn directory(&self) -> Option<&super::directory::Directory> {
        None
    }

    /// Checks that `make_arrival` would succeed. Changes nothing.
    fn check_arrival(&self, name: &str, arrival: Arrival<'_>, transit: Transit) -> Result<()>;

    /// Creates the marked volume that a migration fills. No VM can boot from it until it is
    /// complete. Replaces only what an earlier attempt left.
    fn make_arrival(&self, name: &str, arrival: Arrival<'_>, transit: Transit) -> Result<PathBuf>;

    /// Records that the migration has filled the volume. A file shows that by its length.
    fn complete_arrival(&self, _name: &str, _: Transit) -> Result<()> {
        Ok(())
    }

    /// Sets or clears a volume's mark.
    fn mark(&self, name: &str, transit: Option<Transit>) -> Result<()>;

    /// Deletes a volume if it still has this mark.
    fn delete_marked(&self, name: &str, transit: Transit) -> Result<()>;

    /// The marked volumes, as `pool/name`. Empty if the pool cannot be read.
    fn marked(&self) -> Vec<(String, Transit)>;
}
