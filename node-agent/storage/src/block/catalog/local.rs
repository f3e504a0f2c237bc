//! This node's copies of published files.
//!
//! The marker `.catalog/ID.json` says that a file is the version ID, for as long as the file's inode,
//! size and modification time stay the same. `.catalog/ID.part` is a copy in progress, or a complete
//! one if the marker describes it.
//!
//! Never: deletes a file that has no marker, or that has changed since. Only an upload replaces one.

use std::collections::BTreeSet;
use std::fs::{self, File, Metadata};
use std::io::{self, ErrorKind, Write};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::{Mutex, PoisonError};

use nix::fcntl::{AT_FDCWD, RenameFlags, renameat2};
use proto_internal::Reason;
use serde::{Deserialize, Serialize};

use super::{Context, Result};
use crate::directory::sync_folder;
use crate::{ImageInfo, Staged, StorageError};

const STATE: &str = ".catalog";

/// Keeps a new version from taking a name between the check of the old file and its deletion.
static NAMING: Mutex<()> = Mutex::new(());

/// Inode, size, and modification time in seconds and nanoseconds.
type Identity = (u64, u64, i64, i64);

fn identity(found: &Metadata) -> Identity {
    (found.ino(), found.len(), found.mtime(), found.mtime_nsec())
}

#[derive(Debug, Serialize, Deserialize)]
struct Marker {
    file: String,
    identity: Identity,
    /// The cluster and the pool that made the file. `None`: it was found there with the right content.
    made_by: Option<String>,
}

#[derive(Debug)]
pub(super) struct Local {
    directory: PathBuf,
    owner: String,
}

impl Local {
    pub(super) fn of(context: &Context) -> Self {
        let owner = format!("{}/{}", context.cluster.cluster_id(), context.name);
        Self { directory: PathBuf::from(&context.spec.path), owner }
    }

    pub(super) fn directory(&self) -> &Path {
        &self.directory
    }

    /// Accepts only the names of images and of snapshots' files.
    pub(super) fn path(&self, file: &str) -> Result<PathBuf> {
        let name = file.strip_prefix(".snapshots/").unwrap_or(file);
        let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"._-@".contains(&byte);
        if name.is_empty() || name.starts_with('.') || !name.bytes().all(is_plain) {
            let message = format!("{file:?} is not the name of a file in a pool");
            return Err(StorageError::refused(Reason::InvalidArgument, message));
        }
        Ok(self.directory.join(file))
    }

    pub(super) fn open(&self, file: &str) -> Result<File> {
        let path = self.path(file)?;
        // Without O_NONBLOCK, a FIFO would block the open.
        let flags = libc::O_NOFOLLOW | libc::O_NONBLOCK;
        let opened = File::options().read(true).custom_flags(flags).open(&path);
        opened.map_err(StorageError::io("opening", path))
    }

    fn state(&self, id: &str, extension: &str) -> PathBuf {
        let id: String = id.chars().filter(char::is_ascii_alphanumeric).collect();
        self.directory.join(STATE).join(format!("{id}.{extension}"))
    }

    /// Creates the subdirectory that holds `path`.
    fn make_parent(&self, path: &Path) -> Result<()> {
        let Some(parent) = path.parent().filter(|parent| !parent.exists()) else { return Ok(()) };
        fs::create_dir_all(parent).map_err(StorageError::io("creating", parent))?;
        sync_folder(&self.directory)
    }

    fn read_marker(&self, id: &str) -> Option<Marker> {
        serde_json::from_slice(&fs::read(self.state(id, "json")).ok()?).ok()
    }

    /// The marker of a version, if its file is unchanged.
    fn marker(&self, id: &str) -> Option<Marker> {
        let marker = self.read_marker(id)?;
        let found = fs::symlink_metadata(self.path(&marker.file).ok()?).ok()?;
        (identity(&found) == marker.identity).then_some(marker)
    }

    /// The name that a version is to get, if its copy is complete but not installed.
    pub(super) fn unnamed(&self, id: &str) -> Option<String> {
        let marker = self.read_marker(id)?;
        let found = fs::symlink_metadata(self.state(id, "part")).ok()?;
        (identity(&found) == marker.identity).then_some(marker.file)
    }

    /// Makes a marked upload the durable copy of the version `id`, without installing it.
    pub(super) fn keep_unnamed(&self, id: &str, staged: Staged) -> Result<()> {
        let path = self.state(id, "part");
        staged.name(&path).map_err(StorageError::io("naming", &path))?;
        sync_folder(&self.directory.join(STATE))
    }

    /// Installs the copy of [`Self::keep_unnamed`] in place of the image `file`.
    pub(super) fn install_over(&self, file: &str, id: &str) -> Result<()> {
        let _naming = NAMING.lock().unwrap_or_else(PoisonError::into_inner);
        let to = self.path(file)?;
        ImageInfo::forget(&self.directory, file);
        fs::rename(self.state(id, "part"), &to).map_err(StorageError::io("naming", &to))?;
        sync_folder(&self.directory)
    }

    /// Whether `file` is a complete copy of the version `id`.
    pub(super) fn has(&self, file: &str, id: &str) -> bool {
        self.marker(id).is_some_and(|marker| marker.file == file)
    }

    /// Records durably that `opened` is the version `id`. The returned file holds the marker's lock.
    pub(super) fn mark(&self, file: &str, id: &str, opened: &File, is_own: bool) -> Result<File> {
        let path = self.state(id, "json");
        self.make_parent(&path)?;
        let write = || -> io::Result<File> {
            let made_by = is_own.then(|| self.owner.clone());
            let identity = identity(&opened.metadata()?);
            let text = serde_json::to_vec(&Marker { file: file.to_owned(), identity, made_by })?;
            // Locked before it has its name.
            let draft = self.state(id, "new");
            let mut marker = File::create(&draft)?;
            marker.lock()?;
            marker.write_all(&text)?;
            marker.sync_all()?;
            fs::rename(draft, &path)?;
            Ok(marker)
        };
        let marker = write().map_err(StorageError::io("writing", &path))?;
        sync_folder(&self.directory.join(STATE))?;
        Ok(marker)
    }

    pub(super) fn unmark(&self, id: &str) {
        // The copier finds a marker that stays, and tries again.
        let _ = fs::remove_file(self.state(id, "json"));
    }

    /// Opens the copy in progress, which is empty at first.
    pub(super) fn partial(&self, id: &str) -> Result<File> {
        let path = self.state(id, "part");
        self.make_parent(&path)?;
        let mut options = File::options();
        options.read(true).write(true).create(true).truncate(false).mode(0o600);
        options.open(&path).map_err(StorageError::io("creating", path))
    }

    pub(super) fn discard_partial(&self, id: &str) {
        // A partial copy that stays is verified like any other.
        let _ = fs::remove_file(self.state(id, "part"));
    }

    /// Gives a verified copy its name. The marker comes first, so no crash leaves an unmarked file.
    pub(super) fn install(&self, file: &str, id: &str, partial: &File) -> Result<()> {
        let (from, to) = (self.state(id, "part"), self.path(file)?);
        partial.sync_all().map_err(StorageError::io("syncing", &from))?;
        self.make_parent(&to)?;
        self.mark(file, id, partial, true)?;
        renameat2(AT_FDCWD, &from, AT_FDCWD, &to, RenameFlags::RENAME_NOREPLACE)
            .map_err(|errno| StorageError::io("naming", &to)(errno.into()))?;
        to.parent().map_or(Ok(()), sync_folder)
    }

    /// The versions that have a marker or a partial copy here.
    pub(super) fn versions(&self) -> BTreeSet<String> {
        let entries = fs::read_dir(self.directory.join(STATE)).into_iter().flatten().flatten();
        let id = |entry: fs::DirEntry| {
            let name = entry.file_name().into_string().ok()?;
            name.strip_suffix(".json").or(name.strip_suffix(".part")).map(str::to_owned)
        };
        entries.filter_map(id).collect()
    }

    /// Whether `publish` or `replace` has marked this version, and has not finished.
    pub(super) fn is_being_published(&self, id: &str) -> bool {
        File::open(self.state(id, "json")).is_ok_and(|marker| marker.try_lock().is_err())
    }

    /// Forgets a version, and deletes its file if this pool made it.
    pub(super) fn discard(&self, id: &str) -> Result<()> {
        let _naming = NAMING.lock().unwrap_or_else(PoisonError::into_inner);
        let is_own = |marker: &Marker| marker.made_by.as_ref() == Some(&self.owner);
        if let Some(marker) = self.marker(id).filter(is_own) {
            let path = self.path(&marker.file)?;
            ImageInfo::forget(&self.directory, &marker.file);
            match fs::remove_file(&path) {
                Err(error) if error.kind() != ErrorKind::NotFound => {
                    return Err(StorageError::io("deleting", path)(error));
                }
                _ => path.parent().map_or(Ok(()), sync_folder)?,
            }
        }
        self.discard_partial(id);
        self.unmark(id);
        Ok(())
    }
}
