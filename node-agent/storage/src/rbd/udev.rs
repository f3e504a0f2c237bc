//! Keeps udev from probing mapped images, which would activate a guest's LVM and RAID on the host.

use std::fs;
use std::path::Path;

use super::Result;
use crate::StorageError;
use crate::block::Program;

const DIRECTORY: &str = "/run/udev/rules.d";
const FILE: &str = "58-holdfast-rbd.rules";
/// Matches only the mappings that `kernel.rs` has marked.
const RULE: &str = "SUBSYSTEM==\"block\", KERNEL==\"rbd*\", ATTRS{config_info}==\"*=holdfast-pool:*\", \
                    ENV{UDEV_DISABLE_PERSISTENT_STORAGE_RULES_FLAG}=\"1\", \
                    ENV{DM_UDEV_DISABLE_OTHER_RULES_FLAG}=\"1\", ENV{UDISKS_IGNORE}=\"1\"\n";

pub(super) fn install_rule() -> Result<()> {
    let path = Path::new(DIRECTORY).join(FILE);
    let is_installed = fs::read_to_string(&path).is_ok_and(|text| text == RULE);
    if is_installed || !Path::new("/run/udev/control").exists() {
        return Ok(());
    }
    let written = fs::create_dir_all(DIRECTORY).and_then(|()| fs::write(&path, RULE));
    written.map_err(StorageError::io("writing", &path))?;
    Program::new("udevadm", "udev").args(["control", "--reload"]).run().map(drop)
}
