//! Whether the node uses a device, or anything behind it. In doubt, it does.

use std::fs::{File, OpenOptions};
use std::io::{self, Read};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

use vm_process::ReservedByNode;

use super::{attribute, names};

const SECTOR: usize = 512;
/// LVM's default metadata area ends here.
const LVM_METADATA_BYTES: u64 = 1 << 20;

/// What the node uses the device for, and the remedy. `device` is its directory under /sys/devices.
pub(super) fn by_node(root: &Path, device: &Path, reserved: &ReservedByNode) -> Option<String> {
    let behind = |class: &str| -> Vec<String> {
        let class = root.join("sys/class").join(class);
        let mut names = names(&class);
        names.retain(|name| class.join(name).canonicalize().is_ok_and(|it| it.starts_with(device)));
        names
    };
    if let Some(name) = behind("watchdog").first() {
        return Some(format!("it provides the node's {name}"));
    }
    let interface = behind("net").iter().find_map(|name| interface(root, name, reserved));
    interface.or_else(|| behind("block").iter().find_map(|name| disk(root, name, reserved)))
}

fn interface(root: &Path, name: &str, reserved: &ReservedByNode) -> Option<String> {
    let path = root.join("sys/class/net").join(name);
    if reserved.uplinks.iter().any(|uplink| uplink == name) {
        return Some(format!("its interface {name} is the uplink of a network"));
    }
    if names(&path).iter().any(|entry| entry == "master" || entry.starts_with("upper_")) {
        return Some(format!("its interface {name} belongs to a bridge, a bond or a VLAN"));
    }
    let flags = i32::from_str_radix(attribute(&path, "flags").trim_start_matches("0x"), 16);
    (flags.unwrap_or(libc::IFF_UP) & libc::IFF_UP != 0).then(|| {
        format!("its interface {name} is up: if the node does not need it, run `ip link set {name} down`")
    })
}

fn disk(root: &Path, name: &str, reserved: &ReservedByNode) -> Option<String> {
    let name = nvme_head(name).unwrap_or_else(|| name.to_owned());
    let path = root.join("sys/class/block").join(&name);
    let mut parts = names(&path);
    parts.retain(|entry| entry.starts_with(&name));
    parts.push(name);
    parts.iter().find_map(|part| block_device(root, part, reserved))
}

/// With NVMe multipath, a controller has the hidden path `nvme0c1n2`, and the node uses `nvme0n2`.
fn nvme_head(name: &str) -> Option<String> {
    let (subsystem, rest) = name.strip_prefix("nvme")?.split_once('c')?;
    Some(format!("nvme{subsystem}n{}", rest.split_once('n')?.1))
}

fn block_device(root: &Path, name: &str, reserved: &ReservedByNode) -> Option<String> {
    let path = root.join("sys/class/block").join(name);
    if let Some(holder) = names(&path.join("holders")).first() {
        return Some(format!("its disk {name} is part of the node's block device {holder}"));
    }
    // An empty drive.
    if attribute(&path, "size") == "0" {
        return None;
    }
    // Fails for a disk that is mounted, is swap, or has another exclusive user (open(2)).
    let flags = libc::O_EXCL | libc::O_NONBLOCK;
    let opened =
        OpenOptions::new().read(true).custom_flags(flags).open(root.join("dev").join(name));
    match opened.and_then(|file| pool_on(file, &reserved.volume_groups)) {
        Ok(None) => None,
        Ok(Some(group)) => {
            Some(format!("its disk {name} belongs to the volume group {group} of a storage pool"))
        }
        Err(error) if error.raw_os_error() == Some(libc::EBUSY) => {
            Some(format!("its disk {name} is mounted or otherwise in use on the node"))
        }
        Err(error) => Some(format!("cannot check whether the node uses its disk {name}: {error}")),
    }
}

/// The one of `groups` that the disk is an LVM physical volume of. An idle pool holds no disk open.
fn pool_on(disk: File, groups: &[String]) -> io::Result<Option<&String>> {
    if groups.is_empty() {
        return Ok(None);
    }
    let mut start = Vec::new();
    disk.take(LVM_METADATA_BYTES).read_to_end(&mut start)?;
    if !start.chunks(SECTOR).take(4).any(|sector| sector.starts_with(b"LABELONE")) {
        return Ok(None);
    }
    // Each version of the metadata begins at a sector with the group's name.
    Ok(groups.iter().find(|group| {
        let heading = format!("{group} {{\n");
        start.chunks(SECTOR).any(|sector| sector.starts_with(heading.as_bytes()))
    }))
}
