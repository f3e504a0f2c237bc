//! Pools whose volumes are files in a directory.
//!
//! A path never leaves its pool, an image appears whole or not at all, and a directory that is not
//! the pool (an unmounted share) is noticed before anything is created in it.

mod boot;
mod discard;
mod disk;
mod drivers;
mod import;
mod memory;
mod qcow2;
mod smb;
mod snapshot;
mod snapshot_transfer;
pub(super) mod sparse;
mod staged;
mod transit;
mod unfinished;
mod variables;

use std::fs::{self, File};
use std::io::{Read, Write};
use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::path::{Path, PathBuf};

use nix::sys::statvfs::statvfs;
use proto_internal::Reason;
use proto_types::record::PoolRecord;
use proto_types::{Name, parse_image};
use vmm_core::virtio::open_undelegated;

pub(super) use drivers::{
    LocalDir, MARKER, SharedDir, checked_path, open_marked, probe, read_marker,
};
pub use import::{ImageInfo, Import};
pub use memory::MemoryCopy;
pub(super) use memory::tags as memory_tags;
pub(super) use smb::seek_extent;
pub use snapshot::{Copied, DiskCopy, DiskRestore};
pub(super) use snapshot::{clear, copy_in_use, length, lock};
pub use snapshot_transfer::{SnapshotFile, SnapshotReader};
pub use staged::Staged;
pub(super) use unfinished::snapshot_file;

use super::driver::{StorageDriver, Volumes};
use super::own_directories::OwnFiles;
use super::{Confirm, Content, Creator, ImageKind, PoolUsage, StorageError};

/// A pool's directory on this node, identified by its marker file.
#[derive(Debug, Clone)]
pub(super) struct Directory {
    name: Name,
    path: PathBuf,
    own_files: OwnFiles,
    /// The pool is of kind `smb`.
    is_smb: bool,
    /// The operation for which new files are created.
    pub(super) creator: Option<Creator>,
}

impl Volumes for Directory {
    fn existing(&self, image: &str) -> Result<PathBuf, StorageError> {
        let path = self.image_path(image)?;
        match self.look_up(&path) {
            Ok(_) if self.is_misspelled(image)? => {
                Err(StorageError::MissingImage { image: self.reference(image), path })
            }
            Ok(found) if found.is_file() || found.file_type().is_block_device() => Ok(path),
            Ok(_) => Err(StorageError::NotAFile { image: self.reference(image), path }),
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => {
                Err(StorageError::MissingImage { image: self.reference(image), path })
            }
            Err(error) => Err(StorageError::io("reading", path)(error)),
        }
    }

    fn existing_as(&self, image: &str, used_as: ImageKind) -> Result<PathBuf, StorageError> {
        let path = self.existing(image)?;
        let recorded = ImageInfo::read(&self.path, image).map(|info| info.kind).unwrap_or_default();
        let judged = match recorded.parse::<ImageKind>() {
            Ok(kind) if kind == used_as => Ok(()),
            Ok(kind) => Err(kind.differs_from(used_as)),
            Err(_) => {
                let file = open_file(&path).map_err(StorageError::io("opening", &path))?;
                let found = file.metadata().map_err(StorageError::io("reading", &path))?;
                if !found.is_file() {
                    // A block device: whatever it holds is its guest's.
                    return Ok(path);
                }
                if used_as == ImageKind::Disk && self.is_locked_out(&file) {
                    // It was checked when its VM started.
                    return Ok(path);
                }
                let content = Content::of(&file).map_err(StorageError::io("reading", &path))?;
                content.check(used_as, found.len())
            }
        };
        let image = || self.reference(image);
        judged.map_err(|reason| StorageError::WrongKind { image: image(), used_as, reason })?;
        Ok(path)
    }

    fn digest(&self, image: &str) -> Option<String> {
        let info = ImageInfo::read(&self.path, image);
        info.map(|info| info.sha256).filter(|digest| !digest.is_empty())
    }

    fn import(&self, image: &str, size_bytes: Option<u64>) -> Result<Import, StorageError> {
        Import::begin(self, image, size_bytes, false)
    }

    fn replace(
        &self,
        image: &str,
        staged: Staged,
        kind: &str,
        sha256: String,
        confirm: Confirm<'_>,
    ) -> Result<ImageInfo, StorageError> {
        self.existing(image)?;
        let import = Import::begin(self, image, None, true)?;
        confirm()?;
        import.commit_staged(staged, kind, sha256)
    }

    fn stage(&self) -> Result<Staged, StorageError> {
        Staged::create(&self.path, self.creator)
    }

    fn images(&self, wanted: &dyn Fn(&str) -> bool) -> Result<Vec<ImageInfo>, StorageError> {
        let mut images = Vec::new();
        let entries = fs::read_dir(&self.path).map_err(StorageError::io("listing", &self.path))?;
        for entry in entries {
            let entry = entry.map_err(StorageError::io("listing", &self.path))?;
            let Some(name) = entry.file_name().to_str().map(str::to_owned) else { continue };
            let plain_file = || entry.metadata().is_ok_and(|found| found.is_file());
            if wanted(&name) && plain_file() && self.image_path(&name).is_ok() {
                images.extend(ImageInfo::look(&self.path, &name));
            }
        }
        images.sort_by(|left, right| left.name.cmp(&right.name));
        Ok(images)
    }

    fn delete_confirmed(&self, image: &str, confirm: Confirm<'_>) -> Result<(), StorageError> {
        let path = self.existing(image)?;
        confirm()?;
        // First what is known of it: another file by that name must not inherit it.
        ImageInfo::forget(&self.path, image);
        fs::remove_file(&path).map_err(StorageError::io("deleting", &path))?;
        sync_folder(&self.path)
    }

    fn discard(&self, image: &str, creator: Creator) -> Result<bool, StorageError> {
        self.delete_created(image, creator)
    }

    fn discard_scratch(&self, creator: Creator) -> Result<(), StorageError> {
        self.delete_hidden(creator)
    }

    fn identity(&self, image: &str) -> Result<Option<String>, StorageError> {
        let path = match self.existing(image) {
            Err(StorageError::MissingImage { .. }) => return Ok(None),
            found => found?,
        };
        // Opening the file refreshes the attributes that an NFS client caches.
        let found = discard::if_found(open_file(&path).and_then(|file| file.metadata()));
        let found = found.map_err(StorageError::io("reading", &path))?;
        Ok(found.map(|it| format!("{} {} {}.{}", it.ino(), it.len(), it.mtime(), it.mtime_nsec())))
    }

    fn usage(&self) -> Result<PoolUsage, StorageError> {
        let found = statvfs(&self.path)
            .map_err(|errno| StorageError::io("measuring", &self.path)(errno.into()))?;
        let fragment = found.fragment_size();
        Ok(PoolUsage {
            capacity_bytes: found.blocks().saturating_mul(fragment),
            free_bytes: found.blocks_available().saturating_mul(fragment),
        })
    }
}

impl Directory {
    fn new(name: Name, path: PathBuf) -> Self {
        Self { name, own_files: OwnFiles::of(&path), path, is_smb: false, creator: None }
    }

    /// Opens a directory on this node's own disk, creating it if it is missing.
    pub(super) fn local(record: &PoolRecord) -> Result<Self, StorageError> {
        LocalDir.open(record)?;
        Ok(Self::new(record.name.clone(), PathBuf::from(&record.path)))
    }

    /// One of [`Volumes::images`].
    pub(super) fn image(&self, name: &str) -> Option<ImageInfo> {
        self.image_path(name).ok().filter(|path| path.is_file())?;
        ImageInfo::look(&self.path, name)
    }

    /// The metadata of a file in the folder, also if another node has just created or deleted it.
    fn look_up(&self, path: &Path) -> std::io::Result<fs::Metadata> {
        refresh_names(&self.path);
        fs::symlink_metadata(path)
    }

    fn folder(&self) -> &Path {
        &self.path
    }

    fn reference(&self, image: &str) -> String {
        format!("{}/{image}", self.name)
    }

    /// Joins after checking that `image` is a plain file name, so nothing leaves the folder.
    pub(super) fn image_path(&self, image: &str) -> Result<PathBuf, StorageError> {
        parse_image(&self.reference(image))?;
        if self.own_files.include(image, || ImageInfo::record_path(&self.path, image).exists()) {
            let message = format!(
                "`{}` is reserved for the agent, because the pool is in the agent's own directory \
                 {}: use a pool in another directory",
                self.reference(image),
                self.path.display()
            );
            return Err(StorageError::refused(Reason::InvalidArgument, message));
        }
        Ok(self.path.join(image))
    }
}

/// Opens a file of a pool for reading. Unlike [`File::open`] it takes no NFS delegation, which would block
/// other nodes if this one died.
fn open_file(path: &Path) -> std::io::Result<File> {
    open_undelegated(File::options().read(true), path)
}

/// As [`std::fs::read`], by [`open_file`].
fn read_file(path: &Path) -> std::io::Result<Vec<u8>> {
    let mut content = Vec::new();
    open_file(path)?.read_to_end(&mut content)?;
    Ok(content)
}

/// Creates a file that must not exist. Unlike [`File::create_new`] it takes no NFS delegation: one for
/// writing outlasts the close and a rename, and would block even readers if this node died.
fn write_new_file(path: &Path, content: &[u8]) -> std::io::Result<()> {
    open_undelegated(File::options().write(true).create_new(true), path)?.write_all(content)
}

/// An NFS client caches which names exist, until opening the folder makes it ask the server.
fn refresh_names(folder: &Path) {
    drop(File::open(folder));
}

/// Makes the names in a folder durable.
pub(super) fn sync_folder(folder: &Path) -> Result<(), StorageError> {
    File::open(folder)
        .and_then(|folder| folder.sync_all())
        .map_err(StorageError::io("syncing", folder))
}
