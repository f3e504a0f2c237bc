//! Reads and writes whole chunks of a thin volume, below DRBD and past the page cache.

use std::collections::BTreeSet;
use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::fd::AsRawFd as _;
use std::os::unix::fs::{FileExt as _, OpenOptionsExt as _};
use std::path::PathBuf;
use std::sync::Mutex;

use nix::errno::Errno;
use ring::digest::{SHA256, digest};

use super::metadata::MAX_SIZE_BYTES;
use super::{Result, lock, ranges};
use crate::StorageError;
use crate::directory::sparse::is_zero;
use crate::thin::{CHUNK_BYTES, ThinPool};

/// The most data in one call to another node.
pub(super) const BATCH_BYTES: u64 = 2 << 20;
const CHUNK: usize = 64 << 10;
const _: () = assert!(CHUNK as u64 == CHUNK_BYTES);
const ALIGNMENT: usize = 4096;
const BLKDISCARD: libc::c_ulong = 0x1277;

/// The SHA-256 of a chunk; `None`: it is all zeros.
pub(super) type Sum = Option<[u8; 32]>;

pub(super) fn sum(chunk: &[u8]) -> Sum {
    (!is_zero(chunk)).then(|| {
        let mut sum = [0; 32];
        sum.copy_from_slice(digest(&SHA256, chunk).as_ref());
        sum
    })
}

/// Each chunk of the ranges.
pub(super) fn each(ranges: &[Range<u64>]) -> impl Iterator<Item = Range<u64>> {
    ranges.iter().flat_map(|range| range.clone().step_by(CHUNK)).map(|at| at..at + CHUNK_BYTES)
}

/// The data of a batch, aligned for direct I/O.
pub(super) struct Buffer {
    memory: Vec<u8>,
    used: Range<usize>,
}

impl Buffer {
    fn for_ranges(ranges: &[Range<u64>]) -> io::Result<Self> {
        if ranges.iter().any(Range::is_empty) || ranges::bytes(ranges) > BATCH_BYTES {
            return Err(io::ErrorKind::InvalidInput.into());
        }
        let length = usize::try_from(ranges::bytes(ranges)).map_err(io::Error::other)?;
        let memory = vec![0; length + ALIGNMENT];
        let start = memory.as_ptr().align_offset(ALIGNMENT);
        Ok(Self { memory, used: start..start + length })
    }

    fn transfer(
        &mut self,
        ranges: &[Range<u64>],
        call: impl Fn(&mut [u8], u64) -> io::Result<()>,
    ) -> io::Result<()> {
        let mut at = self.used.start;
        for range in ranges {
            let length = usize::try_from(range.end - range.start).map_err(io::Error::other)?;
            call(&mut self.memory[at..at + length], range.start)?;
            at += length;
        }
        Ok(())
    }

    pub(super) fn chunks(&self) -> impl Iterator<Item = &[u8]> {
        self.memory[self.used.clone()].chunks(CHUNK)
    }
}

/// An open thin volume that DRBD does not use.
#[derive(Debug)]
pub(super) struct Chunks {
    file: File,
    path: PathBuf,
}

impl Chunks {
    /// The device gets the largest size, because a disk and its snapshots may differ in theirs.
    pub(super) fn open(pool: &ThinPool, name: &str) -> Result<Self> {
        let path = pool.device(name, MAX_SIZE_BYTES)?;
        let file = File::options().read(true).write(true).custom_flags(libc::O_DIRECT).open(&path);
        Ok(Self { file: file.map_err(StorageError::io("opening", &path))?, path })
    }

    pub(super) fn read(&self, ranges: &[Range<u64>]) -> Result<Buffer> {
        let read = Buffer::for_ranges(ranges).and_then(|mut buffer| {
            buffer.transfer(ranges, |part, offset| self.file.read_exact_at(part, offset))?;
            Ok(buffer)
        });
        read.map_err(StorageError::io("reading", &self.path))
    }

    pub(super) fn sums(&self, ranges: &[Range<u64>]) -> Result<Vec<Sum>> {
        Ok(self.read(ranges)?.chunks().map(sum).collect())
    }

    pub(super) fn write(&self, ranges: &[Range<u64>], data: &[u8]) -> Result<()> {
        let written = Buffer::for_ranges(ranges).and_then(|mut buffer| {
            if buffer.used.len() != data.len() {
                return Err(io::ErrorKind::InvalidInput.into());
            }
            buffer.memory[buffer.used.clone()].copy_from_slice(data);
            buffer.transfer(ranges, |part, offset| self.file.write_all_at(part, offset))
        });
        written.map_err(StorageError::io("writing", &self.path))
    }

    /// Unmaps whole chunks, which then read as zeros.
    pub(super) fn discard(&self, ranges: &[Range<u64>]) -> Result<()> {
        ranges.iter().try_for_each(|range| {
            let extent = [range.start, range.end.saturating_sub(range.start)];
            // SAFETY: BLKDISCARD only reads the two integers.
            let done = unsafe { libc::ioctl(self.file.as_raw_fd(), BLKDISCARD, &raw const extent) };
            let done = Errno::result(done).map(drop).map_err(io::Error::from);
            done.map_err(StorageError::io("discarding in", &self.path))
        })?;
        // Without metadata space, dm-thin reports success and keeps the data.
        let mut from = 0;
        while let batch @ [.., last] = &ranges::batch(ranges, from, BATCH_BYTES)[..] {
            if !self.read(batch)?.chunks().all(is_zero) {
                return Err(StorageError::io("discarding in", &self.path)(Errno::ENOSPC.into()));
            }
            from = last.end;
        }
        Ok(())
    }

    pub(super) fn flush(&self) -> Result<()> {
        self.file.sync_all().map_err(StorageError::io("flushing", &self.path))
    }
}

/// The temporary snapshots that this agent uses.
static IN_USE: Mutex<BTreeSet<String>> = Mutex::new(BTreeSet::new());
const TEMPORARY: &str = "temporary.";

/// A snapshot that is removed when it is dropped, or by the sweep after a crash.
#[derive(Debug)]
pub(super) struct Temporary {
    pool: ThinPool,
    pub(super) name: String,
}

impl Temporary {
    pub(super) fn of(pool: &ThinPool, origin: &str) -> Result<Self> {
        let name = format!("{TEMPORARY}{}", uuid::Uuid::new_v4().simple());
        lock(&IN_USE).insert(name.clone());
        let temporary = Self { pool: pool.clone(), name };
        pool.snapshot(origin, &temporary.name)?;
        Ok(temporary)
    }

    pub(super) fn is_left_over(name: &str) -> bool {
        name.starts_with(TEMPORARY) && !lock(&IN_USE).contains(name)
    }
}

impl Drop for Temporary {
    fn drop(&mut self) {
        if let Err(error) = self.pool.remove(&self.name) {
            tracing::debug!("cannot remove a temporary snapshot yet: {error}");
        }
        lock(&IN_USE).remove(&self.name);
    }
}
