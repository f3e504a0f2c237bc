//! Seeded faults in which a node's thin pool really runs out of space. Its file cannot grow, and
//! volumes that the agent does not know take the rest.

use anyhow::ensure;
use tests::guest::extents::{Action, Extents};
use tests::lab::acknowledged::now;
use tests::lab::replicated::POOLS;

use super::faults::Trial;
use super::thin_pool::ThinPool;
use super::watch;
use crate::site::Site;

const FILLER_ID: u32 = 16_000_000;

type Step = fn(&Site, u32, &str) -> anyhow::Result<()>;

pub(super) fn data(it: &mut Trial<'_>) -> anyhow::Result<()> {
    exhaust(it, "data", fill_data, |site, node, pool| {
        let remove = "dmsetup remove --retry --noudevsync lab-filler";
        site.sh(node, &format!("{remove} && dmsetup message {pool} 0 delete {FILLER_ID}")).map(drop)
    })
}

/// The empty volumes stay: the pool recovers by growing.
pub(super) fn metadata(it: &mut Trial<'_>) -> anyhow::Result<()> {
    exhaust(it, "metadata", fill_metadata, |_, _, _| Ok(()))
}

fn fill_data(site: &Site, node: u32, pool: &str) -> anyhow::Result<()> {
    let fill = format!(
        "minor() {{ dmsetup info -c --noheadings -o minor $1; }}; \
         dmsetup message {pool} 0 create_thin {FILLER_ID} && dmsetup create --noudevsync lab-filler \
         --table \"0 33554432 thin /dev/dm-$(minor {pool}) {FILLER_ID}\" \
         && filler=/dev/dm-$(minor lab-filler) && [ -b $filler ] \
         && ! dd if=/dev/zero of=$filler bs=1M oflag=direct"
    );
    site.sh(node, &fill)?;
    let pool = ThinPool::on(site, node)?;
    ensure!(pool.free_bytes == 0, "the pool is not full: {pool:?}");
    Ok(())
}

fn fill_metadata(site: &Site, node: u32, pool: &str) -> anyhow::Result<()> {
    site.lab.run(node, &["lab-node", "fill-thin-metadata", pool], b"", watch::LONGEST)?.ok()?;
    let pool = ThinPool::on(site, node)?;
    ensure!(pool.mode == "ro", "the metadata is not full: {pool:?}");
    Ok(())
}

fn exhaust(it: &mut Trial<'_>, part: &str, fill: Step, free: Step) -> anyhow::Result<()> {
    let node = it.pick(&[it.pair.primary, it.pair.secondary]);
    // Between the records and what other faults write.
    let late = Extents::contiguous(now().as_secs() % 0xffff, 8, 1);
    it.site.extents(&it.subject.vm, Action::Discard, late)?;
    let (file, pool) = (format!("{POOLS}/data/.thin/{part}"), ThinPool::on(it.site, node)?.device);
    it.site.lab.exec(node, &["lab-node", "stop-growth", &file])?;
    fill(it.site, node, &pool)?;
    it.site.say(&format!("  node{node} has no {part} space"));

    // The guest may be paused by now. This write stands for one that was already under way.
    let device = it.site.lab.open_device(it.pair.primary, it.subject.vm.name())?;
    it.site.lab.extents(it.pair.primary, &device, Action::Write, late)?;
    it.wait_failed(node)?;
    free(it.site, node, &pool)?;
    it.site.lab.repair_files(node, &[file])?;
    it.subject.recover(it.site)?;
    let nodes = [it.subject.pair.primary, it.subject.pair.secondary];
    it.site.lab.extents_of_copies(&nodes, &it.subject.vm.disk(), Action::Check, late).map(drop)
}
