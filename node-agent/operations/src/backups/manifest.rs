//! What a backup looks like in a repository. Everything that is read from there is untrusted.
//!
//! ```text
//! /disks/INDEX/FOLDER/SEGMENT   a disk as the guest sees it; from format 2, holes have no file
//! /files/manifest.json          the manifest
//! /files/vm.toml                the VM's document, beside the files that the manifest names
//! /whole/complete               empty; restic gets it last, and only if the backup is complete
//! ```

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// The newest version of this layout. Format 1 has every segment of every disk.
pub(crate) const FORMAT: u32 = 2;
pub(crate) const SEGMENT_BYTES: u64 = crate::vms::instant::SEGMENT_BYTES;
/// Segments in one folder.
pub(crate) const FOLDER_SEGMENTS: u64 = 1024;

pub(crate) const DISKS: &str = "disks";
pub(crate) const FILES: &str = "files";
pub(crate) const MANIFEST: &str = "manifest.json";
pub(crate) const DOCUMENT: &str = "vm.toml";
pub(crate) const FIREWALL: &str = "firewall.toml";
pub(crate) const UEFI_VARIABLES: &str = "uefi-variables";
pub(crate) const TPM_STATE: &str = "tpm-state";
pub(crate) const KERNEL: &str = "kernel";
pub(crate) const INITRD: &str = "initrd";
pub(crate) const FIRMWARE: &str = "firmware";
/// The file of `cluster backup`, in a backup of the configuration.
pub(super) const CONFIGURATION_FILE: &str = "cluster.backup";

// The values of `Label::kind`.
pub(super) const VM: &str = "vm";
pub(super) const CONFIGURATION: &str = "configuration";
pub(super) const PROOF: &str = "proof";

/// What a list shows of a backup. It is also a tag of the snapshot, so that a list reads no files.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Label {
    /// `vm`, `configuration` or `proof`.
    pub(crate) kind: String,
    pub(crate) vm: String,
    pub(crate) vm_uuid: String,
    pub(crate) cluster: String,
    pub(crate) cluster_id: String,
    /// The instant that the backup holds.
    pub(crate) at_unix_ms: u64,
    /// `frozen`, `crash` or `stopped`.
    pub(crate) consistency: String,
    pub(crate) job: String,
    pub(crate) disks: Vec<Disk>,
    /// Of a proof: the ID of the backup that passed a verification.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub(crate) proves: String,
    /// The operation that made it, from feature level 2.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub(crate) operation: String,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Disk {
    /// The position in the VM's document.
    pub(crate) index: u32,
    pub(crate) image: String,
    pub(crate) size_bytes: u64,
    pub(crate) readonly: bool,
}

/// An image of the VM, or its firewall document, that is stored whole in `/files`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct StoredFile {
    pub(crate) name: String,
    pub(crate) image: String,
    pub(crate) size_bytes: u64,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Manifest {
    pub(crate) format: u32,
    #[serde(flatten)]
    pub(crate) label: Label,
    pub(crate) files: Vec<StoredFile>,
    #[serde(default, skip_serializing_if = "Gaps::is_empty")]
    pub(crate) gaps: Gaps,
}

/// How many segments each folder of a disk has. A folder without any is left out.
pub(crate) type Folders = BTreeMap<u64, u64>;

/// What a backup of format 2 leaves out.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Gaps {
    /// The disks with holes, by index. The counts tell a hole from a lost segment.
    pub(crate) sparse: BTreeMap<u32, Folders>,
    /// The disks with `backup = false`.
    pub(crate) excluded: Vec<Disk>,
}

impl Gaps {
    pub(crate) fn is_empty(&self) -> bool {
        self.sparse.is_empty() && self.excluded.is_empty()
    }
}

impl Manifest {
    pub(crate) fn parse(bytes: &[u8]) -> Result<Self, String> {
        let invalid = |error: serde_json::Error| format!("its manifest is invalid: {error}");
        let value: serde_json::Value = serde_json::from_slice(bytes).map_err(invalid)?;
        match value["format"].as_u64() {
            Some(format) if !(1..=u64::from(FORMAT)).contains(&format) => {
                Err(format!("it has format {format}, and this release reads up to format {FORMAT}"))
            }
            _ => serde_json::from_value(value).map_err(invalid),
        }
    }
}

/// The names have a fixed width, so that a shell glob lists them in order.
pub(super) fn folder_name(folder: u64) -> String {
    format!("{folder:05}")
}

pub(super) fn segment_name(segment: u64) -> String {
    format!("{:04}", segment % FOLDER_SEGMENTS)
}

/// A segment's path in a snapshot, without the leading slash.
pub(crate) fn segment_path(disk_index: u32, segment: u64) -> String {
    let folder = folder_name(segment / FOLDER_SEGMENTS);
    format!("{DISKS}/{disk_index}/{folder}/{}", segment_name(segment))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn segments_sort_by_name() {
        assert_eq!(segment_path(2, 1023), "disks/2/00000/1023");
        assert_eq!(segment_path(2, 1024), "disks/2/00001/0000");
    }

    #[test]
    fn a_manifest_of_another_format_is_refused() {
        let manifest = Manifest::parse(br#"{"format":1,"vm":"web","at_unix_ms":7,"files":[]}"#);
        assert_eq!(manifest.unwrap().label.at_unix_ms, 7);
        assert!(Manifest::parse(br#"{"format":3}"#).unwrap_err().contains("format 3"));
        let sparse = Manifest::parse(br#"{"format":2,"files":[],"gaps":{"sparse":{"1":{"7":3}}}}"#);
        assert_eq!(sparse.unwrap().gaps.sparse[&1][&7], 3);
        assert!(Manifest::parse(b"[]").is_err());
    }
}
