//! The immutable flag of a file. ext4 refuses every write to such a file, even through a descriptor
//! that was opened earlier, so a loop device on it behaves as a failed disk. With the append-only
//! flag, that loop device keeps working, but no program can open the file to enlarge it.

use std::fs::File;
use std::io;
use std::os::fd::AsRawFd;
use std::path::{Path, PathBuf};

use anyhow::Context;

/// `FS_IMMUTABLE_FL` in `linux/fs.h`.
pub(crate) const IMMUTABLE: libc::c_int = 0x10;
/// `FS_APPEND_FL`.
pub(crate) const APPEND_ONLY: libc::c_int = 0x20;

/// Sets one of the two flags or none, durably.
pub(crate) fn set(files: &[PathBuf], flag: libc::c_int) -> anyhow::Result<()> {
    files
        .iter()
        .try_for_each(|path| set_one(path, flag).with_context(|| path.display().to_string()))
}

fn set_one(path: &Path, flag: libc::c_int) -> io::Result<()> {
    let file = File::open(path)?;
    let mut flags: libc::c_int = 0;
    // SAFETY: the descriptor is open, and the kernel writes one int.
    if unsafe { libc::ioctl(file.as_raw_fd(), libc::FS_IOC_GETFLAGS, &raw mut flags) } != 0 {
        return Err(io::Error::last_os_error());
    }
    flags = (flags & !(IMMUTABLE | APPEND_ONLY)) | flag;
    // SAFETY: the descriptor is open, and the kernel reads one int.
    if unsafe { libc::ioctl(file.as_raw_fd(), libc::FS_IOC_SETFLAGS, &raw const flags) } != 0 {
        return Err(io::Error::last_os_error());
    }
    file.sync_all()
}
