//! The header of a qcow2 image: that of a new one, and what is refused of others ("Header" of the format's description).

use std::fs::File;
use std::io::{self, ErrorKind};
use std::os::unix::fs::FileExt;

use crate::virtio::block::SECTOR;

const MAGIC: &[u8; 4] = b"QFI\xfb";
const VERSION: u32 = 3;
/// Bytes of the header, without extensions.
const BYTES: usize = 104;

/// Where its bits for features are that a program must know.
pub(super) const FEATURES: u64 = 72;
/// Refcounts may not hold; something is damaged; data is in a file of its own.
pub(super) const DIRTY: u64 = 1;
const CORRUPT: u64 = 1 << 1;
const DATA_FILE: u64 = 1 << 2;
/// In an entry of a table: what it leads to is not shared with a snapshot.
pub(super) const COPIED: u64 = 1 << 63;

/// Clusters of new images, as a power of two: 1 MiB. A second table speaks of 128 GiB then, and to read all of them, as the
/// target of a migration does while the guest waits, takes 8 bytes for each MiB. Space is given back in smaller pieces all
/// the same.
const NEW_CLUSTER_BITS: u32 = 20;
/// Clusters of a disk: the place of each takes 4 bytes of memory.
const CLUSTERS_MAX: u64 = 1 << 22;
/// As QEMU has them: entries of a first table, bytes of a table of refcounts.
const FIRST_ENTRIES_MAX: u64 = 4 << 20;
const REFCOUNTS_MAX: u64 = 8 << 20;

/// What the header of a qcow2 image says of its disk and its tables.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Qcow2Header {
    cluster_bits: u32,
    disk_bytes: u64,
    /// Offsets and lengths of tables, bytes.
    pub(super) first_table: u64,
    pub(super) first_table_bytes: u64,
    pub(super) refcounts: u64,
    pub(super) refcounts_bytes: u64,
    /// Bits of a refcount, as a power of two.
    refcount_order: u32,
}

impl Qcow2Header {
    /// Makes an empty file the image of a disk of zeros.
    ///
    /// # Errors
    /// If the disk is too large; the system's.
    pub fn create(file: &File, disk_bytes: u64) -> io::Result<Self> {
        Self::create_with(file, disk_bytes, NEW_CLUSTER_BITS)
    }

    /// Three clusters: this header, refcounts that are not kept, and the first table.
    pub(super) fn create_with(file: &File, disk_bytes: u64, bits: u32) -> io::Result<Self> {
        let size = 1_u64 << bits;
        let clusters = disk_bytes.div_ceil(size);
        if clusters > CLUSTERS_MAX {
            let most = (CLUSTERS_MAX << bits) >> 40;
            return Err(refused(format!(
                "a qcow2 disk can have at most {most} TiB: use a raw disk"
            )));
        }
        let entries = u32::try_from(clusters.div_ceil(size / 8)).map_err(io::Error::other)?;
        let mut bytes = [0; BYTES];
        let mut put = |at: usize, part: &[u8]| bytes[at..at + part.len()].copy_from_slice(part);
        put(0, MAGIC);
        put(4, &VERSION.to_be_bytes());
        put(20, &bits.to_be_bytes());
        put(24, &disk_bytes.to_be_bytes());
        put(36, &entries.to_be_bytes());
        put(40, &(2 * size).to_be_bytes());
        put(48, &size.to_be_bytes());
        put(56, &1_u32.to_be_bytes()); // clusters of refcounts
        put(72, &DIRTY.to_be_bytes());
        put(96, &4_u32.to_be_bytes()); // refcounts of 16 bits
        put(100, &104_u32.to_be_bytes()); // the header's length
        file.set_len(3 * size)?;
        file.write_all_at(&bytes, 0)?;
        Self::read(file)
    }

    /// Grows the disk of an image that nobody else has open, durably. Never shrinks it. If this is
    /// interrupted, the disk has its old size or its new one.
    ///
    /// # Errors
    /// If the first table has no room for that size; those of [`Self::read`].
    pub fn grow(file: &File, disk_bytes: u64) -> io::Result<()> {
        let old = Self::read(file)?;
        if old.disk_bytes >= disk_bytes {
            return Ok(());
        }
        let (new, size) = (Self { disk_bytes, ..old }, old.cluster_bytes());
        let needed_bytes = new.clusters().div_ceil(new.table_entries()) * 8;
        let table_bytes = needed_bytes.max(old.first_table_bytes);
        // The rest of the table's last cluster is the table's.
        if new.clusters() > CLUSTERS_MAX
            || table_bytes > old.first_table_bytes.next_multiple_of(size)
        {
            return Err(refused(
                "this qcow2 image cannot hold a disk of that size: use a raw disk",
            ));
        }
        // QEMU ends the file within its last cluster, of which more may be needed now.
        file.set_len(file.metadata()?.len().next_multiple_of(size))?;
        let added =
            usize::try_from(table_bytes - old.first_table_bytes).map_err(io::Error::other)?;
        file.write_all_at(&vec![0; added], old.first_table.saturating_add(old.first_table_bytes))?;
        file.sync_all()?;
        let entries = u32::try_from(table_bytes / 8).map_err(io::Error::other)?;
        // The size, no encryption, and the first table's entries.
        let mut fields = [0; 16];
        fields[..8].copy_from_slice(&disk_bytes.to_be_bytes());
        fields[12..].copy_from_slice(&entries.to_be_bytes());
        file.write_all_at(&fields, 24)?;
        file.sync_all()
    }

    /// Reads the header of an image.
    ///
    /// # Errors
    /// If it is none, or one that is not used as a disk here: the error says why, and what to do. The system's.
    pub fn read(file: &File) -> io::Result<Self> {
        if !file.metadata()?.is_file() {
            return Err(refused("it is not a regular file: use a raw disk"));
        }
        let mut bytes = [0; BYTES];
        match file.read_exact_at(&mut bytes, 0) {
            Err(error) if error.kind() == ErrorKind::UnexpectedEof => return Err(no_image()),
            read => read?,
        }
        let four = |at: usize| {
            u32::from_be_bytes([bytes[at], bytes[at + 1], bytes[at + 2], bytes[at + 3]])
        };
        let eight = |at: usize| u64::from(four(at)) << 32 | u64::from(four(at + 4));
        if !bytes.starts_with(MAGIC) {
            return Err(no_image());
        }
        if eight(8) != 0 {
            return Err(refused(
                "part of the disk is in its backing file: merge the two with `clusterctl image \
                 import FILE --kind qcow2 --backing POOL/NAME`",
            ));
        }
        // Before version 3 there were no features.
        let features = if four(4) == VERSION { eight(72) } else { 0 };
        if features & DATA_FILE != 0 {
            return Err(refused(
                "it has an external data file: merge the two with `qemu-img convert -O qcow2`",
            ));
        }
        if features & CORRUPT != 0 {
            return Err(refused("it is marked as damaged: see `qemu-img check`"));
        }
        let (is_encrypted, has_snapshots, has_bitmaps) =
            (four(32) != 0, four(60) != 0, eight(88) != 0);
        let is_plain = !is_encrypted && !has_snapshots && !has_bitmaps;
        if four(4) != VERSION || features & !DIRTY != 0 || !is_plain {
            return Err(foreign());
        }
        let header = Self {
            cluster_bits: four(20),
            disk_bytes: eight(24),
            first_table: eight(40),
            first_table_bytes: u64::from(four(36)) * 8,
            refcounts: eight(48),
            refcounts_bytes: u64::from(four(56)).checked_shl(four(20)).unwrap_or(u64::MAX),
            refcount_order: four(96),
        };
        if !(16..=21).contains(&header.cluster_bits) || header.clusters() > CLUSTERS_MAX {
            return Err(foreign());
        }
        let needed_bytes = header.clusters().div_ceil(header.table_entries()) * 8;
        if header.disk_bytes < SECTOR
            || !(needed_bytes..=FIRST_ENTRIES_MAX * 8).contains(&header.first_table_bytes)
            || header.refcounts_bytes > REFCOUNTS_MAX
            || header.refcount_order > 6
        {
            return Err(damaged("its header"));
        }
        Ok(header)
    }

    /// Bytes of the disk.
    #[must_use]
    pub fn disk_bytes(&self) -> u64 {
        self.disk_bytes
    }

    /// Bytes of a cluster.
    #[must_use]
    pub fn cluster_bytes(&self) -> u64 {
        1 << self.cluster_bits
    }

    /// Clusters of the disk; the last one may be cut.
    pub(super) fn clusters(&self) -> u64 {
        self.disk_bytes.div_ceil(self.cluster_bytes())
    }

    /// Entries of a second table.
    pub(super) fn table_entries(&self) -> u64 {
        self.cluster_bytes() / 8
    }

    /// Clusters of the file that a block of refcounts speaks of.
    pub(super) fn block_clusters(&self) -> u64 {
        (self.cluster_bytes() * 8) >> self.refcount_order
    }
}

fn refused(reason: impl Into<String>) -> io::Error {
    io::Error::new(ErrorKind::InvalidData, reason.into())
}

fn no_image() -> io::Error {
    refused("the file contains no qcow2 image")
}

/// QEMU can read it, and this program only where it is imported.
pub(super) fn foreign() -> io::Error {
    refused(
        "it uses unsupported features, such as compression or internal snapshots: convert it with \
         `clusterctl image import FILE --kind qcow2`",
    )
}

pub(super) fn damaged(what: &str) -> io::Error {
    refused(format!(
        "{what} is damaged: see `qemu-img check`, or restore the disk from a snapshot or a backup"
    ))
}

/// It ends before what it has.
pub(super) fn cut_off() -> io::Error {
    refused("the file is cut off: restore the disk from a snapshot or a backup")
}
