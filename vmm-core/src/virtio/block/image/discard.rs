//! A guest's discard and write-zeroes, by what is under the disk.
//!
//! On a block device, punching a hole means write-zeroes, which DRBD turns into real zeros on both nodes. So a discard
//! is always `BLKDISCARD` there.

use std::fs::Metadata;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::sync::atomic::{AtomicBool, Ordering};

use super::direct::Direct;
use super::erase::ZEROS;
use super::{Image, SECTOR, check};

/// `_IO(0x12, 119)` in `linux/fs.h`.
const BLKDISCARD: libc::Ioctl = 0x1277;
const DRBD_MAJOR: u32 = 147;
/// Each dm-thin chunk size is a multiple of this.
const CHUNK_BYTES: u64 = 64 << 10;
/// How much is read at once to find zeros.
const SCAN_BYTES: u64 = 1 << 20;

/// What is known about the storage under a block device.
#[derive(Debug)]
pub(super) struct Provisioning {
    /// When the peer loses power, DRBD does not resynchronize the last writes that the peer had completed and not yet
    /// flushed, so the copies would differ unnoticed. Each write must therefore be durable when it completes.
    pub(super) is_drbd: bool,
    /// DRBD offers discards whenever its disk does. On a thick volume they can make the copies differ, or make the peer
    /// write zeros, and the device does not show what it is on.
    may_discard: AtomicBool,
    is_thin: AtomicBool,
    /// The device has no discard, so later ones need not count as changes.
    is_unsupported: AtomicBool,
}

impl Provisioning {
    pub(super) fn of(file: &Metadata) -> Self {
        let is_drbd = libc::major(file.rdev()) == DRBD_MAJOR;
        Self {
            is_drbd,
            may_discard: (!is_drbd).into(),
            is_thin: false.into(),
            is_unsupported: false.into(),
        }
    }
}

impl Image {
    /// Declares that the device is on sparse files. A DRBD device ignores discards until this or
    /// [`Self::declare_thin`] is called.
    pub fn declare_sparse(&self) {
        self.provisioning.may_discard.store(true, Ordering::Release);
    }

    /// Declares that the device is on dm-thin, where written zeros take space.
    pub fn declare_thin(&self) {
        self.provisioning.is_thin.store(self.is_device, Ordering::Release);
        self.declare_sparse();
    }

    /// Frees a range, which may read as anything afterwards. That is only a hint, and guests log a refusal as a disk
    /// error, so storage that cannot do it is no error.
    pub(crate) fn discard(
        &self,
        offset: u64,
        length: u64,
        gate: impl Fn() -> io::Result<()>,
    ) -> io::Result<()> {
        if self.is_device {
            return self.on_both_copies(|| self.discard_blocks(offset, length, &gate));
        }
        match self.punch(offset, length, gate) {
            Err(error) if error.kind() == io::ErrorKind::Unsupported => Ok(()),
            punched => punched,
        }
    }

    /// An erase has no FUA, so DRBD gets it twice. The peer flushes the first before it begins the second, and if it
    /// fails before that, the second marks the range for a resync.
    pub(super) fn on_both_copies(&self, erase: impl Fn() -> io::Result<()>) -> io::Result<()> {
        erase()?;
        if self.provisioning.is_drbd { erase() } else { Ok(()) }
    }

    fn discard_blocks(
        &self,
        offset: u64,
        length: u64,
        gate: impl Fn() -> io::Result<()>,
    ) -> io::Result<()> {
        let Provisioning { may_discard, is_thin, is_unsupported, .. } = &self.provisioning;
        let is_allowed = may_discard.load(Ordering::Acquire) && self.qcow2.is_none();
        // DRBD zeroes a partial chunk, which allocates it.
        let unit = if is_thin.load(Ordering::Acquire) { CHUNK_BYTES } else { SECTOR };
        let (start, end) = (offset.next_multiple_of(unit), (offset + length) / unit * unit);
        if !is_allowed || is_unsupported.load(Ordering::Relaxed) || start >= end {
            return Ok(());
        }
        let range = [start, end - start];
        self.before_change(start, end - start);
        let changing = self.direct.get().map(Direct::changing);
        gate()?;
        // SAFETY: the kernel reads two numbers, which live across the call.
        let result = check(unsafe { libc::ioctl(self.fd(), BLKDISCARD, range.as_ptr()) });
        drop(changing);
        if let Some(direct) = self.direct.get() {
            direct.note_erased();
        }
        self.touched(start, end - start);
        match result {
            Err(error) if self.device_refused(&error) => {
                let never = error.raw_os_error() == Some(libc::EOPNOTSUPP);
                is_unsupported.fetch_or(never, Ordering::Relaxed);
                Ok(())
            }
            result => result,
        }
    }

    /// Makes a range read as zeros for the guest. `unmap`: its space may be freed.
    pub(crate) fn write_zeroes(
        &self,
        offset: u64,
        length: u64,
        unmap: bool,
        through: bool,
        gate: impl Fn() -> io::Result<()>,
    ) -> io::Result<()> {
        let clear = |offset, length| {
            self.on_both_copies(|| match unmap {
                true => self.punch_or_zero(offset, length, through, &gate),
                false => self.zero(offset, length, through, &gate),
            })
        };
        match self.provisioning.is_thin.load(Ordering::Acquire) {
            true => self.each_nonzero(offset, length, clear),
            false => clear(offset, length),
        }
    }

    /// Calls `act` with the offset and length of each part of a range whose chunks hold data. Reading an unmapped
    /// chunk costs no I/O. A discard is no substitute: dm-thin can report success and keep the data.
    pub(super) fn each_nonzero(
        &self,
        offset: u64,
        length: u64,
        act: impl Fn(u64, u64) -> io::Result<()>,
    ) -> io::Result<()> {
        let size = |bytes: u64| usize::try_from(bytes).unwrap_or(usize::MAX);
        let mut buffer = vec![0; size(length.min(SCAN_BYTES))];
        for (start, end) in split(offset, offset + length, SCAN_BYTES) {
            self.read_at(start, &mut buffer[..size(end - start)])?;
            let mut data = None;
            for (from, to) in split(start, end, CHUNK_BYTES) {
                let chunk = &buffer[size(from - start)..size(to - start)];
                if *chunk != ZEROS[..chunk.len()] {
                    data = data.or(Some(from));
                } else if let Some(first) = data.take() {
                    act(first, from - first)?;
                }
            }
            data.map_or(Ok(()), |first| act(first, end - first))?;
        }
        Ok(())
    }
}

/// Cuts a range at the multiples of `unit`.
fn split(start: u64, end: u64, unit: u64) -> impl Iterator<Item = (u64, u64)> {
    let units = start / unit..end.div_ceil(unit);
    units.map(move |index| ((index * unit).max(start), ((index + 1) * unit).min(end)))
}
