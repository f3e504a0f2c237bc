//! Storage: claims on images, and a view of one pool of the storage document.

use serde::{Deserialize, Serialize};

use super::PoolKind;
use crate::{Name, VmId};

/// One VM's exclusive right to write an image.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DiskClaim {
    /// Who.
    pub vm_id: VmId,
    /// Its name, for the message to whoever else wants the image.
    pub vm: Name,
}

/// A storage pool: a folder, on each node by itself or shared by all.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PoolRecord {
    /// Name.
    pub name: Name,
    /// Shared or local.
    pub kind: PoolKind,
    /// Folder, the same path on every node.
    pub path: String,
}
