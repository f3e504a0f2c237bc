//! Why an image cannot be used.

use std::io;
use std::path::PathBuf;

/// Why an image cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum ImageError {
    /// What was written cannot be made durable.
    #[error("cannot flush disk image {path}: the guest's latest writes may be lost")]
    Flush {
        /// The image.
        path: PathBuf,
        /// What the system said.
        #[source]
        source: io::Error,
    },
    /// It cannot be opened.
    #[error("cannot open disk image {path}")]
    Open {
        /// The image.
        path: PathBuf,
        /// What the system said.
        #[source]
        source: io::Error,
    },
    /// What is on it cannot be read.
    #[error("cannot read disk image {path}")]
    Read {
        /// The image.
        path: PathBuf,
        /// What the system said.
        #[source]
        source: io::Error,
    },
    /// It is neither a file nor a block device.
    #[error("disk image {path} is neither a file nor a block device")]
    Kind {
        /// The image.
        path: PathBuf,
    },
    /// It is no qcow2 image, or one that is not used as a disk.
    #[error("disk image {path} cannot be used as a qcow2 disk")]
    Qcow2 {
        /// The image.
        path: PathBuf,
        /// Why, and what to do.
        #[source]
        source: io::Error,
    },
    /// Its size makes no disk.
    #[error("disk image {path} has {bytes} bytes: a disk needs at least one sector of 512")]
    Size {
        /// The image.
        path: PathBuf,
        /// Bytes.
        bytes: u64,
    },
    /// Another process holds the lock.
    #[error("disk image {path} is in use by another process; stop that virtual machine first")]
    InUse {
        /// The image.
        path: PathBuf,
    },
    /// Locking failed otherwise.
    #[error("cannot lock disk image {path}")]
    Lock {
        /// The image.
        path: PathBuf,
        /// What the system said.
        #[source]
        source: io::Error,
    },
}
