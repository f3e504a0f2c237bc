//! Pools of kind `nfs`, which the agent mounts, and what any pool on NFS needs.
//!
//! Invariant: an `nfs` pool is used only while the mount table shows NFS at its path, so nothing is
//! written into a bare mount point. Its marker is written only when the pool is created: an export
//! that comes back empty is never taken for the pool.

mod command;
mod create;
mod mounts;

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::os::unix::fs::{MetadataExt, PermissionsExt, chown};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use proto_types::NodeId;
use proto_types::record::PoolRecord;
use vm_process::jail::NFS_DISK_GROUP;
use vmm_core::virtio::is_on_nfs;

pub use create::create_pool;
pub use mounts::{Mounts, Wanted};

use super::StorageError;
use super::directory::{self, MARKER, SharedDir, checked_path, open_marked, read_marker};
use super::driver::{StorageDriver, Volumes};

/// Pools are mounted below this directory unless they name a path.
pub const MOUNT_ROOT: &str = "/mnt/holdfast";

/// Why the last attempt at each mount point failed. Global like the mount table that it explains.
static FAILURES: Mutex<BTreeMap<PathBuf, String>> = Mutex::new(BTreeMap::new());

fn failures() -> MutexGuard<'static, BTreeMap<PathBuf, String>> {
    FAILURES.lock().unwrap_or_else(PoisonError::into_inner)
}

/// A shared directory that is usable only while the agent has it mounted.
#[derive(Debug)]
pub(super) struct Nfs;

impl StorageDriver for Nfs {
    fn check_exists(&self, record: &PoolRecord) -> Result<(), StorageError> {
        SharedDir.check_exists(record)
    }

    fn initialise(&self, record: &PoolRecord) -> Result<Arc<dyn Volumes>, StorageError> {
        checked_path(&record.path)?;
        require_mounted(record)?;
        SharedDir.initialise(record)
    }

    fn open(&self, record: &PoolRecord) -> Result<Arc<dyn Volumes>, StorageError> {
        let path = checked_path(&record.path)?;
        open_marked(record, path, nfs_marker(record)?)
    }

    fn probe(&self, record: &PoolRecord) -> Result<(), StorageError> {
        directory::probe(self, record)
    }

    fn volume_at<'a>(&self, record: &PoolRecord, path: &'a str) -> Option<&'a str> {
        SharedDir.volume_at(record, path)
    }

    fn eligible_nodes(&self, _: &PoolRecord, _: &str, _: NodeId) -> Option<BTreeSet<NodeId>> {
        None
    }
}

/// The marker of an `nfs` pool, which is unavailable without one.
fn nfs_marker(record: &PoolRecord) -> Result<String, StorageError> {
    require_mounted(record)?;
    let reason = match read_marker(Path::new(&record.path)) {
        Ok(Some(name)) => return Ok(name),
        Ok(None) => format!(
            "the export at {} has no file {MARKER}: check that the server has mounted the file system that it exports",
            record.path
        ),
        Err(error) => format!("{error}: check the export on the server"),
    };
    Err(StorageError::unavailable(record.name.clone(), reason))
}

/// Fails unless the pool is safely mounted. Does not contact the server.
fn require_mounted(record: &PoolRecord) -> Result<(), StorageError> {
    let path = Path::new(&record.path);
    let checked = match mount_options(path) {
        Some(options) => check_options(path, &options),
        None => Err(failures().get(path).cloned().unwrap_or_else(|| {
            format!("{} is not mounted yet: the agent is trying to mount it", path.display())
        })),
    };
    checked.map_err(|reason| StorageError::unavailable(record.name.clone(), reason))
}

/// The options of the NFS mount at `path`, if there is one. Its source is not compared: the kernel shows
/// the name by which an export was first mounted, and the marker identifies the pool anyway.
fn mount_options(path: &Path) -> Option<String> {
    // Resolving the mount point itself would wait for its server.
    let point = path.parent()?.canonicalize().ok()?.join(path.file_name()?);
    let table = fs::read("/proc/thread-self/mountinfo").ok()?;
    let mounts = proto_types::nfs_mounts(&String::from_utf8_lossy(&table));
    mounts.into_iter().rfind(|mount| Path::new(&mount.point) == point).map(|mount| mount.options)
}

/// Refuses a mount, made by somebody else, that can lose writes or keeps locks from the server.
fn check_options(path: &Path, options: &str) -> Result<(), String> {
    const UNSAFE: [&str; 5] = ["soft", "softerr", "nolock", "local_lock=all", "local_lock=posix"];
    match options.split(',').find(|option| UNSAFE.contains(option)) {
        None => Ok(()),
        Some(option) => Err(format!(
            "{} is mounted with `{option}`, which is unsafe for VM disks: unmount it, and the agent mounts it again",
            path.display()
        )),
    }
}

/// Lets a VM process discard blocks of a disk image on NFS: see [`NFS_DISK_GROUP`]. Without it the VM
/// still runs, and its discards free no space.
pub(super) fn allow_discard(path: &Path) {
    if is_on_nfs(path).unwrap_or(false)
        && let Err(error) = give_to_disk_group(path)
    {
        let path = path.display();
        tracing::warn!(%path, "discard will free no space: cannot change the image's group: {error}");
    }
}

fn give_to_disk_group(path: &Path) -> std::io::Result<()> {
    let found = fs::metadata(path)?;
    if !found.is_file() {
        return Ok(());
    }
    if found.gid() != NFS_DISK_GROUP {
        chown(path, None, Some(NFS_DISK_GROUP))?;
    }
    if found.mode() & 0o060 != 0o060 {
        fs::set_permissions(path, fs::Permissions::from_mode(found.mode() & 0o777 | 0o060))?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use proto_types::record::PoolKind;

    use super::*;
    use crate::{Pool, Pools};

    #[test]
    fn an_unmounted_nfs_pool_is_unavailable_and_is_not_written_to() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().to_str().unwrap().to_owned();
        let record = PoolRecord { name: "nas".parse().unwrap(), kind: PoolKind::Nfs, path };
        assert!(Pool::initialise(&record).unwrap_err().is_unavailable());
        assert_eq!(fs::read_dir(directory.path()).unwrap().count(), 0);
        // A marker in the bare mount point proves nothing.
        fs::write(directory.path().join(".holdfast-pool"), "nas\n").unwrap();
        failures().insert(directory.path().to_owned(), "the server is away".to_owned());
        let error = Pools::new(vec![record]).ensure_disk("nas/disk", 512).unwrap_err();
        assert_eq!(error.to_string(), "pool `nas` is unavailable on this node: the server is away");
        assert!(!directory.path().join("disk").exists());
    }

    #[test]
    fn nfs_mounts_with_unsafe_options_are_refused() {
        let check = |options| check_options(Path::new("/mnt/a"), options);
        check("rw,vers=4.2,hard,softreval,local_lock=none").unwrap();
        assert!(check("rw,vers=4.2,soft").unwrap_err().contains("`soft`"));
        assert!(check("rw,vers=3,hard,nolock").unwrap_err().contains("`nolock`"));
    }
}
