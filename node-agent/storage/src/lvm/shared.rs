//! Pools of kind `lvm`: a thick logical volume for each disk, on one LUN that all nodes reach.

use std::path::{Path, PathBuf};

use proto_internal::Reason;

use super::busy::Busy;
use super::draft::{self, Draft, Drafts};
use super::group::{Group, Lun, Lv};
use super::iscsi::Target;
use super::reservations::{Reservations, Standing, node_name, standing};
use super::zeroing::{Identity, TURN, Zeroing};
use super::{
    Result, SKIP_ACTIVATION, lock, mapper, misconfigured, missing, naming, run, zero, zero_for,
};
use crate::block::{
    BlockDriver, Context, Hint, Program, Role, SnapshotMode, Staged, User, Volume, load_module,
};
use crate::{PoolUsage, Resume, StorageError};

/// The tag of a volume group that belongs to a pool. The pool's name follows.
const POOL_TAG: &str = "holdfast.pool=";

#[derive(Debug, Clone)]
pub(super) struct Shared {
    context: Context,
    vg: String,
}

impl Shared {
    pub(super) fn new(context: Context) -> Self {
        let vg = context.spec.vg.clone().unwrap_or_default();
        Self { context, vg }
    }

    /// The LUN, if it is connected. Starts no program.
    fn lun(&self) -> Result<Lun> {
        let (lun, problem) = match Target::of(&self.context) {
            Some(target) => {
                (target.device(), "it is not logged in to the iSCSI target yet".to_owned())
            }
            None => {
                let device = self.context.spec.device.as_deref().unwrap_or_default();
                let problem = format!("{device} is not a block device here: connect the LUN");
                (Lun::at(Path::new(device)), problem)
            }
        };
        lun.ok_or_else(|| self.context.unavailable(problem))
    }

    fn connect(&self) -> Result<Lun> {
        load_module("dm_mod")?;
        Target::of(&self.context).map_or_else(|| self.lun(), |target| target.connect())
    }

    fn reservations<'a>(&'a self, lun: &'a Lun) -> Result<Reservations<'a>> {
        Reservations::new(&self.context, &self.vg, lun)
    }

    fn join(&self, lun: &Lun) -> Result<()> {
        let reservations = self.reservations(lun)?;
        if reservations.is_joined()? {
            return Ok(());
        }
        let Some(_idle) = lock::idle(&self.vg) else {
            let reason = "an LVM command must end before this node can register with the LUN again";
            return Err(self.context.unavailable(reason));
        };
        reservations.join()
    }

    /// The LUN, which this node may write to.
    fn writable_lun(&self) -> Result<Lun> {
        if let Ok(lun) = self.lun()
            && self.reservations(&lun)?.is_joined()?
        {
            return Ok(lun);
        }
        self.activate()?;
        self.lun()
    }

    fn own_tag(&self) -> String {
        format!("{POOL_TAG}{}", self.context.name)
    }

    fn is_own(&self, group: &Group) -> bool {
        group.name == self.vg && group.tags.split(',').any(|tag| tag == self.own_tag())
    }

    /// The pool's volume group, as it is on the LUN now.
    fn group(&self, lun: &Lun) -> Result<Group> {
        let (vg, device) = (&self.vg, lun.path.display());
        match lun.group()?.filter(|group| self.is_own(group)) {
            Some(group) if group.devices == 1 => Ok(group),
            Some(_) => Err(misconfigured(format!(
                "volume group `{vg}` has other devices than {device}, which cannot be fenced: remove them with `vgreduce`"
            ))),
            None => Err(self.context.unavailable(format!(
                "{device} does not hold the pool's volume group `{vg}`: check that it is the same LUN on every node"
            ))),
        }
    }

    /// The command that makes the LUN this pool's. `None`: it is.
    fn claim(&self, lun: &Lun) -> Result<Option<Program>> {
        let tag = self.own_tag();
        let options = ["--setautoactivation", "n", "--addtag", tag.as_str(), self.vg.as_str()];
        let create = lun.lvm("vgcreate").args(options).args([&lun.path]);
        let Some(group) = lun.group()? else { return lun.require_blank().map(|()| Some(create)) };
        let is_unused =
            group.lvs.is_empty() && group.devices == 1 && !group.tags.contains(POOL_TAG);
        if self.is_own(&group) {
            Ok(None)
        } else if group.name == self.vg && is_unused {
            Ok(Some(lun.lvm("vgchange").args(options)))
        } else if group.name.is_empty() {
            // It may be a member of a group that keeps its metadata on other devices.
            Err(lun.holds("an LVM physical volume"))
        } else {
            Err(lun.holds(&format!("the LVM volume group `{}`", group.name)))
        }
    }

    /// Runs a command that changes the metadata.
    fn change(&self, lun: &Lun, command: &Program) -> Result<()> {
        let change = || run(&self.vg, command).map(drop);
        lock::locked(&self.context, &self.vg, &self.reservations(lun)?, change)
    }

    fn path_of(&self, lv: &str) -> String {
        format!("{}/{lv}", self.vg)
    }

    /// The drafts of another member are its own business: it may still write to them.
    fn sweep(&self, group: &Group) -> bool {
        let lvs = group.lvs.iter().map(|lv| lv.name.as_str());
        let context = &self.context;
        draft::sweep(self, lvs, |node| {
            node == context.me()
                || (node_name(context, node).is_none()
                    && standing(context, node).is_ok_and(|it| it == Standing::Removed))
        })
    }

    fn require_room(&self, group: &Group, name: &str, bytes: u64) -> Result<()> {
        if bytes <= group.usage.free_bytes {
            return Ok(());
        }
        let message = format!(
            "disk `{}` needs {} MiB, and its pool has {} MiB free: delete disks or snapshots, or enlarge the LUN",
            self.context.reference(name),
            bytes.div_ceil(1 << 20),
            group.usage.free_bytes >> 20
        );
        Err(StorageError::refused(Reason::StorageFull, message))
    }

    /// Maps the first `size_bytes` of a draft, and zeroes them. No other node uses a draft.
    fn map_zeroed(&self, lun: &Lun, lv: &str, size_bytes: u64) -> Result<PathBuf> {
        let group = self.group(lun)?;
        let found = group.lv(lv).ok_or_else(|| missing(&self.context, lv))?;
        let device = mapper::map(lv, &found.table(lun, size_bytes)?)?;
        zero(&device, 0, size_bytes)?;
        Ok(device)
    }

    /// Zeroes a volume's LV up to `size_bytes` through the device of `alias`, and raises its size tag.
    fn zero_and_retag(&self, lun: &Lun, name: &str, alias: &str, size_bytes: u64) -> Result<()> {
        let (pool, gone) = (&self.context.name, || missing(&self.context, name));
        let identity = |lv: &Lv| Identity {
            id: naming::id_of(&lv.tags),
            table: lv.table(lun, size_bytes).ok(),
        };
        let group = self.group(lun)?;
        let (lv, _) = group.find(pool, name).ok_or_else(gone)?;
        let device = mapper::map(alias, &lv.table(lun, size_bytes)?)?;
        let mut zeroing = Zeroing::new(self.context.reference(name), identity(lv), size_bytes);
        lock::in_turns(&self.context, &self.vg, &self.reservations(lun)?, || {
            let group = self.group(lun)?;
            let (lv, volume) = group.find(pool, name).ok_or_else(gone)?;
            let tags = naming::resize_arguments(volume.size_bytes, size_bytes);
            let retag = lun.lvm("lvchange").args(tags).args([self.path_of(&lv.name)]);
            zeroing.turn(
                &identity(lv),
                volume.size_bytes,
                |from_bytes| zero_for(TURN, &device, from_bytes, size_bytes),
                || run(&self.vg, &retag).map(drop),
            )
        })
    }

    /// Makes the volume's device match the metadata. A device that is left from an earlier use may not.
    fn map_volume(&self, lun: &Lun, name: &str) -> Result<PathBuf> {
        let (group, pool) = (self.group(lun)?, &self.context.name);
        let (lv, volume) = group.find(pool, name).ok_or_else(|| missing(&self.context, name))?;
        mapper::attach(pool, name, &lv.table(lun, volume.size_bytes)?)
    }

    fn hold(&self, name: &str) -> Busy {
        Busy::wait(&self.context.reference(name))
    }
}

impl Drafts for Shared {
    fn publish(&self, lv: &str, volume: &str) -> Result<()> {
        let (lun, new) = (self.writable_lun()?, naming::lv_name(&self.context.name, volume));
        let rename = lun.lvm("lvrename").args([self.vg.as_str(), lv, new.as_str()]);
        self.change(&lun, &rename).map_err(|it| draft::taken(it, self.context.reference(volume)))
    }

    fn remove_lv(&self, lv: &str) -> Result<()> {
        let lun = self.lun()?;
        // No former user may write to the extents once another disk has them.
        self.reservations(&lun)?.fence()?;
        self.change(&lun, &lun.lvm("lvremove").args(["--yes"]).args([self.path_of(lv)]))
    }
}

impl BlockDriver for Shared {
    fn initialise(&self) -> Result<()> {
        let _busy = self.hold("");
        let lun = self.connect()?;
        // Before the reservation, which would lock out whoever else uses the LUN.
        self.claim(&lun)?;
        self.join(&lun)?;
        let claim = || match self.claim(&lun)? {
            Some(command) => command.run().map(drop),
            None => Ok(()),
        };
        lock::locked(&self.context, &self.vg, &self.reservations(&lun)?, claim)
    }

    fn activate(&self) -> Result<()> {
        // First: a node that has lost the LUN must not block the others, and gets no probe.
        lock::release_leftover(&self.context, &self.vg);
        let _busy = self.hold("");
        let lun = self.connect()?;
        // Fails at once while the connection is down.
        self.reservations(&lun)?;
        let group = self.group(&lun)?;
        self.join(&lun)?;
        self.sweep(&group);
        Ok(())
    }

    fn probe(&self) -> Result<()> {
        lock::release_leftover(&self.context, &self.vg);
        self.reservations(&self.lun()?)?.require_joined()
    }

    fn usage(&self) -> Result<PoolUsage> {
        Ok(self.group(&self.lun()?)?.usage)
    }

    fn volumes(&self) -> Result<Vec<Volume>> {
        let group = self.group(&self.lun()?)?;
        Ok(naming::listing(group.lvs.iter().filter_map(|lv| lv.volume(&self.context.name))))
    }

    fn volume(&self, name: &str) -> Result<Option<Volume>> {
        let group = self.group(&self.lun()?)?;
        Ok(group.find(&self.context.name, name).map(|(_, volume)| volume))
    }

    fn volume_id(&self, name: &str) -> Result<Option<String>> {
        let group = self.group(&self.lun()?)?;
        Ok(group.find(&self.context.name, name).and_then(|(lv, _)| naming::id_of(&lv.tags)))
    }

    fn stage(&self, name: &str, size_bytes: u64, hint: &Hint) -> Result<Box<dyn Staged>> {
        let lun = self.writable_lun()?;
        naming::check_size(&self.context.reference(name), size_bytes, lun.block_bytes())?;
        let mut group = self.group(&lun)?;
        if self.sweep(&group) {
            group = self.group(&lun)?;
        }
        if group.find(&self.context.name, name).is_some() {
            return Err(StorageError::Exists(self.context.reference(name)));
        }
        self.require_room(&group, name, size_bytes)?;
        let (lv, busy) = draft::reserve_name(self.context.me());
        let create = lun
            .lvm("lvcreate")
            .args(["--yes", "--activate", "n", "--zero", "n", "--wipesignatures", "n"])
            .args(SKIP_ACTIVATION)
            .args(naming::tag_arguments(name, size_bytes))
            .args(naming::id_arguments(hint.creator))
            .args([format!("--size={size_bytes}b"), format!("--name={lv}"), self.vg.clone()]);
        self.change(&lun, &create)?;
        let draft = Draft::new(self.clone(), &lv, busy, name);
        draft.open(self.map_zeroed(&lun, &lv, size_bytes)?)
    }

    fn attach(&self, name: &str, user: &User) -> Result<PathBuf> {
        let lun = self.writable_lun()?;
        if user.role == Role::Owner {
            self.reservations(&lun)?.fence()?;
        }
        let _busy = self.hold(name);
        self.map_volume(&lun, name)
    }

    fn check_resume(&self, _name: &str) -> Result<Resume> {
        // Without a session or a key, the guest would get I/O errors.
        self.probe().map(|()| Resume::Ready)
    }

    fn attached(&self) -> Result<Vec<(String, PathBuf)>> {
        mapper::attached(&self.context.name)
    }

    fn detach(&self, name: &str) -> Result<()> {
        let _busy = self.hold(name);
        mapper::detach(&self.context.name, name)
    }

    fn grow(&self, name: &str, size_bytes: u64) -> Result<()> {
        let lun = self.writable_lun()?;
        let _busy = self.hold(name);
        naming::check_size(&self.context.reference(name), size_bytes, lun.block_bytes())?;
        let group = self.group(&lun)?;
        let found = group.find(&self.context.name, name);
        let (lv, volume) = found.ok_or_else(|| missing(&self.context, name))?;
        let path = self.path_of(&lv.name);
        if size_bytes > lv.size_bytes {
            self.require_room(&group, name, size_bytes - lv.size_bytes)?;
            let extend = lun.lvm("lvextend").args([format!("--size={size_bytes}b"), path]);
            self.change(&lun, &extend)?;
        }
        if size_bytes > volume.size_bytes {
            let alias = format!("{}.grow", lv.name);
            let grown = self.zero_and_retag(&lun, name, &alias, size_bytes);
            grown.and(mapper::unmap(&alias))?;
        }
        self.map_volume(&lun, name).map(drop)
    }

    fn delete(&self, name: &str) -> Result<()> {
        let lun = self.writable_lun()?;
        let _busy = self.hold(name);
        mapper::detach(&self.context.name, name)?;
        match self.group(&lun)?.find(&self.context.name, name) {
            Some((lv, _)) => self.remove_lv(&lv.name),
            None => Ok(()),
        }
    }

    fn snapshot_mode(&self) -> SnapshotMode {
        SnapshotMode::Volume
    }
}
