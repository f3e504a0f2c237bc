//! `vm migrate` and `node drain` when the VM needs a copy on the third node.

use anyhow::ensure;
use proto::v1::{MigrationCheck, Node, TaskRef};
use tests::guest::idle_firmware;

use crate::site::{LIMIT, Site};

const DATA_MIB: u64 = 32;

fn create_pool(site: &Site, pool: &str, rate: &str) -> anyhow::Result<()> {
    let lab = &site.lab;
    std::fs::write(lab.shared().join("idle.bin"), idle_firmware())?;
    lab.ctl(1, &["storage", "create", pool, "--kind", "replicated", "--resync-rate", rate])?;
    lab.ctl(1, &["image", "import", "/shared/idle.bin", "--pool", pool, "--kind", "firmware"])?;
    Ok(())
}

fn document(pool: &str, vm: &str) -> String {
    format!(
        "name = \"{vm}\"\ncpus = 1\nmemory = \"64MiB\"\n\
         [boot]\nfirmware = \"{pool}/idle.bin\"\n"
    )
}

/// Starts a halted guest with a disk on node1.
fn start(site: &Site, pool: &str, vm: &str, ha: bool) -> anyhow::Result<()> {
    let rest =
        format!("[[disks]]\nimage = \"{pool}/{vm}.raw\"\nsize = \"1GiB\"\n[ha]\nenabled = {ha}\n");
    site.lab.create_vm(1, vm, &(document(pool, vm) + &rest), Some(1))
}

fn delete(site: &Site, vm: &str) -> anyhow::Result<()> {
    site.lab.ctl(1, &["vm", "stop", vm])?;
    site.lab.ctl(1, &["vm", "delete", vm, "--with-disks"]).map(drop)
}

/// The dry run counts the data, and the VM can be stopped while its migration waits for the copy.
pub(super) fn waiting_migration(site: &mut Site) -> anyhow::Result<()> {
    let (lab, vm) = (&site.lab, "waits");
    create_pool(site, "crawl", "1MiB")?;
    start(site, "crawl", vm, true)?;
    let third = format!("node{}", lab.wait_in_sync(1, vm, LIMIT)?.third());
    let device = lab.open_device(1, vm)?;
    let options = format!("bs=1M count={DATA_MIB} iflag=fullblock oflag=direct conv=fsync");
    site.sh(1, &format!("dd if=/dev/urandom of={device} {options}"))?;
    lab.wait_vm(1, vm, LIMIT, "the data is reported", |vm| {
        vm.replicated_disks.iter().any(|disk| disk.allocated_bytes >= Some(DATA_MIB << 20))
    })?;
    let check: MigrationCheck = lab.ctl_json(1, &["vm", "migrate", vm, &third, "--dry-run"])?;
    ensure!((check.copy_bytes >> 20, check.copy_limit_bytes_s) == (DATA_MIB, 1 << 20), "{check:?}");
    ensure!(!check.checks.concat().contains("one copy"), "{check:?}");

    let task: TaskRef = lab.ctl_json(1, &["--no-wait", "vm", "migrate", vm, &third])?;
    lab.wait_vm(1, vm, LIMIT, "the copy moves", |vm| {
        vm.replicated_disks.iter().any(|disk| disk.moving_to == third)
    })?;
    lab.ctl(1, &["vm", "stop", vm])?;
    ensure!(lab.replicated_disk(1, vm)?.moving_to == third, "the stop waited for the move");
    lab.ctl(1, &["task", "cancel", &task.task_id])?;
    lab.ctl(1, &["vm", "start", vm])?;
    lab.wait_vm(1, vm, LIMIT, "the move is cancelled", |vm| {
        vm.replicated_disks.iter().any(|disk| disk.moving_to.is_empty())
    })?;
    let pair = lab.wait_in_sync(1, vm, LIMIT)?;
    ensure!(format!("node{}", pair.third()) == third, "the copies are at {pair:?}");
    delete(site, vm)
}

/// The node with the other copy has no memory left.
pub(super) fn drain(site: &mut Site) -> anyhow::Result<()> {
    let lab = &site.lab;
    create_pool(site, "detour", "100MiB")?;
    for (vm, ha) in [("managed", true), ("unmanaged", false)] {
        start(site, "detour", vm, ha)?;
        let before = lab.wait_in_sync(1, vm, LIMIT)?;
        let full: Node =
            lab.ctl_json(1, &["node", "show", &format!("node{}", before.secondary)])?;
        let free_mib = (full.memory_bytes - full.memory_reserved_bytes) >> 20;
        let peer = format!("nodes/node{}", before.secondary);
        lab.ctl(1, &["config", "set", &peer, &format!("reserved_memory={}MiB", free_mib - 48)])?;
        lab.ctl(1, &["node", "drain", "node1"])?;
        let after = lab.wait_in_sync(1, vm, LIMIT)?;
        ensure!(after.primary == before.third(), "{vm} went from {before:?} to {after:?}");
        delete(site, vm)?;
        lab.ctl(1, &["config", "set", &peer, "--unset", "reserved_memory"])?;
        lab.ctl(1, &["node", "resume", "node1"])?;
    }
    Ok(())
}
