//! Opening images that may be on NFS or SMB.
//!
//! An NFS 4 server may delegate an open file to its client. If that client dies, other clients
//! cannot open the file until the server's lease time (90 s by default) has passed. Linux declines
//! the delegation when a file is opened with `O_DIRECT` (NFS 4.1 and later).

use std::ffi::CString;
use std::fs::{File, OpenOptions};
use std::io;
use std::mem::MaybeUninit;
use std::os::fd::AsRawFd;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

use super::image::SMB_MAGICS;

/// Opens a file for ordinary buffered I/O; on NFS, without accepting a delegation. `options` must
/// have no custom flags.
///
/// Other file systems never see `O_DIRECT`: some refuse it, and some go on requiring aligned I/O
/// after the flag is cleared.
///
/// On SMB every write is durable when it returns. The client does not notice that a server has
/// restarted and lost unflushed writes, and it ignores `RWF_DSYNC` on a mount without a cache.
///
/// # Errors
/// Those of open(2).
pub fn open_undelegated(options: &OpenOptions, path: &Path) -> io::Result<File> {
    match magic(path).or_else(|error| path.parent().map_or(Err(error), magic)) {
        Ok(libc::NFS_SUPER_MAGIC) => open_direct_then_buffered(options, path),
        Ok(found) if SMB_MAGICS.contains(&found) => {
            options.clone().custom_flags(libc::O_DSYNC).open(path)
        }
        _ => options.open(path),
    }
}

fn open_direct_then_buffered(options: &OpenOptions, path: &Path) -> io::Result<File> {
    let file = options.clone().custom_flags(libc::O_DIRECT).open(path)?;
    // SAFETY: F_GETFL and F_SETFL take only numbers, and the descriptor is open.
    let cleared = unsafe {
        let flags = libc::fcntl(file.as_raw_fd(), libc::F_GETFL);
        flags >= 0 && libc::fcntl(file.as_raw_fd(), libc::F_SETFL, flags & !libc::O_DIRECT) == 0
    };
    if cleared { Ok(file) } else { Err(io::Error::last_os_error()) }
}

/// Whether a file or directory is on NFS. Blocks while the server is unreachable.
///
/// # Errors
/// Those of statfs(2).
pub fn is_on_nfs(path: &Path) -> io::Result<bool> {
    Ok(magic(path)? == libc::NFS_SUPER_MAGIC)
}

/// The type of the file system that holds `path`.
fn magic(path: &Path) -> io::Result<libc::c_long> {
    let path = CString::new(path.as_os_str().as_bytes())?;
    let mut found = MaybeUninit::<libc::statfs>::zeroed();
    // SAFETY: `path` is a C string that outlives the call, and `found` has room for the result.
    if unsafe { libc::statfs(path.as_ptr(), found.as_mut_ptr()) } != 0 {
        return Err(io::Error::last_os_error());
    }
    // SAFETY: the structure holds only integers, and was zeroed.
    Ok(unsafe { found.assume_init() }.f_type)
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::FileExt;

    use super::*;

    #[test]
    fn a_file_opened_as_on_nfs_takes_unaligned_writes() {
        // Beside the test program: /tmp may be a tmpfs, which refuses O_DIRECT.
        let program = std::env::current_exe().unwrap();
        let directory = tempfile::tempdir_in(program.parent().unwrap()).unwrap();
        let path = directory.path().join("disk");
        let mut options = File::options();
        options.write(true).create_new(true);
        open_direct_then_buffered(&options, &path).unwrap().write_all_at(b"odd", 1).unwrap();
        assert_eq!(std::fs::read(&path).unwrap(), b"\0odd");
    }
}
