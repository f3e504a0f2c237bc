//! Maps and unmaps images through /sys/bus/rbd, without udev or any program.

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::time::Duration;

use proto_internal::Reason;
use proto_types::Name;
use zeroize::Zeroizing;

use super::client::{Client, ceph_pool};
use super::{Result, missing, monitors};
use crate::StorageError;

const BUS: &str = "/sys/bus/rbd";
const DEVICE: &str = "/dev/rbd";
/// `noshare`: each mapping is its own Ceph client, so it can be blocklisted alone. `rxbounce`: a
/// buffer that changes during a read does not break the connection.
const OPTIONS: &str = "noshare,rxbounce,abort_on_full,mount_timeout=10";
/// Marks a mapping as a pool's, followed by the pool's name. The option has no effect unless
/// `read_from_replica` is set, and the kernel keeps it for as long as the mapping exists.
const MARK: &str = "crush_location=holdfast-pool:";
/// udev opens a device for a moment after a writer has closed it.
const UNMAP_TRIES: usize = 15;

/// An image that is mapped on this node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Mapping {
    pub(super) id: u32,
    pub(super) image: String,
    /// Of the mapping's Ceph client, as `IP:0/NONCE`. No other mapping ever has it.
    pub(super) address: String,
    pub(super) size_bytes: u64,
    pub(super) is_read_only: bool,
}

impl Mapping {
    pub(super) fn device(&self) -> PathBuf {
        PathBuf::from(format!("{DEVICE}{}", self.id))
    }
}

/// Whether a disk's path is a mapped image. Does no I/O.
pub fn is_device(path: &Path) -> bool {
    let id = path.to_str().and_then(|path| path.strip_prefix(DEVICE));
    id.is_some_and(|id| id.parse::<u32>().is_ok())
}

/// The mappings that were made for a pool. Does not wait for Ceph.
pub(super) fn mappings(pool: &Name) -> Vec<Mapping> {
    mappings_in(&Path::new(BUS).join("devices"), pool)
}

fn mappings_in(devices: &Path, pool: &Name) -> Vec<Mapping> {
    let mark = format!("{MARK}{pool}");
    let mapping = |entry: fs::DirEntry| {
        let read = |name: &str| fs::read_to_string(entry.path().join(name)).ok();
        // It contains the key.
        let request = Zeroizing::new(read("config_info")?);
        let options: Vec<&str> = request.split(' ').nth(1)?.split(',').collect();
        if !options.contains(&mark.as_str()) {
            return None;
        }
        Some(Mapping {
            id: entry.file_name().to_str()?.parse().ok()?,
            image: read("name")?.trim().to_owned(),
            address: read("client_addr")?.trim().to_owned(),
            size_bytes: read("size")?.trim().parse().ok()?,
            is_read_only: options.contains(&"ro"),
        })
    };
    fs::read_dir(devices).into_iter().flatten().flatten().filter_map(mapping).collect()
}

/// Writes a request to `add` or `remove`.
fn control(name: &str, request: &str) -> io::Result<()> {
    // Where it exists, the plain file refuses every request.
    let single_major = Path::new(BUS).join(format!("{name}_single_major"));
    let path = if single_major.exists() { single_major } else { Path::new(BUS).join(name) };
    File::options().write(true).open(path)?.write_all(request.as_bytes())
}

/// Maps an image that is not mapped for this pool yet.
pub(super) fn map(client: &Client, image: &str, is_read_only: bool) -> Result<Mapping> {
    let context = &client.context;
    let mode = match (client.monitors.are_legacy(), &client.key) {
        (true, _) => "",
        (false, Some(_)) => ",ms_mode=prefer-secure",
        (false, None) => ",ms_mode=prefer-crc",
    };
    let (user, access) = (context.spec.ceph_user(), if is_read_only { "ro" } else { "rw" });
    let monitors = client.monitors.list("");
    let head = format!("{monitors} name={user},{access},{OPTIONS}{mode},{MARK}{}", context.name);
    let tail = format!(" {} {image} -", ceph_pool(context));
    let (option, key) = client.key.as_ref().map_or(("", ""), |key| (",secret=", key.as_str()));
    let request = Zeroizing::new([head.as_str(), option, key, tail.as_str()].concat());
    control("add", &request).map_err(|error| map_error(client, image, error))?;
    let mapped = mappings(&context.name).into_iter().find(|mapping| mapping.image == image);
    mapped.ok_or_else(|| context.unavailable(format!("image `{image}` was unmapped at once")))
}

fn map_error(client: &Client, image: &str, error: io::Error) -> StorageError {
    let (context, spec) = (&client.context, client.image(image));
    let message = match error.raw_os_error() {
        Some(libc::ENOENT) if Path::new(BUS).exists() => return missing(context, image),
        Some(libc::EACCES | libc::EPERM) => return client.denied(),
        Some(libc::ETIMEDOUT) => return monitors::unreachable(context),
        Some(libc::ENXIO) => format!(
            "the kernel does not support a feature of the image {spec}, such as `journaling`: see \
             `dmesg`, and disable it with `rbd feature disable`"
        ),
        Some(libc::EINVAL) => format!(
            "the kernel refuses to map the image {spec}: see `dmesg`; Linux 5.17 or later is required"
        ),
        _ => return context.unavailable(format!("mapping {spec} failed: {error}; see `dmesg`")),
    };
    StorageError::refused(Reason::ImageUnusable, message)
}

/// Returns false, and changes nothing, if the device is open.
pub(super) fn unmap(mapping: &Mapping) -> Result<bool> {
    let address = Path::new(BUS).join(format!("devices/{}/client_addr", mapping.id));
    for _ in 0..UNMAP_TRIES {
        // The kernel reuses ids.
        if !fs::read_to_string(&address).is_ok_and(|found| found.trim() == mapping.address) {
            return Ok(true);
        }
        match control("remove", &mapping.id.to_string()) {
            Ok(()) => return Ok(true),
            Err(error) if error.raw_os_error() == Some(libc::EBUSY) => {
                std::thread::sleep(Duration::from_millis(100));
            }
            Err(error) => return Err(StorageError::io("unmapping", mapping.device())(error)),
        }
    }
    Ok(false)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_mappings_of_the_pool_are_listed() {
        let devices = tempfile::tempdir().unwrap();
        let marks =
            [",crush_location=holdfast-pool:ceph", ",crush_location=holdfast-pool:ceph2", ""];
        for (id, mark) in marks.iter().enumerate() {
            let directory = devices.path().join(id.to_string());
            fs::create_dir(&directory).unwrap();
            let request = format!("10.77.0.10:3300 name=holdfast,ro,noshare{mark} vms vars -\n");
            for (name, text) in [
                ("config_info", request.as_str()),
                ("name", "vars\n"),
                ("client_addr", "10.77.0.1:0/1831638533\n"),
                ("size", "540672\n"),
            ] {
                fs::write(directory.join(name), text).unwrap();
            }
        }
        let (image, address) = ("vars".to_owned(), "10.77.0.1:0/1831638533".to_owned());
        let expected = Mapping { id: 0, image, address, size_bytes: 540_672, is_read_only: true };
        assert!(is_device(&expected.device()) && !is_device(Path::new("/dev/drbd1000")));
        assert_eq!(mappings_in(devices.path(), &"ceph".parse().unwrap()), [expected]);
    }
}
