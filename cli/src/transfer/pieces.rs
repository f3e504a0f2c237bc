//! Reads a file, a block device or a pipe as data and holes.

use std::fs::File;
use std::io::{self, Read, Seek, SeekFrom};
use std::os::fd::AsFd;
use std::os::unix::fs::FileTypeExt;
use std::path::Path;

use nix::errno::Errno;
use nix::unistd::{Whence, lseek64};
use proto::v1::{FileEnd, file_piece::Piece};

/// Bytes in one message: well below gRPC's limit, large enough to keep the link busy.
const CHUNK: usize = 256 << 10;

#[derive(Debug)]
pub(super) struct Pieces {
    file: File,
    /// `None` for a stream, which cannot seek.
    size_bytes: Option<u64>,
    offset: u64,
}

impl Pieces {
    /// `-` is standard input.
    pub(super) fn open(path: &Path) -> io::Result<Self> {
        if path == Path::new("-") {
            let file = File::from(io::stdin().as_fd().try_clone_to_owned()?);
            return Ok(Self { file, size_bytes: None, offset: 0 });
        }
        let mut file = File::open(path)?;
        let kind = file.metadata()?.file_type();
        let size_bytes = if kind.is_file() || kind.is_block_device() {
            Some(file.seek(SeekFrom::End(0))?)
        } else if kind.is_fifo() {
            None
        } else {
            return Err(io::Error::other("it is not a regular file, a block device or a pipe"));
        };
        Ok(Self { file, size_bytes, offset: 0 })
    }

    pub(super) fn size_bytes(&self) -> Option<u64> {
        self.size_bytes
    }

    /// The next data or hole, or the end.
    pub(super) fn read(&mut self) -> io::Result<Piece> {
        if let Some(size) = self.size_bytes {
            let data = match lseek64(&self.file, self.offset.cast_signed(), Whence::SeekData) {
                Ok(data) => data.cast_unsigned(),
                // A file that has shrunk must not be padded with zeros.
                Err(Errno::ENXIO) => size.min(self.file.seek(SeekFrom::End(0))?),
                // Block devices do not report holes.
                Err(_) => self.offset,
            };
            if data > self.offset {
                return Ok(Piece::HoleBytes(data - std::mem::replace(&mut self.offset, data)));
            }
            self.file.seek(SeekFrom::Start(self.offset))?;
        }
        let mut data = Vec::with_capacity(CHUNK);
        let count = self.file.by_ref().take(CHUNK as u64).read_to_end(&mut data)? as u64;
        self.offset += count;
        static ZEROS: [u8; CHUNK] = [0; CHUNK];
        Ok(match count {
            0 => Piece::End(FileEnd {}),
            _ if ZEROS.starts_with(&data) => Piece::HoleBytes(count),
            _ => Piece::Data(data),
        })
    }
}
