//! Fills the successor of a disk that nothing has attached. Both are accessed below DRBD, because a
//! disk without a VM cannot be promoted.

use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::unix::fs::{FileExt as _, OpenOptionsExt as _};

use super::Attempt;
use crate::replicated::backing::Backing;
use crate::replicated::{Result, metadata, queue};
use crate::{StorageError, space};

const PAGE: usize = 4096;
const PIECE: usize = 1 << 20;
/// After so many bytes the copy is flushed, and the pool's free space is checked.
const FLUSH_BYTES: u64 = 64 << 20;

impl Attempt {
    /// Creates the successor with the disk's content. `copied` is told the bytes of each piece.
    pub fn copy_idle(&self, copied: &mut dyn FnMut(u64)) -> Result<()> {
        let failed = || StorageError::io("copying", self.context.reference(&self.name));
        let (source, ranges) = self.open_source()?;
        let staged = self.stage()?;
        let (mut buffer, mut unflushed) = (vec![0; PIECE + PAGE], 0);
        for piece in ranges.iter().flat_map(pieces) {
            self.check_wanted()?;
            queue::spend(piece.end - piece.start, self.context.spec.resync_bytes_per_second());
            unflushed += copy(&source, staged.file(), &piece, &mut buffer).map_err(failed())?;
            if unflushed >= FLUSH_BYTES {
                staged.file().sync_data().map_err(failed())?;
                let usage = self.context.driver().usage()?;
                if usage.free_bytes < space::watermark_bytes(usage.capacity_bytes) {
                    return Err(failed()(io::ErrorKind::StorageFull.into()));
                }
                unflushed = 0;
            }
            copied(piece.end - piece.start);
        }
        staged.commit()
    }

    /// This node's copy, and the ranges that may hold data.
    fn open_source(&self) -> Result<(File, Vec<Range<u64>>)> {
        let (record, size_bytes) = (&self.original, self.original.size_bytes);
        let own = record.copy_on(self.context.me());
        let own = own.ok_or_else(|| self.interrupted("has no copy on this node"))?;
        let backing = Backing::new(&self.context, &record.id, own.incarnation);
        let path = backing.data()?.ok_or_else(|| backing.missing())?;
        let open = || -> io::Result<_> {
            if self.context.spec.vg.is_some() {
                // DRBD writes past the LV's page cache.
                let file = File::options().read(true).custom_flags(libc::O_DIRECT).open(&path)?;
                return Ok((file, std::iter::once(0..size_bytes).collect()));
            }
            let file = File::open(&path)?;
            let ranges = metadata::written_ranges(&file, size_bytes)?;
            // A growth that failed leaves the file longer than the volume.
            Ok((file, ranges.into_iter().map(|it| it.start..it.end.min(size_bytes)).collect()))
        };
        open().map_err(StorageError::io("reading", &path))
    }
}

fn pieces(range: &Range<u64>) -> impl Iterator<Item = Range<u64>> {
    range.clone().step_by(PIECE).map(|start| start..range.end.min(start + PIECE as u64))
}

/// Copies a piece, except for its pages of zeros. Returns the bytes that were written.
fn copy(source: &File, target: &File, piece: &Range<u64>, buffer: &mut [u8]) -> io::Result<u64> {
    let length = usize::try_from(piece.end - piece.start).map_err(io::Error::other)?;
    let aligned = buffer.as_ptr().align_offset(PAGE);
    let data = &mut buffer[aligned..aligned + length];
    source.read_exact_at(data, piece.start)?;
    let is_zero: Vec<bool> = data.chunks(PAGE).map(|it| *it == [0; PAGE][..it.len()]).collect();
    let (mut at, mut written) = (0, 0);
    for run in is_zero.chunk_by(|left, right| left == right) {
        let end = length.min(at + run.len() * PAGE);
        if !run[0] {
            target.write_all_at(&data[at..end], piece.start + at as u64)?;
            written += (end - at) as u64;
        }
        at = end;
    }
    Ok(written)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_pages_with_data_are_written() {
        let mut content = vec![0; 2 * PIECE + 512];
        content[PIECE - 1..=PIECE].fill(1);
        content[2 * PIECE + 511] = 2;
        let (source, target) = (tempfile::tempfile().unwrap(), tempfile::tempfile().unwrap());
        source.write_all_at(&content, 0).unwrap();
        let (all, mut buffer) = (0..content.len() as u64, vec![7; PIECE + PAGE]);
        let written = pieces(&all).map(|it| copy(&source, &target, &it, &mut buffer).unwrap());
        assert_eq!(written.collect::<Vec<_>>(), [4096, 4096, 512]);
        let mut found = vec![7; content.len()];
        target.read_exact_at(&mut found, 0).unwrap();
        assert!(found == content);
    }
}
