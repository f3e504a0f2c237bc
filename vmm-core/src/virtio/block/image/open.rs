//! Opens an image without asking an NFS server for a delegation.

use std::fs::{File, OpenOptions};
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

/// Opens an image for buffered I/O.
///
/// A dead client's delegation blocks every other client's open until the server's lease is over. The Linux client
/// declines delegations (NFS 4.1 and later) for files that are opened with `O_DIRECT`, so that flag is set for the
/// open alone. It must not stay: a process can be killed while a direct write is still on its way to the server.
///
/// # Errors
/// The system's.
pub fn open_image(path: &Path, readonly: bool) -> io::Result<File> {
    let mut options = OpenOptions::new();
    options.read(true).write(!readonly);
    let file = match options.clone().custom_flags(libc::O_DIRECT).open(path) {
        // The file system has no direct I/O, so it is not NFS.
        Err(error) if error.raw_os_error() == Some(libc::EINVAL) => return options.open(path),
        opened => opened?,
    };
    // SAFETY: clears the status flags of a descriptor that `file` owns.
    super::check(unsafe { libc::fcntl(file.as_raw_fd(), libc::F_SETFL, 0) })?;
    Ok(file)
}
