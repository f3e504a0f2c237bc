//! Turns an empty disk of this node into the volume group of a new pool. Never wipes a disk.
//!
//! An interrupted attempt can be repeated. The UUID of the physical volume is derived from the
//! request, so the first write marks the disk as this request's. A group that needs a thin pool gets
//! its name last, so all that is in a group with the temporary name can be removed.

use std::path::Path;

use proto_internal::Reason;
use ring::digest::{SHA256, digest};

use super::busy::Busy;
use super::group::Lun;
use super::{REPORT, Result, lvm, misconfigured, rows};
use crate::StorageError;

/// Ends the name of a volume group until its thin pool is complete.
const UNFINISHED: &str = ".unfinished";

/// The volume group to create.
#[derive(Debug)]
pub struct NewGroup {
    /// Names the cluster, the pool and the disk. Only a request with the same owner reuses the disk.
    pub owner: String,
    pub vg: String,
    pub thin_pool: Option<String>,
}

/// How far an earlier attempt got.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Progress {
    Blank,
    PhysicalVolume,
    UnfinishedGroup,
    Done,
}

fn disk_at(device: &Path) -> Result<Lun> {
    Lun::at(device).ok_or_else(|| {
        misconfigured(format!("{} is not a block device: check the disk", device.display()))
    })
}

/// Fails unless the device is unused, and zero at both ends.
pub(crate) fn require_blank(device: &Path) -> Result<()> {
    disk_at(device)?.require_blank()
}

impl NewGroup {
    /// Creates the group on `device`, which must be blank or from an earlier attempt. With
    /// `dry_run`, only checks that.
    pub fn create(&self, device: &Path, dry_run: bool) -> Result<()> {
        let _busy = Busy::wait("whole disks");
        let disk = disk_at(device)?;
        let progress = self.progress(&disk)?;
        if progress == Progress::Done {
            return Ok(());
        }
        self.require_free_name(progress)?;
        if dry_run {
            return Ok(());
        }
        if progress == Progress::Blank {
            // Without `--yes`, LVM also refuses a signature that has appeared since the check.
            let uuid = self.uuid();
            lvm("pvcreate")
                .args(["--norestorefile", "--uuid", uuid.as_str()])
                .args([device])
                .run()?;
        }
        let Some(thin_pool) = &self.thin_pool else {
            return lvm("vgcreate").args([&self.vg]).args([device]).run().map(drop);
        };
        let group = self.unfinished();
        if progress == Progress::UnfinishedGroup {
            lvm("lvremove").args(["--yes", group.as_str()]).run()?;
        } else {
            lvm("vgcreate").args([&group]).args([device]).run()?;
        }
        // The rest of the group lets the thin pool's metadata grow.
        let options = ["--yes", "--type", "thin-pool", "--extents", "95%FREE", "--zero", "y"];
        lvm("lvcreate").args(options).args(["--name", thin_pool.as_str(), group.as_str()]).run()?;
        lvm("lvchange")
            .args(["--errorwhenfull", "y"])
            .args([format!("{group}/{thin_pool}")])
            .run()?;
        lvm("vgchange").args(["--activate", "n", group.as_str()]).run()?;
        lvm("vgrename").args([&group, &self.vg]).run().map(drop)
    }

    fn unfinished(&self) -> String {
        format!("{}{UNFINISHED}", self.vg)
    }

    /// 32 characters, as LVM has them without hyphens.
    fn uuid(&self) -> String {
        let thin_pool = self.thin_pool.as_deref().unwrap_or_default();
        let hash = digest(&SHA256, format!("{}\n{}\n{thin_pool}", self.owner, self.vg).as_bytes());
        let first = hash.as_ref().iter().take(16);
        format!("{:032x}", first.fold(0_u128, |all, byte| (all << 8) | u128::from(*byte)))
    }

    fn progress(&self, disk: &Lun) -> Result<Progress> {
        let pvs = disk.lvm("pvs").args(["--readonly", "-o", "pv_uuid,vg_name"]).args(REPORT);
        // It fails on a disk that is no physical volume.
        let report = pvs.args([&disk.path]).output()?.stdout;
        let Some([uuid, vg]) = rows::<2>(&report).next() else {
            return disk.require_blank().map(|()| Progress::Blank);
        };
        match (uuid.replace('-', "") == self.uuid(), vg) {
            (true, "") => Ok(Progress::PhysicalVolume),
            (true, _) if vg == self.vg => Ok(Progress::Done),
            (true, _) if vg == self.unfinished() => Ok(Progress::UnfinishedGroup),
            (false, "") => Err(disk.holds("an LVM physical volume")),
            _ => Err(disk.holds(&format!("the LVM volume group `{vg}`"))),
        }
    }

    fn require_free_name(&self, progress: Progress) -> Result<()> {
        let report = lvm("vgs").args(REPORT).args(["-o", "vg_name"]).run()?;
        let unfinished = self.unfinished();
        let is_taken = |name: &str| {
            name == self.vg || (name == unfinished && progress != Progress::UnfinishedGroup)
        };
        let Some([name]) = rows::<1>(&report).find(|row| is_taken(row[0])) else { return Ok(()) };
        let message =
            format!("volume group `{name}` already exists on another disk: choose another --vg");
        Err(StorageError::refused(Reason::AlreadyExists, message))
    }
}
