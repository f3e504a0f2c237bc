//! The host's md RAID arrays, from sysfs. The attributes that are read never wait for a disk.

use std::fs;
use std::path::{Path, PathBuf};

use super::SYS_BLOCK;
use super::lsblk::VIRTUAL;

/// A running array that has redundancy when it is complete.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Array {
    /// The kernel's name, such as `md127`.
    pub name: String,
    /// Members that are absent, failed or not yet rebuilt. A check or resync does not count.
    pub missing: u32,
    pub is_rebuilding: bool,
}

/// The arrays by name, without those on guests' disks.
pub fn arrays() -> Vec<Array> {
    arrays_in(Path::new(SYS_BLOCK))
}

fn arrays_in(sys_block: &Path) -> Vec<Array> {
    let mut found: Vec<Array> = entries(sys_block).iter().filter_map(|it| array(it)).collect();
    found.sort_by(|a, b| a.name.cmp(&b.name));
    found
}

fn array(device: &Path) -> Option<Array> {
    // RAID 0 and other devices lack this attribute.
    let missing = attribute(device, "md/degraded").parse().ok()?;
    let state = attribute(device, "md/array_state");
    if matches!(state.as_str(), "inactive" | "clear") || is_guests(device) {
        return None;
    }
    Some(Array {
        name: device.file_name()?.to_str()?.to_owned(),
        missing,
        is_rebuilding: attribute(device, "md/sync_action") == "recover",
    })
}

/// Whether the device is a kind of volume that pools give to guests, or is built on one. udev
/// assembles the arrays that it finds there.
fn is_guests(device: &Path) -> bool {
    let name = device.file_name().unwrap_or_default().to_string_lossy();
    name.starts_with("loop")
        || VIRTUAL.iter().any(|prefix| name.starts_with(*prefix))
        || attribute(device, "dm/uuid").starts_with("LVM-")
        || entries(&device.join("slaves")).iter().any(|member| is_guests(member))
}

fn entries(directory: &Path) -> Vec<PathBuf> {
    fs::read_dir(directory).into_iter().flatten().flatten().map(|entry| entry.path()).collect()
}

/// Empty if the device has no such attribute.
fn attribute(device: &Path, name: &str) -> String {
    fs::read_to_string(device.join(name)).unwrap_or_default().trim().to_owned()
}

/// The trees are written from the kernel's format, not recorded.
#[cfg(test)]
mod tests {
    use super::*;

    fn write(sys: &Path, path: &str, text: &str) {
        let path = sys.join(path);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, format!("{text}\n")).unwrap();
    }

    fn add(sys: &Path, name: &str, member: &str, [state, degraded, action]: [&str; 3]) {
        write(sys, &format!("{name}/md/array_state"), state);
        write(sys, &format!("{name}/md/degraded"), degraded);
        write(sys, &format!("{name}/md/sync_action"), action);
        fs::create_dir_all(sys.join(name).join("slaves").join(member)).unwrap();
    }

    #[test]
    fn an_array_is_degraded_until_it_is_rebuilt() {
        let sys = tempfile::tempdir().unwrap();
        for (attributes, missing, is_rebuilding) in [
            (["clean", "0", "idle"], 0, false),
            (["active", "0", "check"], 0, false),
            (["active", "0", "resync"], 0, false),
            (["read-auto", "1", "idle"], 1, false),
            (["active", "1", "recover"], 1, true),
            (["clean", "0", "idle"], 0, false),
        ] {
            add(sys.path(), "md127", "sda3", attributes);
            let expected = Array { name: "md127".to_owned(), missing, is_rebuilding };
            assert_eq!(arrays_in(sys.path()), [expected], "{attributes:?}");
        }
    }

    #[test]
    fn inactive_arrays_and_those_of_guests_are_ignored() {
        let directory = tempfile::tempdir().unwrap();
        let sys = directory.path();
        let members = ["nvme0n1p3", "dm-1", "dm-2", "dm-3", "zd16p1", "drbd7", "rbd0", "loop0"];
        for (number, member) in members.into_iter().enumerate() {
            add(sys, &format!("md{number}"), member, ["clean", "1", "idle"]);
        }
        write(sys, "md1/slaves/dm-1/dm/uuid", "CRYPT-LUKS2-1");
        write(sys, "md2/slaves/dm-2/dm/uuid", "LVM-2");
        write(sys, "md3/slaves/dm-3/slaves/zd32/size", "8");
        add(sys, "md8", "sdb", ["inactive", "1", "idle"]);
        // RAID 0.
        write(sys, "md9/md/array_state", "clean");
        write(sys, "sda/size", "8");
        let names: Vec<String> = arrays_in(sys).into_iter().map(|it| it.name).collect();
        assert_eq!(names, ["md0", "md1"]);
    }
}
