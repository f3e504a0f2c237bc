//! The nodes' system disks are full.

use anyhow::ensure;
use tests::guest::extents::{Action, Extents};
use tests::lab::acknowledged::now;
use tests::lab::replicated::is_settled;
use tests::lab::wait_until;

use super::{MIB, Sizes};
use crate::replicated::subject::Subject;
use crate::replicated::thin_pool::ThinPool;
use crate::replicated::watch::{self, NO_PROGRESS};
use crate::site::{Pool, Site};

const FILLER: &str = "/var/lib/holdfast/filler";
/// Just below what pools leave free on these disks, so that no pool can grow.
const RESERVE_MIB: u64 = 190;
/// What the guest finds free: more than the watermark of 64 MiB, and less than it writes.
const ROOM_MIB: u64 = 80;
const WRITTEN_MIB: u64 = 88;
/// Deleting the other VM frees at least this much.
const BALLAST_MIB: u64 = 128;

/// The guest fills the pool on one node, and then on the other. It is paused before a copy fails, and
/// resumes when another VM is deleted.
pub(super) fn pause_and_resume(site: &mut Site) -> anyhow::Result<()> {
    let subject = Subject::start_sized(site, Pool::Replicated, 8 << 10)?;
    let (pair, vm) = (subject.pair, &subject.vm);
    for node in [pair.secondary, pair.primary] {
        site.ctl(node, &format!("vm clone {} ballast", vm.name()))?;
        crowd_pool(site, node)?;
        subject.wait_writes(site, now())?;
        let data = Extents::contiguous(node.into(), 128 * u64::from(node), WRITTEN_MIB);
        site.begin_extents(pair.third(), vm, Action::Write, data)?;
        let (shown, _) =
            site.lab.wait_vm(node, vm.name(), NO_PROGRESS, "it is paused", |it| it.paused)?;
        site.say(&format!("  paused: {}", shown.pause_reason));
        ensure!(shown.pause_reason.contains(&format!("node{node}")), "{shown:?}");
        let (paused, pool) = (now(), ThinPool::on(site, node)?);
        ensure!(pool.free_bytes > 0, "the guest was paused too late");
        ensure!(shown.replicated_disks.iter().all(is_settled), "a copy has failed: {shown:?}");
        println!("{}", site.ctl(node, "storage show data")?);
        ensure!(subject.acknowledged(site, paused)?.is_empty(), "the paused guest writes");

        site.ctl(node, "vm delete ballast --with-disks")?;
        subject.check_first_boot(site)?;
        wait_until(NO_PROGRESS, "the guest has finished its write", || {
            Ok(site.extents(vm, Action::Check, data.part(WRITTEN_MIB - 1, 1)).is_ok())
        })?;
        site.lab.extents_of_copies(
            &[pair.primary, pair.secondary],
            &vm.disk(),
            Action::Check,
            data,
        )?;
        site.sh(node, &format!("rm {FILLER}"))?;
    }
    subject.finish(site)
}

/// Leaves [`ROOM_MIB`] in a node's pool. The VM `ballast` takes the rest, on this node only.
fn crowd_pool(site: &Site, node: u32) -> anyhow::Result<()> {
    watch::settled(site, node, "ballast")?;
    let copy = site.lab.find_copy(node, &site.lab.replicated_disk(node, "ballast")?.image)?;
    let write = |at_mib: u64, mib: u64| {
        let range = format!("bs=1M seek={at_mib} count={mib}");
        site.sh(
            node,
            &format!("dd if=/dev/zero of={} {range} oflag=direct conv=notrunc", copy.data),
        )
    };
    let free_mib = || ThinPool::on(site, node).map(|pool| pool.free_bytes / MIB);
    write(1024, BALLAST_MIB)?;
    wait_until(NO_PROGRESS, "the pool has grown", || Ok(free_mib()? > ROOM_MIB))?;
    fill_system_disk(site, node, RESERVE_MIB)?;
    write(2048, free_mib()?.saturating_sub(ROOM_MIB)).map(drop)
}

fn fill_system_disk(site: &Site, node: u32, left_mib: u64) -> anyhow::Result<()> {
    let fill = format!(
        "sync; set -- $(df -Pk /var/lib/holdfast | tail -n 1); \
         fallocate -l $(($4 * 1024 - {})) {FILLER}",
        left_mib * MIB
    );
    site.sh(node, &fill).map(drop)
}

/// No system disk has room for the backup's data.
pub(super) fn restore_into_volume_group(sizes: &mut Sizes) -> anyhow::Result<()> {
    const LEFT_MIB: u64 = 248;
    // Without `tune2fs`, the agent could use the blocks that ext4 keeps for root.
    const PREPARE: &str = "tune2fs -m 0 /dev/vda && fallocate -l 1G /var/tmp/vg.img \
        && vgcreate disks $(losetup --find --show --direct-io=on /var/tmp/vg.img)";
    if sizes.site.lab.state().debian.is_none() || sizes.data_bytes <= LEFT_MIB * MIB {
        tests::skip::this_test("sizes-vg-restore needs Debian nodes and 256 MiB of data");
        return Ok(());
    }
    let (backup, site) = (sizes.backup()?, sizes.empty()?);
    let nodes = site.lab.numbers();
    nodes.iter().try_for_each(|node| site.sh(*node, PREPARE).map(drop))?;
    site.ctl(1, "storage create grouped --kind replicated --vg disks")?;
    nodes.iter().try_for_each(|node| fill_system_disk(site, *node, LEFT_MIB))?;
    backup.restore(site, "grouped")?;
    nodes.iter().try_for_each(|node| site.sh(*node, &format!("rm {FILLER}")).map(drop))
}
