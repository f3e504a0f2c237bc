//! One pool on this node. Every method calls the pool's driver.

use std::path::PathBuf;
use std::sync::Arc;

use proto_types::Name;
use proto_types::record::PoolRecord;

use super::driver::{Volumes, driver};
use super::{ImageInfo, ImageKind, Import, StorageError};

/// Space of a pool's file system.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PoolUsage {
    /// All of it, bytes.
    pub capacity_bytes: u64,
    /// What an unprivileged process may still use, bytes.
    pub free_bytes: u64,
}

/// Called once, after all preparations and right before an image is deleted or replaced. After an
/// error the image is unchanged.
pub type Confirm<'a> = &'a mut dyn FnMut() -> Result<(), StorageError>;

/// A pool that its driver has opened on this node.
#[derive(Debug, Clone)]
pub struct Pool {
    pub(crate) name: Name,
    pub(crate) volumes: Arc<dyn Volumes>,
}

impl Pool {
    /// Whether a new pool's folder is there already.
    ///
    /// # Errors
    /// [`StorageError::NoFolder`] if it is not, [`StorageError::BadPath`] if it cannot be.
    pub fn check_folder(record: &PoolRecord) -> Result<(), StorageError> {
        driver(record).check_exists(record)
    }

    /// Makes the folder and its marker: for the node that creates the pool. Doing it again is
    /// fine.
    ///
    /// # Errors
    /// [`StorageError::BadPath`], [`StorageError::OtherPool`], or the system's.
    pub fn initialise(record: &PoolRecord) -> Result<Self, StorageError> {
        Ok(Self { name: record.name.clone(), volumes: driver(record).initialise(record)? })
    }

    /// Opens the folder. A local pool's folder is made where missing; a shared one must carry
    /// the marker, or it is a mount point without its mount.
    ///
    /// # Errors
    /// [`StorageError::NotMounted`], [`StorageError::Io`], [`StorageError::OtherPool`],
    /// [`StorageError::BadPath`], or the system's.
    pub fn open(record: &PoolRecord) -> Result<Self, StorageError> {
        Ok(Self { name: record.name.clone(), volumes: driver(record).open(record)? })
    }

    /// Whether the storage itself answers, and takes writes: what the page cache knows does not count.
    /// Can take for ever.
    ///
    /// # Errors
    /// Those of [`Pool::open`]; [`StorageError::Io`] if it can only be read.
    pub fn probe(record: &PoolRecord) -> Result<(), StorageError> {
        driver(record).probe(record)
    }

    /// The name of the image at `path`, if the path belongs to this pool. Does no I/O.
    pub fn image_at(record: &PoolRecord, path: &str) -> Option<String> {
        let file = driver(record).volume_at(record, path).map(str::to_owned);
        file.or_else(|| super::block::volume_at(&record.name, path.as_ref()))
    }

    /// The pool's name.
    #[must_use]
    pub fn name(&self) -> &Name {
        &self.name
    }

    /// The path of an image that must be there.
    ///
    /// # Errors
    /// [`StorageError::MissingImage`] or [`StorageError::NotAFile`].
    pub fn existing(&self, image: &str) -> Result<PathBuf, StorageError> {
        self.volumes.existing(image)
    }

    /// As [`Pool::existing`], of an image that can be used as `kind`: as it was imported, else as
    /// its content says.
    ///
    /// # Errors
    /// [`StorageError::WrongKind`], and those of `existing`.
    pub fn existing_as(&self, image: &str, used_as: ImageKind) -> Result<PathBuf, StorageError> {
        self.volumes.existing_as(image, used_as)
    }

    /// The SHA-256 in an image's record, unless the image has changed since.
    #[must_use]
    pub fn digest(&self, image: &str) -> Option<String> {
        self.volumes.digest(image)
    }

    /// The path of a raw disk, made (sparse, zeroed, durable) if it is not there.
    ///
    /// # Errors
    /// [`StorageError::DiskLength`] if it is there and cannot be whole, or the system's.
    pub fn ensure_disk(&self, image: &str, size_bytes: u64) -> Result<PathBuf, StorageError> {
        self.volumes.ensure_disk(image, size_bytes)
    }

    /// Makes a raw disk: sparse, zeroed, durable when this returns.
    ///
    /// # Errors
    /// [`StorageError::Exists`], or the system's; then nothing is left behind.
    pub fn create_disk(&self, image: &str, size_bytes: u64) -> Result<PathBuf, StorageError> {
        self.volumes.create_disk(image, size_bytes)
    }

    /// Begins to import an image.
    ///
    /// # Errors
    /// [`StorageError::Exists`], a name that is no image's, or the system's.
    pub fn import(&self, image: &str, size_bytes: Option<u64>) -> Result<Import, StorageError> {
        self.volumes.import(image, size_bytes)
    }

    /// Replaces an imported file in one step: a crash leaves the old file or the new one. Whether a
    /// VM still needs the old one is the caller's to know.
    ///
    /// # Errors
    /// [`StorageError::MissingImage`], [`StorageError::Exists`] for a volume, or the system's.
    pub fn replace(
        &self,
        image: &str,
        staged: super::Staged,
        kind: &str,
        sha256: String,
        confirm: Confirm<'_>,
    ) -> Result<ImageInfo, StorageError> {
        self.volumes.replace(image, staged, kind, sha256, confirm)
    }

    /// Creates a scratch file for `Import::commit_staged`.
    pub fn stage(&self) -> Result<super::Staged, StorageError> {
        self.volumes.stage()
    }

    /// The images in the folder, by name. Half-done imports and foreign files are left out.
    ///
    /// # Errors
    /// The system's.
    pub fn images(&self) -> Result<Vec<ImageInfo>, StorageError> {
        self.images_where(|_| true)
    }

    /// As [`Pool::images`], but opens only the images whose names are `wanted`.
    pub fn images_where(
        &self,
        wanted: impl Fn(&str) -> bool,
    ) -> Result<Vec<ImageInfo>, StorageError> {
        self.volumes.images(&wanted)
    }

    /// Deletes an image. Whether a VM still needs it is the caller's to know.
    ///
    /// # Errors
    /// [`StorageError::MissingImage`], or the system's.
    pub fn delete(&self, image: &str) -> Result<(), StorageError> {
        self.volumes.delete(image)
    }

    /// As [`Pool::delete`], if `confirm` succeeds.
    pub fn delete_confirmed(&self, image: &str, confirm: Confirm<'_>) -> Result<(), StorageError> {
        self.volumes.delete_confirmed(image, confirm)
    }

    /// Space of the file system below.
    ///
    /// # Errors
    /// The system's.
    pub fn usage(&self) -> Result<PoolUsage, StorageError> {
        self.volumes.usage()
    }
}
