//! A disk of a VM.

use serde::{Deserialize, Serialize};

use super::is_default;
use crate::documents::container::{PREVIOUS_ROOT, is_mount_path};
use crate::documents::pc::DiskBus;
use crate::schema::{Described, Shape, table};
use crate::{ByteSize, parse_image};

table! {
    /// A disk, backed by an image file in a storage pool.
    pub struct DiskSpec {
        /// Disk image. If it does not exist and `size` is set, it is created as a sparse file.
        image: String, required,
            where "pool/name, with a-z, A-Z, 0-9, ., _ and - in the name" => |image| {
                parse_image(image).is_ok()
            };
        /// Size of the image to create if it does not exist, for example "20GiB".
        #[serde(default, skip_serializing_if = "Option::is_none")]
        size: Option<ByteSize>, otherwise "the size of the image, which must exist",
            where "a multiple of 512 bytes, greater than 0" => |size| {
                size.is_none_or(|size| size.0 > 0 && size.0.is_multiple_of(512))
            };
        /// Image format. `raw`: a byte-for-byte image of the disk. `qcow2`: stores only the 1 MiB
        /// clusters that have been written, so the file stays small wherever it is copied. A qcow2
        /// disk is limited to 4 TiB.
        #[serde(default, skip_serializing_if = "is_default")]
        format: DiskFormat, default "\"raw\"";
        /// Controller of the disk: `virtio` (virtio-blk), `scsi` (virtio-scsi) or `sata` (AHCI).
        /// The last two need a Q35 machine.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        bus: Option<DiskBus>, otherwise "`sata` if `os` is `windows`, `bsd` or `other`, else `virtio`";
        /// Attach the disk read-only. Several VMs can share a read-only image.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        readonly: bool, default "false";
        /// Write cache mode. `writeback`: a write completes once it is in the node's memory, and is
        /// durable only after the guest flushes it, as file systems and databases do.
        /// `writethrough`: a write completes only once it is on storage; use this for guests that
        /// do not flush. Disks of HA VMs always use `writethrough`.
        #[serde(default, skip_serializing_if = "is_default")]
        cache: DiskCache, default "\"writeback\"";
        /// I/O limit in requests per second, reads and writes combined. Requests over the limit are
        /// delayed. Bursts of up to a tenth of the limit are allowed.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        iops: Option<u32>, otherwise "no limit",
            where "at least 10" => |iops| iops.is_none_or(|iops| iops >= 10);
        /// Throughput limit in bytes per second, reads and writes combined, for example "100MiB".
        #[serde(default, skip_serializing_if = "Option::is_none")]
        bandwidth: Option<ByteSize>, otherwise "no limit",
            where "at least 1MiB" => |bandwidth| bandwidth.is_none_or(|it| it.0 >= 1 << 20);
        /// Whether backups include the disk's data.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        backup: Option<bool>, otherwise "true";
        /// Where a container mounts the disk's ext4 file system. An empty disk is formatted first.
        /// `/` is the root file system. `previous` is the root file system before the last
        /// `container update`, and is not mounted.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        mount: Option<String>, otherwise "not mounted", where "an absolute path, or previous" => |path| {
            path.as_deref().is_none_or(|path| path == PREVIOUS_ROOT || is_mount_path(path))
        };
        /// The template or the OCI image that a container's root file system was made from. An
        /// image is written as `NAME:TAG@DIGEST`.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        origin: Option<String>, otherwise "unknown", where "at most 1 KiB, in one line" => |origin| {
            origin.as_ref().is_none_or(|it| it.len() <= 1 << 10 && !it.chars().any(char::is_control))
        };
        /// Name of the disk in the Proxmox-compatible API. It does not affect the VM.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        slot: Option<String>, otherwise "the first free one of virtio0, virtio1 and so on",
            where "at most 16 bytes" => |slot| slot.as_ref().is_none_or(|slot| slot.len() <= 16);
    }
}

/// How a disk lies in its file.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum DiskFormat {
    /// As it is.
    #[default]
    Raw,
    /// QEMU's format, by whose tables each part of the disk has its place.
    Qcow2,
}

impl Described for DiskFormat {
    const SHAPE: Shape = Shape::Words(&["raw", "qcow2"]);
}

/// When a write to a disk is done.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum DiskCache {
    /// It may wait in its node's memory until the guest asks for all to be on the storage.
    #[default]
    Writeback,
    /// It is on the storage.
    Writethrough,
}

impl Described for DiskCache {
    const SHAPE: Shape = Shape::Words(&["writeback", "writethrough"]);
}
