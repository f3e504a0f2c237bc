//! Uses up the metadata of a thin pool with empty volumes, which take one block each. Thousands of
//! runs of `dmsetup` would take an emulated node minutes.

use std::fs::File;
use std::io;
use std::os::fd::AsRawFd;

use anyhow::{Context, bail, ensure};

const DM_TARGET_MSG: libc::c_ulong = 0xC138_FD0E;
/// Far above the numbers of the agent's volumes.
const IDS: std::ops::Range<u32> = 1_000_000..1_100_000;

/// `struct dm_ioctl` of linux/dm-ioctl.h, followed by `struct dm_target_msg`.
#[repr(C)]
struct Request {
    version: [u32; 3],
    data_size: u32,
    data_start: u32,
    unused: [u32; 7],
    name: [u8; 128],
    uuid: [u8; 136],
    sector: u64,
    message: [u8; 64],
}

/// Returns when the kernel has made the pool read-only.
pub(crate) fn fill_metadata(pool: &str) -> anyhow::Result<()> {
    ensure!(pool.len() < 128, "no device has so long a name");
    let control = File::open("/dev/mapper/control").context("/dev/mapper/control")?;
    for id in IDS {
        let mut request = Request {
            version: [4, 0, 0],
            data_size: size_of::<Request>().try_into()?,
            data_start: std::mem::offset_of!(Request, sector).try_into()?,
            unused: [0; 7],
            name: padded(pool),
            uuid: [0; 136],
            sector: 0,
            message: padded(&format!("create_thin {id}")),
        };
        // SAFETY: the request has the kernel's layout, and the kernel stays within `data_size`.
        if unsafe { libc::ioctl(control.as_raw_fd(), DM_TARGET_MSG, &raw mut request) } == 0 {
            continue;
        }
        let error = io::Error::last_os_error();
        match error.raw_os_error() {
            Some(libc::EOPNOTSUPP) => return Ok(()),
            Some(libc::EEXIST) => {}
            _ => return Err(error).with_context(|| format!("creating volume {id} in {pool}")),
        }
    }
    bail!("the metadata of {pool} does not fill up")
}

fn padded<const N: usize>(text: &str) -> [u8; N] {
    let mut bytes = [0; N];
    bytes[..text.len()].copy_from_slice(text.as_bytes());
    bytes
}
