//! A shared LUN and what is on it: nothing, a volume group, or other data. Only reads.

use std::fs::{self, File};
use std::io::{self, Seek, SeekFrom};
use std::os::unix::fs::{FileExt, FileTypeExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use nix::sys::stat::{major, minor};
use proto_internal::Reason;
use proto_types::Name;

use super::{REPORT, Result, lvm, mapper, misconfigured, naming, rows};
use crate::block::{Program, Volume};
use crate::{PoolUsage, StorageError};

const COLUMNS: &str = "vg_name,vg_size,vg_free,pv_count,vg_tags,pe_start,vg_extent_size,pvseg_start,pvseg_size,\
                       seg_start,segtype,lv_name,lv_size,lv_tags";
/// So much at each end of a blank device is zero. Every common signature lies within it.
const EDGE_BYTES: u64 = 4 << 20;

/// The block device of a pool on this node.
#[derive(Debug)]
pub(super) struct Lun {
    pub(super) path: PathBuf,
    /// Its directory in /sys, named as the kernel names the device.
    pub(super) sysfs: PathBuf,
    /// `major:minor`.
    number: String,
}

impl Lun {
    /// `None`: no block device has this path.
    pub(super) fn at(path: &Path) -> Option<Self> {
        let found = fs::metadata(path).ok().filter(|it| it.file_type().is_block_device())?;
        let number = format!("{}:{}", major(found.rdev()), minor(found.rdev()));
        let sysfs = fs::canonicalize(format!("/sys/dev/block/{number}")).ok()?;
        Some(Self { path: path.to_owned(), sysfs, number })
    }

    pub(super) fn attribute(&self, name: &str) -> Option<String> {
        Some(fs::read_to_string(self.sysfs.join(name)).ok()?.trim().to_owned())
    }

    pub(super) fn block_bytes(&self) -> u64 {
        self.attribute("queue/logical_block_size").and_then(|it| it.parse().ok()).unwrap_or(512)
    }

    /// An LVM command that sees no other device.
    pub(super) fn lvm(&self, command: &str) -> Program {
        lvm(command).args(["--devices"]).args([&self.path])
    }

    /// `None`: the device is no LVM physical volume.
    pub(super) fn group(&self) -> Result<Option<Group>> {
        let report = self.lvm("pvs").args(["--readonly", "--segments", "-o", COLUMNS]).args(REPORT);
        let output = report.args([&self.path]).output()?;
        if let Some(group) = Group::parse(&output.stdout).filter(|_| output.code == Some(0)) {
            return Ok(Some(group));
        }
        if output.stderr.contains("Failed to find physical volume")
            || output.stderr.contains("Cannot use")
        {
            return Ok(None);
        }
        let message = format!(
            "LVM cannot read {} ({}): check the storage and its network",
            self.path.display(),
            output.stderr.lines().last().unwrap_or_default().trim()
        );
        Err(StorageError::refused(Reason::StorageUnavailable, message))
    }

    /// Fails unless the device is unused, and zero at both ends.
    pub(super) fn require_blank(&self) -> Result<()> {
        let blank = match File::options().read(true).custom_flags(libc::O_EXCL).open(&self.path) {
            Err(error) if error.raw_os_error() == Some(libc::EBUSY) => {
                return Err(self.holds("a mounted file system, or another device is built on it"));
            }
            opened => opened.and_then(has_zero_edges),
        };
        if blank.map_err(StorageError::io("reading", &self.path))? {
            return Ok(());
        }
        let probe = Program::new("blkid", "util-linux").args(["--probe", "--output", "value"]);
        let probe = probe.args(["--match-tag", "TYPE", "--match-tag", "PTTYPE"]).args([&self.path]);
        let found = probe.output().map(|output| output.stdout).unwrap_or_default();
        Err(match found.lines().next() {
            Some(kind) => self.holds(&format!("data of type `{kind}`")),
            None => self.holds("data of an unknown type"),
        })
    }

    pub(super) fn holds(&self, what: &str) -> StorageError {
        let message = format!(
            "{} holds {what}, and was not changed: use a blank device, or, if the data is not needed, overwrite its \
             first and last {} MiB with zeros",
            self.path.display(),
            EDGE_BYTES >> 20
        );
        StorageError::refused(Reason::DeviceHoldsData, message)
    }
}

fn has_zero_edges(mut device: File) -> io::Result<bool> {
    let size_bytes = device.seek(SeekFrom::End(0))?;
    let edge_bytes = EDGE_BYTES.min(size_bytes);
    let mut edge = vec![0; usize::try_from(edge_bytes).map_err(io::Error::other)?];
    for offset in [0, size_bytes - edge_bytes] {
        device.read_exact_at(&mut edge, offset)?;
        if edge.iter().any(|byte| *byte != 0) {
            return Ok(false);
        }
    }
    Ok(true)
}

/// The volume group on a LUN.
#[derive(Debug)]
pub(super) struct Group {
    /// Empty: the physical volume is in no group.
    pub(super) name: String,
    pub(super) usage: PoolUsage,
    pub(super) devices: u64,
    pub(super) tags: String,
    pub(super) lvs: Vec<Lv>,
}

#[derive(Debug)]
pub(super) struct Lv {
    pub(super) name: String,
    pub(super) size_bytes: u64,
    pub(super) tags: String,
    segments: Vec<Segment>,
}

#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Segment {
    start_bytes: u64,
    size_bytes: u64,
    /// On the LUN.
    offset_bytes: u64,
}

impl Group {
    fn parse(report: &str) -> Option<Self> {
        let number = |text: &str| text.parse::<u64>().ok();
        let [name, size, free, devices, tags, data_start, extent, ..] =
            rows::<14>(report).next()?;
        let (data_start, extent) = (number(data_start)?, number(extent)?);
        let mut lvs: Vec<Lv> = Vec::new();
        for [.., first, count, start, kind, lv, lv_size, lv_tags] in rows::<14>(report) {
            if lv.is_empty() {
                continue;
            }
            if lvs.iter().all(|known| known.name != lv) {
                let (name, tags) = (lv.to_owned(), lv_tags.to_owned());
                lvs.push(Lv { name, size_bytes: number(lv_size)?, tags, segments: Vec::new() });
            }
            if kind == "linear" {
                let segments = &mut lvs.iter_mut().rfind(|known| known.name == lv)?.segments;
                segments.push(Segment {
                    start_bytes: number(start)?,
                    size_bytes: number(count)?.checked_mul(extent)?,
                    offset_bytes: number(first)?.checked_mul(extent)?.checked_add(data_start)?,
                });
                segments.sort();
            }
        }
        let usage = PoolUsage { capacity_bytes: number(size)?, free_bytes: number(free)? };
        let (name, tags) = (name.to_owned(), tags.to_owned());
        Some(Self { name, usage, devices: number(devices)?, tags, lvs })
    }

    pub(super) fn lv(&self, name: &str) -> Option<&Lv> {
        self.lvs.iter().find(|lv| lv.name == name)
    }

    pub(super) fn find(&self, pool: &Name, name: &str) -> Option<(&Lv, Volume)> {
        let lv = self.lv(&naming::lv_name(pool, name))?;
        Some((lv, lv.volume(pool)?))
    }
}

impl Lv {
    pub(super) fn volume(&self, pool: &Name) -> Option<Volume> {
        naming::volume_of(pool, &self.name, &self.tags)
    }

    /// The device-mapper table of the LV's first `size_bytes`.
    pub(super) fn table(&self, lun: &Lun, size_bytes: u64) -> Result<String> {
        let (mut table, mut end) = (String::new(), 0);
        for segment in &self.segments {
            if segment.start_bytes != end || end == size_bytes {
                break;
            }
            let length = segment.size_bytes.min(size_bytes - end);
            table.push_str(&mapper::linear(end, length, &lun.number, segment.offset_bytes));
            end += length;
        }
        if end == size_bytes {
            return Ok(table);
        }
        Err(misconfigured(format!(
            "logical volume `{}` does not have {size_bytes} bytes in linear segments on {}: undo the change that \
             was made to it with LVM's own commands",
            self.name,
            lun.path.display()
        )))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const REPORT_OF_LVM_2_03_16: &str = "  \
  san|1069547520|1048576000|1|holdfast.pool=san|1048576|4194304|0|2|0|linear|hf.web.raw.0123|16777216|holdfast.size=12583424
  san|1069547520|1048576000|1|holdfast.pool=san|1048576|4194304|2|1|0|linear|hf.b|4194304|
  san|1069547520|1048576000|1|holdfast.pool=san|1048576|4194304|3|2|8388608|linear|hf.web.raw.0123|16777216|holdfast.size=12583424
  san|1069547520|1048576000|1|holdfast.pool=san|1048576|4194304|5|250|0|free||0|
";

    #[test]
    fn a_table_follows_the_segments_and_ends_at_the_exact_size() {
        let lun = Lun { path: "/dev/sda".into(), sysfs: PathBuf::new(), number: "8:0".to_owned() };
        let reversed = REPORT_OF_LVM_2_03_16.lines().rev().collect::<Vec<_>>().join("\n");
        for report in [REPORT_OF_LVM_2_03_16, reversed.as_str()] {
            let group = Group::parse(report).unwrap();
            assert_eq!((group.name.as_str(), group.devices, group.lvs.len()), ("san", 1, 2));
            assert_eq!(group.usage.free_bytes, 1000 << 20);
            let lv = group.lv("hf.web.raw.0123").unwrap();
            let table = lv.table(&lun, 12_583_424).unwrap();
            assert_eq!(table, "0 16384 linear 8:0 2048\n16384 8193 linear 8:0 26624\n");
            assert_eq!(lv.table(&lun, 8 << 20).unwrap(), "0 16384 linear 8:0 2048\n");
            assert!(lv.table(&lun, (16 << 20) + 512).is_err());
        }
        let striped = Group::parse(&REPORT_OF_LVM_2_03_16.replace("|0|linear", "|0|striped"));
        assert!(striped.unwrap().lv("hf.web.raw.0123").unwrap().table(&lun, 512).is_err());
    }

    #[test]
    fn a_physical_volume_without_a_group_has_no_name() {
        let group = Group::parse("  |0|0|0||1048576|0|0|0|0|free||0|\n").unwrap();
        assert!(group.name.is_empty() && group.lvs.is_empty());
        assert!(Group::parse("").is_none());
    }

    #[test]
    fn one_byte_at_either_end_is_data() {
        let size_bytes = 4 * EDGE_BYTES;
        for (offset, blank) in [(None, true), (Some(1080), false), (Some(size_bytes - 1), false)] {
            let file = tempfile::tempfile().unwrap();
            file.set_len(size_bytes).unwrap();
            if let Some(offset) = offset {
                file.write_all_at(&[1], offset).unwrap();
            }
            assert_eq!(has_zero_edges(file).unwrap(), blank, "{offset:?}");
        }
    }
}
