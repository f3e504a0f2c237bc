//! The drivers of `local-dir` and `shared-dir` pools, and the marker file that identifies a pool.

use std::collections::BTreeSet;
use std::fs::{self, OpenOptions};
use std::io::Write;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Component, Path, PathBuf};
use std::sync::Arc;

use nix::fcntl::{PosixFadviseAdvice, posix_fadvise};
use nix::sys::statvfs::{FsFlags, statvfs};
use proto_types::record::{PoolKind, PoolRecord};
use proto_types::{Name, NodeId};
use vmm_core::virtio::open_undelegated;

use super::{Directory, open_file, read_file, sync_folder};
use crate::StorageError;
use crate::driver::{StorageDriver, Volumes};

/// Proves that a folder is the pool's: holds the pool's name.
pub(crate) const MARKER: &str = ".holdfast-pool";

/// One directory that the operator mounts on all nodes.
#[derive(Debug)]
pub(crate) struct SharedDir;

impl StorageDriver for SharedDir {
    fn check_exists(&self, record: &PoolRecord) -> Result<(), StorageError> {
        let path = checked_path(&record.path)?;
        if path.is_dir() { Ok(()) } else { Err(StorageError::NoFolder { path }) }
    }

    fn initialise(&self, record: &PoolRecord) -> Result<Arc<dyn Volumes>, StorageError> {
        let path = checked_path(&record.path)?;
        fs::create_dir_all(&path).map_err(StorageError::io("creating", &path))?;
        let marker = match read_marker(&path)? {
            Some(marker) => marker,
            None => {
                write_marker(&path, &record.name)?;
                record.name.to_string()
            }
        };
        open_marked(record, path, marker)
    }

    /// Without the marker, the directory is a mount point without its mount.
    fn open(&self, record: &PoolRecord) -> Result<Arc<dyn Volumes>, StorageError> {
        let path = checked_path(&record.path)?;
        match read_marker(&path)? {
            Some(marker) => open_marked(record, path, marker),
            None => Err(StorageError::NotMounted { pool: record.name.clone(), path }),
        }
    }

    fn probe(&self, record: &PoolRecord) -> Result<(), StorageError> {
        probe(self, record)
    }

    fn volume_at<'a>(&self, record: &PoolRecord, path: &'a str) -> Option<&'a str> {
        Path::new(path).strip_prefix(&record.path).ok()?.to_str()
    }

    fn eligible_nodes(&self, _: &PoolRecord, _: &str, _: NodeId) -> Option<BTreeSet<NodeId>> {
        None
    }
}

/// A separate directory on each node.
#[derive(Debug)]
pub(crate) struct LocalDir;

impl StorageDriver for LocalDir {
    fn check_exists(&self, record: &PoolRecord) -> Result<(), StorageError> {
        SharedDir.check_exists(record)
    }

    fn initialise(&self, record: &PoolRecord) -> Result<Arc<dyn Volumes>, StorageError> {
        SharedDir.initialise(record)
    }

    /// Each node creates its directory on first use.
    fn open(&self, record: &PoolRecord) -> Result<Arc<dyn Volumes>, StorageError> {
        self.initialise(record)
    }

    fn probe(&self, record: &PoolRecord) -> Result<(), StorageError> {
        probe(self, record)
    }

    fn volume_at<'a>(&self, record: &PoolRecord, path: &'a str) -> Option<&'a str> {
        SharedDir.volume_at(record, path)
    }

    fn eligible_nodes(&self, _: &PoolRecord, _: &str, owner: NodeId) -> Option<BTreeSet<NodeId>> {
        Some(BTreeSet::from([owner]))
    }
}

/// Opens the directory at `path`, unless its marker names another pool.
pub(crate) fn open_marked(
    record: &PoolRecord,
    path: PathBuf,
    marker: String,
) -> Result<Arc<dyn Volumes>, StorageError> {
    if marker != record.name.as_str() {
        return Err(StorageError::OtherPool { path, other: marker });
    }
    super::boot::remove_drafts(&path);
    let is_smb = record.kind == PoolKind::Smb;
    Ok(Arc::new(Directory { is_smb, ..Directory::new(record.name.clone(), path) }))
}

/// Opens the pool with its marker dropped from the page cache, and checks that it is writable.
pub(crate) fn probe(driver: &dyn StorageDriver, record: &PoolRecord) -> Result<(), StorageError> {
    let path = checked_path(&record.path)?;
    let marker = path.join(MARKER);
    if let Ok(file) = open_file(&marker) {
        // Where it cannot be dropped from the cache, that file system asks its server anyway.
        let _ = posix_fadvise(&file, 0, 0, PosixFadviseAdvice::POSIX_FADV_DONTNEED);
    }
    driver.open(record)?;
    let found = statvfs(&path).map_err(|errno| StorageError::io("reading", &path)(errno.into()))?;
    if found.flags().contains(FsFlags::ST_RDONLY) {
        let readonly = std::io::Error::from(std::io::ErrorKind::ReadOnlyFilesystem);
        return Err(StorageError::io("writing to", path)(readonly));
    }
    Ok(())
}

pub(crate) fn checked_path(path: &str) -> Result<PathBuf, StorageError> {
    let path = PathBuf::from(path);
    let plain = |part: Component<'_>| matches!(part, Component::RootDir | Component::Normal(_));
    if path.is_absolute() && path.components().all(plain) && path.components().count() > 1 {
        Ok(path)
    } else {
        Err(StorageError::BadPath(path))
    }
}

pub(crate) fn read_marker(folder: &Path) -> Result<Option<String>, StorageError> {
    let marker = folder.join(MARKER);
    match read_file(&marker) {
        Ok(text) => Ok(Some(String::from_utf8_lossy(&text).trim().to_owned())),
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(StorageError::io("reading", marker)(error)),
    }
}

fn write_marker(folder: &Path, name: &Name) -> Result<(), StorageError> {
    let marker = folder.join(MARKER);
    let mut options = OpenOptions::new();
    options.write(true).create(true).truncate(true).mode(0o644);
    let mut file =
        open_undelegated(&options, &marker).map_err(StorageError::io("creating", &marker))?;
    let written = file.write_all(format!("{name}\n").as_bytes()).and_then(|()| file.sync_all());
    written.map_err(StorageError::io("writing", &marker))?;
    sync_folder(folder)
}
