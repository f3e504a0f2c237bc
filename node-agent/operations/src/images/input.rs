//! The files that an import reads, wherever they come from.

use std::fmt;
use std::fs::File;
use std::io::{self, ErrorKind, Read, Seek, SeekFrom};
use std::os::unix::fs::FileExt;

use nix::errno::Errno;
use nix::unistd::{Whence, lseek64};
use proto::Reason;

use super::Staged;
use crate::failure::Failure;
use crate::storage::StorageError;

/// A reader that may know where its holes are. Reading a hole gives zeros.
pub(super) trait Sparse: Read {
    /// Skips the hole at the current position, if there is one, and returns its length.
    fn skip_hole(&mut self) -> io::Result<u64> {
        Ok(0)
    }
}

/// A file that is read once, from its start.
pub struct Input<'a> {
    pub name: String,
    /// Unknown for a pipe.
    pub size_bytes: Option<u64>,
    pub(super) source: Box<dyn Sparse + 'a>,
}

impl<'a> Input<'a> {
    pub fn new(name: &str, size_bytes: Option<u64>, reader: impl Read + 'a) -> Self {
        Self { name: name.to_owned(), size_bytes, source: Box::new(Dense(reader)) }
    }

    /// A regular file, whose holes are not read.
    pub(crate) fn of_file(name: &str, file: File) -> Result<Self, Failure> {
        let size_bytes = Some(file.metadata().map_err(io_failure)?.len());
        Ok(Self { name: name.to_owned(), size_bytes, source: Box::new(file) })
    }

    pub(crate) fn of_staged(name: &str, staged: &'a Staged) -> Result<Self, Failure> {
        let size_bytes = Some(staged.size().map_err(io_failure)?);
        let source = Box::new(StagedReader { staged, offset: 0 });
        Ok(Self { name: name.to_owned(), size_bytes, source })
    }

    /// Reads up to `length` bytes.
    pub(super) fn head(&mut self, length: u64) -> Result<Vec<u8>, Failure> {
        let mut head = Vec::new();
        self.by_ref().take(length).read_to_end(&mut head).map_err(io_failure)?;
        Ok(head)
    }
}

impl Read for Input<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.source.read(buffer)
    }
}

impl fmt::Debug for Input<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Input").field("name", &self.name).finish_non_exhaustive()
    }
}

struct Dense<R>(R);

impl<R: Read> Read for Dense<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.0.read(buffer)
    }
}

impl<R: Read> Sparse for Dense<R> {}

impl Sparse for File {
    fn skip_hole(&mut self) -> io::Result<u64> {
        let offset = self.stream_position()?;
        let data = match lseek64(&*self, offset.cast_signed(), Whence::SeekData) {
            Ok(data) => data.cast_unsigned(),
            Err(Errno::ENXIO) => self.seek(SeekFrom::End(0))?,
            Err(Errno::EINVAL) => offset,
            Err(errno) => return Err(errno.into()),
        };
        Ok(data.saturating_sub(offset))
    }
}

struct StagedReader<'a> {
    staged: &'a Staged,
    offset: u64,
}

impl Read for StagedReader<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let left = usize::try_from(self.staged.size()?.saturating_sub(self.offset));
        let length = left.unwrap_or(usize::MAX).min(buffer.len());
        let count = self.staged.file().read_at(&mut buffer[..length], self.offset)?;
        self.offset += count as u64;
        Ok(count)
    }
}

impl Sparse for StagedReader<'_> {
    fn skip_hole(&mut self) -> io::Result<u64> {
        let hole = self.staged.next_data(self.offset)?.saturating_sub(self.offset);
        self.offset += hole;
        Ok(hole)
    }
}

/// Where an import gets the files that an image or a configuration names.
pub trait Files {
    /// Fails with [`Reason::NotFound`] if there is no such file.
    fn open(&mut self, name: &str) -> Result<Input<'_>, Failure>;
}

/// For a source that is a single file.
#[derive(Debug)]
pub struct NoFiles;

impl Files for NoFiles {
    fn open(&mut self, name: &str) -> Result<Input<'_>, Failure> {
        Err(missing(name, "only one file was given"))
    }
}

pub(super) fn missing(name: &str, why: &str) -> Failure {
    Failure::new(Reason::NotFound, format!("cannot read `{}`: {why}", shown(name)))
}

/// The content of a file is unsuitable.
pub(super) fn invalid(name: &str, why: impl fmt::Display) -> Failure {
    Failure::new(Reason::InvalidArgument, format!("`{}` was not imported: {why}", shown(name)))
}

/// A name from a file or a client, for a message.
pub(crate) fn shown(name: &str) -> String {
    name.chars().take(200).map(|c| if c.is_control() { '?' } else { c }).collect()
}

/// For an image that is to be copied or unpacked. The storage layer's remedy is for a VM's own disk.
pub(crate) fn source_failure(error: StorageError) -> Failure {
    match error {
        StorageError::MissingImage { image, .. } => {
            Failure::new(Reason::ImageNotFound, format!("image `{image}` is missing on this node"))
                .with_remedy(
                    "see `clusterctl image list`, or add it with `clusterctl image import`",
                )
        }
        other => other.into(),
    }
}

/// Recovers the [`Failure`] that a reader put into its error.
pub(crate) fn io_failure(error: io::Error) -> Failure {
    if let Some(failure) = error.get_ref().and_then(|inner| inner.downcast_ref::<Failure>()) {
        return failure.clone();
    }
    if let Some(error) = error.get_ref().and_then(|inner| inner.downcast_ref::<StorageError>()) {
        return Failure::new(error.reason(), error.to_string());
    }
    match error.kind() {
        ErrorKind::StorageFull | ErrorKind::QuotaExceeded | ErrorKind::FileTooLarge => {
            Failure::new(Reason::StorageFull, format!("the image does not fit: {error}"))
                .with_remedy_after("; ", "free some space or choose another pool")
        }
        _ => Failure::new(Reason::Internal, format!("the import failed: {error}")),
    }
}

/// As [`io_failure`], for the error of a parser: the file is to blame, unless the system is.
pub(super) fn parse_failure(name: &str, what: &str, error: io::Error) -> Failure {
    let is_ours =
        error.get_ref().is_some_and(|inner| inner.is::<Failure>() || inner.is::<StorageError>());
    if is_ours || error.raw_os_error().is_some() || error.kind() == ErrorKind::StorageFull {
        return io_failure(error);
    }
    invalid(name, format!("{what}: {error}"))
}
