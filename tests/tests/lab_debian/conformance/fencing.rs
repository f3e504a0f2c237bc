//! A node fails while it may write to a pool.

use anyhow::{Context, ensure};
use proto::v1::HaStatus;
use tests::lab::acknowledged::{self, now};
use tests::lab::debian::SERVER;
use tests::lab::guest::Guest;
use tests::lab::wait_until;
use tests::violation;

use super::backends::Driver;
use super::{disks, try_vm};
use crate::failover;
use crate::site::{LIMIT, Site, Vm};

/// The owner is paused together with its clock and its watchdog, and resumed once the VM runs elsewhere. Its guest
/// then writes on under a lease that seems valid, and only the storage can stop it.
///
/// NFS has no such fence (`failover::paused_owner` tests its locks), so there the owner loses power.
pub(super) fn fail_over(site: &mut Site, driver: Driver, vm: &mut Vm) -> anyhow::Result<()> {
    if driver == Driver::Nfs {
        let cut = failover::cut_owner(site, vm)?;
        site.lab.power_on(cut.owner)?;
        site.wait_ready()?;
        return failover::check_recovery(site, vm, &cut);
    }
    if driver == Driver::Lvm {
        // The node that created the pool holds the reservation.
        site.lab.bring(1, vm.name(), 1)?;
    }
    let roles = site.lab.roles(vm.name(), false)?;
    let (owner, watcher, since) = (roles.owner, roles.watcher, now());
    site.wait_writes(vm, 3)?;
    site.lab.pause(owner)?;
    site.lab.wait_vm(watcher, vm.name(), LIMIT, "the VM runs on another node", |shown| {
        shown.phase == "started" && shown.node != format!("node{owner}")
    })?;
    site.wait_new_boot(vm)?;
    site.wait_writes(vm, 5)?;
    if driver == Driver::Lvm {
        check_reservation(site, watcher, 2)?;
    }

    site.say("the old owner resumes");
    site.lab.resume(owner)?;
    wait_until(LIMIT, "the old owner has stopped its guest", || {
        Ok(site.lab.vm_pids(owner).is_ok_and(|pids| pids.is_empty()))
    })?;
    site.wait_ready()?;
    site.wait_writes(vm, 1)?;
    let mut promised = site.lab.acknowledgements(&vm.guest)?;
    promised.retain(|one| one.at > since);
    // The pause may have delayed the announcement of a record that was durable before it.
    promised.sort_by_key(|one| one.number);
    acknowledged::check(&promised, &site.records(watcher, vm)?)
        .inspect_err(|breach| violation::report(&format!("{driver:?}: {breach}")))?;
    if driver == Driver::Lvm {
        wait_until(LIMIT, "the old owner has registered again", || {
            Ok(check_reservation(site, watcher, 3).is_ok())
        })?;
    }
    Ok(())
}

/// The LUN has the keys of so many nodes, and one of them holds the reservation.
fn check_reservation(site: &Site, asked: u32, nodes: usize) -> anyhow::Result<()> {
    let vg = Driver::Lvm.pool().name();
    let lun = format!("$(vgs --readonly --noheadings -o pv_name {vg})");
    let shown =
        site.sh(asked, &format!("lun={lun} && sg_persist -n -k $lun && sg_persist -n -r $lun"))?;
    let mut keys: Vec<&str> =
        shown.lines().map(str::trim).filter(|it| it.starts_with("0x")).collect();
    keys.sort_unstable();
    keys.dedup();
    let holder = shown.lines().find_map(|line| line.trim().strip_prefix("Key="));
    let is_held = holder.is_some_and(|key| keys.contains(&key));
    ensure!(keys.len() == nodes, "the LUN should have the keys of {nodes} nodes:\n{shown}");
    ensure!(is_held && shown.contains("registrants only"), "the LUN is not reserved:\n{shown}");
    Ok(())
}

/// A node loses power in `lvcreate`, with the lock on the metadata. Another node then creates a disk.
pub(super) fn lock_holder_dies(site: &mut Site) -> anyhow::Result<()> {
    const VICTIM: u32 = 3;
    // Found before the real program, and lost with the power.
    const HANG: &str = "mount -t tmpfs none /usr/local/sbin && printf '%s\\n' '#!/bin/sh' \
        '[ $1 != lvcreate ] || { touch /run/lvcreate-began; exec sleep 600; }' 'exec /sbin/lvm \"$@\"' \
        >/usr/local/sbin/lvm && chmod +x /usr/local/sbin/lvm";
    let pool = Driver::Lvm.provide(site)?;
    site.lab.set_leader(1, 1)?;
    site.sh(VICTIM, HANG)?;
    let (first, second) = (Guest::new("interrupted", 240), Guest::new("waiting", 241));
    try_vm(site, (pool, VICTIM), &first, "16MiB", "--no-wait")?.ok()?;
    wait_until(LIMIT, "lvcreate runs", || Ok(site.sh(VICTIM, "ls /run/lvcreate-began").is_ok()))?;
    site.lab.power_off(VICTIM)?;

    site.say("the lock's holder is off");
    wait_until(LIMIT, "the node is fenced", || {
        let status: HaStatus = site.lab.ctl_json(1, &["ha", "status"])?;
        Ok(status.nodes.iter().any(|node| node.state == "fenced"))
    })?;
    try_vm(site, (pool, 1), &second, "16MiB", "")?.ok()?;
    let boot_id = site.lab.await_guest(SERVER, &second, LIMIT)?.boot_id;
    check_reservation(site, 1, 2)?;
    site.finish(&Vm { guest: second, pool, boot_id })?;

    site.lab.power_on(VICTIM)?;
    site.wait_ready()?;
    let resumed = site.lab.await_guest(SERVER, &first, LIMIT);
    let boot_id = resumed.context("the returned node has not finished its start")?.boot_id;
    let vm = Vm { guest: first, pool, boot_id };
    site.wait_writes(&vm, 1)?;
    site.finish(&vm)?;
    let left = disks(site, pool)?;
    ensure!(left.is_empty(), "the pool still has {left:?}");
    Ok(())
}
