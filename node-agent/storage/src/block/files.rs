//! The files of a block pool. A shared pool has what its catalog lists; a local pool has what is in
//! its directory.

use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::time::Duration;

use super::{Context, catalog};
use crate::directory::{Directory, sync_folder};
use crate::driver::Volumes;
use crate::{ImageInfo, StorageError};

type Result<T> = std::result::Result<T, StorageError>;

/// How long a snapshot waits for the other nodes' copies. They continue after that.
const COPY_LIMIT: Duration = Duration::from_secs(30);

#[derive(Debug, Clone)]
pub(super) struct Files {
    context: Context,
    pub(super) directory: Directory,
}

impl Files {
    /// Creates the directory if it is missing.
    pub(super) fn open(context: &Context) -> Result<Self> {
        Ok(Self { context: context.clone(), directory: Directory::local(&context.record())? })
    }

    fn is_shared(&self) -> bool {
        self.context.spec.kind.capabilities().shared
    }

    /// Where this node's copy is or will be.
    pub(super) fn path(&self, file: &str) -> PathBuf {
        Path::new(&self.context.spec.path).join(file)
    }

    pub(super) fn missing(&self, file: &str) -> StorageError {
        StorageError::MissingImage { image: self.context.reference(file), path: self.path(file) }
    }

    /// Does not need a copy on this node.
    pub(super) fn info(&self, name: &str) -> Result<Option<ImageInfo>> {
        if !self.is_shared() {
            return Ok(self.directory.image(name));
        }
        let record = catalog::get(&self.context, name)?;
        Ok(record.map(|it| ImageInfo::new(name, &it.kind, it.size_bytes, &it.sha256).immutable()))
    }

    pub(super) fn identity(&self, name: &str) -> Result<Option<String>> {
        if !self.is_shared() {
            return self.directory.identity(name);
        }
        Ok(catalog::get(&self.context, name)?.map(|record| record.id))
    }

    /// The imported images, without the files of snapshots.
    pub(super) fn images(&self, wanted: &dyn Fn(&str) -> bool) -> Result<Vec<ImageInfo>> {
        if !self.is_shared() {
            return self.directory.images(wanted);
        }
        let all = catalog::list(&self.context)?.into_iter();
        let images = all.filter(|(name, _)| !name.starts_with('.') && wanted(name));
        let info = |(name, it): (String, catalog::FileRecord)| {
            ImageInfo::new(&name, &it.kind, it.size_bytes, &it.sha256).immutable()
        };
        Ok(images.map(info).collect())
    }

    /// The path of this node's complete copy.
    pub(super) fn local(&self, file: &str) -> Result<PathBuf> {
        if self.is_shared() {
            return catalog::ensure_local(&self.context, file);
        }
        // The files of snapshots are in a hidden directory.
        let path = if file.starts_with('.') {
            self.path(file)
        } else {
            self.directory.image_path(file)?
        };
        Some(path).filter(|path| path.is_file()).ok_or_else(|| self.missing(file))
    }

    /// Offers new files of the directory to the other nodes. A file that cannot be published is deleted.
    pub(super) fn publish(&self, files: &[String]) -> Result<()> {
        if !self.is_shared() {
            return Ok(());
        }
        for file in files {
            catalog::publish(&self.context, file).inspect_err(|_| drop(self.unlink(file)))?;
        }
        Ok(())
    }

    /// Waits a while for the other nodes' copies: until then, losing this node loses the files.
    pub(super) fn wait_copied(&self, files: &[String]) {
        if !self.is_shared() {
            return;
        }
        let copied = |file: &String| catalog::wait_copied(&self.context, file, COPY_LIMIT);
        if let Some(file) = files.iter().find(|file| !matches!(copied(file), Ok(true))) {
            let file = self.context.reference(file);
            tracing::warn!(%file, "not every node has a copy of this file yet");
        }
    }

    /// Idempotent.
    pub(super) fn remove(&self, file: &str) -> Result<()> {
        if self.is_shared() {
            catalog::remove(&self.context, file)?;
        }
        self.unlink(file)
    }

    /// Removes the file only if [`Self::identity`] still returns `identity`.
    pub(super) fn remove_if(&self, file: &str, identity: Option<&str>) -> Result<()> {
        if self.identity(file)?.as_deref() == identity { self.remove(file) } else { Ok(()) }
    }

    /// Deletes this node's copy only.
    pub(super) fn unlink(&self, file: &str) -> Result<()> {
        let path = self.path(file);
        ImageInfo::forget(Path::new(&self.context.spec.path), file);
        match fs::remove_file(&path) {
            Ok(()) => path.parent().map_or(Ok(()), sync_folder),
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
            Err(error) => Err(StorageError::io("deleting", path)(error)),
        }
    }
}
