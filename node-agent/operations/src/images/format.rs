//! Tells from its content how a file must be unpacked or converted.

use std::io;
use std::os::unix::fs::FileExt;

use super::Staged;
use super::compression::Codec;

pub(super) const SECTOR: u64 = 512;
const HEAD: u64 = 2048;
const VHD_MAGIC: &[u8] = b"conectix";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Format {
    Compressed(Codec),
    Tar,
    Zip,
    Qcow2,
    Vmdk,
    /// A raw disk of this size, followed by a footer.
    FixedVhd(u64),
    /// A disk in a single file that this driver of `qemu-img` reads.
    Qemu(&'static str),
    /// What it is, and what to do instead.
    Refused(&'static str),
    /// Stored as it is.
    Plain,
}

pub(super) const OVA: &str = "it is an OVA, which holds a whole VM: use `clusterctl vm import`";
const VMA: &str = "it is a Proxmox backup, which holds a whole VM: use `clusterctl vm import`";
const OVERLAY: &str = "it holds only the changes to a parent disk: merge the two with the tool \
                       that made them";
const DELTA: &str = "it is one part of a VMware snapshot: import the small .vmdk file that \
                     describes it";

/// Offset, magic bytes, format. The first match counts.
const MAGICS: [(usize, &[u8], Format); 17] = [
    (0, b"QFI\xfb\0\0\0\x01", Format::Qemu("qcow")),
    (0, b"QFI\xfb", Format::Qcow2),
    (0, b"QED\0", Format::Qemu("qed")),
    (0, b"KDMV", Format::Vmdk),
    (0, b"COWD", Format::Refused(DELTA)),
    (0, b"\xbe\xba\xfe\xca\0\0\0\0", Format::Refused(DELTA)),
    (0, b"vhdxfile", Format::Qemu("vhdx")),
    (0, VHD_MAGIC, Format::Qemu("vpc")),
    (0x40, b"\x7f\x10\xda\xbe", Format::Qemu("vdi")),
    (0, b"WithoutFreeSpace", Format::Qemu("parallels")),
    (0, b"WithouFreSpacExt", Format::Qemu("parallels")),
    (0, b"VMA\0", Format::Refused(VMA)),
    (0, b"PK\x03\x04", Format::Zip),
    (257, b"ustar", Format::Tar),
    (0, b"7z\xbc\xaf\x27\x1c", Format::Refused("it is a 7-Zip archive: extract the disk first")),
    (0, b"Rar!\x1a\x07", Format::Refused("it is a RAR archive: extract the disk first")),
    (0, b"MSWIM\0\0\0", Format::Refused("it is a Windows imaging (WIM) archive, not a disk")),
];

impl Format {
    pub(super) fn of(staged: &Staged) -> io::Result<Self> {
        let size = staged.size()?;
        let tail = read(staged, size.saturating_sub(SECTOR), SECTOR)?;
        Ok(Self::judge(&read(staged, 0, HEAD)?, &tail, size))
    }

    fn judge(head: &[u8], tail: &[u8], size: u64) -> Self {
        let found = MAGICS.into_iter().find(|(offset, magic, _)| has(head, *offset, magic));
        let format = found.map(|(.., format)| format).or(Codec::of(head).map(Self::Compressed));
        match format {
            // Facts: the VHD specification ("Disk Type"), and QEMU's headers of qcow and QED.
            Some(Self::Qemu("vpc")) if big_endian(head, 60, 4) == 4 => Self::Refused(OVERLAY),
            Some(Self::Qemu("qcow")) if big_endian(head, 8, 8) != 0 => Self::Refused(OVERLAY),
            Some(Self::Qemu("qed")) if big_endian(head, 16, 1) & 1 != 0 => Self::Refused(OVERLAY),
            Some(format) => format,
            None if tail.starts_with(VHD_MAGIC) && big_endian(tail, 60, 4) == 2 => {
                match big_endian(tail, 48, 8) {
                    bytes if bytes <= size.saturating_sub(SECTOR) => Self::FixedVhd(bytes),
                    _ => Self::Refused("it is a VHD that is shorter than its footer says"),
                }
            }
            None if text(head).is_some_and(|text| text.contains("createtype")) => Self::Vmdk,
            None => Self::Plain,
        }
    }
}

/// Up to `length` bytes at `offset`.
pub(super) fn read(staged: &Staged, offset: u64, length: u64) -> io::Result<Vec<u8>> {
    let length = length.min(staged.size()?.saturating_sub(offset));
    let mut bytes = vec![0; usize::try_from(length).map_err(io::Error::other)?];
    staged.file().read_exact_at(&mut bytes, offset)?;
    Ok(bytes)
}

fn has(bytes: &[u8], offset: usize, magic: &[u8]) -> bool {
    bytes.get(offset..).is_some_and(|rest| rest.starts_with(magic))
}

/// Zero if the field lies beyond the end.
pub(super) fn big_endian(bytes: &[u8], offset: usize, length: usize) -> u64 {
    let field = bytes.get(offset..offset + length).unwrap_or_default();
    field.iter().fold(0, |number, byte| (number << 8) | u64::from(*byte))
}

pub(super) fn little_endian(bytes: &[u8], offset: usize, length: usize) -> u64 {
    let field = bytes.get(offset..offset + length).unwrap_or_default();
    field.iter().rfold(0, |number, byte| (number << 8) | u64::from(*byte))
}

/// The start of a text file, in lower case. VMware pads its descriptors with zeros.
fn text(head: &[u8]) -> Option<String> {
    let text = String::from_utf8_lossy(head);
    let text = text.trim_end_matches('\0').trim_start_matches('\u{feff}').trim_start();
    let is_text = text.starts_with(|c: char| c.is_ascii())
        && text.chars().all(|c| !c.is_control() || c.is_whitespace());
    is_text.then(|| text.to_lowercase())
}

/// What a file is, if it is what a failed download or a wrong choice of file leaves.
pub(super) fn mistake(staged: &Staged) -> io::Result<Option<&'static str>> {
    let size = staged.size()?;
    if size == 0 {
        return Ok(Some("it is empty: download or copy it again"));
    }
    let Some(text) = text(&read(staged, 0, HEAD)?) else { return Ok(None) };
    let is_markup = text.starts_with('<');
    Ok(if is_markup && (text.contains("<html") || text.starts_with("<!doctype html")) {
        Some("it is a web page (HTML), not an image: check the download link")
    } else if is_markup && (text.contains("envelope") || text.contains("<domain")) {
        Some("it describes a whole VM: use `clusterctl vm import`")
    } else if text.starts_with("version https://git-lfs") {
        Some("it is a Git LFS pointer, not an image: run `git lfs pull`")
    } else {
        None
    })
}

/// Why the kind of a file of unknown content cannot be told.
pub(super) fn unknown(staged: &Staged) -> io::Result<&'static str> {
    Ok(if text(&read(staged, 0, HEAD)?).is_some() && !staged.size()?.is_multiple_of(SECTOR) {
        "it is a text file, not an image: check the download, or specify its --kind"
    } else {
        "its kind cannot be detected: specify it with --kind kernel, initrd, firmware, disk, \
         qcow2 or iso"
    })
}

/// A CD or DVD image.
#[derive(Debug, Clone, Copy)]
pub(super) struct Iso {
    /// What its ISO 9660 volume says; zero if it has only UDF.
    pub(super) size_bytes: u64,
    /// It has a boot sector too, so it also works as a disk.
    pub(super) is_hybrid: bool,
}

impl Iso {
    /// Facts: ECMA-119, "Primary Volume Descriptor"; ECMA-167, "Volume recognition sequence".
    pub(super) fn of(staged: &Staged) -> io::Result<Option<Self>> {
        let volume = read(staged, 0x8000, 2048)?;
        let size_bytes = if has(&volume, 0, b"\x01CD001") {
            little_endian(&volume, 80, 4) * little_endian(&volume, 128, 2)
        } else if has(&volume, 1, b"CD001") || has(&volume, 1, b"BEA01") {
            0
        } else {
            return Ok(None);
        };
        Ok(Some(Self { size_bytes, is_hybrid: read(staged, 510, 2)? == b"\x55\xaa" }))
    }
}
