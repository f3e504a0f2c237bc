//! Advisory locks (OFD) on a disk image, laid out so that a dead writer's lock can be recognized.
//!
//! An NFS server keeps a dead client's locks for its lease time (version 4) or until the client returns
//! (version 3). A VM that is recovered elsewhere must be able to pass that lock, and no other.
//!
//! ```text
//! offset 0                          2^62                                 2^63
//!        ├─ shared, by every writer ─┼── one exclusive byte a writer ─────┤
//!                                        2^62 + (VM's tag << 33) + 2 * generation
//! ```
//!
//! A writer takes its byte and the shared range, then looks for other locks, so of two that race at least one sees
//! the other. The shared range keeps out programs that lock the data, QEMU among them; the byte keeps out readers and
//! whole-file locks. Readers, and writers without a [`Writer`], lock the whole file.
//!
//! This layout is a stored format: processes of different releases meet on it.

use std::io;
use std::os::fd::RawFd;

use proto_types::{Generation, VmId};
use serde::{Deserialize, Serialize};

use crate::gate::boottime_ns;

/// Where the writers' bytes begin. No image is as long.
const BYTES_START: i64 = 1 << 62;
const TAG_BITS: u32 = 28;

/// SMB enforces locks: a shared one would block its own holder's writes. CIFS and SMB2 in `linux/magic.h`.
pub(crate) const SMB_MAGICS: [libc::c_long; 2] = [0xFF53_4D42, 0xFE53_4D42];

/// The lock of a fenced generation of the same VM.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct FencedLock {
    /// The generation that was fenced.
    pub generation: Generation,
    /// From this moment (`CLOCK_BOOTTIME`) on, that generation cannot write, and its lock is passed.
    pub pass_at_ns: u64,
}

/// Who writes an image.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Writer {
    /// The VM.
    pub vm_id: VmId,
    /// The generation at which it runs, or will run once its migration is committed.
    pub generation: Generation,
    /// The only locks that it may pass.
    pub fenced: Vec<FencedLock>,
}

/// Who holds a lock that is in the way.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LockHolder {
    /// This generation of the same VM.
    Generation(Generation),
    /// Another VM, an earlier release, or another program.
    Other,
}

/// Bytes from `start` to `last`, both included.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Range {
    start: i64,
    last: i64,
}

impl Range {
    const WHOLE: Self = Self { start: 0, last: i64::MAX };
    const DATA: Self = Self { start: 0, last: BYTES_START - 1 };
    const WRITERS: Self = Self { start: BYTES_START, last: i64::MAX };

    fn flock(self, kind: libc::c_int) -> io::Result<libc::flock> {
        Ok(libc::flock {
            l_type: libc::c_short::try_from(kind).map_err(io::Error::other)?,
            l_whence: libc::c_short::try_from(libc::SEEK_SET).map_err(io::Error::other)?,
            l_start: self.start,
            l_len: if self.last == i64::MAX { 0 } else { self.last - self.start + 1 },
            l_pid: 0,
        })
    }

    /// Sets or clears a lock. `false`: another lock is in the way.
    fn set(self, fd: RawFd, kind: libc::c_int) -> io::Result<bool> {
        let lock = self.flock(kind)?;
        // SAFETY: the kernel reads one `flock` that lives across the call.
        match super::check(unsafe { libc::fcntl(fd, libc::F_OFD_SETLK, &raw const lock) }) {
            Ok(()) => Ok(true),
            Err(error) if matches!(error.raw_os_error(), Some(libc::EAGAIN | libc::EACCES)) => {
                Ok(false)
            }
            Err(error) => Err(error),
        }
    }

    /// One lock of another open file that conflicts with one of this kind here, and whether it is exclusive.
    fn conflict(self, fd: RawFd, kind: libc::c_int) -> io::Result<Option<(Self, bool)>> {
        let mut lock = self.flock(kind)?;
        // SAFETY: the kernel reads and writes one `flock` that lives across the call.
        super::check(unsafe { libc::fcntl(fd, libc::F_OFD_GETLK, &raw mut lock) })?;
        let last = match lock.l_len {
            ..=0 => i64::MAX,
            length => lock.l_start.saturating_add(length - 1),
        };
        let kind = libc::c_int::from(lock.l_type);
        let found = (Self { start: lock.l_start, last }, kind == libc::F_WRLCK);
        Ok((kind != libc::F_UNLCK).then_some(found))
    }
}

impl Writer {
    /// When the last of the fenced locks may be passed; 0 if there is none.
    #[must_use]
    pub fn passes_all_at_ns(&self) -> u64 {
        self.fenced.iter().map(|lock| lock.pass_at_ns).max().unwrap_or(0)
    }

    fn first_byte(&self) -> i64 {
        let tag = crc32fast::hash(self.vm_id.0.as_bytes()) >> (32 - TAG_BITS);
        BYTES_START + (i64::from(tag) << 33)
    }

    /// Its own byte; `None` where it has to lock the whole file.
    fn byte(&self, fd: RawFd) -> Option<Range> {
        let generation = u32::try_from(self.generation.0).ok()?;
        let start = self.first_byte() + 2 * i64::from(generation);
        (!enforces_locks(fd)).then_some(Range { start, last: start })
    }

    fn holder(&self, range: Range, exclusive: bool) -> LockHolder {
        let offset = range.start.saturating_sub(self.first_byte());
        match u32::try_from(offset / 2) {
            Ok(generation) if exclusive && range.start == range.last && offset % 2 == 0 => {
                LockHolder::Generation(Generation(generation.into()))
            }
            _ => LockHolder::Other,
        }
    }

    fn passes(&self, holder: LockHolder, now_ns: u64) -> bool {
        self.fenced.iter().any(|lock| {
            holder == LockHolder::Generation(lock.generation) && lock.pass_at_ns <= now_ns
        })
    }

    /// The holder of a lock that it may not pass at `now_ns`. `own`: the byte that it holds.
    fn obstacle(
        &self,
        fd: RawFd,
        own: Option<Range>,
        now_ns: u64,
    ) -> io::Result<Option<LockHolder>> {
        // The kernel reports one conflict at a time, so the search goes on at both sides of one that is passed.
        let mut unsearched = vec![Range::WRITERS];
        while let Some(range) = unsearched.pop() {
            let Some((found, exclusive)) = range.conflict(fd, libc::F_WRLCK)? else { continue };
            let holder = self.holder(found, exclusive);
            let is_inside = range.start <= found.start && found.last <= range.last;
            if !(is_inside && (own == Some(found) || self.passes(holder, now_ns))) {
                return Ok(Some(holder));
            }
            let before = Range { start: range.start, last: found.start - 1 };
            let after = Range { start: found.last + 1, last: range.last };
            unsearched.extend([before, after].into_iter().filter(|part| part.start <= part.last));
        }
        Ok(match Range::DATA.conflict(fd, libc::F_WRLCK)? {
            None | Some((Range::DATA, false)) => None,
            Some(_) => Some(LockHolder::Other),
        })
    }
}

pub(super) fn enforces_locks(fd: RawFd) -> bool {
    let mut found = std::mem::MaybeUninit::<libc::statfs>::zeroed();
    // SAFETY: the kernel fills one `statfs`; all zeros are a valid one if it fails.
    let found = unsafe {
        libc::fstatfs(fd, found.as_mut_ptr());
        found.assume_init()
    };
    SMB_MAGICS.contains(&found.f_type)
}

/// How one open image is locked.
#[derive(Debug)]
pub(super) enum Locking {
    /// The whole file, shared.
    Reader,
    /// The whole file, exclusively.
    Exclusive,
    /// As the module describes.
    Writer(Writer, Byte),
}

/// A writer's own byte.
#[derive(Debug, Clone, Copy)]
pub(super) struct Byte(Range);

impl Locking {
    /// For this writer, as far as the file system allows it.
    pub(super) fn of(fd: RawFd, writer: &Writer) -> Self {
        writer.byte(fd).map_or(Self::Exclusive, |byte| Self::Writer(writer.clone(), Byte(byte)))
    }

    /// Takes the lock. `false`: another is in the way, and nothing is held.
    pub(super) fn take(&self, fd: RawFd) -> io::Result<bool> {
        let (writer, byte) = match self {
            Self::Reader => return Range::WHOLE.set(fd, libc::F_RDLCK),
            Self::Exclusive => return Range::WHOLE.set(fd, libc::F_WRLCK),
            Self::Writer(writer, Byte(byte)) => (writer, *byte),
        };
        if !byte.set(fd, libc::F_WRLCK)? {
            return Ok(false);
        }
        let taken = Range::DATA.set(fd, libc::F_RDLCK).and_then(|shared| {
            Ok(shared && writer.obstacle(fd, Some(byte), boottime_ns())?.is_none())
        });
        if !matches!(taken, Ok(true)) {
            release(fd)?;
        }
        taken
    }

    /// Who would still be in the way once all fenced locks may be passed. Takes nothing.
    pub(super) fn obstacle(&self, fd: RawFd) -> io::Result<Option<LockHolder>> {
        let whole = |kind| Ok(Range::WHOLE.conflict(fd, kind)?.map(|_| LockHolder::Other));
        match self {
            Self::Reader => whole(libc::F_RDLCK),
            Self::Exclusive => whole(libc::F_WRLCK),
            Self::Writer(writer, _) => writer.obstacle(fd, None, u64::MAX),
        }
    }
}

/// Releases all locks of this open file.
pub(super) fn release(fd: RawFd) -> io::Result<()> {
    Range::WHOLE.set(fd, libc::F_UNLCK).map(drop)
}

#[cfg(test)]
mod tests;
