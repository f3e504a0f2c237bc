//! The NFS server, the leader or the whole site goes down and returns.

use anyhow::ensure;
use tests::lab::debian::SERVER;
use tests::lab::wait_until;

use crate::site::{LIMIT, Pool, Site, Spec, ha, next, plain};

/// About 20 s of records: longer than HA holds back a move after a storage outage.
const SETTLED: u64 = 150;

/// The server's service restarts, then its machine loses power. No VM moves or ends.
pub(crate) fn server_restart(site: &mut Site) -> anyhow::Result<()> {
    let vms = [site.start(Pool::Nfs, ha("web"), 1)?, site.start(Pool::SharedDir, ha("db"), 2)?];
    let placements = [site.placement(&vms[0])?, site.placement(&vms[1])?];
    for power_cut in [false, true] {
        let synced = [site.wait_writes(&vms[0], 1)?, site.wait_writes(&vms[1], 1)?];
        if power_cut {
            site.lab.power_off(SERVER)?;
            site.lab.power_on(SERVER)?;
            site.lab.wait_booted(SERVER)?;
        } else {
            site.sh(SERVER, "systemctl restart nfs-server")?;
        }
        site.wait_writes(&vms[0], 5)?;
        site.wait_writes(&vms[1], SETTLED)?;
        for ((vm, placement), synced) in vms.iter().zip(&placements).zip(synced) {
            let last = site.wait_writes(vm, 1)?;
            ensure!(site.placement(vm)? == *placement, "{} moved", vm.name());
            let what = if power_cut { "power cut" } else { "restart" };
            println!("{} wrote records {synced} to {last} across the server's {what}", vm.name());
        }
    }
    vms.iter().try_for_each(|vm| site.finish(vm))
}

/// All machines lose power. The server returns only after the nodes have a quorum again,
/// and so after their mounts from `/etc/fstab` have timed out.
pub(crate) fn site_power_cut(site: &mut Site) -> anyhow::Result<()> {
    let mut vms =
        [site.start(Pool::SharedDir, ha("web"), 1)?, site.start(Pool::Nfs, plain("db"), 2)?];
    let synced = [site.wait_writes(&vms[0], 5)?, site.wait_writes(&vms[1], 5)?];
    for number in site.lab.machines() {
        site.lab.power_off(number)?;
    }
    for node in site.lab.numbers() {
        site.lab.power_on(node)?;
    }
    site.lab.numbers().into_iter().try_for_each(|node| site.lab.wait_booted(node))?;
    site.lab.wait_healthy(1)?;
    for vm in &vms {
        let (shown, _) =
            site.lab.wait_vm(1, vm.name(), LIMIT, "the VM says why it waits", |vm| {
                vm.phase != "started" && !vm.message.is_empty()
            })?;
        println!("without the server, {} is {}: {}", vm.name(), shown.phase, shown.message);
    }
    site.lab.power_on(SERVER)?;
    site.lab.wait_booted(SERVER)?;
    for (vm, synced) in vms.iter_mut().zip(synced) {
        let old_boot = vm.boot()?;
        site.wait_new_boot(vm)?;
        let records = site.records(1, vm)?;
        let kept = records.iter().any(|one| one.number == synced && one.boot_id == old_boot);
        ensure!(kept, "record {synced} of {} was synced and is lost", vm.name());
    }
    vms.iter().try_for_each(|vm| site.finish(vm))
}

/// `systemctl reboot` shuts the leader's non-HA guest down cleanly and ends no VM on another node.
pub(crate) fn leader_reboot(site: &mut Site) -> anyhow::Result<()> {
    let leader = site.lab.leader(1)?;
    let slow = Spec { cmdline: "probe.shutdown-ms=3000", ..plain("db") };
    let mut local = site.start(Pool::SharedDir, slow, leader)?;
    let other = site.start(Pool::SharedDir, ha("web"), next(leader))?;
    site.lab.set_leader(leader, leader)?;
    let (placement, machine) = (site.placement(&other)?, site.machine_boot(leader)?);
    site.sh(leader, "systemd-run --no-block systemctl reboot")?;
    wait_until(LIMIT, "the leader has rebooted", || {
        Ok(site.machine_boot(leader).is_ok_and(|now| now != machine))
    })?;
    let mark = site.sh(SERVER, &format!("tail -c 512 {} | tr -d '\\0'", local.image()))?;
    ensure!(mark == local.boot_id, "{} did not finish its shutdown", local.name());
    site.wait_ready()?;
    site.lab.wait_boot_cause(leader, leader, "clean shutdown")?;
    site.wait_new_boot(&mut local)?;
    site.wait_writes(&other, 5)?;
    ensure!(site.placement(&other)? == placement, "{} moved", other.name());
    site.finish(&local)?;
    site.finish(&other)
}
