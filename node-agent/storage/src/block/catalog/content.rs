//! Reads sparse files without reading their holes.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;

use nix::errno::Errno;
use nix::unistd::{Whence, lseek64};
use ring::digest::{Context, SHA256};

use crate::directory::sparse::is_zero;

/// Part of the checksum's definition.
const BLOCK: usize = 4096;
const PIECE: u64 = 256 << 10;

#[derive(Debug, PartialEq, Eq)]
pub(super) struct Summary {
    pub(super) size_bytes: u64,
    pub(super) used_bytes: u64,
    pub(super) checksum: String,
}

/// The next piece at or after `from` that is no hole, with its offset. If `from` is a multiple of the
/// block size, so is the offset.
pub(super) fn next_piece(file: &File, from: u64) -> io::Result<Option<(u64, Vec<u8>)>> {
    let size_bytes = file.metadata()?.len();
    if from >= size_bytes {
        return Ok(None);
    }
    let data = match lseek64(file, from.cast_signed(), Whence::SeekData) {
        Ok(data) => data.cast_unsigned(),
        Err(Errno::ENXIO) => return Ok(None),
        Err(errno) => return Err(errno.into()),
    };
    let offset = (data - data % BLOCK as u64).max(from);
    let length = size_bytes.saturating_sub(offset).min(PIECE);
    let mut piece = vec![0; usize::try_from(length).map_err(io::Error::other)?];
    file.read_exact_at(&mut piece, offset)?;
    Ok((length > 0).then_some((offset, piece)))
}

/// The checksum is the SHA-256 of the size, then of the offset and the bytes of each 4 KiB block that
/// is not all zeros. It does not depend on where the holes are, and they cost no time.
pub(super) fn summarize(file: &File) -> io::Result<Summary> {
    let size_bytes = file.metadata()?.len();
    let mut digest = Context::new(&SHA256);
    digest.update(&size_bytes.to_be_bytes());
    let (mut from, mut used_bytes) = (0, 0);
    while let Some((offset, piece)) = next_piece(file, from)? {
        let blocks = (offset..).step_by(BLOCK).zip(piece.chunks(BLOCK));
        for (at, block) in blocks.filter(|(_, block)| !is_zero(block)) {
            digest.update(&at.to_be_bytes());
            digest.update(block);
            used_bytes += block.len() as u64;
        }
        from = offset + piece.len() as u64;
    }
    let checksum = digest.finish().as_ref().iter().map(|byte| format!("{byte:02x}")).collect();
    Ok(Summary { size_bytes, used_bytes, checksum })
}
