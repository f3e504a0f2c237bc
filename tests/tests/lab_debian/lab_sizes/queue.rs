//! 40 volumes lose a copy at the same moment.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use anyhow::ensure;
use proto::v1::{PoolStatus, ReplicatedDisk};
use tests::guest::extents::{Action, Extents};
use tests::lab::replicated::{current_nodes, is_settled};
use tests::lab::wait_until;

use super::MIB;
use super::meter::Meter;
use crate::replicated::subject::repair;
use crate::replicated::watch::{self, LONGEST, NO_PROGRESS};
use crate::site::Site;

const VMS: u64 = 4;
const DISKS: u64 = 10;
const VOLUMES: usize = 40;
const BUDGET_BYTES_S: u64 = 2 * MIB;
/// One request, and the inexact moments of two samples.
const BURST_BYTES: u64 = 4 * MIB;
/// Less than the budget, so that repairs fill the link.
const LINK_BITS_S: u64 = 15_000_000;
const REPLACE_AFTER: Duration = Duration::from_secs(20);

/// Four HA VMs with halted guests run on node 1. Node 2 has the other copies, and node 3 gets the new ones.
pub(super) fn forty_volumes(site: &mut Site) -> anyhow::Result<()> {
    create(site)?;
    let before = (site.machine_boot(1)?, site.machine_boot(3)?, site.lab.vm_pids(1)?);
    // Node 1 then renews its lease over the link that the repairs fill.
    site.lab.set_leader(3, 3)?;
    site.ctl(3, "node drain node2")?;
    site.lab.power_off(2)?;
    let after = format!("pools.many.replace_after={}s", REPLACE_AFTER.as_secs());
    site.ctl(3, &format!("config set storage {after} --unset pools.many.nodes"))?;
    wait_all(site, "have one copy", |disk| current_nodes(disk) == [1])?;
    std::thread::sleep(site.lease + REPLACE_AFTER);
    for disk in disks(site)? {
        let stays = disk.copies.iter().all(|it| it.node != "node3" && it.activity.is_empty());
        ensure!(stays, "a drained node's copy is being replaced: {disk:?}");
    }

    site.ctl(3, "node resume node2")?;
    follow_repairs(site)?;
    site.lab.heal()?;
    let now = (site.machine_boot(1)?, site.machine_boot(3)?, site.lab.vm_pids(1)?);
    ensure!(now == before, "a lease was lost: boots and VM processes {before:?} are now {now:?}");
    site.lab.power_on(2)?;
    for (image, data) in (0..VMS).flat_map(volumes) {
        site.lab.extents_of_copies(&[3], &image, Action::Check, data)?;
    }
    for vm in 0..VMS {
        site.ctl(1, &format!("vm stop many{vm}"))?;
        site.ctl(1, &format!("vm delete many{vm} --with-disks"))?;
    }
    repair(site)
}

/// A VM's disks and their data. The first has enough to show the rate of its repair.
fn volumes(vm: u64) -> impl Iterator<Item = (String, Extents)> {
    (0..DISKS).map(move |disk| {
        let data = Extents::contiguous(vm * DISKS + disk, 512, 16);
        let data = if disk == 0 { data } else { Extents { count: 1, bytes: MIB / 4, ..data } };
        (format!("many/{vm}-{disk}.raw"), data)
    })
}

fn create(site: &Site) -> anyhow::Result<()> {
    let rate = format!("--resync-rate {}MiB", BUDGET_BYTES_S / MIB);
    site.ctl(1, &format!("storage create many --kind replicated --nodes node1,node2 {rate}"))?;
    std::fs::write(site.lab.shared().join("idle.bin"), tests::guest::idle_firmware())?;
    site.ctl(1, "image import /shared/idle.bin --pool many --name idle.bin --kind firmware")?;
    for vm in 0..VMS {
        let name = format!("many{vm}");
        let mut document = format!(
            "name = '{name}'\nmemory = '64MiB'\nboot.firmware = 'many/idle.bin'\nha.enabled = true\n"
        );
        for (image, _) in volumes(vm) {
            document += &format!("[[disks]]\nimage = '{image}'\nsize = '1GiB'\n");
        }
        site.create_slow_vm(1, &name, &document)?;
        site.say(&format!("  {name} runs"));
    }
    wait_all(site, "are in sync", is_settled)?;
    // The guests never write, so both copies can get the same data below DRBD.
    (0..VMS).flat_map(volumes).try_for_each(|(image, data)| {
        site.lab.extents_of_copies(&[1, 2], &image, Action::Write, data).map(drop)
    })
}

/// At first only the budget limits the repairs. After two of the larger disks, the link does.
fn follow_repairs(site: &Site) -> anyhow::Result<()> {
    let mut meter = Meter::start(site)?;
    let mut samples = vec![(Instant::now(), 0)];
    let (mut repaired, mut progressed, mut longest_queue) = (BTreeSet::new(), Instant::now(), 0);
    while repaired.len() < VOLUMES {
        std::thread::sleep(Duration::from_secs(2));
        let asked = Instant::now();
        meter.sample(site)?;
        for (then, sent_then) in &samples {
            // A quarter more for headers and the cluster's own traffic.
            let allowed = 1.25 * BUDGET_BYTES_S as f64 * then.elapsed().as_secs_f64();
            let sent = meter.sent_bytes - sent_then;
            ensure!(
                sent as f64 <= allowed + BURST_BYTES as f64,
                "{sent} bytes in {:?}",
                then.elapsed()
            );
        }
        samples.push((asked, meter.sent_bytes));
        ensure!(progressed.elapsed() < NO_PROGRESS, "only {} volumes are repaired", repaired.len());

        // A busy link may delay the answer for too long.
        let Ok(disks) = disks(site) else { continue };
        let copying: Vec<_> = disks.iter().filter(|it| watch::sender(it).is_some()).collect();
        ensure!(copying.len() <= 1, "several repairs run at once: {copying:?}");
        let queued = disks.iter().flat_map(|it| &it.copies).filter(|it| it.activity == "queued");
        longest_queue = queued.count().max(longest_queue);
        for disk in disks.iter().filter(|disk| current_nodes(disk).contains(&3)) {
            if repaired.insert(disk.image.clone()) {
                site.say(&format!("  {} is repaired ({})", disk.image, repaired.len()));
                progressed = Instant::now();
            }
        }
        if repaired.iter().filter(|image| image.ends_with("-0.raw")).count() >= 2 {
            site.lab.network(|rules| rules.rate_bits_s.extend([(3, LINK_BITS_S)]))?;
        }
    }
    site.say(&format!("  {} MiB sent, longest queue {longest_queue}", meter.sent_bytes / MIB));
    ensure!(longest_queue > 0, "no repair was shown as queued");
    Ok(())
}

fn disks(site: &Site) -> anyhow::Result<Vec<ReplicatedDisk>> {
    let disks = site.lab.ctl_json::<PoolStatus>(1, &["storage", "show", "many"])?.disks;
    ensure!(disks.len() == VOLUMES, "the pool has {} disks", disks.len());
    Ok(disks)
}

fn wait_all(site: &Site, what: &str, condition: fn(&ReplicatedDisk) -> bool) -> anyhow::Result<()> {
    let (mut most, mut progressed) = (0, Instant::now());
    wait_until(LONGEST, &format!("all volumes {what}"), || {
        let count = disks(site).unwrap_or_default().iter().filter(|disk| condition(disk)).count();
        if count > most {
            site.say(&format!("  {count} volumes {what}"));
            (most, progressed) = (count, Instant::now());
        }
        ensure!(progressed.elapsed() < NO_PROGRESS, "only {count} volumes {what}");
        Ok(count == VOLUMES)
    })
}
