//! Enlarges a pool ahead of its use. A pool never shrinks.
//!
//! While the pool can grow, a write that finds it full waits, which covers a fast guest and an agent
//! that is restarting. Once it cannot grow, such a write fails at once.

use std::collections::BTreeMap;
use std::os::unix::fs::MetadataExt;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use super::parts::{Part, usable_size};
use super::target::{Fill, Report};
use super::{MIB, Result, ThinPool, lock};
use crate::loop_device;

/// The kernel uses no more.
const MAX_METADATA_BYTES: u64 = 16_256 * MIB;
/// The pause after a failed growth, and between measurements of a full volume group.
const RETRY: Duration = Duration::from_secs(5);

#[derive(Debug, Default)]
pub(super) struct Growth {
    failed: Option<Instant>,
}

/// The data space that is kept free: on a disk of 128 GiB or more, four seconds at 1 GiB/s.
fn data_headroom(capacity_bytes: u64) -> u64 {
    (capacity_bytes / 32).clamp(32 * MIB, 4096 * MIB)
}

/// Enough to map all free data space, and for writes after a snapshot to copy shared mappings.
fn metadata_headroom(metadata: Fill, free_data_bytes: u64) -> u64 {
    4 * MIB + free_data_bytes / 512 + metadata.used_bytes / 2
}

/// The size that keeps `needed` bytes and the headroom free, growing by at most `growable` bytes.
fn next_size(fill: Fill, needed: u64, headroom: u64, growable: u64) -> u64 {
    if fill.free_bytes() >= needed + headroom {
        return fill.total_bytes;
    }
    let wanted = (fill.used_bytes + needed + headroom + headroom / 2).next_multiple_of(4 * MIB);
    wanted.min(fill.total_bytes + growable)
}

impl ThinPool {
    /// Grows the pool until `bytes` of data space are free. Takes nothing if that is impossible.
    pub fn make_room(&self, bytes: u64) -> Result<()> {
        self.activate()?;
        {
            let _state = self.enter()?;
            self.check_writable()?;
            if self.read_report()?.data.free_bytes() >= bytes {
                return Ok(());
            }
        }
        let check = |free_bytes: u64| {
            let (free, needed) = (free_bytes / MIB, bytes.div_ceil(MIB));
            let problem = format!("has room for {free} MiB, but {needed} MiB are needed");
            if free_bytes < bytes { Err(self.full(&problem)) } else { Ok(()) }
        };
        let _growth = lock(&self.shared.growth);
        self.measure(RETRY)?;
        check(self.status()?.usage().free_bytes)?;
        self.grow(bytes)?;
        check(self.read_report()?.data.free_bytes())
    }

    /// Includes space that is allocated, but that the kernel has not been told of yet.
    pub(super) fn growable_bytes(&self, report: &Report) -> Result<u64> {
        if report.needs_repair() {
            return Ok(self.room()?.for_data());
        }
        // In this order, a growth in between is not counted as missing space.
        let room = self.room()?;
        let data = if self.vg.is_some() { self.lower()?.data } else { self.require(Part::Data)? };
        Ok(room.for_data() + usable_size(&data)?.saturating_sub(report.data.total_bytes))
    }

    pub(super) fn grow_ahead(&self) -> Result<()> {
        let mut growth = lock(&self.shared.growth);
        if growth.failed.is_some_and(|failed| failed.elapsed() < RETRY) {
            return Ok(());
        }
        let grown = self.grow(0);
        growth.failed = grown.is_err().then(Instant::now);
        if grown.is_err() {
            let report = self.read_report()?;
            if report.is_writable() && !report.fails_when_full {
                self.reload(report.data.total_bytes, true)?;
            }
        }
        grown
    }

    /// Lets a pool whose metadata is full delete a volume, whatever the reserve says.
    pub(super) fn use_spare_metadata(&self) -> Result<()> {
        let _growth = lock(&self.shared.growth);
        let report = self.read_report()?;
        self.grow_metadata(&report, report.metadata.total_bytes + MIB)
    }

    fn grow(&self, needed: u64) -> Result<()> {
        let turn = self.turn();
        let _turn = lock(&turn);
        let report = self.read_report()?;
        if report.needs_repair() {
            return Err(self.damaged());
        }
        let Report { data, metadata, .. } = report;
        let headroom = data_headroom(self.room()?.capacity_bytes);
        let is_low = data.free_bytes() < needed + headroom;
        let room = self.measure(if is_low { RETRY } else { Duration::MAX })?;

        // Metadata goes first, because the kernel needs some to record more data space.
        let planned = next_size(data, needed, headroom, room.for_data());
        let free = metadata_headroom(metadata, planned.saturating_sub(data.used_bytes));
        let size_bytes = next_size(metadata, 0, free, room.for_metadata());
        self.grow_metadata(&report, size_bytes.min(MAX_METADATA_BYTES))?;
        self.check_writable()?;

        let growable = self.growable_bytes(&report)?;
        let mut size_bytes = next_size(data, needed, headroom, growable);
        if size_bytes > data.total_bytes {
            size_bytes = self.enlarge(Part::Data, size_bytes)?;
        }
        let fails = size_bytes >= data.total_bytes + growable && (is_low || report.fails_when_full);
        if (size_bytes, fails) != (data.total_bytes, report.fails_when_full) {
            self.reload(size_bytes, fails)?;
        }
        Ok(())
    }

    fn grow_metadata(&self, report: &Report, size_bytes: u64) -> Result<()> {
        if size_bytes > report.metadata.total_bytes && !report.needs_repair() {
            self.enlarge(Part::Metadata, size_bytes)?;
            self.reload(report.data.total_bytes, report.fails_when_full)?;
        }
        Ok(())
    }

    /// Returns the new size of the part's device.
    fn enlarge(&self, part: Part, size_bytes: u64) -> Result<u64> {
        self.extend(part, size_bytes)?;
        let lower = self.lower()?;
        let device = if part == Part::Data { lower.data } else { lower.metadata };
        if part == Part::Data && self.shield().info()?.is_some() {
            self.enlarge_shield()?;
        } else if self.vg.is_none() {
            loop_device::update_size(&device)?;
        }
        usable_size(&device)
    }

    /// The kernel also adopts the size of the metadata device, and retries the writes that wait.
    fn reload(&self, size_bytes: u64, fails_when_full: bool) -> Result<()> {
        let _state = self.enter()?;
        let table = self.lower()?.table(size_bytes, fails_when_full);
        self.or_recover(self.pool_device().reload(&table))
    }

    /// Pools on one file system take turns, or together they could take its reserve.
    fn turn(&self) -> Arc<Mutex<()>> {
        static TURNS: Mutex<BTreeMap<u64, Arc<Mutex<()>>>> = Mutex::new(BTreeMap::new());
        match self.directory.metadata() {
            Ok(it) if self.vg.is_none() => Arc::clone(lock(&TURNS).entry(it.dev()).or_default()),
            _ => Arc::default(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::parts::Room;
    use super::*;

    #[test]
    fn a_pool_grows_in_steps_and_no_further_than_it_may() {
        let next = |used: u64, needed: u64, growable: u64| {
            let fill = Fill { used_bytes: used * MIB, total_bytes: 100 * MIB };
            next_size(fill, needed * MIB, 32 * MIB, growable * MIB) / MIB
        };
        assert_eq!(next(68, 0, 1000), 100);
        assert_eq!(next(69, 0, 1000), 120);
        assert_eq!(next(69, 0, 8), 108);
        assert_eq!(next(100, 0, 0), 100);
        assert_eq!(next(0, 500, 1000), 548);
    }

    #[test]
    fn metadata_grows_before_it_is_full_enough_for_a_warning() {
        for total_bytes in [8 * MIB, 8192 * MIB] {
            let fill = Fill { used_bytes: total_bytes / 10 * 7, total_bytes };
            assert!(next_size(fill, 0, metadata_headroom(fill, 0), 1 << 40) > total_bytes);
        }
    }

    #[test]
    fn only_metadata_takes_from_the_reserve() {
        let room =
            Room { capacity_bytes: 1000, free_bytes: 103, reserve_bytes: 100, unit_bytes: 4 };
        assert_eq!((room.for_data(), room.for_metadata()), (0, 52));
    }
}
