//! Making parts of a disk zero, with or without giving their space back.

use std::io;
use std::os::unix::fs::FileExt;
use std::sync::atomic::Ordering;

use super::direct::Direct;
use super::{Image, check, reconnect};

/// Zeros that are written at once where nothing else makes them.
pub(super) static ZEROS: [u8; 128 << 10] = [0; 128 << 10];

impl Image {
    /// A block device refuses to erase a range if it cannot erase at all, if the range is not aligned to its sectors
    /// (which may have 4 KiB), or if another holder pins cached pages of the range.
    pub(super) fn device_refused(&self, error: &io::Error) -> bool {
        self.is_device
            && matches!(error.raw_os_error(), Some(libc::EOPNOTSUPP | libc::EINVAL | libc::EBUSY))
    }

    /// Gives a range back to the storage; it reads as zeros.
    ///
    /// # Errors
    /// What `gate` or fallocate say; `Unsupported` when the storage cannot.
    pub(crate) fn punch(
        &self,
        offset: u64,
        length: u64,
        gate: impl Fn() -> io::Result<()>,
    ) -> io::Result<()> {
        self.before_change(offset, length);
        let punched = self.each_part(offset, length, |_, part| {
            let Some(at) = part.at else { return Ok(()) };
            let _changing = self.direct.get().map(Direct::changing);
            gate()?;
            self.punch_file(at, part.length)
        });
        self.touched(offset, length);
        punched
    }

    /// The same of a range of the file.
    pub(super) fn punch_file(&self, at: u64, length: u64) -> io::Result<()> {
        self.fallocate(libc::FALLOC_FL_PUNCH_HOLE | libc::FALLOC_FL_KEEP_SIZE, at, length)
    }

    /// Makes a range read as zeros, without space where the storage can.
    pub(super) fn punch_or_zero(
        &self,
        offset: u64,
        length: u64,
        through: bool,
        gate: impl Fn() -> io::Result<()>,
    ) -> io::Result<()> {
        match self.punch(offset, length, &gate) {
            Err(error) if error.kind() == io::ErrorKind::Unsupported => {
                self.zero(offset, length, through, gate)
            }
            punched => punched,
        }
    }

    /// Makes a range read as zeros and keeps its space. `through`: zeros that have to be written are on the storage
    /// before `gate` is asked for more. What was done otherwise takes a flush, as after [`Self::punch`].
    ///
    /// # Errors
    /// What `gate`, fallocate, pwrite or fdatasync say.
    pub(crate) fn zero(
        &self,
        offset: u64,
        length: u64,
        through: bool,
        gate: impl Fn() -> io::Result<()>,
    ) -> io::Result<()> {
        self.before_change(offset, length);
        let zeroed = self.each_part(offset, length, |_, part| match part.at {
            Some(at) => self.make_zero(at, part.length, through, &gate),
            None => Ok(()),
        });
        self.touched(offset, length);
        zeroed
    }

    /// The same of a range of the file.
    fn make_zero(
        &self,
        offset: u64,
        length: u64,
        through: bool,
        gate: impl Fn() -> io::Result<()>,
    ) -> io::Result<()> {
        if !self.no_zero_range.load(Ordering::Relaxed) {
            let _changing = self.direct.get().map(Direct::changing);
            gate()?;
            let flags = libc::FALLOC_FL_ZERO_RANGE | libc::FALLOC_FL_KEEP_SIZE;
            match self.fallocate(flags, offset, length) {
                Err(error) if error.kind() == io::ErrorKind::Unsupported => {
                    // A block device may refuse one range and take the next.
                    self.no_zero_range.store(!self.is_device, Ordering::Relaxed);
                }
                result => return result,
            }
        }
        self.write_zeros(offset, length, through, gate)
    }

    fn write_zeros(
        &self,
        offset: u64,
        length: u64,
        through: bool,
        gate: impl Fn() -> io::Result<()>,
    ) -> io::Result<()> {
        if let Some(direct) = self.direct.get() {
            let length = usize::try_from(length).map_err(io::Error::other)?;
            return direct.write(&self.file, offset, length, through, |buffer| {
                buffer.fill(0);
                gate()
            });
        }
        let end = offset.saturating_add(length);
        let mut at = offset;
        while at < end {
            self.make_cache_room()?;
            gate()?;
            let part = usize::try_from(end - at).unwrap_or(usize::MAX).min(ZEROS.len());
            match self.file.write_at(&ZEROS[..part], at) {
                Ok(0) => return Err(io::ErrorKind::WriteZero.into()),
                Ok(written) => at += written as u64,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
            if through {
                self.flush()?;
            } else {
                self.dirty.add(part as u64);
            }
        }
        Ok(())
    }

    /// The fallback of [`Self::zero`], where the file system has no zero range.
    #[cfg(test)]
    pub(crate) fn write_zeros_for_test(&self, offset: u64, length: u64) {
        self.write_zeros(offset, length, false, || Ok(())).unwrap();
    }

    fn fallocate(&self, flags: libc::c_int, offset: u64, length: u64) -> io::Result<()> {
        let offset = i64::try_from(offset).map_err(io::Error::other)?;
        let length = i64::try_from(length).map_err(io::Error::other)?;
        loop {
            // SAFETY: fallocate touches no memory of ours.
            let result = check(unsafe { libc::fallocate64(self.fd(), flags, offset, length) });
            if let Some(direct) = self.direct.get() {
                direct.note_erased();
            }
            match result {
                // O_DSYNC does not cover fallocate, and a later flush hides a reconnect that may have lost it.
                Ok(()) if reconnect::is_write_through(&self.file) => return self.file.sync_data(),
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                // NFS 4.2 checks the caller's permissions for this, not those of the open file.
                Err(error)
                    if error.raw_os_error() == Some(libc::ENODEV)
                        || error.kind() == io::ErrorKind::PermissionDenied
                        || self.device_refused(&error) =>
                {
                    return Err(io::ErrorKind::Unsupported.into());
                }
                result => return result,
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::fs::File;
    use std::path::Path;

    use super::*;

    #[test]
    fn zeros_that_are_written_through_do_not_pile_up_in_the_cache() {
        let good = tempfile::tempfile().unwrap();
        good.set_len(512).unwrap();
        let mut image = Image::from_file(good, Path::new("disk"), false).unwrap();
        // It knows no fallocate, takes all writes, and makes none of them durable.
        image.file = File::options().read(true).write(true).open("/dev/zero").unwrap();
        let asked = std::cell::Cell::new(0);
        let gate = || {
            asked.set(asked.get() + 1);
            Ok(())
        };
        let length = 3 * ZEROS.len() as u64;
        image.zero(0, length, false, gate).unwrap();
        assert_eq!(asked.take(), 4, "for fallocate, and for each piece");
        image.zero(0, length, true, gate).unwrap_err();
        assert_eq!(asked.take(), 1, "the first piece is not on the storage");
    }
}
