//! A thin disk on NFS: sparse snapshots, the VM's memory limit, and discard.

use anyhow::{Context, ensure};
use tests::lab::debian::SERVER;

use crate::site::{Pool, Site, Spec, Vm, plain};

const NODE: u32 = 1;
const DISK_MIB: u64 = 512;
/// More than the VM's memory limit, which is the guest's 128 MiB plus about 304 MiB.
const LARGE_WRITE_MIB: u64 = 448;

pub(crate) fn thin_disk(site: &mut Site, pool: Pool) -> anyhow::Result<()> {
    // No records: each of them would flush the node's page cache.
    let spec = Spec { disk_mib: DISK_MIB, cmdline: "probe.record-ms=0", ..plain("thin") };
    let vm = site.start(pool, spec, NODE)?;
    sparse_snapshot(site, &vm)?;
    large_write(site, &vm)?;
    discard(site, &vm)?;
    site.finish(&vm)
}

/// The space that a file or directory takes on the server.
fn allocated_mib(site: &Site, path: &str) -> anyhow::Result<u64> {
    let usage = site.sh(SERVER, &format!("du -sm {path} | cut -f 1"))?;
    usage.trim().parse().with_context(|| format!("du printed {usage}"))
}

fn sparse_snapshot(site: &Site, vm: &Vm) -> anyhow::Result<()> {
    const DATA_MIB: u64 = 8;
    site.command(vm, &format!("fill {DATA_MIB}"))?;
    let before = allocated_mib(site, &vm.pool.export())?;
    site.lab.ctl(NODE, &["vm", "snapshot", "create", vm.name(), "thin"])?;
    let grown = allocated_mib(site, &vm.pool.export())?.saturating_sub(before);
    println!("the snapshot of {DATA_MIB} MiB on a {DISK_MIB} MiB disk takes {grown} MiB");
    ensure!((DATA_MIB - 1..2 * DATA_MIB).contains(&grown), "the snapshot takes {grown} MiB");
    site.lab.ctl(NODE, &["vm", "snapshot", "delete", vm.name(), "thin"]).map(drop)
}

fn large_write(site: &Site, vm: &Vm) -> anyhow::Result<()> {
    // As on a large host, the node's own dirty limit lies above the VM's memory limit.
    site.sh(NODE, "sysctl vm.dirty_ratio=90 vm.dirty_background_ratio=80")?;
    site.command(vm, &format!("fill {LARGE_WRITE_MIB}"))?;
    site.sh(NODE, "sysctl vm.dirty_ratio=20 vm.dirty_background_ratio=10")?;
    site.status(vm)?;
    let cgroup = "/sys/fs/cgroup$(cut -d : -f 3 /proc/$(pidof holdfast-vm)/cgroup)";
    let limit = site.sh(NODE, &format!("cat {cgroup}/memory.max"))?;
    let limit: u64 = limit.trim().parse().context("the VM has no memory limit")?;
    ensure!(limit < LARGE_WRITE_MIB << 20, "the write fits into the limit of {limit} bytes");
    let written = allocated_mib(site, &vm.image())?;
    ensure!(written >= LARGE_WRITE_MIB, "only {written} MiB reached the server");
    Ok(())
}

/// NFS 3 cannot punch holes. There, a discard only has to succeed.
fn discard(site: &Site, vm: &Vm) -> anyhow::Result<()> {
    site.command(vm, "discard")?;
    let left = allocated_mib(site, &vm.image())?;
    println!("after the discard, the image takes {left} MiB");
    ensure!(vm.pool == Pool::Nfs3 || left <= 1, "the discard left {left} MiB allocated");
    site.command(vm, "fill 1")
}
