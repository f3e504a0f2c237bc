//! A file of a snapshot until it is complete: hidden beside its name, and gone with this value if it does not get that.

use std::fs::{self, File, OpenOptions};
use std::io::{self, ErrorKind};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use vmm_core::virtio::open_undelegated;

use super::{Directory, refresh_names, sync_folder};
use crate::StorageError;

/// In each pool: where snapshots are.
pub(super) const FOLDER: &str = ".snapshots";

/// Where a snapshot's file is that belongs to an image.
pub(super) fn snapshot_path(pool: &Directory, image: &str, tag: &str) -> PathBuf {
    pool.folder().join(snapshot_file(image, tag))
}

/// As [`snapshot_path`], for a file that another node may have just written.
pub(super) fn refreshed_snapshot_path(pool: &Directory, image: &str, tag: &str) -> PathBuf {
    refresh_names(pool.folder());
    refresh_names(&pool.folder().join(FOLDER));
    snapshot_path(pool, image, tag)
}

/// As [`snapshot_path`], relative to the pool's directory.
pub(crate) fn snapshot_file(image: &str, tag: &str) -> String {
    format!("{FOLDER}/{image}@{tag}")
}

/// Where it is until it is complete.
pub(super) fn hidden(path: &Path) -> PathBuf {
    let mut name = std::ffi::OsString::from(".");
    name.push(path.file_name().unwrap_or_default());
    path.with_file_name(name)
}

/// The file's two places.
#[derive(Debug)]
pub(super) struct Unfinished {
    temporary: PathBuf,
    target: PathBuf,
}

impl Unfinished {
    /// Makes the file of an image and a tag. `flags`: of open(2), where the file system takes them.
    pub(super) fn create(
        pool: &Directory,
        image: &str,
        tag: &str,
        flags: i32,
    ) -> Result<(Self, File), StorageError> {
        let target = snapshot_path(pool, image, tag);
        let folder = pool.folder().join(FOLDER);
        match fs::create_dir(&folder) {
            Ok(()) => sync_folder(pool.folder())?,
            Err(error) if error.kind() == ErrorKind::AlreadyExists => {}
            Err(error) => return Err(StorageError::io("creating", &folder)(error)),
        }
        let temporary = hidden(&target);
        let file = create(&temporary, flags).map_err(StorageError::io("creating", &temporary))?;
        super::smb::make_sparse(&file);
        Ok((Self { temporary, target }, file))
    }

    /// Makes the file durable under its name.
    pub(super) fn publish(&self, file: &File) -> Result<(), StorageError> {
        file.sync_all().map_err(StorageError::io("syncing", &self.target))?;
        fs::rename(&self.temporary, &self.target)
            .map_err(StorageError::io("naming", &self.target))?;
        self.target.parent().map_or(Ok(()), sync_folder)
    }
}

fn create(path: &Path, flags: i32) -> io::Result<File> {
    let mut options = OpenOptions::new();
    options.read(true).write(true).mode(0o600);
    if flags == 0 {
        return open_undelegated(options.create_new(true), path);
    }
    match options.clone().create_new(true).custom_flags(flags).open(path) {
        // Refused after it was made.
        Err(error) if error.kind() == ErrorKind::InvalidInput => {
            options.create(true).truncate(true).open(path)
        }
        opened => opened,
    }
}

impl Drop for Unfinished {
    fn drop(&mut self) {
        // Gone after it was renamed; what cannot be removed is a hidden file, never a snapshot's.
        let _ = fs::remove_file(&self.temporary);
    }
}
