//! Pools of kind `lvm-thin`: thin logical volumes in a thin pool that each node has for itself.

use std::fs::File;
use std::ops::Range;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use proto_internal::Reason;

use super::busy::Busy;
use super::draft::{self, Draft, Drafts};
use super::{
    ACTIVATE, REPORT, Result, SKIP_ACTIVATION, lvm, mapper, misconfigured, missing, naming, rows,
    run,
};
use crate::block::{BlockDriver, Context, Hint, SnapshotMode, Staged, User, Volume};
use crate::{Creator, PoolUsage, StorageError};

const COLUMNS: &str = "lv_name,lv_size,lv_tags,pool_lv,lv_attr,data_percent,metadata_percent";
/// No disk, snapshot or clone is added from here on, in hundredths of a percent. The rest is for running VMs.
const FULL: u64 = 9500;
/// Ends the name of the LV that replaces a volume in a rollback.
const RESTORED: &str = ".new";

#[derive(Debug)]
struct Lv {
    name: String,
    size_bytes: u64,
    tags: String,
}

/// A thin pool and its LVs.
#[derive(Debug)]
struct Report {
    size_bytes: u64,
    /// Hundredths of a percent; 0 while the thin pool is inactive.
    data_used: u64,
    metadata_used: u64,
    /// A new block is zeroed before its first use.
    zeroes: bool,
    lvs: Vec<Lv>,
}

impl Report {
    fn parse(report: &str, thin_pool: &str) -> Option<Self> {
        let is_pool = |row: &[&str; 7]| row[0] == thin_pool && row[4].starts_with('t');
        let [_, size, _, _, attributes, data, metadata] = rows::<7>(report).find(is_pool)?;
        let members = rows::<7>(report).filter(|row| row[3] == thin_pool);
        let lvs = members.map(|[name, size, tags, ..]| {
            Some(Lv {
                name: name.to_owned(),
                size_bytes: size.parse().ok()?,
                tags: tags.to_owned(),
            })
        });
        let hundredths = |percent: &str| percent.replace('.', "").parse::<u64>().unwrap_or(0);
        Some(Self {
            size_bytes: size.parse().ok()?,
            data_used: hundredths(data),
            metadata_used: hundredths(metadata),
            zeroes: attributes.chars().nth(7) == Some('z'),
            lvs: lvs.collect::<Option<_>>()?,
        })
    }

    fn lv(&self, name: &str) -> Option<&Lv> {
        self.lvs.iter().find(|lv| lv.name == name)
    }

    fn usage(&self) -> PoolUsage {
        let free_bytes = self.size_bytes / 10_000 * 10_000_u64.saturating_sub(self.data_used);
        PoolUsage { capacity_bytes: self.size_bytes, free_bytes }
    }
}

#[derive(Debug, Clone)]
pub(super) struct Thin {
    context: Context,
    vg: String,
    thin_pool: String,
}

impl Thin {
    pub(super) fn new(context: Context) -> Self {
        let vg = context.spec.vg.clone().unwrap_or_default();
        let thin_pool = context.spec.thin_pool.clone().unwrap_or_default();
        Self { context, vg, thin_pool }
    }

    pub(super) fn metadata_percent(&self) -> Result<u32> {
        Ok(crate::space::percent(self.read()?.metadata_used, 10_000))
    }

    fn path_of(&self, lv: &str) -> String {
        format!("{}/{lv}", self.vg)
    }

    fn lv_name(&self, name: &str) -> String {
        naming::lv_name(&self.context.name, name)
    }

    fn hold(&self) -> Busy {
        Busy::wait(&self.context.reference(""))
    }

    fn read(&self) -> Result<Report> {
        let Self { vg, thin_pool, .. } = self;
        let report = run(vg, &lvm("lvs").args(REPORT).args(["-o", COLUMNS, vg.as_str()]))?;
        Report::parse(&report, thin_pool).ok_or_else(|| {
            misconfigured(format!(
                "volume group `{vg}` has no thin pool `{thin_pool}` on this node: create it with `lvcreate --type \
                 thin-pool --size SIZE --name {thin_pool} {vg}`"
            ))
        })
    }

    /// Excludes other operations, and finishes or undoes a rollback that was interrupted.
    fn open(&self) -> Result<(Busy, Report)> {
        let (busy, report) = (self.hold(), self.read()?);
        let mut changed = false;
        for lv in &report.lvs {
            let Some(original) = lv.name.strip_suffix(RESTORED) else { continue };
            if naming::volume_of(&self.context.name, original, &lv.tags).is_none() {
                continue;
            }
            if report.lv(original).is_some() {
                self.remove_lv(&lv.name)?;
            } else {
                self.rename(&lv.name, original)?;
            }
            changed = true;
        }
        Ok((busy, if changed { self.read()? } else { report }))
    }

    fn find<'a>(&self, report: &'a Report, name: &str) -> Option<(&'a Lv, Volume)> {
        let lv = report.lv(&self.lv_name(name))?;
        Some((lv, naming::volume_of(&self.context.name, &lv.name, &lv.tags)?))
    }

    fn existing<'a>(&self, report: &'a Report, name: &str) -> Result<(&'a Lv, Volume)> {
        self.find(report, name).ok_or_else(|| missing(&self.context, name))
    }

    fn require_zeroing(&self, report: &Report) -> Result<()> {
        if report.zeroes {
            return Ok(());
        }
        let path = self.path_of(&self.thin_pool);
        Err(misconfigured(format!(
            "thin pool {path} does not zero new blocks, so a VM could read deleted disks: run `lvchange --zero y {path}`"
        )))
    }

    /// Checks that a volume of this name can be added.
    fn require_room(&self, report: &Report, name: &str) -> Result<()> {
        let (image, path) = (self.context.reference(name), self.path_of(&self.thin_pool));
        let (part, used, option) = if report.data_used >= report.metadata_used {
            ("data", report.data_used, "--size")
        } else {
            ("metadata", report.metadata_used, "--poolmetadatasize")
        };
        if self.find(report, name).is_some() {
            Err(StorageError::Exists(image))
        } else if used >= FULL {
            let message = format!(
                "`{image}` cannot be created: thin pool {path} is full ({} % of its {part} space is used); delete \
                 disks or snapshots, or run `lvextend {option} +SIZE {path}`",
                used / 100
            );
            Err(StorageError::refused(Reason::StorageFull, message))
        } else {
            Ok(())
        }
    }

    fn rename(&self, from: &str, to: &str) -> Result<()> {
        run(&self.vg, &lvm("lvrename").args([self.vg.as_str(), from, to])).map(drop)
    }

    /// Creates the LV `lv` for the volume `name`, sharing all blocks with the volume `source`.
    fn branch(
        &self,
        report: &Report,
        source: &str,
        lv: &str,
        name: &str,
        creator: Option<Creator>,
    ) -> Result<()> {
        let (origin, volume) = self.existing(report, source)?;
        let create = lvm("lvcreate")
            .args(["--yes", "--snapshot", "--activate", "n", "--name", lv])
            .args(SKIP_ACTIVATION)
            .args(naming::tag_arguments(name, volume.size_bytes))
            .args(naming::id_arguments(creator))
            .args([self.path_of(&origin.name)]);
        run(&self.vg, &create).map(drop)
    }

    fn copy(&self, source: &str, name: &str, creator: Option<Creator>) -> Result<()> {
        let (_busy, report) = self.open()?;
        self.require_room(&report, name)?;
        self.branch(&report, source, &self.lv_name(name), name, creator)
    }

    /// Activates an LV, and returns the table of its first `size_bytes`.
    fn table(&self, lv: &str, size_bytes: u64) -> Result<String> {
        if mapper::active_lv(&self.vg, lv).is_none() {
            run(&self.vg, &lvm("lvchange").args(ACTIVATE).args([self.path_of(lv)]))?;
        }
        let device = mapper::active_lv(&self.vg, lv).ok_or_else(|| {
            misconfigured(format!(
                "LVM did not activate {}: check `volume_list` in /etc/lvm/lvm.conf",
                self.path_of(lv)
            ))
        })?;
        Ok(mapper::linear(0, size_bytes, &device.number, 0))
    }

    fn sweep(&self, report: &Report) -> bool {
        draft::sweep(self, report.lvs.iter().map(|lv| lv.name.as_str()), |_| true)
    }
}

fn snapshot_name(name: &str, tag: &str) -> String {
    format!("{name}@{tag}")
}

impl Drafts for Thin {
    fn publish(&self, lv: &str, volume: &str) -> Result<()> {
        let _busy = self.hold();
        let renamed = self.rename(lv, &self.lv_name(volume));
        renamed.map_err(|error| draft::taken(error, self.context.reference(volume)))
    }

    fn remove_lv(&self, lv: &str) -> Result<()> {
        run(&self.vg, &lvm("lvremove").args(["--yes"]).args([self.path_of(lv)])).map(drop)
    }
}

impl BlockDriver for Thin {
    fn initialise(&self) -> Result<()> {
        self.require_zeroing(&self.read()?)
    }

    fn activate(&self) -> Result<()> {
        let (_busy, report) = self.open()?;
        self.require_zeroing(&report)?;
        // Activated by name, the thin pool stays active when its last LV is deactivated.
        if mapper::active_lv(&self.vg, &self.thin_pool).is_none() {
            run(&self.vg, &lvm("lvchange").args(ACTIVATE).args([self.path_of(&self.thin_pool)]))?;
        }
        self.sweep(&report);
        let directory = Path::new(&self.context.spec.path);
        let released =
            crate::thin::lvm::release_stale_snapshot(&self.vg, &self.thin_pool, directory);
        if let Err(error) = released {
            tracing::warn!(pool = %self.context.name, "cannot release the metadata snapshot: {error}");
        }
        Ok(())
    }

    /// A full thin pool passes, so that disks can be deleted.
    fn probe(&self) -> Result<()> {
        #[repr(align(4096))]
        struct Block([u8; 4096]);
        let path = self.path_of(&self.thin_pool);
        let Some(metadata) = mapper::active_lv(&self.vg, &format!("{}_tmeta", self.thin_pool))
        else {
            return Err(self.context.unavailable(format!("thin pool {path} is not active")));
        };
        let device = File::options().read(true).custom_flags(libc::O_DIRECT).open(&metadata.path);
        let mut block = Block([0; 4096]);
        device.and_then(|device| device.read_exact_at(&mut block.0, 0)).map_err(|error| {
            self.context
                .unavailable(format!("thin pool {path} cannot be read ({error}): check its disks"))
        })
    }

    fn usage(&self) -> Result<PoolUsage> {
        Ok(self.read()?.usage())
    }

    fn volumes(&self) -> Result<Vec<Volume>> {
        let (_busy, report) = self.open()?;
        let volume = |lv: &Lv| naming::volume_of(&self.context.name, &lv.name, &lv.tags);
        Ok(naming::listing(report.lvs.iter().filter_map(volume)))
    }

    fn volume(&self, name: &str) -> Result<Option<Volume>> {
        let (_busy, report) = self.open()?;
        Ok(self.find(&report, name).map(|(_, volume)| volume))
    }

    fn volume_id(&self, name: &str) -> Result<Option<String>> {
        let (_busy, report) = self.open()?;
        Ok(self.find(&report, name).and_then(|(lv, _)| naming::id_of(&lv.tags)))
    }

    fn stage(&self, name: &str, size_bytes: u64, hint: &Hint) -> Result<Box<dyn Staged>> {
        naming::check_size(&self.context.reference(name), size_bytes, 512)?;
        let (_busy, mut report) = self.open()?;
        if self.sweep(&report) {
            report = self.read()?;
        }
        self.require_zeroing(&report)?;
        self.require_room(&report, name)?;
        let (lv, busy) = draft::reserve_name(self.context.me());
        let create = lvm("lvcreate")
            .args(["--yes", "--wipesignatures", "n", "--thinpool", self.thin_pool.as_str()])
            .args(ACTIVATE)
            .args(SKIP_ACTIVATION)
            .args(naming::tag_arguments(name, size_bytes))
            .args(naming::id_arguments(hint.creator))
            .args([
                format!("--virtualsize={size_bytes}b"),
                format!("--name={lv}"),
                self.vg.clone(),
            ]);
        run(&self.vg, &create)?;
        let draft = Draft::new(self.clone(), &lv, busy, name);
        draft.open(mapper::map(&lv, &self.table(&lv, size_bytes)?)?)
    }

    fn attach(&self, name: &str, _: &User) -> Result<PathBuf> {
        let (_busy, report) = self.open()?;
        let (lv, volume) = self.existing(&report, name)?;
        mapper::attach(&self.context.name, name, &self.table(&lv.name, volume.size_bytes)?)
    }

    fn attached(&self) -> Result<Vec<(String, PathBuf)>> {
        mapper::attached(&self.context.name)
    }

    fn detach(&self, name: &str) -> Result<()> {
        let (_busy, lv) = (self.hold(), self.lv_name(name));
        mapper::detach(&self.context.name, name)?;
        if mapper::active_lv(&self.vg, &lv).is_some() {
            run(&self.vg, &lvm("lvchange").args(["--activate", "n"]).args([self.path_of(&lv)]))?;
        }
        Ok(())
    }

    /// Nothing beyond the size tag has ever been written, so the new part reads as zeros.
    fn grow(&self, name: &str, size_bytes: u64) -> Result<()> {
        naming::check_size(&self.context.reference(name), size_bytes, 512)?;
        let (_busy, report) = self.open()?;
        let (lv, volume) = self.existing(&report, name)?;
        let path = self.path_of(&lv.name);
        if size_bytes > lv.size_bytes {
            run(&self.vg, &lvm("lvextend").args([format!("--size={size_bytes}b"), path.clone()]))?;
        }
        if size_bytes > volume.size_bytes {
            let retag = naming::resize_arguments(volume.size_bytes, size_bytes);
            run(&self.vg, &lvm("lvchange").args(retag).args([path]))?;
        }
        let table = self.table(&lv.name, size_bytes.max(volume.size_bytes))?;
        mapper::attach(&self.context.name, name, &table).map(drop)
    }

    fn delete(&self, name: &str) -> Result<()> {
        let (_busy, report) = self.open()?;
        mapper::detach(&self.context.name, name)?;
        self.find(&report, name).map_or(Ok(()), |(lv, _)| self.remove_lv(&lv.name))
    }

    fn delete_command(&self, name: &str) -> Result<Option<String>> {
        let (_busy, report) = self.open()?;
        Ok(self.find(&report, name).map(|(lv, _)| format!("lvremove {}", self.path_of(&lv.name))))
    }

    fn data_ranges(&self, name: &str) -> Result<Option<Vec<Range<u64>>>> {
        let (lv, directory) = (self.lv_name(name), Path::new(&self.context.spec.path));
        let mapped = crate::thin::lvm::mapped(&self.vg, &self.thin_pool, &lv, directory);
        let image = self.context.reference(name);
        let warn = |error: &StorageError| {
            tracing::warn!(%image, "cannot find the disk's data, so all of it is read: {error}");
        };
        Ok(mapped.inspect_err(warn).ok())
    }

    fn allocated_bytes(&self, name: &str) -> Result<Option<u64>> {
        Ok(crate::thin::lvm::mapped_bytes(&self.vg, &self.lv_name(name)).ok())
    }

    fn snapshot_mode(&self) -> SnapshotMode {
        SnapshotMode::Native
    }

    fn snapshot(&self, name: &str, tag: &str) -> Result<()> {
        self.copy(name, &snapshot_name(name, tag), None)
    }

    /// LVM cannot exchange two names in one step. [`Thin::open`] deals with a crash in between.
    fn rollback(&self, name: &str, tag: &str) -> Result<()> {
        let (_busy, report) = self.open()?;
        let lv = self.lv_name(name);
        let restored = format!("{lv}{RESTORED}");
        mapper::detach(&self.context.name, name)?;
        self.branch(&report, &snapshot_name(name, tag), &restored, name, None)?;
        if report.lv(&lv).is_some() {
            self.remove_lv(&lv)?;
        }
        self.rename(&restored, &lv)
    }

    fn clone_snapshot(&self, name: &str, tag: &str, new: &str, hint: &Hint) -> Result<()> {
        self.copy(&snapshot_name(name, tag), new, hint.creator)
    }

    fn delete_snapshot(&self, name: &str, tag: &str) -> Result<()> {
        self.delete(&snapshot_name(name, tag))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const REPORT_OF_LVM_2_03_16: &str = "  \
  hf.a|8388608|holdfast.name=a|tp|Vwi-a-tz-k|62.50|
  hf.s|8388608|holdfast.name=a#t|tp|Vwi---tz-k||
  p.new|8388608|holdfast.backing||-wi-a----k||
  tp|50331648|||twi-aotz--|10.42|10.94
";

    #[test]
    fn a_report_has_the_thin_pool_and_only_its_volumes() {
        let report = Report::parse(REPORT_OF_LVM_2_03_16, "tp").unwrap();
        assert_eq!((report.data_used, report.metadata_used, report.zeroes), (1042, 1094, true));
        assert_eq!(report.usage().free_bytes >> 20, 42);
        assert!(report.lv("hf.s").is_some() && report.lv("p.new").is_none());
        assert!(Report::parse(REPORT_OF_LVM_2_03_16, "p.new").is_none(), "not a thin pool");

        let full = Report::parse("  tp|50331648|||twi-aot-D-|100.00|11.33\n", "tp").unwrap();
        assert_eq!((full.usage().free_bytes, full.zeroes), (0, false));
    }
}
