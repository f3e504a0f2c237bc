//! DRBD's external metadata of one copy: a sparse file with a superblock, the activity log and a
//! bitmap of the blocks that the other copy lacks.

use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::path::Path;

use nix::errno::Errno;
use nix::unistd::{Whence, lseek};
use serde::{Deserialize, Serialize};

use super::{Result, random};
use crate::StorageError;
use crate::block::Program;

/// The largest volume. The file has room for its bitmap from the start, so it never grows.
pub(super) const MAX_SIZE_BYTES: u64 = 16 << 40;
const FILE_BYTES: u64 = 513 << 20;
/// Big-endian fields of the superblock: the size in sectors, the generations and the flags.
const SIZE_OFFSET: u64 = 0;
const GENERATIONS_OFFSET: u64 = 8;
const FLAGS_OFFSET: u64 = 56;
const FLAG_CONSISTENT: u32 = 1;
/// The next attach marks every block.
const FLAG_FULL_SYNC: u32 = 8;
/// A consistent copy is then attached as `UpToDate`. A frozen primary resumes with no other.
const FLAG_PEER_OUTDATED: u32 = 32;
const BITMAP_OFFSET: u64 = 36 << 10;
/// One byte of the bitmap covers eight blocks of 4 KiB.
const BYTES_PER_BITMAP_BYTE: u64 = 32 << 10;
const CHUNK: usize = 1 << 20;

/// The data generation in which a new volume is all zeros. Both copies can start from it, so the
/// first resync copies only what was written. Volumes are told apart when they connect.
const BLANK: u64 = 0x486F_6C64_6661_7374;

/// The history with which a copy begins.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum Origin {
    /// The first copy of a new volume: one generation after the blank one.
    First,
    /// The second copy of a new volume, all zeros.
    Blank,
    /// A replacement, which needs a full resync.
    Unknown,
    /// The same data as the other copy, which has this generation.
    Equal(u64),
    /// Lacks only what the other copy's bitmap has recorded since this generation.
    Behind(u64),
}

/// The data generation of a copy, and the one at which its bitmap began.
#[derive(Debug, Clone, Copy)]
pub(super) struct Generations {
    pub(super) current: u64,
    pub(super) bitmap: u64,
}

/// DRBD writes them at once when they change, so they can be read while it runs.
pub(super) fn generations(path: &Path) -> Result<Generations> {
    let mut fields = [[0; 8]; 2];
    let file = File::open(path);
    let read = file.and_then(|it| it.read_exact_at(fields.as_flattened_mut(), GENERATIONS_OFFSET));
    read.map_err(StorageError::io("reading", path))?;
    let [current, bitmap] = fields.map(u64::from_be_bytes);
    Ok(Generations { current, bitmap })
}

fn drbdmeta(minor: &str, path: &Path) -> Program {
    let program = Program::new("drbdmeta", "drbd-utils").args(["--force", minor, "v08"]);
    program.args([path]).args(["flex-external"])
}

/// Creates the metadata of a copy. The other copy lacks the ranges in `written`.
pub(super) fn create(
    path: &Path,
    written: &[Range<u64>],
    size_bytes: u64,
    origin: Origin,
) -> Result<()> {
    let failed = || StorageError::io("writing", path);
    let file = File::options().read(true).write(true).create(true).truncate(true).open(path);
    let file = file.map_err(failed())?;
    file.set_len(FILE_BYTES).map_err(failed())?;
    drbdmeta("-", path).args(["create-md"]).run()?;
    // Current generation, that of the bitmap, two former ones, consistent, up to date. The lowest
    // bit of a generation says that the node is primary.
    let generations = match origin {
        Origin::First => Some(format!("{:016X}:{BLANK:016X}:0:0:1:1", random() & !1)),
        Origin::Equal(generation) => Some(format!("{:016X}:0:0:0:1:1", generation & !1)),
        Origin::Behind(generation) => Some(format!("{:016X}:0:0:0:0:0", generation & !1)),
        Origin::Blank => Some(format!("{BLANK:016X}:0:0:0:0:0")),
        Origin::Unknown => None,
    };
    if let Some(generations) = generations {
        drbdmeta("-", path).args(["set-gi", generations.as_str()]).run()?;
        // Without a size, the first attach would mark every block.
        file.write_all_at(&(size_bytes / 512).to_be_bytes(), SIZE_OFFSET).map_err(failed())?;
    }
    reserve(path, size_bytes)?;
    if matches!(origin, Origin::Equal(_)) {
        set_flag(&file, FLAG_PEER_OUTDATED).map_err(failed())?;
    }
    written.iter().try_for_each(|range| mark(&file, range)).map_err(failed())?;
    file.sync_all().map_err(failed())
}

/// Allocates the bitmap, so that a full file system does not fail its updates.
pub(super) fn reserve(path: &Path, size_bytes: u64) -> Result<()> {
    let bytes = (BITMAP_OFFSET + size_bytes.div_ceil(BYTES_PER_BITMAP_BYTE)).next_multiple_of(4096);
    let allocate = || -> io::Result<()> {
        let file = File::options().write(true).open(path)?;
        let length = i64::try_from(bytes.min(FILE_BYTES)).map_err(io::Error::other)?;
        match nix::fcntl::fallocate(&file, nix::fcntl::FallocateFlags::empty(), 0, length) {
            Ok(()) | Err(Errno::EOPNOTSUPP) => Ok(()),
            Err(errno) => Err(errno.into()),
        }
    };
    allocate().map_err(StorageError::io("allocating", path))
}

/// Marks the extents that were in use at a crash. Must precede every attach.
pub(super) fn replay_activity_log(minor: u32, path: &Path) -> Result<()> {
    drbdmeta(&minor.to_string(), path).args(["apply-al"]).run().map(drop)
}

/// The size with which to attach a copy so that DRBD keeps all marks of its bitmap. If that is less than
/// `size_bytes`, the device must be enlarged before it is used.
///
/// DRBD 8.4 clears the last 64 bits of a bitmap that it reads, if they fill their word (`bm_count_bits`).
/// The last 256 KiB would then never be resynchronized. With one block less, the word is not full.
pub(super) fn prepare_attach(path: &Path, size_bytes: u64) -> Result<u64> {
    let blocks = size_bytes.div_ceil(4096);
    if blocks == 0 || !blocks.is_multiple_of(64) {
        return Ok(size_bytes);
    }
    let short_bytes = (blocks - 1) * 4096;
    let prepare = || -> io::Result<u64> {
        let file = File::options().read(true).write(true).open(path)?;
        let (mut sectors, mut last_word) = ([0; 8], [0; 8]);
        file.read_exact_at(&mut sectors, SIZE_OFFSET)?;
        file.read_exact_at(&mut last_word, BITMAP_OFFSET + blocks / 8 - 8)?;
        // An interrupted attach leaves the short size. With any other, the volume has grown since.
        let has_size = [size_bytes / 512, short_bytes / 512].contains(&u64::from_be_bytes(sectors));
        if last_word == [0; 8] || !has_size {
            return Ok(size_bytes);
        }
        file.write_all_at(&(short_bytes / 512).to_be_bytes(), SIZE_OFFSET)?;
        file.sync_all().map(|()| short_bytes)
    };
    prepare().map_err(StorageError::io("writing", path))
}

/// Whether a copy that is not attached holds a state that the volume once had.
pub(super) fn is_consistent(path: &Path) -> io::Result<bool> {
    Ok(flags(&File::open(path)?)? & FLAG_CONSISTENT != 0)
}

fn flags(metadata: &File) -> io::Result<u32> {
    let mut flags = [0; 4];
    metadata.read_exact_at(&mut flags, FLAGS_OFFSET)?;
    Ok(u32::from_be_bytes(flags))
}

fn set_flag(metadata: &File, flag: u32) -> io::Result<()> {
    metadata.write_all_at(&(flags(metadata)? | flag).to_be_bytes(), FLAGS_OFFSET)
}

/// Makes the next resync copy every block. The copy must not be attached.
///
/// DRBD counts a block as copied before it is flushed. After a power cut of the target, neither
/// bitmap lists the blocks that were lost from its cache.
pub(super) fn mark_all_blocks(path: &Path) -> Result<()> {
    let mark = || -> io::Result<()> {
        let file = File::options().read(true).write(true).open(path)?;
        set_flag(&file, FLAG_FULL_SYNC)?;
        file.sync_all()
    };
    mark().map_err(StorageError::io("writing", path))
}

/// Sets the bits of a range, rounded outward.
fn mark(metadata: &File, range: &Range<u64>) -> io::Result<()> {
    let first = range.start / BYTES_PER_BITMAP_BYTE;
    let count = range.end.div_ceil(BYTES_PER_BITMAP_BYTE) - first;
    let ones = vec![0xff; usize::try_from(count).map_err(io::Error::other)?];
    metadata.write_all_at(&ones, BITMAP_OFFSET + first)
}

/// The ranges that may hold anything but zeros. Reads all of a device.
pub(super) fn ranges_of(data: &Path, size_bytes: u64) -> Result<Vec<Range<u64>>> {
    let written = File::open(data).and_then(|data| written_ranges(&data, size_bytes));
    written.map_err(StorageError::io("reading", data))
}

pub(super) fn written_ranges(data: &File, size_bytes: u64) -> io::Result<Vec<Range<u64>>> {
    if !data.metadata()?.is_file() {
        return nonzero_ranges(data, size_bytes);
    }
    let (mut ranges, mut offset) = (Vec::new(), 0);
    loop {
        let start = match lseek(data, offset, Whence::SeekData) {
            Err(Errno::ENXIO) => return Ok(ranges),
            found => found?,
        };
        offset = lseek(data, start, Whence::SeekHole)?;
        ranges.push(start.unsigned_abs()..offset.unsigned_abs());
    }
}

fn nonzero_ranges(data: &File, size_bytes: u64) -> io::Result<Vec<Range<u64>>> {
    let (mut buffer, zeros) = (vec![0; CHUNK], vec![0; CHUNK]);
    let mut ranges = Vec::new();
    for offset in (0..size_bytes).step_by(CHUNK) {
        let length = usize::try_from(size_bytes - offset).map_or(CHUNK, |rest| rest.min(CHUNK));
        data.read_exact_at(&mut buffer[..length], offset)?;
        if buffer[..length] != zeros[..length] {
            ranges.push(offset..offset + length as u64);
        }
    }
    Ok(ranges)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn marking_all_blocks_keeps_the_other_flags() {
        for (before, after) in [(0x80_u32, 0x88), (0x91, 0x99)] {
            let metadata = tempfile::NamedTempFile::new().unwrap();
            metadata.as_file().write_all_at(&before.to_be_bytes(), 56).unwrap();
            mark_all_blocks(metadata.path()).unwrap();
            assert_eq!(flags(metadata.as_file()).unwrap(), after);
        }
    }

    #[test]
    fn only_a_full_last_word_with_marks_shortens_the_attach() {
        const MIB: u64 = 1 << 20;
        for (size, marked, attached) in [
            (MIB, MIB - (256 << 10), MIB - 4096),
            (MIB, MIB - (256 << 10) - 1, MIB),
            (MIB - 512, MIB - 513, MIB - 4096),
            (MIB + 4096, MIB, MIB + 4096),
        ] {
            let metadata = tempfile::NamedTempFile::new().unwrap();
            let (file, mut sectors) = (metadata.as_file(), (size / 512).to_be_bytes());
            file.set_len(FILE_BYTES).unwrap();
            file.write_all_at(&sectors, 0).unwrap();
            mark(file, &(marked..marked + 1)).unwrap();
            for _ in 0..2 {
                assert_eq!(prepare_attach(metadata.path(), size).unwrap(), attached);
            }
            file.read_exact_at(&mut sectors, 0).unwrap();
            assert_eq!(u64::from_be_bytes(sectors) * 512, attached);
        }
    }

    #[test]
    fn every_written_block_is_marked_and_the_gaps_are_not() {
        let size_bytes = (64 << 20) + 512;
        let offsets = [0, (40 << 20) - 1, size_bytes - 1];
        let data = tempfile::tempfile().unwrap();
        data.set_len(size_bytes).unwrap();
        for offset in offsets {
            data.write_all_at(&[1], offset).unwrap();
        }
        for ranges in [written_ranges(&data, size_bytes), nonzero_ranges(&data, size_bytes)] {
            let metadata = tempfile::tempfile().unwrap();
            for range in ranges.unwrap() {
                mark(&metadata, &range).unwrap();
            }
            let is_marked = |offset: u64| {
                let mut byte = [0];
                metadata.read_exact_at(&mut byte, 36864 + offset / 4096 / 8).unwrap();
                byte[0] & (1 << (offset / 4096 % 8)) != 0
            };
            assert!(offsets.into_iter().all(is_marked));
            assert!(!is_marked(20 << 20));
        }
    }
}
