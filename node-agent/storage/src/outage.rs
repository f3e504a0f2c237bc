//! What storage guarantees to a VM that outlives its node's lease.

use std::path::Path;

use proto_types::parse_image;
use proto_types::record::PoolKind;

use crate::{Pools, StorageError, rbd, replicated};

/// Whether a write that is pending when the lease ends can reach the disk of the VM's next owner.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LateWrites {
    /// The next owner locks this node out first. Until then the write waits, and does not time out.
    Fenced,
    /// The write must complete in time, or the node must be reset.
    Possible,
}

impl LateWrites {
    pub fn of(kind: PoolKind) -> Self {
        match kind {
            PoolKind::Replicated | PoolKind::Rbd => Self::Fenced,
            // A LUN's key belongs to the node, not to the VM, and a pending SCSI command times out.
            PoolKind::Lvm
            | PoolKind::LvmThin
            | PoolKind::Zfs
            | PoolKind::LocalDir
            | PoolKind::SharedDir
            | PoolKind::Nfs
            | PoolKind::Smb
            | PoolKind::Cephfs => Self::Possible,
        }
    }

    /// For the disk `pool/name` that a VM has open at `path`. Needs no store, and does no I/O.
    pub fn of_device(image: &str, path: &Path) -> Self {
        // A directory pool at /dev has such paths too. They end in the image's name.
        let is_volume = image.rsplit_once('/').is_some_and(|(_, name)| !path.ends_with(name));
        let is_fenced = is_volume && (rbd::is_device(path) || replicated::is_device(path));
        if is_fenced { Self::Fenced } else { Self::Possible }
    }
}

/// Whether a VM can use a disk that it kept open while it had no lease.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Resume {
    Ready,
    /// The VM must end, for this reason.
    Never(String),
}

impl Pools {
    /// Checks an image that a VM has open. After an error the VM waits, and the caller asks again.
    /// The caller confirms the VM's generation, and the VM takes its file locks itself.
    pub fn check_resume(&self, image: &str) -> Result<Resume, StorageError> {
        let (pool, name) = parse_image(image)?;
        let Some(context) = self.block(&pool) else {
            let is_known = self.records().any(|record| record.name == pool);
            return is_known.then_some(Resume::Ready).ok_or(StorageError::UnknownPool(pool));
        };
        let driver = context.driver();
        // An open volume cannot be detached, so any other image is a file, such as an ISO image.
        let is_volume = driver.attached()?.iter().any(|(attached, _)| attached == name);
        if is_volume { driver.check_resume(name) } else { Ok(Resume::Ready) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_volumes_of_replicated_and_ceph_pools_are_fenced() {
        for (image, path, expected) in [
            ("data/web.raw", "/dev/drbd1000", LateWrites::Fenced),
            ("ceph/web.raw", "/dev/rbd0", LateWrites::Fenced),
            ("devices/drbd1000", "/dev/drbd1000", LateWrites::Possible),
            ("other/web.raw", "/dev/drbd0", LateWrites::Possible),
            ("san/web.raw", "/dev/dm-3", LateWrites::Possible),
            ("nfs/web.raw", "/mnt/nfs/web.raw", LateWrites::Possible),
        ] {
            assert_eq!(LateWrites::of_device(image, Path::new(path)), expected, "{image}");
        }
    }
}
