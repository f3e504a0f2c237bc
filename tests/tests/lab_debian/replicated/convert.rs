//! Disks that are not thin: their conversion, and the move of a copy.

use anyhow::ensure;
use tests::lab::acknowledged::now;
use tests::lab::replicated::{POOLS, current_nodes};
use tests::lab::wait_until;

use super::snapshot::Snapshot;
use super::subject::Subject;
use super::watch;
use crate::site::{LIMIT, Pool, Site, Vm};

/// The end of the disk, which the guest fills once.
const FILLED_MIB: usize = 12;

/// A running VM's disk with a snapshot, and a disk without a VM.
pub(super) fn convert(site: &mut Site) -> anyhow::Result<()> {
    let pool = create_pool(site, "aged")?;
    let mut subject = Subject::start(site, pool)?;
    let filled = fill(site, &subject)?;
    let snapshot = Snapshot::take(site, &subject, "before")?;
    cancel(site, &subject, "storage convert aged")?;

    site.ctl(1, "config set storage pools.aged.thin=false")?;
    let unused = Subject::start(site, pool)?;
    site.ctl(1, &format!("vm stop {}", unused.vm.name()))?;
    site.ctl(1, &format!("vm delete {}", unused.vm.name()))?;
    let kept = content(site, &unused.vm, unused.pair.primary)?;

    set_rate(site, pool, "100MiB")?;
    site.ctl(subject.pair.third(), "storage convert aged")?;
    wait_copies(site, pool, 4)?;
    for node in [unused.pair.primary, unused.pair.secondary] {
        let copy = site.lab.find_copy(node, &unused.vm.disk())?;
        ensure!(copy.thin_bytes.is_some(), "the unused disk is not thin: {copy:?}");
        ensure!(content(site, &unused.vm, node)? == kept, "the unused disk differs on node{node}");
    }
    ensure!(site.lab.replicated_disk(1, subject.vm.name())?.thin, "the VM's disk is not thin");
    subject.check_first_boot(site)?;
    check(site, &subject, &filled)?;
    site.ctl(1, "storage convert aged")?;

    site.ctl(1, &format!("vm stop {}", subject.vm.name()))?;
    snapshot.restore(site, &subject)?;
    snapshot.finish(site, &mut subject)?;
    site.ctl(1, &format!("image delete {}", unused.vm.disk()))?;
    site.discard(&subject.vm)
}

/// A move is cancelled, one is part of a migration, and during one the VM's node loses power.
pub(super) fn thick_move(site: &mut Site) -> anyhow::Result<()> {
    let pool = create_pool(site, "thick")?;
    let mut subject = Subject::start(site, pool)?;
    let filled = fill(site, &subject)?;
    let (old, vm, disk) = (subject.pair, subject.vm.name().to_owned(), subject.vm.disk());
    cancel(site, &subject, &format!("storage copy move {disk} node{}", old.third()))?;

    set_rate(site, pool, "100MiB")?;
    site.lab.bring(1, &vm, old.third())?;
    subject.pair = site.lab.wait_in_sync(1, &vm, LIMIT)?;
    ensure!(subject.pair.third() == old.secondary, "the copies are at {:?}", subject.pair);
    wait_copies(site, pool, 2)?;
    subject.check_first_boot(site)?;
    check(site, &subject, &filled)?;

    begin(site, &subject, &format!("storage copy move {disk} node{}", old.secondary))?;
    site.lab.power_off(subject.pair.primary)?;
    let recovered = subject.wait_writes(site, now())?;
    ensure!(recovered.node == subject.pair.secondary, "it runs on node{}", recovered.node);
    subject.recover(site)?;
    wait_copies(site, pool, 2)?;
    check(site, &subject, &filled)?;
    site.discard(&subject.vm)
}

fn create_pool(site: &mut Site, name: &'static str) -> anyhow::Result<Pool> {
    site.create_pool(Pool::Block(name), &["--kind", "replicated", "--no-thin"])?;
    Ok(Pool::Block(name))
}

fn set_rate(site: &Site, pool: Pool, rate: &str) -> anyhow::Result<()> {
    site.ctl(1, &format!("config set storage pools.{}.resync_rate={rate}", pool.name())).map(drop)
}

fn content(site: &Site, vm: &Vm, node: u32) -> anyhow::Result<Vec<u8>> {
    Ok(std::fs::read(site.lab.fetch_copy(node, vm.pool.name(), &vm.guest)?)?)
}

/// Returns what the guest has written to the end of its disk.
fn fill(site: &Site, subject: &Subject) -> anyhow::Result<Vec<u8>> {
    site.command(&subject.vm, &format!("overwrite {FILLED_MIB}"))?;
    let mut bytes = content(site, &subject.vm, subject.pair.primary)?;
    Ok(bytes.split_off(bytes.len() - (FILLED_MIB << 20)))
}

fn check(site: &Site, subject: &Subject, filled: &[u8]) -> anyhow::Result<()> {
    subject.check(site)?;
    let found = content(site, &subject.vm, subject.pair.secondary)?;
    ensure!(found.ends_with(filled), "data that was written before the copy is lost");
    Ok(())
}

/// Starts a slow task, and returns its ID once it copies. The old copies must still be current.
fn begin(site: &Site, subject: &Subject, command: &str) -> anyhow::Result<String> {
    let pair = subject.pair;
    set_rate(site, subject.vm.pool, "1MiB")?;
    let task = site.ctl(pair.secondary, &format!("--no-wait {command}"))?;
    let disk = watch::until(site, (pair.secondary, subject.vm.name()), "it is copied", |disk| {
        Ok(disk.copies.iter().any(|copy| copy.activity_done_bytes > 0))
    })?;
    let current = current_nodes(&disk);
    ensure!(current.contains(&pair.primary) && current.contains(&pair.secondary), "{disk:?}");
    Ok(task.trim().to_owned())
}

fn cancel(site: &Site, subject: &Subject, command: &str) -> anyhow::Result<()> {
    let before = subject.copy(site, subject.pair.secondary)?;
    let task = begin(site, subject, command)?;
    site.ctl(subject.pair.secondary, &format!("task cancel {task}"))?;
    wait_copies(site, subject.vm.pool, 2)?;
    ensure!(subject.copy(site, subject.pair.secondary)? == before, "the copy was replaced");
    subject.check_first_boot(site)
}

/// Waits until the nodes' disks hold so many copies in all.
fn wait_copies(site: &Site, pool: Pool, count: usize) -> anyhow::Result<()> {
    let list = format!("ls {POOLS}/{}/.copies 2>/dev/null || true", pool.name());
    wait_until(LIMIT, &format!("{count} copies are left in pool {}", pool.name()), || {
        let counts = (1..=3).map(|node| Ok(site.sh(node, &list)?.split_whitespace().count()));
        Ok(counts.sum::<anyhow::Result<usize>>()? == count)
    })
}
