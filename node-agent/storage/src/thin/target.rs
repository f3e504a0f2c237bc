//! The table, the status line and the messages of the kernel's `thin-pool` target.

use std::io;
use std::path::PathBuf;

use proto_internal::Reason;

use super::dm::{Device, Target};
use super::{CHUNK_BYTES, MIB, Result, ThinPool};
use crate::{PoolUsage, StorageError};

const METADATA_BLOCK_BYTES: u64 = 4096;

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Fill {
    pub(super) used_bytes: u64,
    pub(super) total_bytes: u64,
}

impl Fill {
    fn parse(text: &str, unit_bytes: u64) -> Option<Self> {
        let (used, total) = text.split_once('/')?;
        let bytes = |count: &str| count.parse::<u64>().ok()?.checked_mul(unit_bytes);
        Some(Self { used_bytes: bytes(used)?, total_bytes: bytes(total)? })
    }

    pub(super) fn free_bytes(self) -> u64 {
        self.total_bytes.saturating_sub(self.used_bytes)
    }
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum Mode {
    Writable,
    OutOfData,
    /// Read-only until the metadata grows.
    OutOfMetadata,
    /// The kernel has dropped a transaction.
    #[default]
    Broken,
}

/// The pool's status line.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Report {
    pub(super) metadata: Fill,
    pub(super) data: Fill,
    pub(super) mode: Mode,
    pub(super) has_metadata_snapshot: bool,
    /// Otherwise a write waits for space, by default for up to 60 s.
    pub(super) fails_when_full: bool,
}

/// The data and the metadata space of an LVM thin pool that has active volumes. Starts no program.
pub(crate) fn lvm_pool_usage(vg: &str, lv: &str) -> Option<[PoolUsage; 2]> {
    let name = format!("{}-{}-tpool", vg.replace('-', "--"), lv.replace('-', "--"));
    let device = super::dm::list("LVM-").into_iter().find(|device| device.name == name)?;
    let Report { data, metadata, .. } = Report::parse(&device.status().ok()?)?;
    let (capacity_bytes, _) = device.table().ok()?;
    // The report counts in our chunk size, which LVM's need not be.
    let chunk_bytes = capacity_bytes.checked_div(data.total_bytes / CHUNK_BYTES)?;
    Some([
        PoolUsage { capacity_bytes, free_bytes: data.free_bytes() / CHUNK_BYTES * chunk_bytes },
        PoolUsage { capacity_bytes: metadata.total_bytes, free_bytes: metadata.free_bytes() },
    ])
}

impl Report {
    fn parse(line: &str) -> Option<Self> {
        let words: Vec<&str> = line.split_whitespace().collect();
        let [_, metadata, data, held, mode, _, policy, check, ..] = words[..] else {
            return matches!(words[..], ["Fail" | "Error"]).then(Self::default);
        };
        let metadata = Fill::parse(metadata, METADATA_BLOCK_BYTES)?;
        let mode = match (mode, check) {
            ("rw", "-") => Mode::Writable,
            ("out_of_data_space", "-") => Mode::OutOfData,
            ("ro", "-") if metadata.free_bytes() < MIB => Mode::OutOfMetadata,
            _ => Mode::Broken,
        };
        Some(Self {
            metadata,
            data: Fill::parse(data, CHUNK_BYTES)?,
            mode,
            has_metadata_snapshot: held != "-",
            fails_when_full: policy == "error_if_no_space",
        })
    }

    /// Whether the metadata can change.
    pub(super) fn is_writable(&self) -> bool {
        matches!(self.mode, Mode::Writable | Mode::OutOfData)
    }

    pub(super) fn needs_repair(&self) -> bool {
        self.mode == Mode::Broken
    }

    pub(super) fn is_exhausted(&self) -> bool {
        match self.mode {
            Mode::Writable => self.fails_when_full && self.data.free_bytes() == 0,
            Mode::OutOfData => self.fails_when_full,
            Mode::OutOfMetadata => true,
            Mode::Broken => false,
        }
    }
}

/// The block devices below a pool.
#[derive(Debug)]
pub(super) struct Lower {
    pub(super) metadata: PathBuf,
    pub(super) data: PathBuf,
}

impl Lower {
    /// New chunks are zeroed, which is the default. A discard that was passed down would punch holes
    /// into the preallocated file.
    pub(super) fn table(&self, size_bytes: u64, fails_when_full: bool) -> [Target; 1] {
        let features = match fails_when_full {
            true => "2 no_discard_passdown error_if_no_space",
            false => "1 no_discard_passdown",
        };
        let (metadata, data) = (self.metadata.display(), self.data.display());
        let parameters = format!("{metadata} {data} {} 0 {features}", CHUNK_BYTES / 512);
        [Target { kind: "thin-pool", size_bytes, parameters }]
    }
}

impl ThinPool {
    /// LVM does not scan a device whose UUID begins with `LVM-`.
    pub(super) fn pool_device(&self) -> Device {
        Device { name: format!("{}-pool", self.prefix), uuid: format!("LVM-{}-pool", self.prefix) }
    }

    pub(super) fn read_report(&self) -> Result<Report> {
        let line = self.pool_device().status()?;
        let unknown = || self.error(Reason::Internal, format!("has the unknown status `{line}`"));
        Report::parse(&line).ok_or_else(unknown)
    }

    pub(super) fn lower(&self) -> Result<Lower> {
        let pool = self.pool_device();
        Ok(Lower { metadata: pool.lower(0)?, data: pool.lower(1)? })
    }

    /// Sends a message. Its effect is durable afterwards.
    pub(super) fn send(&self, message: &str) -> Result<()> {
        self.confirm(message, self.pool_device().message(message))
    }

    /// The kernel commits after a message, but shows a failed commit only in the status.
    pub(super) fn confirm(&self, message: &str, sent: io::Result<()>) -> Result<()> {
        self.check_writable()?;
        sent.map_err(|error| {
            let problem = format!("refused `{message}` ({error}): see the kernel's log");
            self.error(Reason::StorageUnavailable, problem)
        })
    }

    pub(super) fn check_writable(&self) -> Result<()> {
        match self.read_report()?.mode {
            Mode::Writable | Mode::OutOfData => Ok(()),
            Mode::OutOfMetadata => Err(self.full("has no metadata space left")),
            Mode::Broken => Err(self.damaged()),
        }
    }

    pub(super) fn damaged(&self) -> StorageError {
        let problem = "has failed, and is checked once its disks are detached: see the kernel's \
                       log, and check the disk below it";
        self.error(Reason::StorageUnavailable, problem)
    }

    pub(super) fn full(&self, problem: &str) -> StorageError {
        let space = self.vg.as_ref().map(|vg| format!("volume group `{vg}`"));
        let space = space.as_deref().unwrap_or("its file system");
        let problem = format!("{problem}: delete disks or snapshots, or enlarge {space}");
        self.error(Reason::StorageFull, problem)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn report(fills: &str, mode: &str, policy: &str, check: &str) -> Report {
        let line =
            format!("0 {fills} - {mode} no_discard_passdown {policy}_if_no_space {check} 512 ");
        Report::parse(&line).unwrap()
    }

    #[test]
    fn a_pool_that_waits_for_its_growth_is_not_exhausted() {
        let waiting = report("256/2048 16/16", "out_of_data_space", "queue", "-");
        assert_eq!(waiting.metadata, Fill { used_bytes: MIB, total_bytes: 8 * MIB });
        assert_eq!(waiting.data, Fill { used_bytes: MIB, total_bytes: MIB });
        assert!(waiting.is_writable() && !waiting.is_exhausted());
        assert!(report("256/2048 16/16", "out_of_data_space", "error", "-").is_exhausted());
        assert!(!report("256/2048 15/16", "rw", "error", "-").is_exhausted());
    }

    #[test]
    fn full_metadata_is_told_from_damage() {
        assert_eq!(report("2048/2048 1/16", "ro", "queue", "-").mode, Mode::OutOfMetadata);
        assert!(report("2048/2048 1/16", "ro", "queue", "needs_check").needs_repair());
        assert!(report("256/2048 1/16", "ro", "queue", "-").needs_repair());
        assert!(Report::parse("Fail").unwrap().needs_repair());
        assert_eq!(Report::parse(""), None);
    }
}
