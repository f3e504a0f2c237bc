//! This node's dm-thin pool below a replicated pool: thin volumes and snapshots by name.
//!
//! | File | Job |
//! | --- | --- |
//! | `activation.rs` | Creates, starts, adopts, repairs and removes the pool |
//! | `growth.rs` | Enlarges the pool ahead of its use |
//! | `volumes.rs`, `names.rs` | Volumes, and the durable table of their names |
//! | `devices.rs` | The block devices of volumes |
//! | `delta.rs` | Mapped and changed ranges |
//! | `lvm.rs` | Mapped ranges in the thin pool of an `lvm-thin` pool |
//! | `parts.rs` | The two files or LVs that hold the pool |
//! | `target.rs`, `dm.rs` | The kernel's `thin-pool` target, and device-mapper's ioctls |
//!
//! Devices outlive the agent. Every method blocks, and may be called from many threads.

mod activation;
mod delta;
mod devices;
mod dm;
mod growth;
pub(crate) mod lvm;
mod names;
mod parts;
mod shield;
mod target;
mod volumes;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

pub use delta::Delta;
use proto_internal::Reason;
pub(crate) use target::lvm_pool_usage;

use crate::block::{Context, load_module};
use crate::{PoolUsage, StorageError};

type Result<T> = std::result::Result<T, StorageError>;

/// The unit in which volumes get space, share it and give it back.
pub const CHUNK_BYTES: u64 = 64 << 10;
const MIB: u64 = 1 << 20;

/// A handle of the pool. A volume's name has 1 to 80 of the characters `0-9`, `a-z` and `.`.
#[derive(Debug, Clone)]
pub struct ThinPool {
    /// `.thin` below the pool's path.
    directory: PathBuf,
    vg: Option<String>,
    /// Begins the names of the pool's device and LVs. It depends only on the directory, so that the
    /// same files are never active twice.
    prefix: String,
    shared: Arc<Shared>,
}

/// What all handles of one pool share. Locks are taken in the order of the fields.
#[derive(Debug, Default)]
struct Shared {
    /// Held while the metadata snapshot is in use: the kernel has only one.
    reader: Mutex<()>,
    /// Held while space is allocated.
    growth: Mutex<growth::Growth>,
    /// Held while volumes or devices change.
    state: Mutex<activation::State>,
    /// The pool is active, and what an earlier agent left unfinished is cleaned up.
    is_ready: AtomicBool,
    group: Mutex<Option<parts::GroupSpace>>,
}

/// The space and the health of a pool.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct ThinStatus {
    pub data_used_bytes: u64,
    pub data_bytes: u64,
    /// What the file system, less its reserve, or the volume group can still give.
    pub growable_bytes: u64,
    pub metadata_used_bytes: u64,
    pub metadata_bytes: u64,
    /// Writes fail for lack of data or metadata space.
    pub is_exhausted: bool,
    /// Read-only, failed or in need of a check. Writes since the last flush may be lost.
    pub is_damaged: bool,
}

impl ThinStatus {
    /// Counts the space that the pool can still grow by as free.
    pub fn usage(&self) -> PoolUsage {
        let capacity_bytes = self.data_bytes.saturating_add(self.growable_bytes);
        let free_bytes = capacity_bytes.saturating_sub(self.data_used_bytes);
        PoolUsage { capacity_bytes, free_bytes }
    }
}

impl ThinPool {
    /// Does no I/O.
    pub fn of(context: &Context) -> Self {
        static POOLS: Mutex<BTreeMap<PathBuf, Arc<Shared>>> = Mutex::new(BTreeMap::new());
        let directory: PathBuf = Path::new(&context.spec.path).join(".thin").components().collect();
        let shared = Arc::clone(lock(&POOLS).entry(directory.clone()).or_default());
        Self { prefix: prefix(&directory), directory, vg: context.spec.vg.clone(), shared }
    }

    /// Commits nothing, and takes no lock of an active pool. A pool that does not exist has only
    /// `growable_bytes`.
    pub fn status(&self) -> Result<ThinStatus> {
        if !self.exists() {
            return Ok(ThinStatus {
                growable_bytes: self.room()?.for_data(),
                ..Default::default()
            });
        }
        let report = self.report()?;
        Ok(ThinStatus {
            data_used_bytes: report.data.used_bytes,
            data_bytes: report.data.total_bytes,
            growable_bytes: self.growable_bytes(&report)?,
            metadata_used_bytes: report.metadata.used_bytes,
            metadata_bytes: report.metadata.total_bytes,
            is_exhausted: report.is_exhausted(),
            is_damaged: !report.is_writable(),
        })
    }

    /// Grows the pool, finishes deletions, and repairs a damaged pool once no device is open. Call
    /// it about twice a second.
    pub fn maintain(&self) -> Result<()> {
        if !self.exists() {
            return Ok(());
        }
        if self.report()?.needs_repair() {
            return self.repair();
        }
        let grown = self.grow_ahead();
        self.finish_deletions().and(self.release_stale_snapshot()).and(grown)
    }

    fn error(&self, reason: Reason, problem: impl std::fmt::Display) -> StorageError {
        let message = format!("the thin pool in {} {problem}", self.directory.display());
        StorageError::refused(reason, message)
    }
}

/// Fails if this node lacks the programs or the kernel module of thin pools.
pub fn check_installed() -> Result<()> {
    delta::find_program()?;
    load_module("dm_thin_pool")
}

/// LVs carry this name, so it must never change.
fn prefix(directory: &Path) -> String {
    let path = directory.as_os_str().as_encoded_bytes();
    let digest = ring::digest::digest(&ring::digest::SHA256, path);
    let number = digest.as_ref()[..6].iter().fold(0, |sum, byte| (sum << 8) | u64::from(*byte));
    format!("holdfast-{number:012x}")
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_names_of_lvs_do_not_change() {
        assert_eq!(prefix(Path::new("/srv/data/.thin")), "holdfast-91bf14cacae9");
    }
}
