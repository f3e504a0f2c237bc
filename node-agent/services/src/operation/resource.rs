//! What an operation has to undo or finish. `agent/cleanup.rs` maps each variant to its code.
//!
//! Resources are stored: a variant that is added after a release needs a new feature level.

use std::fmt;

use proto::{ByteSize, Name, NodeId, VmId};
use serde::{Deserialize, Serialize};

/// Something to delete, or a change to complete. Images are `pool/name`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "type", rename_all = "kebab-case")]
pub enum Resource {
    /// An image that carries the operation's ID, and its unfinished files.
    NewImage { image: String },
    /// The operation's unfinished files in a pool, before their images have names.
    Scratch { pool: Name },
    /// The snapshot of `image` from which the storage makes a clone.
    CloneSnapshot { image: String },
    /// An image that existed before. `identity` tells it from a later image of that name.
    OldImage { image: String, identity: String },
    /// The copies and the record of a snapshot.
    Snapshot { name: Name, tag: String, images: Vec<String>, memory: bool },
    /// Disks to overwrite with a snapshot.
    Rollback { snapshot: Name, tag: String, images: Vec<String>, memory: bool },
    /// A disk to grow.
    Resize { image: String, size_bytes: u64 },
    /// The copy of a stopped VM's local disk on the target of its migration.
    ArrivedImage { image: String },
    /// The original of that disk on the source.
    DepartedImage { node: NodeId, image: String, identity: String },
    /// One node's local files of the snapshots that migrate with a stopped VM.
    SnapshotFiles { node: NodeId, images: Vec<String>, tags: Vec<String> },
    /// The VM of a backup verification.
    TemporaryVm { name: Name, id: VmId, images: Vec<String> },
    /// A backup that restic may have completed. If it has, cleaning commits the operation.
    Backup { repo: Name },
    /// A disk copy in the VM's process, which may have paused the VM.
    LiveCopy,
    /// An old image that stays until the images `by` have all their copies.
    ReplacedImage { image: String, identity: String, by: Vec<String> },
    /// A VM that a restore has created. It gets a new generation ID, and this event.
    RestoredVm { id: VmId, is_pc: bool, event: String },
}

impl Resource {
    /// The images that it touches. Another node can clean it only if all are in shared pools.
    pub fn images(&self) -> &[String] {
        match self {
            Self::Scratch { .. } => &[],
            Self::NewImage { image } | Self::CloneSnapshot { image } => std::slice::from_ref(image),
            Self::OldImage { image, .. } | Self::Resize { image, .. } => {
                std::slice::from_ref(image)
            }
            Self::ArrivedImage { image } | Self::DepartedImage { image, .. } => {
                std::slice::from_ref(image)
            }
            Self::SnapshotFiles { images, .. }
            | Self::Snapshot { images, .. }
            | Self::Rollback { images, .. } => images,
            Self::TemporaryVm { images, .. } => images,
            Self::ReplacedImage { image, .. } => std::slice::from_ref(image),
            Self::Backup { .. } | Self::LiveCopy | Self::RestoredVm { .. } => &[],
        }
    }

    pub(super) fn pools(&self) -> Vec<Name> {
        if let Self::Scratch { pool } = self {
            return vec![pool.clone()];
        }
        self.images().iter().filter_map(|image| Some(proto::parse_image(image).ok()?.0)).collect()
    }

    /// Whether it changes a disk that the VM keeps. Two nodes must never do that at once.
    pub fn is_in_place(&self) -> bool {
        matches!(self, Self::Rollback { .. } | Self::Resize { .. })
    }
}

/// What cleaning it does, as an imperative.
impl fmt::Display for Resource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Scratch { pool } => write!(f, "delete unfinished files in pool `{pool}`"),
            Self::CloneSnapshot { image } => {
                write!(f, "delete the temporary snapshot of `{image}`")
            }
            Self::NewImage { image } => write!(f, "delete the new image `{image}`"),
            Self::OldImage { image, .. } => write!(f, "delete image `{image}`"),
            Self::Snapshot { name, .. } => write!(f, "delete snapshot `{name}`"),
            Self::Rollback { snapshot, .. } => write!(f, "restore snapshot `{snapshot}`"),
            Self::Resize { image, size_bytes } => {
                write!(f, "grow `{image}` to {}", ByteSize(*size_bytes))
            }
            Self::Backup { repo } => write!(f, "look for the backup in repository `{repo}`"),
            Self::LiveCopy => f.write_str("end the disk copy of the running VM"),
            Self::ReplacedImage { image, .. } => write!(f, "delete the replaced image `{image}`"),
            Self::RestoredVm { .. } => f.write_str("renew the VM's generation ID"),
            Self::ArrivedImage { image } => write!(f, "delete the target's copy of `{image}`"),
            Self::DepartedImage { image, .. } => write!(f, "delete the source's copy of `{image}`"),
            Self::SnapshotFiles { .. } => f.write_str("delete the second copy of the snapshots"),
            Self::TemporaryVm { name, .. } => write!(f, "delete the temporary VM `{name}`"),
        }
    }
}
