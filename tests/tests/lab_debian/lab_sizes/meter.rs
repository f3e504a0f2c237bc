//! Counts the bytes that the nodes read and send, from their kernels' counters.
//!
//! A read of a hole never reaches a disk, and a snapshot's device takes its counters along when it is
//! removed. But `pgpgin` counts every read where it enters the block layer. Without the system disk's
//! share, that leaves the reads of thin, DRBD and loop devices. Only DRBD's reads for a resync or a
//! comparison bypass it, so they are added from `/proc/drbd`.

use std::collections::BTreeMap;

use anyhow::{Context, ensure};

use super::MIB;
use crate::site::Site;

/// Bytes since a node has booted.
#[derive(Debug, Default)]
struct Counters {
    submitted: u64,
    system_disk: u64,
    sent: u64,
    /// By minor: what DRBD has read from its backing device since it attached it.
    below_drbd: BTreeMap<u64, u64>,
    /// By minor: what programs have read from DRBD.
    above_drbd: BTreeMap<u64, u64>,
}

impl Counters {
    fn read(site: &Site, node: u32) -> anyhow::Result<Self> {
        let text =
            site.sh(node, "cat /proc/vmstat /proc/diskstats /proc/net/dev /proc/drbd; true")?;
        Self::parse(&text).with_context(|| format!("the counters of node{node}:\n{text}"))
    }

    fn parse(text: &str) -> anyhow::Result<Self> {
        let (mut found, mut minor) = (Self::default(), 0);
        let number = str::parse::<u64>;
        for line in text.replace(':', " ").lines() {
            match line.split_whitespace().collect::<Vec<_>>()[..] {
                ["pgpgin", kib] => found.submitted = number(kib)? << 10,
                [_, _, "vda", _, _, sectors, ..] => found.system_disk = number(sectors)? << 9,
                ["147", device, _, _, _, sectors, ..] => {
                    found.above_drbd.insert(number(device)?, number(sectors)? << 9);
                }
                ["eth0", _, _, _, _, _, _, _, _, bytes, ..] => found.sent = number(bytes)?,
                [device, "cs", ..] => minor = number(device)?,
                ["ns", _, "nr", _, "dw", _, "dr", kib, ..] => {
                    found.below_drbd.insert(minor, number(kib)? << 10);
                }
                _ => {}
            }
        }
        ensure!(found.submitted.min(found.system_disk).min(found.sent) > 0, "one is missing");
        Ok(found)
    }

    fn read_from_volumes(&self, before: &Self) -> u64 {
        // A counter that has fallen belongs to a new device.
        let rise = |now: &BTreeMap<u64, u64>, then: &BTreeMap<u64, u64>| -> u64 {
            let since = |minor| then.get(minor).copied().unwrap_or(0);
            now.iter().map(|(minor, it)| it.checked_sub(since(minor)).unwrap_or(*it)).sum()
        };
        let by_drbd = rise(&self.below_drbd, &before.below_drbd)
            .saturating_sub(rise(&self.above_drbd, &before.above_drbd));
        let system_disk = self.system_disk - before.system_disk;
        (self.submitted - before.submitted).saturating_sub(system_disk) + by_drbd
    }
}

/// The cost of one operation so far.
#[derive(Debug, Default)]
pub(super) struct Meter {
    /// A node without an entry counts from its boot.
    last: BTreeMap<u32, Counters>,
    /// By node. It includes programs, and the mapped part of `read_bytes`.
    system_disk_bytes: BTreeMap<u32, u64>,
    /// From volumes and their metadata, by all nodes.
    pub(super) read_bytes: u64,
    /// By all nodes, with headers, the cluster's own traffic and the guest's.
    pub(super) sent_bytes: u64,
}

impl Meter {
    pub(super) fn start(site: &Site) -> anyhow::Result<Self> {
        let mut since_boot = Self::default();
        since_boot.sample(site)?;
        Ok(Self { last: since_boot.last, ..Self::default() })
    }

    pub(super) fn sample(&mut self, site: &Site) -> anyhow::Result<()> {
        site.lab.numbers().into_iter().try_for_each(|node| self.sample_node(site, node))
    }

    fn sample_node(&mut self, site: &Site, node: u32) -> anyhow::Result<()> {
        if !site.lab.is_on(node)? {
            return Ok(());
        }
        let (now, before) = (Counters::read(site, node)?, self.last.entry(node).or_default());
        let has_risen = now.sent >= before.sent
            && now.submitted >= before.submitted
            && now.system_disk >= before.system_disk;
        ensure!(has_risen, "node{node} was reset");
        self.read_bytes += now.read_from_volumes(before);
        self.sent_bytes += now.sent - before.sent;
        *self.system_disk_bytes.entry(node).or_default() += now.system_disk - before.system_disk;
        *before = now;
        Ok(())
    }

    /// Cuts a node's power, and keeps what it has counted.
    pub(super) fn power_off(&mut self, site: &mut Site, node: u32) -> anyhow::Result<()> {
        self.sample_node(site, node)?;
        self.last.remove(&node);
        site.lab.power_off(node)
    }

    /// Prints the cost, and fails if more than `limit_bytes` were read or sent.
    pub(super) fn finish(
        mut self,
        site: &Site,
        what: &str,
        limit_bytes: u64,
    ) -> anyhow::Result<Self> {
        self.sample(site)?;
        let [read, sent, limit] =
            [self.read_bytes, self.sent_bytes, limit_bytes].map(|it| it as f64 / MIB as f64);
        let disks: Vec<u64> = self.system_disk_bytes.values().map(|bytes| bytes / MIB).collect();
        let line = format!(
            "cost of {what}: {read:.1} MiB read, {sent:.1} MiB sent, limit {limit:.0} MiB \
             (the system disks read {disks:?} MiB)"
        );
        site.say(&line);
        ensure!(self.read_bytes.max(self.sent_bytes) <= limit_bytes, "{line}");
        Ok(self)
    }

    /// Fails if the counters have missed a copy of so many bytes.
    pub(super) fn check_copied(&self, bytes: u64) -> anyhow::Result<()> {
        ensure!(self.read_bytes.min(self.sent_bytes) >= bytes, "less than the data was counted");
        Ok(())
    }
}

#[test]
fn holes_and_resyncs_count_and_no_read_counts_twice() -> anyhow::Result<()> {
    // A guest has read 100 KiB through DRBD, and a resync 7 KiB. Only 40 KiB of it were mapped.
    let counters = Counters::parse(
        "pgpgin 140\n 254 0 vda 9 0 80 5\n 147 1000 drbd1000 3 0 200 1\n\
         eth0: 1 2 0 0 0 0 0 0 555 6\n1000: cs:Connected ro:Primary/Secondary\n\
         ns:0 nr:0 dw:0 dr:107 al:0\n",
    )?;
    assert_eq!((counters.read_from_volumes(&Counters::default()), counters.sent), (107 << 10, 555));
    assert_eq!(counters.read_from_volumes(&counters), 0);
    Ok(())
}
