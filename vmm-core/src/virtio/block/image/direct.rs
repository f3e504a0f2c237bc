//! Direct I/O (`O_DIRECT`) on a block device, for requests of any alignment.
//!
//! Invariants
//! - The kernel never writes from guest memory. DRBD reads a page once for the local disk and once for the
//!   network, so a guest that changes it in between would make the copies differ.
//! - DRBD gets a flush only after an erase, which has no FUA. DRBD 8.4 never completes a flush that is in flight when it
//!   freezes I/O, because it thaws only its transfer log, and flushes are not in it. Only a reboot frees the device then.

use std::cell::RefCell;
use std::fs::File;
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::fs::FileExt;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{PoisonError, RwLock, RwLockReadGuard};

use super::write::write_to_storage;
use super::{Image, check, fua};
use crate::memory::GuestMemory;
use crate::virtio::{Buffers, BuffersError};

/// The most bytes of one system call, and DRBD's largest request.
const PIECE: usize = 1 << 20;
const PAGE: usize = 4096;

thread_local! {
    /// Grows to one piece at most. Idle spare threads end, which frees theirs.
    static BUFFER: RefCell<Vec<u8>> = const { RefCell::new(Vec::new()) };
}

/// A block device that is open for direct I/O.
#[derive(Debug, Default)]
pub(super) struct Direct {
    /// The device's logical block size, which may exceed the guest's 512 bytes.
    block: usize,
    /// Held exclusively while a partial block is read and written back, and shared by all other changes.
    rewriting: RwLock<()>,
    is_drbd: bool,
    /// How many erases have ended, and how many of those a flush has covered.
    erased: AtomicU64,
    flushed: AtomicU64,
}

/// The whole blocks around a part of a request.
#[derive(Debug, Clone, Copy)]
struct Piece {
    at: u64,
    bytes: usize,
    /// Where the request's part begins and ends in them.
    from: usize,
    end: usize,
}

impl Direct {
    fn enable(file: &File, is_drbd: bool) -> io::Result<Self> {
        let mut block: libc::c_int = 0;
        // SAFETY: the kernel writes one `int`, which lives across the call.
        check(unsafe { libc::ioctl(file.as_raw_fd(), libc::BLKSSZGET, &raw mut block) })?;
        let block = usize::try_from(block).map_err(io::Error::other)?;
        set_direct(file)?;
        Ok(Self { block, is_drbd, ..Self::default() })
    }

    /// Call it when a discard or a write-zeroes request has ended.
    pub(super) fn note_erased(&self) {
        self.erased.fetch_add(1, Ordering::AcqRel);
    }

    /// Calls `flush`, unless the device is DRBD and all completed changes are durable.
    pub(super) fn flush(&self, flush: impl FnOnce() -> io::Result<()>) -> io::Result<()> {
        let erased = self.erased.load(Ordering::Acquire);
        if !self.is_drbd || self.flushed.load(Ordering::Acquire) < erased {
            flush()?;
            self.flushed.fetch_max(erased, Ordering::AcqRel);
        }
        Ok(())
    }

    /// Whether the device can read straight into these buffers. Not left to the kernel: a stacked device may take a
    /// request that the device below it refuses for a disk failure.
    pub(super) fn is_aligned(&self, buffers: &Buffers, offset: u64) -> bool {
        let bits = buffers.ranges().fold(offset, |bits, (at, length)| bits | at.0 | length as u64);
        self.block <= PAGE && bits.is_multiple_of(self.block as u64)
    }

    /// To be held while blocks change other than by [`Self::write`].
    pub(super) fn changing(&self) -> RwLockReadGuard<'_, ()> {
        self.rewriting.read().unwrap_or_else(PoisonError::into_inner)
    }

    fn each_piece(
        &self,
        mut offset: u64,
        mut left: usize,
        mut act: impl FnMut(Piece, &mut [u8]) -> io::Result<()>,
    ) -> io::Result<()> {
        let alignment = self.block.max(PAGE);
        BUFFER.with_borrow_mut(|buffer| {
            while left > 0 {
                let from = usize::try_from(offset % self.block as u64).map_err(io::Error::other)?;
                let end = from.saturating_add(left).min(PIECE);
                let bytes = end.next_multiple_of(self.block);
                if buffer.len() < bytes + alignment {
                    *buffer = vec![0; bytes.next_power_of_two() + alignment];
                }
                let start = buffer.as_ptr().addr().wrapping_neg() % alignment;
                let piece = Piece { at: offset - from as u64, bytes, from, end };
                act(piece, &mut buffer[start..start + bytes])?;
                offset += (end - from) as u64;
                left -= end - from;
            }
            Ok(())
        })
    }

    /// Passes a range to `take`, in order.
    pub(super) fn read(
        &self,
        file: &File,
        offset: u64,
        length: usize,
        mut take: impl FnMut(&[u8]) -> io::Result<()>,
    ) -> io::Result<()> {
        self.each_piece(offset, length, |piece, buffer| {
            file.read_exact_at(buffer, piece.at)?;
            take(&buffer[piece.from..piece.end])
        })
    }

    /// Writes the bytes that `fill` supplies, in order. No I/O comes between a call of `fill` and its write, so `fill`
    /// asks the write gate last. DRBD is written through in any case.
    pub(super) fn write(
        &self,
        file: &File,
        offset: u64,
        length: usize,
        through: bool,
        mut fill: impl FnMut(&mut [u8]) -> io::Result<()>,
    ) -> io::Result<()> {
        self.each_piece(offset, length, |piece, buffer| {
            let is_whole = piece.from == 0 && piece.end == piece.bytes;
            let _shared = is_whole.then(|| self.changing());
            let _exclusive =
                (!is_whole).then(|| self.rewriting.write().unwrap_or_else(PoisonError::into_inner));
            if !is_whole {
                file.read_exact_at(buffer, piece.at)?;
            }
            fill(&mut buffer[piece.from..piece.end])?;
            match through {
                _ if self.is_drbd => fua::write(file, piece.at, buffer),
                true => write_to_storage(file, piece.at, buffer),
                false => file.write_all_at(buffer, piece.at),
            }
        })
    }

    pub(super) fn read_for_guest(
        &self,
        file: &File,
        memory: &GuestMemory,
        to: &Buffers,
        offset: u64,
    ) -> io::Result<()> {
        if self.is_aligned(to, offset) {
            match to.fill_from_file(memory, file.as_raw_fd(), offset, false) {
                // The kernel cannot pin this memory.
                Err(error) if matches!(error.raw_os_error(), Some(libc::EFAULT | libc::EINVAL)) => {
                }
                read => return read,
            }
        }
        let mut rest = to.clone();
        self.read(file, offset, to.len(), |bytes| rest.write(memory, bytes).map_err(invalid))
    }
}

pub(super) fn invalid(error: BuffersError) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidInput, error)
}

fn set_direct(file: &File) -> io::Result<()> {
    // SAFETY: F_GETFL and F_SETFL take only numbers, and the descriptor is open.
    check(unsafe {
        match libc::fcntl(file.as_raw_fd(), libc::F_GETFL) {
            ..0 => -1,
            flags => libc::fcntl(file.as_raw_fd(), libc::F_SETFL, flags | libc::O_DIRECT),
        }
    })
}

impl Image {
    /// Switches a raw block device to direct I/O. No request may be under way.
    pub(super) fn bypass_cache(&self) {
        if !self.is_device || self.qcow2.is_some() {
            return;
        }
        let enabled = Direct::enable(&self.file, self.provisioning.is_drbd).and_then(|direct| {
            self.direct.get_or_init(|| direct);
            self.urings().map_or(Ok(()), |urings| set_direct(urings.file()))
        });
        if let Err(error) = enabled {
            tracing::warn!(path = %self.path.display(), %error, "cannot use direct I/O");
        }
    }

    pub(crate) fn is_direct(&self) -> bool {
        self.direct.get().is_some()
    }

    /// Reads bytes of the file, in either mode.
    pub(super) fn read_file(&self, at: u64, mut buffer: &mut [u8]) -> io::Result<()> {
        let Some(direct) = self.direct.get() else { return self.file.read_exact_at(buffer, at) };
        direct.read(&self.file, at, buffer.len(), |bytes| io::Write::write_all(&mut buffer, bytes))
    }

    /// Writes bytes of the file, in either mode.
    pub(super) fn write_file(&self, at: u64, mut data: &[u8]) -> io::Result<()> {
        let Some(direct) = self.direct.get() else { return self.file.write_all_at(data, at) };
        direct.write(&self.file, at, data.len(), false, |to| io::Read::read_exact(&mut data, to))
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;

    #[test]
    fn drbd_is_flushed_only_after_an_erase() {
        let pipe = File::from(std::os::fd::OwnedFd::from(io::pipe().unwrap().1));
        for is_drbd in [false, true] {
            let file = tempfile::tempfile().unwrap();
            file.set_len(1 << 20).unwrap();
            let mut image = Image::from_file(file, Path::new("disk"), false).unwrap();
            image.direct.set(Direct { block: 512, is_drbd, ..Direct::default() }).unwrap();
            // fdatasync of a pipe fails, which shows whether it was called.
            let tries_flush = |image: &mut Image| {
                let file = std::mem::replace(&mut image.file, pipe.try_clone().unwrap());
                let result = image.sync();
                image.file = file;
                result.is_err()
            };
            image.write_file(0, &[1; PAGE]).unwrap();
            assert_eq!(tries_flush(&mut image), !is_drbd);
            image.punch(0, PAGE as u64, || Ok(())).unwrap();
            assert!(tries_flush(&mut image));
            assert!(tries_flush(&mut image), "a failed flush covers nothing");
            image.sync().unwrap();
            assert_eq!(tries_flush(&mut image), !is_drbd);
        }
    }
}
