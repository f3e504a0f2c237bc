//! What the file system below a replicated pool's files must be told, and what it cannot do.

use std::fs::File;
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::Path;

use nix::errno::Errno;
use nix::sys::statfs::{BTRFS_SUPER_MAGIC, FsType, statfs};

const ZFS: FsType = FsType(0x2fc1_2fc1);
const FLAG_NO_COW: libc::c_int = 0x0080_0000;

/// Makes btrfs overwrite the future files of a directory in place, so that preallocation holds.
pub(crate) fn disable_copy_on_write(directory: &Path) -> io::Result<()> {
    if statfs(directory)?.filesystem_type() != BTRFS_SUPER_MAGIC {
        return Ok(());
    }
    let (file, mut flags) = (File::open(directory)?, 0);
    // SAFETY: FS_IOC_GETFLAGS writes one int.
    Errno::result(unsafe { libc::ioctl(file.as_raw_fd(), libc::FS_IOC_GETFLAGS, &raw mut flags) })?;
    flags |= FLAG_NO_COW;
    // SAFETY: FS_IOC_SETFLAGS reads one int.
    Errno::result(unsafe {
        libc::ioctl(file.as_raw_fd(), libc::FS_IOC_SETFLAGS, &raw const flags)
    })?;
    Ok(())
}

/// Why a directory is a poor place for the files of a replicated pool, and the remedy.
pub fn drawback(directory: &Path) -> Option<(String, &'static str)> {
    let path = directory.display();
    if statfs(directory).ok()?.filesystem_type() == ZFS {
        let cause = format!(
            "{path} is on ZFS, which does not preallocate files: writes can fail although the pool \
             shows free space"
        );
        return Some((cause, "put the pool on ext4 or XFS, or in a volume group with --vg"));
    }
    let is_refused =
        write_sector(directory).is_err_and(|it| it.raw_os_error() == Some(libc::EINVAL));
    is_refused.then(|| {
        let cause = format!(
            "{path} allows no direct I/O in 512-byte sectors, so disks go through the page cache, \
             which is safe but slower"
        );
        (cause, "put the pool on ext4 or XFS, on a disk with 512-byte logical sectors")
    })
}

fn write_sector(directory: &Path) -> io::Result<()> {
    #[repr(align(4096))]
    struct Sector([u8; 512]);

    let flags = libc::O_TMPFILE | libc::O_DIRECT;
    let file = File::options().write(true).custom_flags(flags).open(directory)?;
    let sector = Sector([0; 512]);
    file.write_all_at(&sector.0, 0)
}
