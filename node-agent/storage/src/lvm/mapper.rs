//! The device-mapper devices that VMs get, and which volumes have one on this node.
//!
//! The host must not act on what a guest stores in its disk. The devices therefore look like LVM's internal ones:
//! LVM does not scan a device whose UUID begins with `LVM-`, and udev does not probe one whose name has a third part.

use std::fs;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use proto_types::Name;

use super::Result;
use super::naming::lv_name;
use crate::StorageError;
use crate::block::Program;

/// Has a directory for each pool, with a file for each attached volume that holds the device's table.
const STATE: &str = "/run/holdfast-storage/lvm";

/// An active device-mapper device.
#[derive(Debug)]
pub(super) struct Device {
    pub(super) path: PathBuf,
    /// `major:minor`.
    pub(super) number: String,
}

/// One line of a table: `size_bytes` at `start_bytes` are at `offset_bytes` of the device `number`.
pub(crate) fn linear(start_bytes: u64, size_bytes: u64, number: &str, offset_bytes: u64) -> String {
    format!("{} {} linear {number} {}\n", start_bytes / 512, size_bytes / 512, offset_bytes / 512)
}

/// The kernel names and device-mapper names of all devices.
fn devices() -> Vec<(String, String)> {
    let entries = fs::read_dir("/sys/block").into_iter().flatten().flatten();
    let named = entries.filter_map(|entry| {
        let name = fs::read_to_string(entry.path().join("dm/name")).ok()?;
        Some((entry.file_name().into_string().ok()?, name.trim_end().to_owned()))
    });
    named.collect()
}

fn find(name: &str) -> Option<Device> {
    let (kernel, _) = devices().into_iter().find(|(_, other)| other == name)?;
    let number = fs::read_to_string(format!("/sys/block/{kernel}/dev")).ok()?;
    Some(Device { path: Path::new("/dev").join(kernel), number: number.trim().to_owned() })
}

/// The device of an LV that LVM has activated.
pub(super) fn active_lv(vg: &str, lv: &str) -> Option<Device> {
    find(&format!("{}-{}", vg.replace('-', "--"), lv.replace('-', "--")))
}

/// `lv` is from `naming.rs`, so it has no hyphen.
fn device_name(lv: &str) -> String {
    format!("holdfast-{lv}-disk")
}

fn dmsetup(command: &str, name: &str) -> Program {
    Program::new("dmsetup", "dmsetup").args([command, name, "--noudevsync"])
}

/// Creates the device for an LV, or replaces its table.
pub(crate) fn map(lv: &str, table: &str) -> Result<PathBuf> {
    let name = device_name(lv);
    if find(&name).is_some() {
        dmsetup("load", &name).input(table).run()?;
        dmsetup("resume", &name).args(["--nolockfs"]).run()?;
    } else {
        dmsetup("create", &name).args([format!("--uuid=LVM-{name}")]).input(table).run()?;
    }
    let vanished = || StorageError::io("finding the device", &name)(ErrorKind::NotFound.into());
    find(&name).map(|device| device.path).ok_or_else(vanished)
}

/// Retries for some seconds: the kernel may release a closed device late, and a process that the agent is just
/// starting has a copy of its descriptors.
pub(crate) fn unmap(lv: &str) -> Result<()> {
    let name = device_name(lv);
    if find(&name).is_some() {
        dmsetup("remove", &name).args(["--retry"]).run()?;
    }
    Ok(())
}

fn directory(pool: &Name) -> PathBuf {
    Path::new(STATE).join(pool.to_string())
}

/// Gives a volume a device with this table. Starts no program if it has that.
pub(crate) fn attach(pool: &Name, volume: &str, table: &str) -> Result<PathBuf> {
    let (lv, note) = (lv_name(pool, volume), directory(pool).join(volume));
    if fs::read_to_string(&note).is_ok_and(|noted| noted == table)
        && let Some(device) = find(&device_name(&lv))
    {
        return Ok(device.path);
    }
    // Empty until the table is live, in case the agent dies in between.
    let write = |text: &str| fs::write(&note, text).map_err(StorageError::io("writing", &note));
    fs::create_dir_all(directory(pool)).map_err(StorageError::io("creating", directory(pool)))?;
    write("")?;
    let path = map(&lv, table)?;
    write(table)?;
    Ok(path)
}

/// Fails while the device is open.
pub(crate) fn detach(pool: &Name, volume: &str) -> Result<()> {
    unmap(&lv_name(pool, volume))?;
    let note = directory(pool).join(volume);
    match fs::remove_file(&note) {
        Err(error) if error.kind() != ErrorKind::NotFound => {
            Err(StorageError::io("removing", note)(error))
        }
        _ => Ok(()),
    }
}

pub(crate) fn attached(pool: &Name) -> Result<Vec<(String, PathBuf)>> {
    let notes =
        match fs::read_dir(directory(pool)).and_then(Iterator::collect::<io::Result<Vec<_>>>) {
            Ok(notes) => notes,
            Err(error) if error.kind() == ErrorKind::NotFound => Vec::new(),
            Err(error) => return Err(StorageError::io("listing", directory(pool))(error)),
        };
    let devices = if notes.is_empty() { Vec::new() } else { devices() };
    let with_device = notes.iter().filter_map(|note| {
        let volume = note.file_name().into_string().ok()?;
        let name = device_name(&lv_name(pool, &volume));
        let (kernel, _) = devices.iter().find(|(_, other)| *other == name)?;
        Some((volume, Path::new("/dev").join(kernel)))
    });
    Ok(with_device.collect())
}
