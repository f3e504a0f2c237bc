//! An image that the agent reads itself.

use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::unix::fs::FileExt;

use nix::errno::Errno;
use nix::unistd::Whence;

use super::directory::seek_extent;
use super::directory::sparse::is_zero;
use super::driver::OpenDisk;
use super::{Pools, StorageError};

/// Bytes that are read at once.
const PIECE: u64 = 1 << 20;

/// An image that is open for reading. A volume stays attached while this exists.
#[derive(Debug)]
pub struct OpenImage(OpenDisk);

impl OpenImage {
    pub fn file(&self) -> &File {
        &self.0.file
    }

    pub fn size_bytes(&self) -> u64 {
        self.0.size_bytes
    }

    /// How much of it is allocated, or its size if that is not known.
    pub fn used_bytes(&self) -> u64 {
        self.0.data_bytes().unwrap_or(self.0.size_bytes)
    }

    /// Calls `each` with the offset and the content of every piece that is not all zeros. Holes
    /// are not read.
    pub fn read_data(
        &self,
        each: &mut dyn FnMut(u64, Vec<u8>) -> io::Result<()>,
    ) -> io::Result<()> {
        let mut read = |range: Range<u64>| -> io::Result<()> {
            let (mut at, end) = (range.start, range.end.min(self.size_bytes()));
            while at < end {
                let length = PIECE.min(end - at);
                let mut piece = vec![0; usize::try_from(length).map_err(io::Error::other)?];
                self.file().read_exact_at(&mut piece, at)?;
                if !is_zero(&piece) {
                    each(at, piece)?;
                }
                at += length;
            }
            Ok(())
        };
        if let Some(ranges) = self.0.data_ranges().map_err(io::Error::other)? {
            return ranges.into_iter().try_for_each(read);
        }
        let mut at = 0;
        while at < self.size_bytes() {
            let start = match seek_extent(self.file(), at.cast_signed(), Whence::SeekData) {
                Ok(start) => start,
                Err(Errno::ENXIO) => break,
                // A device reports no holes.
                Err(Errno::EINVAL) => return read(at..self.size_bytes()),
                Err(errno) => return Err(errno.into()),
            };
            at = seek_extent(self.file(), start, Whence::SeekHole)?.max(start + 1).cast_unsigned();
            read(start.cast_unsigned()..at)?;
        }
        Ok(())
    }
}

impl Pools {
    /// The ranges of a volume that may hold anything but zeros, ascending. Covers every write that
    /// completed before the call. `None`: it is no volume that is attached here, or its driver
    /// cannot tell.
    pub fn data_ranges(&self, image: &str) -> Result<Option<Vec<Range<u64>>>, StorageError> {
        let (pool, name) = proto_types::parse_image(image)?;
        let Some(driver) = self.block(&pool).map(|context| context.driver()) else {
            return Ok(None);
        };
        let attached = driver.attached()?.into_iter().find(|(attached, _)| attached == name);
        attached.map_or(Ok(None), |(_, device)| super::block::data_ranges(&*driver, name, &device))
    }

    /// Opens `pool/name` without locking it. A volume is attached for the pools' user.
    pub fn open_image(&self, image: &str) -> Result<OpenImage, StorageError> {
        let (volumes, name) = self.locate(image)?;
        volumes.open_disk(name).map(OpenImage)
    }
}
