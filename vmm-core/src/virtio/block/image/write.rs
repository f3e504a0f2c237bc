//! Writing to a disk: for the guest, and what has to be on the storage at once.

use std::fs::File;
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::fs::FileExt;
use std::sync::atomic::Ordering;

use super::direct::invalid;
use super::{Image, is_no_space};
use crate::memory::GuestMemory;
use crate::virtio::Buffers;

impl Image {
    /// Writes the buffers to the disk from `offset` on. With `through` all of it is on the storage then, as with
    /// O_DSYNC. `gate` is asked before each system call.
    ///
    /// # Errors
    /// What `gate` or pwritev2 say; `InvalidInput` when a buffer is outside guest memory.
    pub(crate) fn write(
        &self,
        memory: &GuestMemory,
        from: &Buffers,
        offset: u64,
        through: bool,
        gate: &dyn Fn() -> io::Result<()>,
    ) -> io::Result<()> {
        let length = from.len() as u64;
        if length == 0 {
            return Ok(());
        }
        self.before_change(offset, length);
        if let Some(direct) = self.direct.get() {
            let mut rest = from.clone();
            let written = direct.write(&self.file, offset, from.len(), through, |buffer| {
                rest.read(memory, buffer).map_err(invalid)?;
                gate()
            });
            self.touched(offset, length);
            return written;
        }
        // What Linux could not write back it does not try again. A guest that hears of that writes its data again; an
        // entry, which is written once, would be lost for good, and all that is ever written to its cluster with it.
        self.make_places(offset, length, true, gate)?;
        let write = || {
            self.each_buffers(from, offset, |part, at| {
                let at = at.ok_or(io::ErrorKind::NotFound)?;
                part.write_to_file(memory, self.fd(), at, through, gate)
            })
        };
        let written = if through { self.heed_write(write) } else { write() };
        if !through {
            self.dirty.add(length);
        }
        self.touched(offset, length);
        written
    }

    /// Writes bytes of a table to the file.
    pub(super) fn write_table(&self, at: u64, bytes: &[u8], through: bool) -> io::Result<()> {
        let written = match through {
            true => self.heed_write(|| write_to_storage(&self.file, at, bytes)),
            false => self.file.write_all_at(bytes, at),
        };
        self.touched_table(at, bytes.len());
        written
    }

    /// Writes bytes to a raw disk, which are on the storage then, as with O_DSYNC: at no time do they wait in this
    /// machine's page cache.
    ///
    /// # Errors
    /// What pwritev2 says.
    pub(crate) fn write_durably(&self, offset: u64, data: &[u8]) -> io::Result<()> {
        self.before_change(offset, data.len() as u64);
        self.heed(|| write_to_storage(&self.file, offset, data))?;
        self.touched(offset, data.len() as u64);
        Ok(())
    }

    /// Does a write that waits for the storage. Its error may be that of earlier, cached writes. A request that finds
    /// no space is repeated without telling the guest, so the guest's next flush must report that loss.
    fn heed_write(&self, write: impl FnOnce() -> io::Result<()>) -> io::Result<()> {
        if self.space().is_none() || self.caches_nothing() {
            return self.heed(write);
        }
        let before = self.losses.count();
        self.heed(write).inspect_err(|error| {
            if is_no_space(error) && (before.is_none() || self.losses.count() != before) {
                self.untold.store(true, Ordering::Release);
            }
        })
    }
}

/// Writes bytes as with O_DSYNC.
pub(super) fn write_to_storage(file: &File, offset: u64, data: &[u8]) -> io::Result<()> {
    let mut at = 0;
    while at < data.len() {
        let rest = &data[at..];
        let part = libc::iovec { iov_base: rest.as_ptr().cast_mut().cast(), iov_len: rest.len() };
        let to = offset.saturating_add(at as u64);
        let to = i64::try_from(to).map_err(io::Error::other)?;
        // SAFETY: `part` is all of `rest`, which outlives the call; the kernel only reads it.
        let written =
            unsafe { libc::pwritev2(file.as_raw_fd(), &raw const part, 1, to, libc::RWF_DSYNC) };
        match usize::try_from(written) {
            Ok(0) => return Err(io::ErrorKind::WriteZero.into()),
            Ok(written) => at += written,
            Err(_) => match io::Error::last_os_error() {
                error if error.kind() == io::ErrorKind::Interrupted => {}
                error => return Err(error),
            },
        }
    }
    Ok(())
}
