//! An HA VM with a large sparse disk: records at the start, and data in scattered extents.

use std::time::Duration;

use anyhow::{Context, ensure};
use tests::guest::extents::{Action, Extents};
use tests::lab::acknowledged::now;
use tests::lab::replicated::POOLS;
use tests::lab::wait_until;

use super::MIB;
use super::meter::Meter;
use crate::replicated::subject::{Subject, repair};
use crate::replicated::watch;
use crate::site::{Pool, Site};

/// The size of an extent of DRBD's activity log.
pub(super) const EXTENT_BYTES: u64 = 4 * MIB;

pub(super) struct Large {
    pub(super) subject: Subject,
    pub(super) disk_bytes: u64,
    /// The last extent ends with the disk.
    pub(super) data: Extents,
}

impl Large {
    pub(super) fn create(
        site: &mut Site,
        disk_bytes: u64,
        data_bytes: u64,
    ) -> anyhow::Result<Self> {
        let count = data_bytes / EXTENT_BYTES;
        ensure!(count.is_power_of_two(), "the amount of data must be 4 MiB times a power of two");
        let stride = disk_bytes / count;
        let data =
            Extents { seed: 1, first: stride - EXTENT_BYTES, stride, count, bytes: EXTENT_BYTES };
        site.provide(Pool::Replicated)?;
        // A move then lasts at least 8 s on any host, so that a fault can interrupt it.
        let rate_mib = (data_bytes / 8 / MIB).max(1);
        site.ctl(1, &format!("config set storage pools.data.resync_rate={rate_mib}MiB"))?;

        let meter = Meter::start(site)?;
        let subject = Subject::start_sized(site, Pool::Replicated, disk_bytes / MIB)?;
        let large = Self { subject, disk_bytes, data };
        meter.finish(site, "create", large.limit_bytes())?;
        ensure!(site.lab.replicated_disk(1, large.name())?.thin, "the disk is not thin");
        for skipped in (0..count).step_by(8) {
            site.say(&format!("  the guest writes extent {} of {count}", skipped + 1));
            site.extents(&large.subject.vm, Action::Write, data.part(skipped, 8))?;
        }
        watch::settled(site, 1, large.name())?;
        Ok(large)
    }

    pub(super) fn name(&self) -> &str {
        self.subject.vm.name()
    }

    /// What all nodes together may read, and send, for one operation: twice the data, and DRBD's
    /// bitmap of each copy, which has one bit for 4 KiB.
    pub(super) fn limit_bytes(&self) -> u64 {
        2 * self.data.total_bytes() + 2 * (self.disk_bytes / 4096 / 8)
    }

    /// Ends all faults, and waits for the copies for as long as they make progress.
    pub(super) fn recover(&mut self, site: &mut Site) -> anyhow::Result<()> {
        repair(site)?;
        watch::settled(site, 1, self.name())?;
        self.subject.recover(site)
    }

    /// Cuts the primary's power. The secondary is promoted without its peer, and has every acknowledged write.
    pub(super) fn fail_over(&mut self, site: &mut Site) -> anyhow::Result<()> {
        let pair = self.subject.pair;
        site.lab.power_off(pair.primary)?;
        let last = self.subject.wait_writes(site, now())?;
        ensure!(last.node == pair.secondary, "the guest did not fail over: {last:?}");
        self.recover(site)?;
        site.lab.wait_boot_cause(pair.secondary, pair.primary, "unknown cause")?;
        self.subject.check(site).map(drop)
    }

    /// The guest writes and flushes one sector for each record, and DRBD must get only the writes. It counts a flush as a
    /// write of no sectors, and loses one that is in flight when the peer disconnects.
    pub(super) fn check_no_flushes(&self, site: &mut Site) -> anyhow::Result<()> {
        let counts = |site: &Site| -> anyhow::Result<(u64, u64)> {
            let sums = "awk '{ n += $5; s += $7 } END { print n, s }' /sys/block/drbd*/stat";
            let sums = site.sh(self.subject.pair.primary, sums)?;
            let (requests, sectors) = sums.trim().split_once(' ').context("no statistics")?;
            Ok((requests.parse()?, sectors.parse()?))
        };
        let before = counts(site)?;
        let (mut requests, mut sectors) = (0, 0);
        wait_until(Duration::from_secs(120), "the guest writes ten records", || {
            let now = counts(site)?;
            (requests, sectors) = (now.0 - before.0, now.1 - before.1);
            Ok(sectors >= 10)
        })?;
        site.say(&format!("  DRBD got {requests} write requests for {sectors} sectors"));
        // The two counters are not read atomically.
        ensure!(requests.abs_diff(sectors) <= 2, "{requests} requests wrote {sectors} sectors");
        Ok(())
    }

    /// Checks the records and the data in both copies.
    pub(super) fn check(&self, site: &Site) -> anyhow::Result<()> {
        self.subject.check(site)?;
        check_data(site, self.subject.pair.primary, self.name(), self.data)
    }

    pub(super) fn delete(self, site: &Site) -> anyhow::Result<()> {
        if site.lab.vm(1, self.name())?.phase != "stopped" {
            site.ctl(1, &format!("vm stop {}", self.name()))?;
        }
        site.ctl(1, &format!("vm delete {} --with-disks", self.name()))?;
        site.ctl(1, "config set storage --unset pools.data.resync_rate").map(drop)
    }
}

/// Reads both copies of a VM's disk below DRBD. They must have the data, and must still be sparse.
pub(super) fn check_data(site: &Site, asked: u32, vm: &str, data: Extents) -> anyhow::Result<()> {
    /// Room for the guest's records.
    const RECORD_BYTES: u64 = 16 * MIB;
    let nodes = watch::settled(site, asked, vm)?;
    let image = site.lab.replicated_disk(asked, vm)?.image;
    site.lab.extents_of_copies(&nodes, &image, Action::Check, data)?;
    for &node in &nodes {
        let directory = site.lab.find_copy(node, &image)?.directory;
        let device = format!("holdfast-{}-thin", directory.rsplit('/').next().unwrap_or_default());
        let status = site.lab.exec(node, &["dmsetup", "status", "--noflush", &device])?;
        let sectors = status.split(' ').nth(3).and_then(|word| word.parse::<u64>().ok());
        let is_sparse = sectors.is_some_and(|it| it * 512 <= data.total_bytes() + RECORD_BYTES);
        ensure!(is_sparse, "the copy of {image} on node{node} maps too many sectors: {status}");
        let holes = format!("echo $(($(stat -c '%s - %b * 512' {POOLS}/data/.thin/data)))");
        let hole_bytes: i64 = site.sh(node, &holes)?.trim().parse()?;
        ensure!(hole_bytes <= 0, "the pool's file on node{node} has {hole_bytes} bytes of holes");
    }
    site.say(&format!("  {image} has its data on nodes {nodes:?}"));
    Ok(())
}
