//! Device-mapper's ioctls (linux/dm-ioctl.h). Starting `dmsetup` is too slow for a guest's pause.

use std::fs::File;
use std::io;
use std::os::fd::AsRawFd;
use std::path::{Path, PathBuf};

use nix::errno::Errno;

use super::Result;
use crate::StorageError;

const CREATE: u8 = 3;
const REMOVE: u8 = 4;
const SUSPEND_OR_RESUME: u8 = 6;
const DEVICE_STATUS: u8 = 7;
const LOAD_TABLE: u8 = 9;
const CLEAR_TABLE: u8 = 10;
const TABLE_STATUS: u8 = 12;
const MESSAGE: u8 = 14;

const FLAG_SUSPEND: u32 = 1 << 1;
const FLAG_GIVEN_MINOR: u32 = 1 << 3;
const FLAG_SHOW_TABLE: u32 = 1 << 4;
const FLAG_HAS_TABLE: u32 = 1 << 5;
const FLAG_SKIP_LOCKFS: u32 = 1 << 10;
const FLAG_NO_FLUSH: u32 = 1 << 11;

/// Tells udev to skip its subsystem, disk and other rules, which would probe a guest's data.
const UDEV_COOKIE: u32 = 0x4e << 16;
const HEADER_BYTES: u32 = 312;
const PAYLOAD_BYTES: u32 = 1024;
/// The size of `struct dm_target_spec`.
const SPEC_BYTES: usize = 40;

/// `struct dm_ioctl` with its payload.
#[repr(C)]
struct Request {
    version: [u32; 3],
    data_size: u32,
    data_start: u32,
    target_count: u32,
    open_count: i32,
    flags: u32,
    cookie: u32,
    padding: u32,
    dev: u64,
    name: [u8; 128],
    uuid: [u8; 136],
    payload: [u8; PAYLOAD_BYTES as usize],
}

const _: () = assert!(size_of::<Request>() == (HEADER_BYTES + PAYLOAD_BYTES) as usize);

impl Request {
    fn send(mut self, command: u8) -> io::Result<Self> {
        let control = File::options().read(true).write(true).open("/dev/mapper/control")?;
        let code = nix::request_code_readwrite!(0xfd, command, HEADER_BYTES);
        loop {
            // SAFETY: `self` has the kernel's layout, and the kernel stays within `data_size`.
            match Errno::result(unsafe { libc::ioctl(control.as_raw_fd(), code, &raw mut self) }) {
                Ok(_) => return Ok(self),
                Err(Errno::EINTR) => {}
                Err(errno) => return Err(errno.into()),
            }
        }
    }
}

/// One line of a table. It begins where the line before it ends.
#[derive(Debug)]
pub(super) struct Target {
    pub(super) kind: &'static str,
    pub(super) size_bytes: u64,
    pub(super) parameters: String,
}

/// A device that exists.
#[derive(Debug, Clone, Copy)]
pub(super) struct Info {
    pub(super) dev: u64,
    pub(super) is_open: bool,
    pub(super) has_table: bool,
}

impl Info {
    pub(super) fn path(&self) -> PathBuf {
        PathBuf::from(format!("/dev/dm-{}", libc::minor(self.dev)))
    }
}

/// A device number as tables have it.
pub(super) fn number(dev: u64) -> String {
    format!("{}:{}", libc::major(dev), libc::minor(dev))
}

/// A device that may or may not exist. It is looked up by its UUID.
#[derive(Debug)]
pub(super) struct Device {
    pub(super) name: String,
    pub(super) uuid: String,
}

impl Device {
    fn request(&self, flags: u32) -> Request {
        Request {
            version: [4, 0, 0],
            data_size: HEADER_BYTES + PAYLOAD_BYTES,
            data_start: HEADER_BYTES,
            target_count: 0,
            open_count: 0,
            flags,
            cookie: UDEV_COOKIE,
            padding: 0,
            dev: 0,
            name: [0; _],
            uuid: padded(self.uuid.as_bytes()),
            payload: [0; _],
        }
    }

    fn run(&self, action: &'static str, command: u8, request: Request) -> Result<Request> {
        request.send(command).map_err(StorageError::io(action, &self.name))
    }

    /// `None`: the device does not exist, or device-mapper is not loaded.
    pub(super) fn info(&self) -> Result<Option<Info>> {
        match self.request(0).send(DEVICE_STATUS) {
            Ok(reply) => Ok(Some(Info {
                dev: reply.dev,
                is_open: reply.open_count > 0,
                has_table: reply.flags & FLAG_HAS_TABLE != 0,
            })),
            Err(error) => match error.raw_os_error() {
                Some(libc::ENXIO | libc::ENOENT | libc::ENODEV) => Ok(None),
                _ => Err(StorageError::io("finding the device", &self.name)(error)),
            },
        }
    }

    /// Creates the device, in place of one that is not open.
    pub(super) fn create(&self, table: &[Target]) -> Result<Info> {
        self.remove()?;
        // The kernel would reuse the lowest free minor. A path that a caller has kept beyond a
        // repair would then lead to another volume.
        let with_random_minor = || {
            let (random, ..) = uuid::Uuid::new_v4().as_fields();
            let dev = libc::makedev(0, 100_000 + random % 900_000);
            let name = padded(self.name.as_bytes());
            let request = Request { name, dev, ..self.request(FLAG_GIVEN_MINOR) };
            self.run("creating the device", CREATE, request)
        };
        let created =
            (0..3).fold(with_random_minor(), |it, _| it.or_else(|_| with_random_minor()))?;
        self.load(table).and_then(|()| self.resume()).inspect_err(|_| drop(self.remove()))?;
        Ok(Info { dev: created.dev, is_open: false, has_table: true })
    }

    /// Replaces the table, also while the device is open.
    pub(super) fn reload(&self, table: &[Target]) -> Result<()> {
        self.load(table)?;
        // A resume suspends by itself, but drops the new table if a signal interrupts it.
        self.suspend()?;
        self.resume()
    }

    fn load(&self, table: &[Target]) -> Result<()> {
        let target_count = u32::try_from(table.len()).expect("a table has few lines");
        let request = Request { target_count, payload: padded(&encode(table)), ..self.request(0) };
        self.run("loading the table of", LOAD_TABLE, request).map(drop)
    }

    /// Waits for requests in progress. Those that wait for space are held until the resume.
    pub(super) fn suspend(&self) -> Result<()> {
        let request = self.request(FLAG_SUSPEND | FLAG_SKIP_LOCKFS | FLAG_NO_FLUSH);
        self.run("suspending", SUSPEND_OR_RESUME, request).map(drop)
    }

    pub(super) fn resume(&self) -> Result<()> {
        let request = self.request(FLAG_SKIP_LOCKFS | FLAG_NO_FLUSH);
        self.run("resuming", SUSPEND_OR_RESUME, request).map(drop)
    }

    /// Undoes an interrupted creation, reload or suspension. Returns whether the device is active.
    pub(super) fn recover(&self) -> Result<bool> {
        if !self.info()?.is_some_and(|info| info.has_table) {
            return self.remove().map(|()| false);
        }
        self.run("clearing the table of", CLEAR_TABLE, self.request(0))?;
        self.resume().map(|()| true)
    }

    /// Idempotent. Fails while the device is open.
    pub(super) fn remove(&self) -> Result<()> {
        if self.info()?.is_some() {
            self.run("removing the device", REMOVE, self.request(0))?;
        }
        Ok(())
    }

    pub(super) fn message(&self, text: &str) -> io::Result<()> {
        let payload = padded(&[&0_u64.to_ne_bytes()[..], text.as_bytes()].concat());
        Request { payload, ..self.request(0) }.send(MESSAGE).map(drop)
    }

    /// The status of the first target. A pool does not commit for it.
    pub(super) fn status(&self) -> Result<String> {
        self.first_target(FLAG_NO_FLUSH).map(|(_, text)| text)
    }

    /// The size in bytes and the parameters of the first target.
    pub(super) fn table(&self) -> Result<(u64, String)> {
        self.first_target(FLAG_SHOW_TABLE)
    }

    /// The device that a parameter of the first target names.
    pub(super) fn lower(&self, index: usize) -> Result<PathBuf> {
        let (_, table) = self.table()?;
        let link = Path::new("/sys/dev/block").join(table.split(' ').nth(index).unwrap_or(""));
        let target = link.read_link().map_err(StorageError::io("reading", &link))?;
        Ok(Path::new("/dev").join(target.file_name().unwrap_or_default()))
    }

    fn first_target(&self, flags: u32) -> Result<(u64, String)> {
        let payload = self.run("reading the state of", TABLE_STATUS, self.request(flags))?.payload;
        let sectors = u64::from_ne_bytes(std::array::from_fn(|index| payload[8 + index]));
        let text = payload[SPEC_BYTES..].split(|byte| *byte == 0).next().unwrap_or_default();
        Ok((sectors * 512, String::from_utf8_lossy(text).into_owned()))
    }
}

/// All devices whose UUID begins with `prefix`.
pub(super) fn list(prefix: &str) -> Vec<Device> {
    let entries = std::fs::read_dir("/sys/block").into_iter().flatten().flatten();
    let found = entries.filter_map(|entry| {
        let read = |file: &str| {
            Some(std::fs::read_to_string(entry.path().join(file)).ok()?.trim_end().to_owned())
        };
        let uuid = read("dm/uuid").filter(|uuid| uuid.starts_with(prefix))?;
        Some(Device { uuid, name: read("dm/name")? })
    });
    found.collect()
}

fn padded<const N: usize>(bytes: &[u8]) -> [u8; N] {
    let (mut array, length) = ([0; N], bytes.len().min(N - 1));
    array[..length].copy_from_slice(&bytes[..length]);
    array
}

/// Each line is a `dm_target_spec` and its parameters, terminated and aligned to 8 bytes.
fn encode(table: &[Target]) -> Vec<u8> {
    let (mut bytes, mut start) = (Vec::new(), 0_u64);
    for Target { kind, size_bytes, parameters } in table {
        let length = (SPEC_BYTES + parameters.len() + 1).next_multiple_of(8);
        let end = bytes.len() + length;
        bytes.extend(start.to_ne_bytes());
        bytes.extend((size_bytes / 512).to_ne_bytes());
        bytes.extend(0_i32.to_ne_bytes());
        bytes.extend(u32::try_from(length).expect("a line is short").to_ne_bytes());
        bytes.extend(padded::<16>(kind.as_bytes()));
        bytes.extend(parameters.as_bytes());
        bytes.resize(end, 0);
        start += size_bytes / 512;
    }
    bytes
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_are_terminated_aligned_and_consecutive() {
        let line = |kind| Target { kind, size_bytes: 4096, parameters: "253:10 0".to_owned() };
        let bytes = encode(&[line("linear"), line("thin")]);
        assert_eq!(bytes[20..24], 56_u32.to_ne_bytes());
        assert_eq!(&bytes[40..49], b"253:10 0\0");
        assert_eq!(bytes[56..64], 8_u64.to_ne_bytes());
        assert_eq!(&bytes[80..85], b"thin\0");
    }
}
