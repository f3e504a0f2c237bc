//! Snapshots, clones, comparisons and backups of the large disk cost no more than its data.

use std::path::Path;
use std::process::Command;

use anyhow::{Context, ensure};
use tests::guest::extents::{self, Action, Extents};
use tests::lab::exec::Output;
use tests::lab::replicated::current_nodes;

use super::large::{Large, check_data};
use super::meter::Meter;
use super::{GIB, Sizes};
use crate::replicated::snapshot::Snapshot;
use crate::replicated::watch;
use crate::site::{Pool, Site};

pub(super) fn snapshot_and_rollback(site: &mut Site, large: &mut Large) -> anyhow::Result<()> {
    let snapshot = snapshot(site, large)?;
    rollback(site, large, snapshot)
}

pub(super) fn snapshot(site: &Site, large: &Large) -> anyhow::Result<Snapshot> {
    let meter = Meter::start(site)?;
    let snapshot = Snapshot::take(site, &large.subject, "before")?;
    meter.finish(site, "snapshot", large.limit_bytes())?;
    Ok(snapshot)
}

pub(super) fn rollback(
    site: &mut Site,
    large: &mut Large,
    snapshot: Snapshot,
) -> anyhow::Result<()> {
    let change = Extents { seed: 2, bytes: 4096, ..large.data };
    site.extents(&large.subject.vm, Action::Write, change)?;
    site.ctl(1, &format!("vm stop {}", large.name()))?;
    let meter = Meter::start(site)?;
    site.ctl(1, &format!("vm snapshot restore {} {}", large.name(), snapshot.name))?;
    watch::settled(site, 1, large.name())?;
    meter.finish(site, "rollback", large.limit_bytes())?;
    ensure!(snapshot.is_restored(site, &large.subject)?, "the rollback has kept later records");
    snapshot.finish(site, &mut large.subject)?;
    site.extents(&large.subject.vm, Action::Check, Extents { bytes: 4096, ..large.data })?;
    large.check(site)
}

/// A clone has two current copies and can grow as soon as it exists, and it outlives its template.
pub(super) fn clone(site: &mut Site, large: &mut Large) -> anyhow::Result<()> {
    let clone = |from: &str, to: &str| -> anyhow::Result<()> {
        site.ctl(1, &format!("vm clone {from} {to}"))?;
        let disk = site.lab.replicated_disk(1, to)?;
        ensure!(current_nodes(&disk).len() == 2, "the clone is not redundant: {disk:?}");
        Ok(())
    };
    let meter = Meter::start(site)?;
    clone(large.name(), "base")?;
    watch::settled(site, 1, "base")?;
    let cost = meter.finish(site, "clone", large.limit_bytes())?;
    ensure!(cost.sent_bytes < large.data.total_bytes(), "the clone is a full copy");

    site.ctl(1, "vm template base")?;
    clone("base", "child")?;
    site.ctl(1, "vm disk resize child 0 +1GiB")?;
    let disk = site.lab.replicated_disk(1, "child")?;
    ensure!(disk.size_bytes == large.disk_bytes + GIB, "the clone has not grown: {disk:?}");
    site.ctl(1, "vm delete base --with-disks")?;
    // The clone must not see what its origin writes.
    let block = Extents { bytes: 4096, ..large.data.part(0, 1) };
    site.extents(&large.subject.vm, Action::Write, Extents { seed: 2, ..block })?;
    check_data(site, 1, "child", large.data)?;
    site.extents(&large.subject.vm, Action::Write, block)?;
    site.ctl(1, "vm delete child --with-disks").map(drop)
}

pub(super) fn verify(site: &mut Site, large: &mut Large) -> anyhow::Result<()> {
    let meter = Meter::start(site)?;
    run_long(site, &format!("storage copy verify {}", large.subject.vm.disk()))?;
    let cost = meter.finish(site, "verify", large.limit_bytes())?;
    ensure!(cost.read_bytes >= 2 * large.data.total_bytes(), "it has not read both copies");
    let disk = site.lab.replicated_disk(1, large.name())?;
    ensure!(disk.verified_unix_ms > 0 && disk.differing_bytes == 0, "{disk:?}");
    Ok(())
}

/// A backup of the large disk in the repository `nas`.
#[derive(Debug, Clone)]
pub(super) struct Backup {
    vm: String,
    data: Extents,
    limit_bytes: u64,
}

impl Backup {
    /// Restores it as a new VM, checks both copies, and deletes that VM.
    pub(super) fn restore(&self, site: &Site, pool: &str) -> anyhow::Result<()> {
        provide_restic(site)?;
        let meter = Meter::start(site)?;
        run_long(site, &format!("backup restore {} --repo nas --as back --pool {pool}", self.vm))?;
        watch::settled(site, 1, "back")?;
        meter.finish(site, &format!("restore into {pool}"), self.limit_bytes)?;
        check_data(site, 1, "back", self.data)?;
        site.ctl(1, "vm delete back --with-disks").map(drop)
    }
}

pub(super) fn backup_and_restore(sizes: &mut Sizes) -> anyhow::Result<()> {
    sizes.backup()?.restore(sizes.empty()?, "data")
}

pub(super) fn backup(site: &mut Site, large: &mut Large) -> anyhow::Result<Backup> {
    provide_repository(site)?;
    let before_bytes = tree_bytes(&site.lab.shared().join("repo"))?;
    let mut meter = Meter::start(site)?;
    run_long(site, &format!("backup create {} --repo nas", large.name()))?;
    // The repository is on the host, so no NIC has counted it.
    meter.sent_bytes += tree_bytes(&site.lab.shared().join("repo"))? - before_bytes;
    meter.finish(site, "backup", large.limit_bytes())?.check_copied(large.data.total_bytes())?;
    Ok(Backup { vm: large.name().to_owned(), data: large.data, limit_bytes: large.limit_bytes() })
}

/// The end of an image, where a GPT has its backup, reaches both copies.
pub(super) fn import_last_blocks(site: &mut Site) -> anyhow::Result<()> {
    site.provide(Pool::Replicated)?;
    let (data, raw) = (Extents::contiguous(1, 3, 1), site.lab.shared().join("end.raw"));
    std::fs::File::create(&raw)?.set_len(4 << 20)?;
    extents::perform(&raw, &data.request(Action::Write))?;
    run_long(site, "vm create end --image /shared/end.raw --pool data --memory 64MiB")?;
    let size_bytes = site.lab.replicated_disk(1, "end")?.size_bytes;
    ensure!(size_bytes == 4 << 20, "the data is not at the end of {size_bytes} bytes");
    check_data(site, 1, "end", data)?;
    site.ctl(1, "vm delete end --with-disks").map(drop)
}

/// A qcow2 image becomes a thin disk, and a restore in place brings its data back.
pub(super) fn import_and_restore_in_place(site: &mut Site) -> anyhow::Result<()> {
    site.provide(Pool::Replicated)?;
    let data = Extents { stride: GIB, ..Extents::contiguous(1, 0, 24) };
    let raw = site.lab.shared().join("import.raw");
    std::fs::File::create(&raw)?.set_len(32 * GIB)?;
    extents::perform(&raw, &data.request(Action::Write))?;
    let site = &*site;
    let import = |vm: &str, format: &str| -> anyhow::Result<()> {
        let mut convert = Command::new("qemu-img");
        convert.args(["convert", "-f", "raw", "-O", format]);
        convert.arg(&raw).arg(raw.with_extension(format));
        ensure!(convert.status().context("qemu-img")?.success(), "qemu-img failed");
        let image = format!("/shared/import.{format}");
        run_long(site, &format!("vm create {vm} --image {image} --pool data --memory 64MiB"))?;
        check_data(site, 1, vm, data)
    };
    import("imported", "qcow2")?;

    provide_repository(site)?;
    run_long(site, "backup create imported --repo nas")?;
    let (nodes, change) = (watch::settled(site, 1, "imported")?, Extents { seed: 2, ..data });
    site.lab.extents_of_copies(&nodes, "data/imported.raw", Action::Write, change)?;
    run_long(site, "backup restore imported --repo nas --yes")?;
    check_data(site, 1, "imported", data)?;
    site.ctl(1, "vm delete imported --with-disks")?;

    // A confined `qemu-img` converts this format from one volume to another. Light nodes lack it.
    if site.lab.state().debian.is_some() {
        import("converted", "vmdk")?;
        site.ctl(1, "vm delete converted --with-disks")?;
    }
    Ok(())
}

fn provide_repository(site: &Site) -> anyhow::Result<()> {
    provide_restic(site)?;
    if !site.lab.shared().join("repo").exists() {
        std::fs::write(site.lab.shared().join("password"), "the lab's repository\n")?;
        site.ctl(1, "backup repo create nas --url /shared/repo --password-file /shared/password")?;
    }
    Ok(())
}

/// Light nodes get the host's programs until their next boot. BusyBox's `env` cannot change the directory.
fn provide_restic(site: &Site) -> anyhow::Result<()> {
    if site.lab.state().debian.is_some() {
        return Ok(());
    }
    for program in ["restic", "env"] {
        let from = format!("/usr/bin/{program}");
        std::fs::copy(&from, site.lab.shared().join(program)).context(from)?;
    }
    let install = "[ -e /usr/bin/restic ] || cp /shared/restic /shared/env /usr/bin/";
    site.lab.numbers().into_iter().try_for_each(|node| site.sh(node, install).map(drop))
}

fn tree_bytes(path: &Path) -> std::io::Result<u64> {
    if !path.is_dir() {
        return Ok(path.metadata()?.len());
    }
    path.read_dir()?.map(|entry| tree_bytes(&entry?.path())).sum()
}

/// Runs a `clusterctl` command that reads all the data.
fn run_long(site: &Site, line: &str) -> anyhow::Result<()> {
    let line = format!("clusterctl {line}");
    site.say(&format!("  node1: {line}"));
    let argv: Vec<&str> = line.split(' ').collect();
    site.lab.run(1, &argv, b"", watch::LONGEST).and_then(Output::ok).context(line).map(drop)
}
