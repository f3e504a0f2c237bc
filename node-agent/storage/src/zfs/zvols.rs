//! Creates, snapshots, clones and deletes the zvols of a pool.
//!
//! Each change that users see is one call of `zfs`. What it leaves unused is removed by [`Datasets::clean_up`], which can
//! be interrupted anywhere. No call has `-r`, `-R` or `-f`, so ZFS refuses whatever would destroy another dataset.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use proto_internal::Reason;

use super::report::{COLUMNS, Report, Snapshot, Step, UNNAMED, Zvol, leaf_name};
use super::{Datasets, PAUSE, Result};
use crate::lvm::busy::Busy;
use crate::lvm::{mapper, naming};
use crate::{Creator, StorageError};

/// So much at each end of a zvol is never written. A zvol always has a device on the node, and udev, LVM, mdadm and
/// `zpool import` must not find a guest's signatures there.
pub(super) const GUARD_BYTES: u64 = 4 << 20;
/// The default since OpenZFS 2.2.
const BLOCK_SIZE: &str = "16384";
/// How long udev may keep a zvol open after its last user.
const BUSY_LIMIT: Duration = Duration::from_secs(5);

impl Datasets {
    fn list(&self, depth: &str, types: &str) -> Result<Report> {
        let args = ["list", "-H", "-p", "-d", depth, "-t", types, "-o", COLUMNS, &self.root];
        Ok(Report::parse(&self.zfs(&args)?, &self.root, self.pool.as_str()))
    }

    /// Without the snapshots, which can be many.
    pub(super) fn zvols(&self) -> Result<Report> {
        self.list("1", "volume")
    }

    fn everything(&self) -> Result<Report> {
        self.list("2", "volume,snapshot")
    }

    fn missing(&self, name: &str) -> StorageError {
        let message =
            format!("disk `{}` does not exist: see `clusterctl image list`", self.reference(name));
        StorageError::refused(Reason::ImageNotFound, message)
    }

    pub(super) fn existing(&self, name: &str) -> Result<Zvol> {
        self.zvols()?.volume(name).cloned().ok_or_else(|| self.missing(name))
    }

    pub(super) fn existing_snapshot(&self, name: &str, tag: &str) -> Result<Snapshot> {
        let found = self.everything()?.snapshot(name, tag).cloned();
        found.ok_or_else(|| self.missing(&format!("{name}@{tag}")))
    }

    /// The volume's data before compression, including what it shares with snapshots and clones.
    pub(super) fn data_bytes(&self, name: &str) -> Result<Option<u64>> {
        let report = self.zvols()?;
        let Some(zvol) = report.volume(name) else { return Ok(None) };
        let path = self.path_of(&zvol.leaf);
        let listed = self.zfs(&["list", "-H", "-p", "-o", "logicalreferenced", &path])?;
        Ok(listed.trim().parse::<u64>().ok().map(|bytes| bytes.min(zvol.size_bytes)))
    }

    fn require_vacant(&self, name: &str) -> Result<()> {
        match self.zvols()?.volume(name) {
            Some(_) => Err(StorageError::Exists(self.reference(name))),
            None => Ok(()),
        }
    }

    /// The last twentieth is for running VMs.
    fn require_room(&self) -> Result<()> {
        let usage = self.usage()?;
        if usage.free_bytes > usage.capacity_bytes / 20 { Ok(()) } else { Err(self.full()) }
    }

    /// The size of the zvol for a disk: a multiple of every usual block size.
    fn zvol_bytes(&self, name: &str, size_bytes: u64) -> Result<u64> {
        naming::check_size(&self.reference(name), size_bytes, 512)?;
        let guarded = size_bytes.checked_add(2 * GUARD_BYTES);
        guarded.and_then(|bytes| bytes.checked_next_multiple_of(1 << 20)).ok_or_else(|| {
            let message = format!(
                "disk `{}` is too large for ZFS: choose a smaller size",
                self.reference(name)
            );
            StorageError::refused(Reason::InvalidArgument, message)
        })
    }

    /// Sets `holdfast:image`. `None` takes the name away.
    fn label(&self, name: Option<&str>) -> String {
        let image = name.map_or_else(|| UNNAMED.to_owned(), |name| self.reference(name));
        format!("holdfast:image={image}")
    }

    fn set(&self, leaf: &str, property: &str) -> Result<()> {
        self.zfs(&["set", property, &self.path_of(leaf)]).map(drop)
    }

    /// Creates an unnamed zvol for the volume `name`. Cleanups leave it alone while the guard lives.
    pub(super) fn create(
        &self,
        name: &str,
        size_bytes: u64,
        creator: Option<Creator>,
    ) -> Result<(String, Busy)> {
        let zvol_size = self.zvol_bytes(name, size_bytes)?.to_string();
        self.clean_up();
        self.require_vacant(name)?;
        self.require_room()?;
        let leaf = leaf_name(name, &Creator::new_id(creator));
        let reserved = Busy::wait(&leaf);
        let (label, size, path) = (self.label(None), size_label(size_bytes), self.path_of(&leaf));
        let sparse = ["create", "-s", "-b", BLOCK_SIZE, "-V", &zvol_size];
        let labels = ["-o", &label, "-o", &size, &path];
        self.zfs(&[sparse.as_slice(), labels.as_slice()].concat())?;
        Ok((leaf, reserved))
    }

    /// Names a zvol from [`Self::create`], unless the name is taken.
    pub(super) fn publish(&self, leaf: &str, name: &str) -> Result<()> {
        self.require_vacant(name)?;
        self.set(leaf, &self.label(Some(name)))
    }

    /// Nothing beyond the disk's size has ever been written, so the new part reads as zeros.
    pub(super) fn grow(&self, name: &str, size_bytes: u64) -> Result<()> {
        let (zvol_bytes, zvol) = (self.zvol_bytes(name, size_bytes)?, self.existing(name)?);
        if size_bytes <= zvol.size_bytes {
            return Ok(());
        }
        self.set(&zvol.leaf, &format!("volsize={zvol_bytes}"))?;
        self.set(&zvol.leaf, &size_label(size_bytes))
    }

    /// The volume's snapshots and clones stay.
    pub(super) fn delete(&self, name: &str) -> Result<()> {
        let report = self.zvols()?;
        // The oldest first, so that a zvol which a restore has replaced never becomes the volume again.
        for zvol in report.named(name) {
            self.set(&zvol.leaf, &self.label(None))?;
        }
        self.clean_up();
        Ok(())
    }

    /// For a zvol with snapshots, `zfs destroy` fails and suggests `-R`, which destroys their clones.
    /// Such a zvol only loses its name, and the next cleanup frees it.
    pub(super) fn delete_command(&self, name: &str) -> Result<Option<String>> {
        let report = self.everything()?;
        Ok(report.volume(name).map(|zvol| {
            let path = self.path_of(&zvol.leaf);
            if report.newest_snapshot(zvol).is_some() {
                format!("zfs set {} {path}", self.label(None))
            } else {
                format!("zfs destroy {path}")
            }
        }))
    }

    pub(super) fn snapshot(&self, name: &str, tag: &str) -> Result<()> {
        let (report, tagged) = (self.everything()?, format!("{name}@{tag}"));
        if report.snapshot(name, tag).is_some() {
            return Err(StorageError::Exists(self.reference(&tagged)));
        }
        let zvol = report.volume(name).ok_or_else(|| self.missing(name))?;
        self.require_room()?;
        // `zfs promote` needs names that are unique among related zvols.
        let unique = leaf_name(tag, &Creator::new_id(None));
        let path = format!("{}@{unique}", self.path_of(&zvol.leaf));
        let (label, size) = (self.label(Some(&tagged)), size_label(zvol.size_bytes));
        self.zfs(&["snapshot", "-o", &label, "-o", &size, &path]).map(drop)
    }

    fn branch(&self, snapshot: &Snapshot, name: &str, creator: Option<Creator>) -> Result<()> {
        let (label, size) = (self.label(Some(name)), size_label(snapshot.size_bytes));
        let origin = self.path_of(&snapshot.path);
        let path = self.path_of(&leaf_name(name, &Creator::new_id(creator)));
        self.zfs(&["clone", "-o", &label, "-o", &size, &origin, &path]).map(drop)
    }

    /// `zfs rollback` would destroy the newer snapshots. A clone replaces the volume instead, by being newer.
    pub(super) fn restore(&self, name: &str, tag: &str) -> Result<()> {
        self.branch(&self.existing_snapshot(name, tag)?, name, None)?;
        self.clean_up();
        Ok(())
    }

    pub(super) fn clone_snapshot(
        &self,
        name: &str,
        tag: &str,
        new: &str,
        creator: Option<Creator>,
    ) -> Result<()> {
        self.require_vacant(new)?;
        self.require_room()?;
        self.branch(&self.existing_snapshot(name, tag)?, new, creator)
    }

    /// ZFS keeps a snapshot that has clones, and destroys it with the last of them.
    pub(super) fn delete_snapshot(&self, name: &str, tag: &str) -> Result<()> {
        let report = self.everything()?;
        if let Some(snapshot) = report.snapshot(name, tag) {
            self.zfs(&["destroy", "-d", &self.path_of(&snapshot.path)])?;
        }
        self.clean_up();
        Ok(())
    }

    pub(super) fn destroy(&self, leaf: &str) -> Result<()> {
        let until = Instant::now() + BUSY_LIMIT;
        loop {
            match self.zfs(&["destroy", &self.path_of(leaf)]) {
                Err(error) if error.to_string().contains("is busy") && Instant::now() < until => {
                    std::thread::sleep(4 * PAUSE);
                }
                result => return result.map(drop),
            }
        }
    }

    /// Frees what no volume or snapshot needs. What fails is tried again by the next cleanup.
    pub(super) fn clean_up(&self) {
        let mut tried = BTreeSet::new();
        while let Ok(report) = self.everything() {
            let steps = report.cleanup(|leaf| Busy::if_free(leaf).is_none());
            let Some(step) = steps.into_iter().find(|step| !tried.contains(step)) else { return };
            if let Err(error) = self.take(&step) {
                tracing::warn!(pool = %self.pool, "an unused zvol stays for now: {error}");
                if error.is_unavailable() {
                    return;
                }
            }
            tried.insert(step);
        }
    }

    fn take(&self, step: &Step) -> Result<()> {
        match step {
            Step::Unname(leaf) => self.set(leaf, &self.label(None)),
            // An agent that died while it filled the zvol has left its device.
            Step::Destroy(leaf) => mapper::unmap(leaf).and_then(|()| self.destroy(leaf)),
            Step::Promote { clone, .. } => self.zfs(&["promote", &self.path_of(clone)]).map(drop),
            Step::Rollback(snapshot) => self.zfs(&["rollback", &self.path_of(snapshot)]).map(drop),
        }
    }
}

fn size_label(size_bytes: u64) -> String {
    format!("holdfast:size={size_bytes}")
}
