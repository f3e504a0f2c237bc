//! What only `zfs` pools do, on nodes that have ZFS.

use anyhow::{Context, ensure};
use proto::v1::NodeDiskList;
use tests::lab::wait_until;

use super::backends::{Driver, SECRET_FILE, store_secret};
use super::refused;
use super::suite::{start_from, while_writing};
use crate::site::{LIMIT, Pool, Site, plain};

/// The zpool of each node. Before the pool exists, it has a file system and a zvol.
const ZPOOL: &str = "tank";
const DATASET: &str = "tank/vms";

/// Gives each node a zpool on a file, unless it has one. Returns the flags of `storage create`.
pub(super) fn provide(site: &Site) -> anyhow::Result<String> {
    let line = format!(
        "modprobe zfs && {{ zpool list {ZPOOL} || {{ truncate -s 512M /var/tmp/zfs.img \
         && zpool create -m none {ZPOOL} /var/tmp/zfs.img && zfs create {ZPOOL}/home \
         && zfs create -s -V 8M {ZPOOL}/vm-100-disk-0 && sync; }}; }}"
    );
    site.lab.numbers().into_iter().try_for_each(|node| site.sh(node, &line).map(drop))?;
    store_secret(site, "lab-zfs-passphrase")?;
    Ok(format!("--kind zfs --dataset {DATASET} --key-file {SECRET_FILE}"))
}

/// A pool without encryption, for scenarios that write much. Emulated nodes lack AES and carry-less multiplication, so
/// flushing a migrated disk to an encrypted dataset could exceed the migration's stall limit.
pub(super) fn provide_unencrypted(site: &mut Site) -> anyhow::Result<Pool> {
    let line = "modprobe zfs && { zpool list bare || { truncate -s 512M /var/tmp/bare.img \
                && zpool create -m none bare /var/tmp/bare.img && sync; }; }";
    site.lab.numbers().into_iter().try_for_each(|node| site.sh(node, line).map(drop))?;
    let pool = Pool::Block("bare");
    site.create_pool(pool, &["--kind", "zfs", "--dataset", "bare/vms"])?;
    Ok(pool)
}

/// The pool's dataset is empty and encrypted, and the others still exist.
pub(super) fn check_datasets(site: &Site) -> anyhow::Result<()> {
    let expected = "tank - tank/home - tank/vm-100-disk-0 - tank/vms available";
    for node in site.lab.numbers() {
        let found = site.sh(node, &format!("zfs list -H -r -t all -o name,keystatus {ZPOOL}"))?;
        ensure!(found.split_whitespace().eq(expected.split(' ')), "node{node} has:\n{found}");
    }
    Ok(())
}

/// A restore keeps the newer snapshot, which still works after a power cut has locked the dataset.
pub(super) fn restores(site: &mut Site) -> anyhow::Result<()> {
    let pool = Driver::Zfs.provide(site)?;
    let foreign = ["storage", "create", "home", "--kind", "zfs", "--dataset", "tank/home"];
    refused(site, &foreign, "device-holds-data", "was not created by Holdfast")?;

    let mut vm = site.start(pool, plain("tree"), 1)?;
    let (name, first_boot) = (vm.name().to_owned(), vm.boot_id.clone());
    let mut snapshots = Vec::new();
    for tag in ["older", "newer"] {
        snapshots.push((tag, while_writing(site, &vm, &["vm", "snapshot", "create", &name, tag])?));
    }
    for (tag, records) in snapshots {
        site.ctl(1, &format!("vm stop {name}"))?;
        if tag == "newer" {
            site.lab.power_off(1)?;
            site.lab.power_on(1)?;
            site.wait_ready()?;
            wait_until(LIMIT, "the agent unlocks the dataset", || {
                let key = site.sh(1, &format!("zfs list -H -o keystatus {DATASET}"));
                Ok(key.is_ok_and(|key| key.trim() == "available"))
            })?;
        }
        site.ctl(1, &format!("vm snapshot restore {name} {tag} --disks-only"))?;
        vm.boot_id.clone_from(&first_boot);
        start_from(site, &mut vm, records)?;
        site.ctl(1, &format!("vm snapshot delete {name} {tag}"))?;
    }
    let left = site.sh(1, &format!("zfs list -H -r -t volume,snapshot -o name {DATASET}"))?;
    ensure!(left.lines().count() == 1, "one disk without snapshots needs:\n{left}");
    site.discard(&vm)?;
    check_datasets(site)
}

/// A guest is paused before its writes reach the dataset's quota, and resumes when there is room.
pub(super) fn quota(site: &mut Site) -> anyhow::Result<()> {
    let pool = Driver::Zfs.provide(site)?;
    let vm = site.start(pool, plain("squeezed"), 1)?;
    site.wait_writes(&vm, 2)?;
    // 8 MiB stay free, and the watermark is an eighth of so small a pool. The quota comes first: ZFS refuses one
    // that lacks room for 24 times the pending writes, and one record with its metadata counts as about 19 MiB.
    let squeeze = format!(
        "zfs set quota=$(($(zfs list -H -p -o used {DATASET}) + (128 << 20))) {DATASET} \
         && zfs create -o refreservation=120M {DATASET}/filler"
    );
    let relieve = format!("zfs set quota=none {DATASET} && zfs destroy {DATASET}/filler");
    for (line, is_paused) in [(squeeze, true), (relieve, false)] {
        site.sh(1, &line)?;
        wait_until(LIMIT, &format!("the VM is paused: {is_paused}"), || {
            Ok(site.lab.ctl(1, &["vm", "list"])?.contains("(paused)") == is_paused)
        })?;
    }
    site.wait_writes(&vm, 2)?;
    site.discard(&vm)
}

/// `--disk` on a SCSI disk that node 1's kernel emulates. The second time, it recognizes its zpool.
pub(super) fn whole_disk(site: &mut Site) -> anyhow::Result<()> {
    site.sh(1, "modprobe scsi_debug dev_size_mb=128 && udevadm settle")?;
    let mut id = None;
    wait_until(LIMIT, "node1 lists its new disk", || {
        let list: NodeDiskList = serde_json::from_str(&site.ctl(1, "node disk list -o json")?)?;
        let new = list.disks.into_iter().find(|it| it.model == "scsi_debug" && !it.id.is_empty());
        id = new.map(|disk| disk.id);
        Ok(id.is_some())
    })?;
    let id = id.context("the disk has no ID")?;
    for _ in 0..2 {
        site.ctl(1, &format!("storage create whole --kind zfs --disk {id}"))?;
        site.ctl(1, "storage delete whole")?;
    }
    let status = site.sh(1, "zfs list whole/holdfast && zpool status -P whole")?;
    ensure!(status.contains("/dev/disk/by-id/"), "the disk has no lasting name:\n{status}");
    site.sh(1, "zpool destroy whole").map(drop)
}
