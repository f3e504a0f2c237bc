//! The physical disks of this machine, from lsblk(8), smartctl(8) and sysfs. Never writes to a disk.

mod lsblk;
pub mod md;
mod smart;

use std::path::{Path, PathBuf};

use proto::v1::NodeDisk;

pub use self::smart::read as read_smart;

const SYS_BLOCK: &str = "/sys/block";

/// Lists the disks, without their node and SMART status. The error is a message.
pub async fn list() -> Result<Vec<NodeDisk>, String> {
    // Any viewer can ask, and each lsblk takes a blocking thread.
    static TURN: tokio::sync::Mutex<()> = tokio::sync::Mutex::const_new(());
    let turn = TURN.lock().await;
    let listing = tokio::task::spawn_blocking(move || {
        let _turn = turn;
        lsblk::run(Path::new(SYS_BLOCK))
    });
    listing.await.map_err(|error| error.to_string())?
}

/// Whether the disk is reached over a network, so that other machines may use it too.
pub fn is_remote(disk: &NodeDisk) -> bool {
    ["iscsi", "fc", "fcoe"].contains(&disk.transport.as_str())
        || disk.transport.starts_with("nvme-")
}

/// Whether the disk is attached through this PCI address or USB port.
pub fn is_behind(disk: &NodeDisk, address: &str) -> bool {
    let parents = parents(Path::new(SYS_BLOCK), &disk.name);
    parents.iter().any(|parent| parent.iter().any(|part| part == address))
}

/// The sysfs directory of a disk's device. For a multipath NVMe subsystem, also its controllers'.
fn parents(sys_block: &Path, name: &str) -> Vec<PathBuf> {
    let device = sys_block.join(name).join("device");
    let entries = std::fs::read_dir(&device).into_iter().flatten().flatten();
    let controllers =
        entries.filter(|entry| entry.file_name().to_string_lossy().starts_with("nvme"));
    let all = controllers.map(|entry| entry.path()).chain([device]);
    all.filter_map(|path| path.canonicalize().ok()).collect()
}

/// Text from a disk's firmware, fit for a terminal and a log line.
fn printable(text: &str) -> String {
    text.trim().chars().filter(|letter| !subprocess::is_unprintable(*letter)).take(200).collect()
}
