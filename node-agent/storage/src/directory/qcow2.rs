//! Disks on their way in, from one format to the other. A qcow2 image, whatever made it and whatever it has, is read by
//! `imago`; what VMs run with is written by [`vmm_core`].

use std::fs::File;
use std::io::{self, ErrorKind};
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::path::Path;

use imago::qcow2::Qcow2;
use imago::{DenyImplicitOpenGate, FormatAccess, FormatDriverBuilder, Mapping};
use proto_types::DiskFormat;
use vmm_core::memory::PAGE_SIZE;
use vmm_core::virtio::{Image, Qcow2Header};

use super::snapshot::{Copied, free_bytes, length};

/// Bytes that are copied at once.
const PIECE: usize = 1 << 20;
/// The smallest run of zeros that is left unwritten.
const HOLE: usize = 4096;
static ZEROS: [u8; HOLE] = [0; HOLE];
/// Bytes of the header that are looked at here, and where it says which features the image has.
const HEADER: usize = 80;
const FEATURES: usize = 72;
/// Where it has the offset of its backing file's name, and behind that the name's length.
const BACKING_NAME: usize = 8;
/// Why one was named in vain.
pub(super) const NO_BACKING: &str = "it has no backing file: leave `--backing` out";
/// A feature: refcounts may not hold.
const DIRTY: u64 = 1;
/// Entries of the first table: QEMU takes no more either.
const FIRST_TABLE_MAX: u64 = 4 << 20;
/// Bits of such an entry that are an offset in the file.
const OFFSET: u64 = 0x00ff_ffff_ffff_fe00;
/// Largest disk, bytes: an image of some kilobytes may claim any size.
const SIZE_MAX: u64 = 64 << 40;

/// Makes an empty file a disk of zeros.
///
/// # Errors
/// If it is too large for its format, or for the file system.
pub(super) fn make_empty(file: &File, size: u64, format: DiskFormat) -> io::Result<()> {
    match format {
        DiskFormat::Raw => file.set_len(size)?,
        DiskFormat::Qcow2 => {
            Qcow2Header::create(file, size)?;
        }
    }
    Ok(())
}

/// The same, to be written.
fn empty(file: &File, size: u64, format: DiskFormat) -> io::Result<Image> {
    make_empty(file, size, format)?;
    opened(file, format)
}

fn opened(file: &File, format: DiskFormat) -> io::Result<Image> {
    let image = Image::from_file(file.try_clone()?, Path::new("new disk"), false);
    let image = image.and_then(|image| image.with_format(format)).map_err(io::Error::other)?;
    if format == DiskFormat::Qcow2 {
        // Its tables are read then.
        image.lock().map_err(io::Error::other)?;
    }
    Ok(image)
}

/// Writes a raw disk to `disk`, an empty file, in another format; what is zero takes no space. Gives its size in bytes.
///
/// # Errors
/// If it is too large for the format, or the system's.
pub(super) fn pack(raw: &File, disk: &File, format: DiskFormat) -> io::Result<u64> {
    pack_data(raw, disk, format, &mut Ok::<u64, io::Error>)
}

/// As [`pack`]. `next_data` gets each offset before it is read, and may skip a hole from there.
pub(super) fn pack_data(
    raw: &File,
    disk: &File,
    format: DiskFormat,
    next_data: &mut dyn FnMut(u64) -> io::Result<u64>,
) -> io::Result<u64> {
    let size = raw.metadata()?.len();
    let disk = empty(disk, size, format)?;
    let read = |piece: &mut [u8], offset| raw.read_exact_at(piece, offset);
    let (mut offset, mut piece) = (next_data(0)?, vec![0; PIECE]);
    while offset < size {
        let end = size.min((offset + 1).next_multiple_of(PIECE as u64));
        copy(read, &disk, offset..end, &mut piece)?;
        offset = next_data(end)?;
    }
    Ok(size)
}

/// Writes the disk that `packed` holds to `disk`, an empty file, in a format; what was never written takes no space.
/// Gives its size in bytes. No other file is opened, whatever the image names: `backing` stands for its backing file.
///
/// # Errors
/// If it is damaged, needs another file or has no use for `backing`, or the file system refuses.
pub(super) fn unpack(
    packed: File,
    backing: Option<&Image>,
    disk: &File,
    format: DiskFormat,
) -> io::Result<u64> {
    unpack_reporting(packed, backing, disk, format, &mut |_| Ok(()))
}

/// As [`unpack`]. `copied` gets the offset that is reached, and may stop the conversion.
pub(super) fn unpack_reporting(
    packed: File,
    backing: Option<&Image>,
    disk: &File,
    format: DiskFormat,
    copied: Copied<'_>,
) -> io::Result<u64> {
    let packed_bytes = length(&packed)?;
    let cluster_bytes = check_whole(&packed, packed_bytes, backing.is_some())?;
    // A volume has its size already, and `copied` checks the space of its pool.
    let volume_bytes = length(disk)?;
    let room = if volume_bytes > 0 { u64::MAX } else { free_bytes(disk)? / 10 * 9 };
    let packed = imago::file::File::try_from(packed)?;
    let image = Qcow2::<imago::file::File>::builder(packed).open(DenyImplicitOpenGate::default())?;
    let image = FormatAccess::new(image);
    let size = image.size();
    if size > SIZE_MAX || volume_bytes > 0 && size > volume_bytes {
        return Err(invalid(format!("it claims to hold {size} bytes")));
    }
    let disk = if volume_bytes > 0 { opened(disk, format)? } else { empty(disk, size, format)? };
    let mut piece = vec![0; PIECE];
    // A block device knows none.
    let holes = backing.and_then(|backing| backing.holes().ok()).unwrap_or_default();
    let (mut offset, mut written) = (0, 0);
    while offset < size {
        copied(offset)?;
        let (mapping, length) = image.get_mapping(offset, size - offset)?;
        let end = match length {
            0 => return Err(invalid(format!("nothing is known of byte {offset}"))),
            length => offset.saturating_add(length).min(size),
        };
        match mapping {
            // What is made zero hides the backing file; what was never written shows it, as far as that goes.
            Mapping::Zero { explicit, .. } => {
                if let Some(backing) = backing.filter(|_| !explicit) {
                    let end = end.min(backing.sectors() * 512);
                    let pieces =
                        (offset..end).step_by(PIECE).map(|from| from..end.min(from + PIECE as u64));
                    for range in pieces.filter(|range| !lies_in(&holes, range)) {
                        let read = |piece: &mut [u8], offset| backing.read_at(offset, piece);
                        written += copy(read, &disk, range, &mut piece)?;
                        check_room(written, room)?;
                    }
                }
            }
            // The last cluster need not be whole, but it is there.
            Mapping::Raw { offset, .. }
                if (offset.saturating_add(length - 1) & !(cluster_bytes - 1)) >= packed_bytes =>
            {
                return Err(cut_off());
            }
            _ => {
                // Many parts of the disk may be one and the same in the image.
                written += end - offset;
                check_room(written, room)?;
                let read = |piece: &mut [u8], offset| image.read(&mut *piece, offset);
                copy(read, &disk, offset..end, &mut piece)?;
            }
        }
        offset = end;
    }
    Ok(size)
}

/// Whether a range of bytes lies in [`Image::holes`].
fn lies_in(holes: &[u64], range: &Range<u64>) -> bool {
    let word = |page: u64| holes.get(usize::try_from(page / 64).ok()?);
    let is_hole = |page: u64| word(page).is_some_and(|word| word >> (page % 64) & 1 == 1);
    (range.start / PAGE_SIZE..range.end.div_ceil(PAGE_SIZE)).all(is_hole)
}

fn check_room(written: u64, room: u64) -> io::Result<()> {
    if written > room {
        return Err(invalid(format!("it holds more than there is room for ({} MiB)", room >> 20)));
    }
    Ok(())
}

/// Looks for what reads as zeros where the file was cut off: its tables. Gives the bytes of a cluster.
///
/// Facts: QEMU's docs/interop/qcow2.txt, "Header" and "Cluster mapping".
pub(super) fn check_whole(packed: &File, packed_bytes: u64, has_backing: bool) -> io::Result<u64> {
    let mut header = [0; HEADER];
    packed.read_exact_at(&mut header, 0)?;
    let number = |at: usize, bytes: usize| {
        header[at..at + bytes].iter().fold(0_u64, |number, byte| number << 8 | u64::from(*byte))
    };
    match (number(BACKING_NAME, 8) != 0, has_backing) {
        (false, false) => {}
        // imago hears of no name, not even to read it.
        (true, true) => packed.write_all_at(&[0; 12], BACKING_NAME as u64)?,
        (true, false) => {
            let reason = "a part of the disk is in another image, its backing file: import that first, then name it with \
                          `--backing POOL/NAME`";
            return Err(invalid(reason.to_owned()));
        }
        (false, true) => return Err(invalid(NO_BACKING.to_owned())),
    }
    if number(32, 4) != 0 {
        return Err(invalid("it is encrypted".to_owned()));
    }
    let features = number(FEATURES, 8);
    if number(4, 4) > 2 && features & DIRTY != 0 {
        // Nobody asks for them here, but imago refuses such an image.
        packed.write_all_at(&(features & !DIRTY).to_be_bytes(), FEATURES as u64)?;
    }
    let (cluster_bits, entries, table) = (number(20, 4), number(36, 4), number(40, 8));
    if !(9..=21).contains(&cluster_bits) || entries > FIRST_TABLE_MAX {
        return Err(damaged());
    }
    let cluster_bytes: u64 = 1 << cluster_bits;
    check_extensions(packed, number(4, 4), cluster_bytes)?;
    // An entry stands for a cluster full of others, which stand for a cluster each. What lies beyond them all would be
    // looked for in small pieces: for hours, where the header claims much.
    if number(24, 8) > entries * (cluster_bytes / 8) * cluster_bytes {
        return Err(damaged());
    }
    let mut first = vec![0; usize::try_from(entries * 8).unwrap_or(0)];
    packed.read_exact_at(&mut first, table).map_err(|_| cut_off())?;
    let (mut tables, mut last) = (0_u64, 0_u64);
    for entry in first.as_chunks().0 {
        let offset = u64::from_be_bytes(*entry) & OFFSET;
        tables += u64::from(offset > 0);
        last = last.max(offset);
    }
    if tables > 0 && last + cluster_bytes > packed_bytes {
        return Err(cut_off());
    }
    // Each has a cluster of its own. One that stood for all of a large disk would be looked through as often as that has
    // parts.
    if tables * cluster_bytes > packed_bytes {
        return Err(damaged());
    }
    Ok(cluster_bytes)
}

/// Looks through the header's extensions for a table of feature names that ends within an entry: imago panics at it.
///
/// Facts: QEMU's docs/interop/qcow2.txt, "Header extensions" and "Feature name table".
fn check_extensions(packed: &File, version: u64, cluster_bytes: u64) -> io::Result<()> {
    const FEATURE_NAMES: u64 = 0x6803_f857;
    const NAME_BYTES: u64 = 48;
    let number = |at: u64| {
        let mut bytes = [0; 4];
        packed.read_exact_at(&mut bytes, at).map_err(|_| cut_off())?;
        io::Result::Ok(u64::from(u32::from_be_bytes(bytes)))
    };
    // Where the header ends.
    let mut at = if version > 2 { number(100)? } else { 72 };
    if at % 8 != 0 || version > 2 && at < 104 {
        return Err(damaged());
    }
    while at < cluster_bytes {
        match (number(at)?, number(at + 4)?) {
            (0, _) => return Ok(()),
            (FEATURE_NAMES, bytes) if bytes % NAME_BYTES != 0 => break,
            (_, bytes) => at += 8 + bytes.next_multiple_of(8),
        }
    }
    Err(damaged())
}

fn damaged() -> io::Error {
    invalid("its header is damaged".to_owned())
}

fn cut_off() -> io::Error {
    invalid("it is truncated: download or copy it again".to_owned())
}

/// Gives the bytes that were written: pieces of zeros are not.
fn copy(
    read: impl Fn(&mut [u8], u64) -> io::Result<()>,
    disk: &Image,
    range: Range<u64>,
    piece: &mut [u8],
) -> io::Result<u64> {
    let (mut offset, mut written) = (range.start, 0);
    while offset < range.end {
        let length = usize::try_from(range.end - offset).unwrap_or(PIECE).min(PIECE);
        let piece = &mut piece[..length];
        read(piece, offset)?;
        let used: Vec<bool> =
            piece.chunks(HOLE).map(|block| block != &ZEROS[..block.len()]).collect();
        let mut start = 0;
        for run in used.chunk_by(|one, next| one == next) {
            let end = length.min(start + run.len() * HOLE);
            if run[0] {
                disk.write_at(offset + start as u64, &piece[start..end])?;
                written += (end - start) as u64;
            }
            start = end;
        }
        offset += length as u64;
    }
    Ok(written)
}

fn invalid(reason: String) -> io::Error {
    io::Error::new(ErrorKind::InvalidData, reason)
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::MetadataExt;

    use imago::FormatCreateBuilder;

    use super::*;

    const SIZE: u64 = 64 << 20;

    fn image(name_of_backing: Option<&str>) -> File {
        let file = tempfile::tempfile().unwrap();
        let storage = imago::file::File::try_from(file.try_clone().unwrap()).unwrap();
        let mut builder = Qcow2::<imago::file::File>::create_builder(storage).size(SIZE);
        if let Some(name) = name_of_backing {
            builder = builder.backing(name.to_owned(), "raw".to_owned());
        }
        builder.create().unwrap();
        file
    }

    fn filled() -> File {
        let file = image(None);
        let storage = imago::file::File::try_from(file.try_clone().unwrap()).unwrap();
        let image = Qcow2::<imago::file::File>::builder(storage).write(true);
        let image = FormatAccess::new(image.open(DenyImplicitOpenGate::default()).unwrap());
        for (offset, byte) in [(0, 1), (3 << 20, 2), (SIZE - 512, 3)] {
            image.write(&[byte; 512][..], offset).unwrap();
        }
        file
    }

    #[test]
    fn the_disk_is_whole_and_stays_sparse() {
        let disk = tempfile::tempfile().unwrap();
        assert_eq!(unpack(filled(), None, &disk, DiskFormat::Raw).unwrap(), SIZE);
        let found = disk.metadata().unwrap();
        assert_eq!(found.len(), SIZE);
        assert!(found.blocks() * 512 < 8 << 20, "{} blocks", found.blocks());
        for (offset, byte) in [(0, 1), (512, 0), (3 << 20, 2), (SIZE - 1024, 0), (SIZE - 512, 3)] {
            let mut sector = [0xff; 512];
            disk.read_exact_at(&mut sector, offset).unwrap();
            assert_eq!(sector, [byte; 512], "at {offset}");
        }
    }

    #[test]
    fn a_disk_is_the_same_in_each_format() {
        let [raw, packed, again] = [(); 3].map(|()| tempfile::tempfile().unwrap());
        assert_eq!(unpack(filled(), None, &raw, DiskFormat::Raw).unwrap(), SIZE);
        assert_eq!(pack(&raw, &packed, DiskFormat::Qcow2).unwrap(), SIZE);
        assert_eq!(Qcow2Header::read(&packed).unwrap().disk_bytes(), SIZE);
        assert!(packed.metadata().unwrap().blocks() * 512 < 8 << 20);
        assert_eq!(
            unpack(packed.try_clone().unwrap(), None, &again, DiskFormat::Qcow2).unwrap(),
            SIZE
        );
        let content = |file: &File, format| {
            let image = Image::from_file(file.try_clone().unwrap(), Path::new("disk"), false);
            let image = image.unwrap().with_format(format).unwrap();
            image.lock().unwrap();
            let mut bytes = vec![0xff; usize::try_from(SIZE).unwrap()];
            image.read_pages(0, &mut bytes).unwrap();
            bytes
        };
        let wanted = content(&raw, DiskFormat::Raw);
        assert!(content(&packed, DiskFormat::Qcow2) == wanted);
        assert!(content(&again, DiskFormat::Qcow2) == wanted);
        // One that another program has made is a disk as it is.
        assert!(content(&filled(), DiskFormat::Qcow2) == wanted);
    }

    /// An image from outside could else name any file of the node's and have its content shown.
    #[test]
    fn no_other_file_is_read() {
        let disk = tempfile::tempfile().unwrap();
        let refused = unpack(image(Some("/etc/passwd")), None, &disk, DiskFormat::Raw)
            .unwrap_err()
            .to_string();
        assert!(refused.contains("its backing file"), "{refused}");
        assert_eq!(disk.metadata().unwrap().len(), 0);
    }

    #[test]
    fn the_backing_disk_shows_where_nothing_was_written_or_made_zero() {
        const CLUSTER: u64 = 64 << 10;
        let base = tempfile::tempfile().unwrap();
        // It ends within a cluster.
        base.write_all_at(&vec![1; (4 << 16) + 512], 0).unwrap();
        let base = Image::from_file(base, Path::new("base"), true).unwrap();
        let overlay = image(Some("/etc/passwd"));
        let storage = imago::file::File::try_from(overlay.try_clone().unwrap()).unwrap();
        let writer = Qcow2::<imago::file::File>::builder(storage).write(true).backing(None);
        let writer = FormatAccess::new(writer.open(DenyImplicitOpenGate::default()).unwrap());
        writer.write(&vec![2; 1 << 16][..], CLUSTER).unwrap();
        writer.write_zeroes(2 * CLUSTER, CLUSTER).unwrap();
        drop(writer);
        let disk = tempfile::tempfile().unwrap();
        assert_eq!(unpack(overlay, Some(&base), &disk, DiskFormat::Raw).unwrap(), SIZE);
        let found =
            [0, CLUSTER, 2 * CLUSTER, 3 * CLUSTER, 4 * CLUSTER, 4 * CLUSTER + 512].map(|at| {
                let mut byte = [0xff];
                disk.read_exact_at(&mut byte, at).unwrap();
                byte[0]
            });
        assert_eq!(found, [1, 2, 0, 1, 1, 0]);
    }

    #[test]
    fn a_damaged_one_is_refused() {
        let whole = filled();
        let length = whole.metadata().unwrap().len();
        let mut bytes = vec![0; usize::try_from(length).unwrap()];
        whole.read_exact_at(&mut bytes, 0).unwrap();
        for at in 0..2048 {
            // Each byte of the header and what follows it, to its opposite: an error or a disk.
            let damaged = tempfile::tempfile().unwrap();
            let mut copy = bytes.clone();
            copy[at] = !copy[at];
            damaged.write_all_at(&copy, 0).unwrap();
            let _ = unpack(damaged, None, &tempfile::tempfile().unwrap(), DiskFormat::Raw);
        }
        let refused = |bytes: &[u8]| {
            let file = tempfile::tempfile().unwrap();
            file.write_all_at(bytes, 0).unwrap();
            unpack(file, None, &tempfile::tempfile().unwrap(), DiskFormat::Raw)
                .unwrap_err()
                .to_string()
        };
        refused(&bytes[..60]);
        assert!(refused(&bytes[..bytes.len() - (64 << 10)]).contains("truncated"));
        let mut encrypted = bytes.clone();
        encrypted[35] = 1;
        assert!(refused(&encrypted).contains("encrypted"));
        // A table of feature names with one byte.
        let end = usize::from(bytes[103]);
        let mut names = bytes.clone();
        names[end..end + 9].copy_from_slice(b"\x68\x03\xf8\x57\0\0\0\x01\0");
        assert!(refused(&names).contains("header is damaged"));
        // One table that stands for each part of the disk.
        let first = usize::try_from(u64::from_be_bytes(bytes[40..48].try_into().unwrap())).unwrap();
        let mut repeated = bytes.clone();
        for entry in (8..64 << 10).step_by(8) {
            repeated.copy_within(first..first + 8, first + entry);
        }
        assert!(refused(&repeated).contains("damaged"));
        // A disk of 5 TiB, of which the tables know four.
        bytes[24..32].copy_from_slice(&(5_u64 << 40).to_be_bytes());
        assert!(refused(&bytes).contains("damaged"));
    }
}
