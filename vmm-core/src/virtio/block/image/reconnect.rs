//! Flushing a file whose SMB session was lost.
//!
//! Linux reopens such a file for a read or a write, but not for a flush. That fails with `EAGAIN` if it meets the
//! reconnect, and with `EBADF` afterwards.

use std::fs::File;
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::fs::FileExt;

/// How often one flush is repeated. The read before it waits for the server.
const REPEATS: usize = 3;

/// As [`File::sync_data`], also across a reconnect.
pub(super) fn sync_data(file: &File) -> io::Result<()> {
    repeat(file, || file.sync_data())
}

fn repeat(file: &File, mut flush: impl FnMut() -> io::Result<()>) -> io::Result<()> {
    for _ in 0..REPEATS {
        let Err(error) = flush() else { return Ok(()) };
        let is_stale = matches!(error.raw_os_error(), Some(libc::EAGAIN | libc::EBADF));
        // With cached writes, the error may be the only report of their loss.
        if !is_stale || !is_write_through(file) {
            return Err(error);
        }
        file.read_at(&mut [0], 0)?;
    }
    flush()
}

pub(super) fn is_write_through(file: &File) -> bool {
    // SAFETY: F_GETFL takes only numbers, and the descriptor is open.
    let flags = unsafe { libc::fcntl(file.as_raw_fd(), libc::F_GETFL) };
    flags >= 0 && flags & libc::O_DSYNC != 0
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::OpenOptionsExt;

    use super::*;

    #[test]
    fn a_flush_is_repeated_only_after_a_reconnect_that_lost_no_write() {
        let disk = tempfile::NamedTempFile::new().unwrap();
        let succeeds = |flags: i32, errors: &[i32]| {
            let file = File::options().read(true).custom_flags(flags).open(disk.path()).unwrap();
            let mut errors = errors.iter().copied().map(io::Error::from_raw_os_error);
            repeat(&file, || errors.next().map_or(Ok(()), Err)).is_ok()
        };
        assert!(succeeds(libc::O_DSYNC, &[libc::EAGAIN, libc::EBADF]));
        assert!(!succeeds(libc::O_DSYNC, &[libc::EBADF; REPEATS + 1]));
        assert!(!succeeds(libc::O_DSYNC, &[libc::EIO]));
        assert!(!succeeds(0, &[libc::EBADF]));
    }
}
