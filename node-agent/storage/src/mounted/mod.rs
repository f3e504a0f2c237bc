//! Pools that the agent mounts: the kinds `nfs`, `smb` and `cephfs`.
//!
//! Invariant: such a pool is used only while the mount table shows its type of file system at its
//! path, so nothing is written into a bare mount point. Its marker is written only when the pool is
//! created: a share that comes back empty is never taken for the pool.

mod cephfs;
mod create;
mod mounts;
mod nfs;
mod share;
mod smb;

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use proto_types::record::{PoolKind, PoolRecord};
use proto_types::{NetworkMount, NodeId};

pub use cephfs::CephShare;
pub use create::create_pool;
pub use mounts::{Mounts, Wanted};
pub(crate) use nfs::allow_discard;
pub use share::Share;
pub use smb::SmbShare;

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
pub(super) struct Mounted;

impl StorageDriver for Mounted {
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
        open_marked(record, path, marker(record)?)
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

/// The marker of a mounted pool, which is unavailable without one.
fn marker(record: &PoolRecord) -> Result<String, StorageError> {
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
    let types: &[&str] = match record.kind {
        PoolKind::Smb => &["cifs", "smb3"],
        PoolKind::Cephfs => &["ceph"],
        _ => &["nfs", "nfs4"],
    };
    let checked = match mount_at(path) {
        Some(mount) => check_options(types, path, &mount.fs_type, &mount.options),
        None => Err(failures().get(path).cloned().unwrap_or_else(|| {
            format!("{} is not mounted yet: the agent is trying to mount it", path.display())
        })),
    };
    checked.map_err(|reason| StorageError::unavailable(record.name.clone(), reason))
}

/// The network file system that is mounted at `path`, if any. Its source is not compared: the kernel shows
/// the name by which an export was first mounted, and the marker identifies the pool anyway.
fn mount_at(path: &Path) -> Option<NetworkMount> {
    // Resolving the mount point itself would wait for its server.
    let point = path.parent()?.canonicalize().ok()?.join(path.file_name()?);
    let table = fs::read("/proc/thread-self/mountinfo").ok()?;
    let mounts = proto_types::network_mounts(&String::from_utf8_lossy(&table));
    mounts.into_iter().rfind(|mount| Path::new(&mount.point) == point)
}

/// Refuses a mount, made by somebody else, that is not of one of the `types`, can lose writes, or
/// keeps locks from the server.
fn check_options(types: &[&str], path: &Path, fs_type: &str, options: &str) -> Result<(), String> {
    let is_unsafe = |option: &&str| unsafe_option(fs_type, option).is_some();
    let fault = match options.split(',').find(is_unsafe) {
        _ if !types.contains(&fs_type) => format!("is a mount of type {fs_type}"),
        Some(option) => format!("is mounted with `{option}`, which is unsafe for VM disks"),
        None => return Ok(()),
    };
    Err(format!("{} {fault}: unmount it, and the agent mounts it again", path.display()))
}

/// If a mount option endangers VM disks: the risk, and what to use instead. See nfs(5) and mount.cifs(8).
pub fn unsafe_option(fs_type: &str, option: &str) -> Option<(&'static str, &'static str)> {
    const LOCAL_LOCKS: &str = "other nodes do not see this node's disk locks";
    match (fs_type, option) {
        ("nfs" | "nfs4" | "cifs" | "smb3", "soft" | "softerr") => {
            Some(("a slow server causes I/O errors and lost writes", "`hard`"))
        }
        ("nfs" | "nfs4", "nolock") => Some((LOCAL_LOCKS, "`lock`")),
        ("nfs" | "nfs4", "local_lock=all" | "local_lock=posix") => {
            Some((LOCAL_LOCKS, "`local_lock=none`"))
        }
        ("cifs" | "smb3", "nobrl") => Some((LOCAL_LOCKS, "`brl`")),
        ("cifs" | "smb3", "cache=loose" | "cache=singleclient" | "cache=ro") => {
            Some(("this node can read stale data after another has written", "`cache=none`"))
        }
        ("cifs" | "smb3", "nostrictsync") => {
            Some(("a guest's flush does not reach the server's disks", "`strictsync`"))
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {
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
        let check = |options| check_options(&["nfs"], Path::new("/mnt/a"), "nfs", options);
        check("rw,vers=4.2,hard,softreval,local_lock=none").unwrap();
        assert!(check("rw,vers=4.2,soft").unwrap_err().contains("`soft`"));
        assert!(check("rw,vers=3,hard,nolock").unwrap_err().contains("`nolock`"));
    }

    #[test]
    fn an_smb_pool_refuses_a_soft_mount_and_another_file_system() {
        let check = |fs_type, options| check_options(&["cifs"], Path::new("/a"), fs_type, options);
        check("cifs", "rw,vers=3.1.1,cache=strict,hard").unwrap();
        assert!(check("cifs", "rw,vers=3.1.1,cache=strict,soft").unwrap_err().contains("`soft`"));
        assert!(check("nfs4", "rw,hard").unwrap_err().contains("of type nfs4"));
    }
}
