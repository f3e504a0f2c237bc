//! Loop devices with direct I/O. The kernel removes one when its last user closes it.
//!
//! Sectors always have 512 bytes, as guests and the other copy expect. On a disk with larger sectors
//! the kernel therefore uses the page cache, and a flush becomes an `fsync`.

use std::collections::BTreeSet;
use std::fs::File;
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, PoisonError};

use nix::errno::Errno;

use crate::{StorageError, file_system};

type Result<T> = std::result::Result<T, StorageError>;

const FLAG_AUTOCLEAR: u32 = 4;
const FLAG_DIRECT_IO: u32 = 16;
/// Another process may take the free device first.
const ATTEMPTS: usize = 64;

/// `struct loop_config` of linux/loop.h, with its `loop_info64` inlined.
#[repr(C)]
struct Config {
    fd: libc::c_int,
    block_size: u32,
    device_inode_rdevice_offset: [u64; 4],
    size_limit: u64,
    number_and_encryption: [u32; 3],
    flags: u32,
    names_and_reserved: [u64; 30],
}

const _: () = assert!(size_of::<Config>() == 304);

const LOOP_SET_CAPACITY: libc::c_ulong = 0x4C07;
const LOOP_CONFIGURE: libc::c_ulong = 0x4C0A;
const LOOP_CTL_GET_FREE: libc::c_ulong = 0x4C82;

/// An open loop device.
#[derive(Debug)]
pub(crate) struct LoopDevice {
    pub(crate) path: PathBuf,
    pub(crate) file: File,
}

impl LoopDevice {
    /// Exposes the first `size_limit` bytes of `backing`; 0: all.
    pub(crate) fn over(backing: &Path, size_limit: u64) -> Result<Self> {
        warn_of_drawback(backing);
        Self::configure(backing, size_limit)
            .map_err(StorageError::io("creating a loop device for", backing))
    }

    fn configure(backing: &Path, size_limit: u64) -> io::Result<Self> {
        let (backing, control) = (open(backing)?, open(Path::new("/dev/loop-control"))?);
        let config = Config {
            fd: backing.as_raw_fd(),
            block_size: 512,
            device_inode_rdevice_offset: [0; 4],
            size_limit,
            number_and_encryption: [0; 3],
            flags: FLAG_AUTOCLEAR | FLAG_DIRECT_IO,
            names_and_reserved: [0; 30],
        };
        for _ in 0..ATTEMPTS {
            // SAFETY: LOOP_CTL_GET_FREE takes no argument.
            let number =
                Errno::result(unsafe { libc::ioctl(control.as_raw_fd(), LOOP_CTL_GET_FREE) })?;
            let path = PathBuf::from(format!("/dev/loop{number}"));
            let file = open(&path)?;
            // SAFETY: LOOP_CONFIGURE only reads `config`, which has the kernel's layout.
            if unsafe { libc::ioctl(file.as_raw_fd(), LOOP_CONFIGURE, &raw const config) } == 0 {
                return Ok(Self { path, file });
            }
            let error = io::Error::last_os_error();
            if error.raw_os_error() != Some(libc::EBUSY) {
                return Err(error);
            }
        }
        Err(io::Error::from_raw_os_error(libc::EBUSY))
    }
}

/// Makes a loop device as large as its file has become.
pub(crate) fn update_size(device: &Path) -> Result<()> {
    let update = || -> io::Result<()> {
        let file = open(device)?;
        // SAFETY: LOOP_SET_CAPACITY takes no argument.
        Errno::result(unsafe { libc::ioctl(file.as_raw_fd(), LOOP_SET_CAPACITY) })?;
        Ok(())
    };
    update().map_err(StorageError::io("growing", device))
}

/// Logs once for each file system.
fn warn_of_drawback(backing: &Path) {
    static SEEN: Mutex<BTreeSet<u64>> = Mutex::new(BTreeSet::new());
    let is_new = |dev| SEEN.lock().unwrap_or_else(PoisonError::into_inner).insert(dev);
    if backing.metadata().is_ok_and(|it| it.is_file() && is_new(it.dev()))
        && let Some((cause, remedy)) = backing.parent().and_then(file_system::drawback)
    {
        tracing::warn!("{cause}: {remedy}");
    }
}

fn open(path: &Path) -> io::Result<File> {
    File::options().read(true).write(true).open(path)
}
