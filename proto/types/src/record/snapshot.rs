//! VM snapshots.

use serde::{Deserialize, Serialize};

use super::Unknown;
use crate::{Name, NodeId, Revision, VmId};

/// The disks of a VM as they were at one moment. Its copies of them lie in the disks' pools.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SnapshotRecord {
    /// When, in Unix milliseconds.
    pub taken_unix_ms: u64,
    /// Who asked for it.
    pub by: String,
    /// The VM was running, so the disks are crash-consistent unless `frozen` is set.
    pub running: bool,
    /// The guest agent had flushed and frozen the file systems.
    #[serde(default)]
    pub frozen: bool,
    /// Names the copies: no other snapshot has it, of this or another VM.
    pub tag: String,
    /// All copies are there; otherwise it is being taken or deleted.
    pub complete: bool,
    /// The node that has its copies in local pools; without any, where it was taken.
    pub node: NodeId,
    /// The VM's document then.
    pub document_revision: Revision,
    /// Its disks, less those that it only reads.
    pub disks: Vec<SnapshotDisk>,
    /// Its memory, in files beside the copy of the first disk.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub memory: Option<SnapshotMemory>,
    /// Free text.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub description: String,
    /// Its name in the Proxmox-compatible API, if that is not a valid name here.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub alias: String,
    /// The VM that it belongs to. `None`: it was taken below feature level 2 and not adopted.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub vm_id: Option<VmId>,
    /// A VM document with only the hardware settings. Empty: it was taken below feature level 2.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub hardware: String,
    /// The snapshot that was `current` when this one was taken, or its nearest remaining ancestor.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub parent: Option<Name>,
    /// The VM's disks descend directly from this snapshot. At most one snapshot of a VM has it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub current: bool,
    /// The VM's schedule took it, so its retention may delete it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub scheduled: bool,
    /// Fields of a newer release.
    #[serde(flatten)]
    pub unknown: Unknown,
}

/// The memory of a snapshot.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SnapshotMemory {
    /// What the guest had, bytes; its files may take less.
    pub size_bytes: u64,
    /// The machine, as nodes tell each other of it when a VM moves (JSON).
    pub machine: String,
    /// Fields of a newer release.
    #[serde(flatten)]
    pub unknown: Unknown,
}

/// A disk of a snapshot.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SnapshotDisk {
    /// `pool/name`.
    pub image: String,
    /// Its size.
    pub size_bytes: u64,
    /// Fields of a newer release.
    #[serde(flatten)]
    pub unknown: Unknown,
}
