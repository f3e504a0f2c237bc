//! Storage pools and the images in them: kernels, initramfs, firmware, disks.
//!
//! The rest of the agent uses [`Pools`] and [`Pool`], which call the pool's driver. `driver.rs` has
//! the interface; `directory/`, `mounted/` and `block/` implement it. `replicated/`, `rbd/`, `lvm/`
//! and `zfs/` are the drivers behind `block/`. Nothing here decides who may write a disk.
//!
//! Blocking; call it from a blocking thread.

pub mod block;
mod cached;
mod claims;
mod creator;
mod directory;
mod driver;
pub mod file_system;
mod kind;
mod local_pools;
mod loop_device;
pub mod lvm;
pub mod mounted;
mod opened;
mod outage;
mod own_directories;
mod pool;
mod pools;
pub mod rbd;
pub mod replicated;
pub mod space;
#[cfg(test)]
mod test_store;
pub mod thin;
mod transit;
mod usage;
mod uses;
pub mod zfs;

pub use creator::Creator;
pub use directory::Staged;
pub use directory::{Copied, DiskCopy, DiskRestore, ImageInfo, Import, MemoryCopy};
pub use directory::{SnapshotFile, SnapshotReader};
pub use kind::ISO_KIND;
pub use kind::{Content, ImageKind, UnknownKind};
pub use local_pools::LocalPools;
pub use opened::OpenImage;
pub use outage::{LateWrites, Resume};
pub use own_directories::{AGENT_CONFIG, POOLS, check_pool_path, hide_own_files};
pub use pool::{Confirm, Pool, PoolUsage};
pub use pools::Pools;
pub use transit::{Arrival, Transit};
pub use uses::{ImageShared, ImageUse, check_sharing, image_uses};

/// What a VM's files may take to be looked at, and made. Storage behind a network may never answer.
pub const STORAGE_LIMIT: std::time::Duration = std::time::Duration::from_secs(30);
pub use cached::{cached_name, is_cached};
pub use usage::{usage, usage_of};

use std::path::PathBuf;

use proto_internal::Reason;
use proto_types::Name;

/// Why something in a pool failed.
#[derive(Debug, thiserror::Error)]
pub enum StorageError {
    /// Not `pool/name`, or a name that is not a plain file name.
    #[error(transparent)]
    Reference(#[from] proto_types::InvalidImage),
    /// No such pool in the cluster.
    #[error("storage pool `{0}` does not exist: see `clusterctl storage list`")]
    UnknownPool(Name),
    /// The record's path cannot be a pool.
    #[error("`{0}` cannot be a pool's directory: give an absolute path without `..`")]
    BadPath(PathBuf),
    /// The folder is not this pool's: most likely a share that is not mounted.
    #[error(
        "pool `{pool}`: {} on this node is not the pool's directory (its marker file is \
         missing): mount the share there", path.display()
    )]
    NotMounted {
        /// The pool.
        pool: Name,
        /// Its folder.
        path: PathBuf,
    },
    /// The folder belongs to another pool.
    #[error(
        "{} already belongs to pool `{other}`, according to its marker file .holdfast-pool: choose \
         another directory; or, if that pool was deleted and no other cluster uses the directory, \
         remove {}", path.display(), path.join(directory::MARKER).display()
    )]
    OtherPool {
        /// The folder.
        path: PathBuf,
        /// What its marker says.
        other: String,
    },
    /// No such image here.
    #[error(
        "image `{image}` is missing on this node: looked for {}; import it with `clusterctl \
         image import`, or set the disk's `size` in the VM's document to create it",
        path.display()
    )]
    MissingImage {
        /// `pool/name`.
        image: String,
        /// Where it should be.
        path: PathBuf,
    },
    /// A disk whose length cannot be right: it was cut off, or grew by a part of a sector.
    #[error(
        "disk `{image}` is damaged: {} has {found_bytes} bytes, which is {}",
        path.display(), length_fault(*found_bytes, *size_bytes)
    )]
    DiskLength {
        /// `pool/name`.
        image: String,
        /// The file.
        path: PathBuf,
        /// Its length.
        found_bytes: u64,
        /// What the document says.
        size_bytes: u64,
    },
    /// UEFI variables that the node's firmware cannot use.
    #[error(
        "the UEFI variables `{image}` are damaged, or belong to a different firmware build than \
         this node's: {} has {found_bytes} bytes instead of {wanted_bytes}; rename that file, \
         and the VM starts with new variables", path.display()
    )]
    OtherVariables {
        /// `pool/name`.
        image: String,
        /// The file.
        path: PathBuf,
        /// Its length.
        found_bytes: u64,
        /// The length of those that come with the firmware.
        wanted_bytes: u64,
    },
    /// The image is there already.
    #[error("image `{0}` already exists: delete it first or choose another name")]
    Exists(String),
    /// A disk that was to come with its VM finds its name taken.
    #[error(
        "disk `{image}` cannot be copied to this node: {} already exists and may be the only \
         copy of its data; rename that file, then try again", path.display()
    )]
    InTheWay {
        /// `pool/name`.
        image: String,
        /// The file.
        path: PathBuf,
    },
    /// A VM that was to come boots from something else by that name.
    #[error(
        "image `{0}` on this node differs from the image on the VM's node: import the same image \
         into both nodes' pools, or into a shared pool"
    )]
    OtherContent(String),
    /// A disk that was to come with its VM is too large.
    #[error(
        "disk `{image}` does not fit on this node: {} MiB of it are in use, and {} MiB are free in its pool",
        needed_bytes.div_ceil(1 << 20), free_bytes >> 20
    )]
    NoRoom {
        /// `pool/name`.
        image: String,
        /// What it takes.
        needed_bytes: u64,
        /// What there is.
        free_bytes: u64,
    },
    /// A folder, a device or a symbolic link stands where an image should be.
    #[error("image `{image}`: {} is not a plain file", path.display())]
    NotAFile {
        /// `pool/name`.
        image: String,
        /// What it is.
        path: PathBuf,
    },
    /// It is not what it is to be used as.
    #[error("image `{image}` cannot be used as {used_as}: {reason}")]
    WrongKind {
        /// `pool/name`.
        image: String,
        /// What for.
        used_as: ImageKind,
        /// What it is.
        reason: String,
    },
    /// The folder of a new pool is not there.
    #[error(
        "{} does not exist on this node: mount the share or create the directory first, or pass \
         --create", path.display()
    )]
    NoFolder {
        /// The folder.
        path: PathBuf,
    },
    /// The data that arrived is not what was announced.
    #[error("image `{image}` was not imported: {reason}")]
    Import {
        /// `pool/name`.
        image: String,
        /// What differs.
        reason: String,
    },
    /// The system refused.
    #[error(fmt = describe_io)]
    Io {
        /// What was being done.
        action: &'static str,
        /// To what.
        path: PathBuf,
        /// The system's reason.
        source: std::io::Error,
    },
}

/// The cause and the remedy of [`StorageError::DiskLength`].
fn length_fault(found_bytes: u64, size_bytes: u64) -> String {
    const REMEDY: &str = "(an interrupted migration can cause this); restore it from a backup";
    if found_bytes.is_multiple_of(512) {
        format!(
            "less than the {size_bytes} bytes of its document {REMEDY}, or correct the document's size"
        )
    } else {
        format!("not a whole number of 512-byte sectors {REMEDY}")
    }
}

impl From<StorageError> for tonic::Status {
    fn from(error: StorageError) -> Self {
        error.reason().status(error.to_string())
    }
}

impl StorageError {
    /// The stable code of the error.
    #[must_use]
    pub fn reason(&self) -> Reason {
        match self {
            Self::Reference(_) | Self::BadPath(_) | Self::Import { .. } => Reason::InvalidArgument,
            Self::UnknownPool(_) => Reason::PoolNotFound,
            Self::MissingImage { .. } => Reason::ImageNotFound,
            Self::Exists(_) => Reason::ImageExists,
            Self::NotMounted { .. } | Self::OtherPool { .. } | Self::NoFolder { .. } => {
                Reason::StorageUnavailable
            }
            Self::NoRoom { .. } => Reason::StorageFull,
            Self::DiskLength { .. }
            | Self::OtherVariables { .. }
            | Self::WrongKind { .. }
            | Self::InTheWay { .. }
            | Self::OtherContent(_)
            | Self::NotAFile { .. } => Reason::ImageUnusable,
            Self::Io { .. } if self.is_unavailable() => Reason::StorageUnavailable,
            Self::Io { .. } => self.refusal().unwrap_or(Reason::Internal),
        }
    }

    /// Whether the whole pool is out of reach, so that trying again later may succeed. Nothing is known of
    /// its files then.
    #[must_use]
    pub fn is_unavailable(&self) -> bool {
        matches!(self, Self::NotMounted { .. }) || self.unavailable_because().is_some()
    }

    /// A pool that cannot be mounted or does not answer. It is an [`Self::Io`], because this released enum
    /// cannot gain a variant.
    pub fn unavailable(pool: Name, reason: String) -> Self {
        let source = std::io::Error::other(Unavailable { pool, reason });
        Self::Io { action: "reaching", path: PathBuf::new(), source }
    }

    /// The reason that was given to [`Self::unavailable`].
    pub fn unavailable_because(&self) -> Option<&str> {
        let Self::Io { source, .. } = self else { return None };
        let refused = Refused::inside(source).filter(|it| it.reason == Reason::StorageUnavailable);
        let unavailable = Unavailable::inside(source).map(|it| it.reason.as_str());
        unavailable.or(refused.map(|it| it.message.as_str()))
    }

    /// An error with its own text and reason code, carried as [`Self::unavailable`] is. It is permanent
    /// unless the reason is [`Reason::StorageUnavailable`].
    pub fn refused(reason: Reason, message: impl Into<String>) -> Self {
        let source = std::io::Error::other(Refused { reason, message: message.into() });
        Self::Io { action: "using", path: PathBuf::new(), source }
    }

    /// The reason that was given to [`Self::refused`].
    pub fn refusal(&self) -> Option<Reason> {
        let Self::Io { source, .. } = self else { return None };
        Refused::inside(source).map(|it| it.reason)
    }

    pub fn io(
        action: &'static str,
        path: impl Into<PathBuf>,
    ) -> impl FnOnce(std::io::Error) -> Self {
        let path = path.into();
        move |source| Self::Io { action, path, source }
    }
}

#[derive(Debug, thiserror::Error)]
#[error("pool `{pool}` is unavailable on this node: {reason}")]
struct Unavailable {
    pool: Name,
    reason: String,
}

impl Unavailable {
    fn inside(error: &std::io::Error) -> Option<&Self> {
        error.get_ref()?.downcast_ref()
    }
}

#[derive(Debug, thiserror::Error)]
#[error("{message}")]
struct Refused {
    reason: Reason,
    message: String,
}

impl Refused {
    fn inside(error: &std::io::Error) -> Option<&Self> {
        error.get_ref()?.downcast_ref()
    }
}

fn describe_io(
    action: &str,
    path: &std::path::Path,
    source: &std::io::Error,
    out: &mut std::fmt::Formatter<'_>,
) -> std::fmt::Result {
    match (Unavailable::inside(source), Refused::inside(source)) {
        (Some(unavailable), _) => write!(out, "{unavailable}"),
        (None, Some(refused)) => write!(out, "{refused}"),
        (None, None) => write!(out, "{action} {} failed: {source}", path.display()),
    }
}
