//! Live migration with the volumes of a local block pool.

use anyhow::{Context, ensure};
use proto::v1::MigrationCheck;
use tests::guest::extents::{Action, Extents};
use tests::lab::wait_until;

use super::backends::Driver;
use super::refused;
use crate::operations::migrate;
use crate::site::{LIMIT, Pool, Site, Spec, Vm, plain};

/// A kind of pool, with shell commands for a node.
#[derive(Debug, Clone, Copy)]
pub(super) struct Kind {
    provide: fn(&mut Site) -> anyhow::Result<Pool>,
    /// More than the pool has. Only a driver that reports where a volume has data can take terabytes.
    disk_mib: u64,
    /// Waits until the pool's accounting includes all completed writes.
    settle: &'static str,
    /// Prints the names of the pool's volumes.
    list: &'static str,
    /// Leaves room for a new volume, but not for [`DATA_MIB`] and the pool's reserve.
    fill: &'static str,
    unfill: &'static str,
}

pub(super) const LVM_THIN: Kind = Kind {
    provide: |site| Driver::LvmThin.provide(site),
    disk_mib: 2 << 20,
    settle: "true",
    list: "lvs --noheadings -o lv_tags thin",
    fill: "lvcreate -V 128M -n filler --thinpool data thin \
           && dd if=/dev/zero of=/dev/thin/filler bs=1M count=64 oflag=direct",
    unfill: "lvremove --yes thin/filler",
};

pub(super) const ZFS: Kind = Kind {
    provide: super::zfs::provide_unencrypted,
    disk_mib: 512,
    settle: "zpool sync bare",
    list: "zfs list -H -r -t volume -o holdfast:image bare/vms",
    fill: "zfs set quota=26M bare/vms",
    unfill: "zfs set quota=none bare/vms",
};

const DATA_MIB: u64 = 24;

/// Moves a VM from node 1 to node 2 and back.
pub(super) fn there_and_back(site: &Site, vm: &Vm) -> anyhow::Result<()> {
    provide_kernel(site, vm)?;
    migrate(site, vm, 2)?;
    migrate(site, vm, 1)
}

/// Each node has its own files in a local pool.
fn provide_kernel(site: &Site, vm: &Vm) -> anyhow::Result<()> {
    match site.lab.import_guest(2, vm.pool.name()) {
        Err(error) if format!("{error:#}").contains("already exists") => Ok(()),
        imported => imported,
    }
}

pub(super) fn run(site: &mut Site, kind: Kind) -> anyhow::Result<()> {
    let pool = (kind.provide)(site)?;
    let mut vm = site.start(pool, Spec { disk_mib: kind.disk_mib, ..plain("nomad") }, 1)?;
    provide_kernel(site, &vm)?;
    let stride = (kind.disk_mib / DATA_MIB - 1) << 20;
    let data = Extents { seed: 1, first: stride, stride, count: DATA_MIB, bytes: 1 << 20 };
    site.extents(&vm, Action::Write, data)?;
    let command = format!("vm migrate {} node2", vm.name());

    site.say("the estimate counts only the data");
    site.sh(1, kind.settle)?;
    let estimate: MigrationCheck =
        serde_json::from_str(&site.ctl(1, &format!("-o json {command} --dry-run"))?)?;
    ensure!((DATA_MIB..2 * DATA_MIB).contains(&(estimate.disk_bytes >> 20)), "{estimate:?}");

    site.say("a snapshot and a full target are refused");
    let arguments: Vec<&str> = command.split(' ').collect();
    site.ctl(1, &format!("vm snapshot create {} early", vm.name()))?;
    refused(site, &arguments, "not-migratable", "snapshot delete")?;
    site.ctl(1, &format!("vm snapshot delete {} early", vm.name()))?;
    site.sh(2, kind.fill)?;
    let said = site.lab.ctl_output(1, &arguments)?;
    ensure!(said.code != 0 && said.stderr.contains("does not fit"), "{said:?}");
    site.sh(2, kind.unfill)?;
    wait_only_copy(site, kind, &vm, 1)?;

    for victim in [None, Some(2), Some(1)] {
        site.say(&format!("the copy is interrupted; the agent that dies: {victim:?}"));
        let since = site.lab.log_length(2)?;
        let task = site.ctl(1, &format!("--no-wait {command} --bandwidth 1MiB"))?;
        site.lab.wait_log(2, since, "receiving by live migration")?;
        ensure!(has_copy(site, kind, &vm, 2)?, "the target has no volume");
        if let Some(victim) = victim {
            site.lab.kill_agent(victim)?;
            site.lab.wait_agent(victim)?;
            site.wait_ready()?;
        }
        if victim != Some(1) {
            // It may have failed by itself.
            site.lab.ctl_output(1, &["task", "cancel", &task])?;
        }
        wait_only_copy(site, kind, &vm, 1)?;
    }

    site.say("the VM moves, changes its data, and returns");
    migrate(site, &vm, 2)?;
    site.extents(&vm, Action::Check, data)?;
    wait_only_copy(site, kind, &vm, 2)?;
    let changed = Extents { seed: 2, ..data };
    site.extents(&vm, Action::Write, changed)?;
    migrate(site, &vm, 1)?;
    wait_only_copy(site, kind, &vm, 1)?;

    site.say("it boots from the volume that has arrived");
    site.ctl(1, &format!("vm stop {}", vm.name()))?;
    site.ctl(1, &format!("vm start {}", vm.name()))?;
    site.wait_new_boot(&mut vm)?;
    site.extents(&vm, Action::Check, changed)?;
    site.finish(&vm)
}

fn has_copy(site: &Site, kind: Kind, vm: &Vm, node: u32) -> anyhow::Result<bool> {
    Ok(site.sh(node, kind.list)?.contains(vm.name()))
}

/// The guest writes on, and only its node has the volume.
fn wait_only_copy(site: &Site, kind: Kind, vm: &Vm, owner: u32) -> anyhow::Result<()> {
    let other = 3 - owner;
    wait_until(LIMIT, "the other copy is deleted", || Ok(!has_copy(site, kind, vm, other)?))
        .with_context(|| format!("node{other} still has the disk"))?;
    ensure!(has_copy(site, kind, vm, owner)?, "node{owner} has lost the disk");
    ensure!(site.placement(vm)?.0 == format!("node{owner}"), "the VM is not on node{owner}");
    site.wait_writes(vm, 1).map(drop)
}
