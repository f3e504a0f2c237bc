//! A pool runs out of space. The operation fails with the cause, and running VMs lose nothing.

use anyhow::ensure;
use proto::v1::Task;
use tests::lab::guest::Guest;
use tests::lab::replicated::current_nodes;

use super::backends::Driver;
use super::{disks, refused, try_vm};
use crate::replicated::watch;
use crate::site::{LIMIT, Pool, Site, plain};

/// Neither a new nor a growing disk gets more space than the pool has.
pub(super) fn disk_too_large(site: &mut Site, driver: Driver) -> anyhow::Result<()> {
    let pool = driver.provide(site)?;
    if driver == Driver::ReplicatedVg {
        // Thin disks may be larger than their pool.
        site.ctl(1, &format!("config set storage pools.{}.thin=false", pool.name()))?;
    }
    let guest = Guest::new("huge", 242);
    let output = try_vm(site, (pool, 1), &guest, "10GiB", "")?;
    ensure!(output.code != 0 && output.stderr.contains("free"), "no error about space: {output:?}");
    site.lab.ctl(1, &["vm", "stop", &guest.name])?;
    site.lab.ctl(1, &["vm", "delete", &guest.name])?;
    let left = disks(site, pool)?;
    ensure!(left.is_empty(), "the failed start left {left:?}");

    let vm = site.start(pool, plain("modest"), 1)?;
    refused(site, &["vm", "disk", "resize", vm.name(), "0", "10GiB"], "storage-full", "free")?;
    site.wait_writes(&vm, 2)?;
    site.finish(&vm)
}

/// Another user of the thin pool fills it.
pub(super) fn thin_pool(site: &mut Site) -> anyhow::Result<()> {
    let pool = Driver::LvmThin.provide(site)?;
    let (vm, vg) = (site.start(pool, plain("squeezed"), 1)?, pool.name());
    site.wait_writes(&vm, 2)?;
    // The guest would get an I/O error at its next new block.
    site.lab.ctl(1, &["vm", "pause", vm.name()])?;
    site.sh(1, &format!("lvcreate -V 128M -n filler --thinpool data {vg}"))?;
    site.sh(1, &format!("! dd if=/dev/zero of=/dev/{vg}/filler bs=1M count=128 oflag=direct"))?;
    let snapshot = ["vm", "snapshot", "create", vm.name(), "late"];
    refused(site, &snapshot, "storage-full", "lvextend")?;

    site.sh(1, &format!("lvremove --yes {vg}/filler"))?;
    site.lab.ctl(1, &["vm", "resume", vm.name()])?;
    site.lab.ctl(1, &snapshot)?;
    site.lab.ctl(1, &["vm", "snapshot", "delete", vm.name(), "late"])?;
    site.wait_writes(&vm, 2)?;
    site.finish(&vm)
}

/// The file system of a new copy fills up while that copy is made. Either its space was allocated in advance and the
/// move ends, or the problem is reported and the copy is made once there is space. The disk keeps two copies.
pub(super) fn during_resync(site: &mut Site) -> anyhow::Result<()> {
    // A pool leaves 192 MiB free, and pauses guests 64 MiB before that.
    const MOUNT: &str = "truncate -s 512M /var/tmp/tight.img && mkfs.ext4 -q -m 0 /var/tmp/tight.img \
        && mkdir /srv/tight && echo '/var/tmp/tight.img /srv/tight ext4 loop,nofail 0 0' >>/etc/fstab \
        && mount /srv/tight && sync";
    let pool = Pool::Block("tight");
    site.lab.numbers().into_iter().try_for_each(|node| site.sh(node, MOUNT).map(drop))?;
    let flags = "--kind replicated --path /srv/tight/pool --resync-rate 1MiB --replace-after 30s";
    site.create_pool(pool, &flags.split(' ').collect::<Vec<_>>())?;
    let vm = site.start(pool, plain("growing"), 1)?;
    site.command(&vm, "overwrite 14")?;
    let third = site.lab.wait_in_sync(1, vm.name(), LIMIT)?.third();
    let (disk, node) = (vm.disk(), format!("node{third}"));

    // Filled on the node itself, soon after its copy was begun.
    let fill = "until ls /srv/tight/pool/.copies/*/copy.json; do sleep 0.2; done; sleep 2; \
                fallocate -l $(df -B 1 --output=avail /srv/tight | tail -n 1) /srv/tight/filler; \
                ! cat /dev/zero >>/srv/tight/filler";
    let task = site.ctl(1, &format!("--no-wait storage copy move {disk} {node}"))?;
    site.sh(third, fill)?;
    let nodes = current_nodes(&site.lab.replicated_disk(1, vm.name())?);
    ensure!(!nodes.contains(&third), "the move ended before the disk was full");
    watch::until(site, (1, vm.name()), "the move ends or reports its problem", |disk| {
        ensure!(current_nodes(disk).len() == 2, "the disk has lost a copy: {disk:?}");
        let task: Task = site.lab.ctl_json(1, &["task", "show", &task])?;
        Ok(task.state != "running" || disk.copies.iter().any(|copy| !copy.problem.is_empty()))
    })?;
    println!("{}", site.lab.ctl(1, &["storage", "show", pool.name()])?);

    site.sh(third, "rm /srv/tight/filler")?;
    site.wait_writes(&vm, 5)?;
    if !watch::settled(site, 1, vm.name())?.contains(&third) {
        site.ctl(1, &format!("storage copy move {disk} {node}"))?;
    }
    site.wait_ready()?;
    site.lab.ctl(1, &["storage", "copy", "verify", &disk])?;
    site.finish(&vm)
}
