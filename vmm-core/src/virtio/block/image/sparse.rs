//! Reads a whole disk for a backup, but not the holes of a raw file: reading them fills the page cache with zeros.

use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::fd::AsRawFd;
use std::sync::{Mutex, MutexGuard, PoisonError};

use super::erase::ZEROS;
use super::versions::segments;
use super::{Image, SEGMENT_BYTES, check};

/// Remembers the last hole of one disk, and does not see later writes to it. So the disk must not change, or the caller
/// must want the old bytes.
#[derive(Debug, Default)]
pub struct SparseReader(Mutex<Range<u64>>);

impl SparseReader {
    fn hole(&self) -> MutexGuard<'_, Range<u64>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// As [`Image::read_at`].
    ///
    /// # Errors
    /// What pread says.
    pub fn read_at(&self, image: &Image, offset: u64, buffer: &mut [u8]) -> io::Result<()> {
        let (hole, end) = (self.hole().clone(), offset.saturating_add(buffer.len() as u64));
        if hole.start <= offset && end <= hole.end {
            buffer.fill(0);
            return Ok(());
        }
        image.read_at(offset, buffer)?;
        let is_zero = || buffer.chunks(ZEROS.len()).all(|part| *part == ZEROS[..part.len()]);
        if image.qcow2.is_none()
            && !image.is_device
            && is_zero()
            && let Ok(end) = hole_end(image, offset)
        {
            *self.hole() = offset..end;
        }
        Ok(())
    }
}

impl Image {
    /// For each of these segments, whether it may hold anything but zeros. Any segment of a block device may.
    ///
    /// # Errors
    /// What lseek says.
    pub fn allocated_segments(&self, wanted: Range<u64>) -> io::Result<Vec<bool>> {
        let end = wanted.end.saturating_mul(SEGMENT_BYTES).min(self.bytes());
        let start = wanted.start.saturating_mul(SEGMENT_BYTES).min(end);
        let mut allocated = vec![self.is_device; segments(end - start)];
        let mut at = start;
        while at < end && !self.is_device {
            let data = if self.qcow2.is_some() {
                let part = self.part(at, SEGMENT_BYTES.min(end - at))?;
                if part.at.is_some() { at } else { at + part.length }
            } else {
                hole_end(self, at)?
            };
            if data > at {
                at = data;
            } else {
                allocated[segments(at + 1 - start) - 1] = true;
                at = (at + 1).next_multiple_of(SEGMENT_BYTES);
            }
        }
        Ok(allocated)
    }
}

/// Never beyond the end of the file, so that a truncated image still fails to read.
fn hole_end(image: &Image, offset: u64) -> io::Result<u64> {
    // ZFS blocks the guest's writes during the search, and before 2.2.2 can report fresh data as a hole. An NFS server
    // may use ZFS.
    let trusted = [libc::EXT4_SUPER_MAGIC, libc::XFS_SUPER_MAGIC, libc::TMPFS_MAGIC];
    if !trusted.contains(&file_system(&image.file)?.f_type) {
        return Ok(offset);
    }
    match image.seek_from(offset, libc::SEEK_DATA)? {
        Some(data) => Ok(data),
        None => Ok(image.file.metadata()?.len()),
    }
}

pub(super) fn file_system(file: &File) -> io::Result<libc::statfs> {
    // SAFETY: the struct holds only numbers, for which zero is valid.
    let mut found: libc::statfs = unsafe { std::mem::zeroed() };
    // SAFETY: the kernel writes one `statfs`, which lives across the call.
    check(unsafe { libc::fstatfs(file.as_raw_fd(), &raw mut found) })?;
    Ok(found)
}

#[cfg(test)]
pub(super) mod tests {
    use std::path::Path;

    use proto_types::DiskFormat;

    use super::super::Qcow2Header;
    use super::*;

    const MIB: u64 = 1 << 20;

    /// On tmpfs, whose holes are trusted.
    pub(in super::super) fn file() -> File {
        tempfile::tempfile_in("/dev/shm").unwrap()
    }

    fn image(bytes: u64) -> Image {
        let file = file();
        file.set_len(bytes).unwrap();
        Image::from_file(file, Path::new("disk"), false).unwrap()
    }

    fn sum(reader: &SparseReader, image: &Image, offset: u64) -> io::Result<u64> {
        let mut buffer = vec![7; 64 << 10];
        reader.read_at(image, offset, &mut buffer)?;
        Ok(buffer.into_iter().map(u64::from).sum())
    }

    #[test]
    fn a_known_hole_is_not_read_and_the_data_around_it_is() {
        let (image, reader) = (image(100 * MIB), SparseReader::default());
        image.write_at(0, &[1]).unwrap();
        image.write_at(80 * MIB, &[2]).unwrap();
        assert_eq!(sum(&reader, &image, 4 * MIB).unwrap(), 0);
        image.write_at(40 * MIB, &[3]).unwrap();
        for (offset, expected) in [(40 * MIB, 0), (0, 1), (80 * MIB - 512, 2), (90 * MIB, 0)] {
            assert_eq!(sum(&reader, &image, offset).unwrap(), expected, "at {offset}");
        }
    }

    #[test]
    fn what_was_cut_from_the_file_is_no_hole() {
        let (image, reader) = (image(8 * MIB), SparseReader::default());
        image.file.set_len(4 * MIB).unwrap();
        assert_eq!(sum(&reader, &image, 0).unwrap(), 0);
        sum(&reader, &image, 6 * MIB).unwrap_err();
        assert_eq!(image.allocated_segments(0..2).unwrap(), [false, true]);
    }

    #[test]
    fn a_hole_of_a_qcow2_file_is_not_one_of_its_disk() {
        let (file, reader) = (file(), SparseReader::default());
        Qcow2Header::create(&file, 100 * MIB).unwrap();
        let image = Image::from_file(file, Path::new("disk"), false).unwrap();
        let image = image.with_format(DiskFormat::Qcow2).unwrap();
        image.lock().unwrap();
        image.write_at(80 * MIB, &[2]).unwrap();
        image.file.set_len(100 * MIB).unwrap();
        assert_eq!(sum(&reader, &image, 70 * MIB).unwrap(), 0);
        assert_eq!(sum(&reader, &image, 80 * MIB).unwrap(), 2);
        assert_eq!(image.allocated_segments(19..22).unwrap(), [false, true, false]);
    }
}
