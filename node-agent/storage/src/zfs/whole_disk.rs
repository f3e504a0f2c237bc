//! Turns an empty disk of this node into the zpool of a new pool. Never wipes a disk.
//!
//! The zpool's comment is derived from the request, so a repeated request recognizes it.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use proto_internal::Reason;

use super::{Result, load_module, zpool};
use crate::StorageError;
use crate::lvm::busy::Busy;
use crate::lvm::naming::hash;
use crate::lvm::whole_disk::require_blank;

/// `zpool create` partitions the disk, and waits for udev.
const LIMIT: Duration = Duration::from_secs(120);

/// The zpool to create.
#[derive(Debug)]
pub struct NewZpool {
    /// Names the cluster, the pool and the disk. Only a request with the same owner reuses the zpool.
    pub owner: String,
    pub name: String,
}

impl NewZpool {
    /// Creates the zpool on `device`, which must be blank, unless an earlier attempt did. With
    /// `dry_run`, only checks that.
    pub fn create(&self, device: &Path, dry_run: bool) -> Result<()> {
        let _busy = Busy::wait("whole disks");
        load_module()?;
        let (name, comment) = (&self.name, format!("holdfast {:016x}", hash(&self.owner)));
        let listing = zpool(&["list", "-H", "-o", "name,comment"]).run()?;
        let mut zpools = listing.lines().filter_map(|line| line.split_once('\t'));
        if let Some((_, found)) = zpools.find(|(other, _)| *other == name.as_str()) {
            if found == comment {
                return Ok(());
            }
            let message = format!(
                "zpool `{name}` already exists: leave --disk out to use it, or name another zpool in --dataset"
            );
            return Err(StorageError::refused(Reason::AlreadyExists, message));
        }
        require_blank(device)?;
        // Without `-f`, ZFS also refuses a signature that has appeared since the check. 4 KiB sectors
        // (`ashift=12`) suit every disk that may later mirror or replace this one.
        let comment = format!("comment={comment}");
        zpool(&["create"])
            .args(dry_run.then_some("-n"))
            .args(["-m", "none", "-o", "ashift=12", "-o", &comment, "-O", "compression=lz4", name])
            .args([lasting_path(Path::new("/dev/disk/by-id"), device)])
            .limit(LIMIT)
            .run()
            .map(drop)
    }
}

/// A link to the device, if `links` has one. ZFS stores the path, and the kernel's name can change at a reboot.
fn lasting_path(links: &Path, device: &Path) -> PathBuf {
    let all = fs::read_dir(links).into_iter().flatten().flatten().map(|entry| entry.path());
    let own = all.filter(|link| fs::canonicalize(link).is_ok_and(|target| target == device));
    own.min().unwrap_or_else(|| device.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_disk_is_named_by_its_own_link() {
        let directory = tempfile::tempdir().unwrap();
        let links = directory.path().canonicalize().unwrap();
        fs::create_dir(links.join("dev")).unwrap();
        for (link, device) in [("ata-A", "dev/sda"), ("ata-B", "dev/sdb"), ("wwn-B", "dev/sdb")] {
            fs::write(links.join(device), "").unwrap();
            std::os::unix::fs::symlink(device, links.join(link)).unwrap();
        }
        assert_eq!(lasting_path(&links, &links.join("dev/sdb")), links.join("ata-B"));
        assert_eq!(lasting_path(&links, &links.join("dev/sdc")), links.join("dev/sdc"));
    }
}
