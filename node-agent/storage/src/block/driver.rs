//! The interface of a pool whose disks are kernel block devices. Every method blocks.

use std::collections::BTreeSet;
use std::fmt::Debug;
use std::fs::File;
use std::ops::Range;
use std::path::PathBuf;

use proto_types::{Generation, Name, NodeId};

use crate::{Creator, PoolUsage, Resume, StorageError};

type Result<T> = std::result::Result<T, StorageError>;

/// For whom a volume is created or attached on this node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct User {
    pub vm: Name,
    /// The generation of the VM's placement at which this node owns the VM, or will after a migration.
    pub generation: Generation,
    pub role: Role,
}

/// What this node is to the VM that uses a volume.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Role {
    /// The VM's owner. Every earlier writer is fenced before the device is returned.
    Owner,
    /// The target of a live migration. Fences nobody, and writes only after the handover or the commit.
    Incoming,
    /// The VM's owner, for a read-only disk, which other VMs may read too. Fences nobody.
    Reader,
}

/// One disk of a block pool.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Volume {
    pub name: String,
    pub size_bytes: u64,
}

/// Where a new volume should be, for drivers that choose nodes.
#[derive(Debug, Clone, Default)]
pub struct Hint {
    /// The VM that will use it. Its other volumes should be on the same nodes.
    pub vm: Option<Name>,
    /// The nodes that the VM's rules allow. Empty: all.
    pub allowed: BTreeSet<NodeId>,
    /// The node that must get the second copy. `None`: the driver chooses.
    pub second: Option<NodeId>,
    /// How much data will be written to it before it is committed, if that is known.
    pub data_bytes: Option<u64>,
    /// The operation that the volume's ID names.
    pub creator: Option<Creator>,
}

/// How a driver keeps snapshots.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SnapshotMode {
    /// The storage's own, through [`BlockDriver::snapshot`] and the methods after it.
    Native,
    /// A full copy in another volume, named `NAME@TAG`.
    Volume,
    /// A sparse file in the pool's directory, which is copied to the pool's other nodes.
    File,
}

/// A new volume that reads as zeros and has no name yet. Dropping it leaves nothing behind.
pub trait Staged: Debug + Send + Sync {
    /// A file or a device of exactly the volume's size, open for reading and writing.
    fn file(&self) -> &File;

    /// Makes the content durable and gives the volume its name. Never replaces a volume. Duplicates
    /// of [`Staged::file`] must be closed first.
    fn commit(self: Box<Self>) -> Result<()>;
}

/// An open pool of block devices.
pub trait BlockDriver: Debug + Send + Sync {
    /// Claims the storage for a new pool, on the node that creates it. Refuses storage that holds
    /// other data, and touches none. Idempotent.
    fn initialise(&self) -> Result<()>;

    /// Makes the pool usable on this node: modules, logins, registrations. Idempotent; called every
    /// few seconds until it succeeds, and again after a failed probe.
    fn activate(&self) -> Result<()>;

    /// Checks that the storage responds. Called every few seconds, so it must be cheap.
    fn probe(&self) -> Result<()>;

    fn usage(&self) -> Result<PoolUsage>;

    /// Waits until [`Self::usage`] includes the writes that are durable now.
    fn await_usage(&self) {}

    /// All volumes by name, without snapshots and staged volumes.
    fn volumes(&self) -> Result<Vec<Volume>>;

    fn volume(&self, name: &str) -> Result<Option<Volume>>;

    /// The unique ID that a volume got before its name. `None`: it is missing, or older than such IDs.
    fn volume_id(&self, name: &str) -> Result<Option<String>>;

    /// Begins a new volume. Fails at once if the name is taken or the pool is too full.
    fn stage(&self, name: &str, size_bytes: u64, hint: &Hint) -> Result<Box<dyn Staged>>;

    /// Returns the volume's device node, which is no symbolic link and has exactly the volume's
    /// size. Idempotent. An error that `is_unavailable` makes a VM's start wait.
    fn attach(&self, name: &str, user: &User) -> Result<PathBuf>;

    /// Whether a VM that has kept the device open without a lease can use it again.
    fn check_resume(&self, _name: &str) -> Result<Resume> {
        Ok(Resume::Ready)
    }

    /// The volumes that are attached on this node, with their devices. Must not wait for the storage.
    fn attached(&self) -> Result<Vec<(String, PathBuf)>>;

    /// Undoes [`BlockDriver::attach`]. Fails, and changes nothing, while the device is open.
    fn detach(&self, name: &str) -> Result<()>;

    /// Grows a volume that is attached here by its owner. The new part reads as zeros.
    fn grow(&self, name: &str, size_bytes: u64) -> Result<()>;

    /// Deletes a volume that no VM uses.
    fn delete(&self, name: &str) -> Result<()>;

    /// The shell command with which an administrator deletes a volume of a local pool. `None`: there
    /// is no such volume or command.
    fn delete_command(&self, _name: &str) -> Result<Option<String>> {
        Ok(None)
    }

    /// The ranges of a volume that is attached here which may hold anything but zeros, ascending.
    /// Covers every write that completed before the call. `None`: the driver cannot tell.
    fn data_ranges(&self, _name: &str) -> Result<Option<Vec<Range<u64>>>> {
        Ok(None)
    }

    /// How much space a copy of a volume needs. `None`: the driver cannot tell, or not while the
    /// volume is detached.
    fn allocated_bytes(&self, _name: &str) -> Result<Option<u64>> {
        Ok(None)
    }

    fn snapshot_mode(&self) -> SnapshotMode;

    /// The mode of a volume's snapshot `tag`, or of its next one. Only a replicated pool mixes modes.
    fn snapshot_mode_of(&self, _name: &str, _tag: Option<&str>) -> Result<SnapshotMode> {
        Ok(self.snapshot_mode())
    }

    /// Takes a native snapshot. The caller has flushed the device, and nothing writes to it.
    fn snapshot(&self, name: &str, _tag: &str) -> Result<()> {
        Err(no_native_snapshots(name))
    }

    /// Fails if this node cannot roll back to a native snapshot now.
    fn check_snapshot(&self, _name: &str, _tag: &str) -> Result<()> {
        Ok(())
    }

    /// Gives a volume that is not open the content and the size of its native snapshot.
    fn rollback(&self, name: &str, _tag: &str) -> Result<()> {
        Err(no_native_snapshots(name))
    }

    /// Creates the volume `new` from a native snapshot, which can be deleted afterwards.
    fn clone_snapshot(&self, name: &str, _tag: &str, _new: &str, _: &Hint) -> Result<()> {
        Err(no_native_snapshots(name))
    }

    /// Deletes a native snapshot. Idempotent.
    fn delete_snapshot(&self, name: &str, _tag: &str) -> Result<()> {
        Err(no_native_snapshots(name))
    }
}

fn no_native_snapshots(name: &str) -> StorageError {
    StorageError::io("using a snapshot of", name)(std::io::ErrorKind::Unsupported.into())
}
