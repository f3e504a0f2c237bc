//! fio in a node against each kind of storage, one after the other.

use std::collections::BTreeMap;
use std::fmt::Write as _;

use anyhow::Context;
use serde::Serialize;
use tests::lab::debian::{EXPORT, SERVER, host_name};
use tests::lab::{Lab, assets, qemu};

use super::fio::{self, JOBS, Job};
use super::{LIMIT, NODE, available_mib, bare, create_pool, idle_vm, sh, while_connected};
use crate::figures::middle;

const SIZE_MIB: u32 = 64;

const LOCAL: &str = "local file";
const BARE: &str = "bare DRBD";
const RBD: &str = "rbd";

/// Sets a kind of storage up, and returns its file or device in [`NODE`].
type SetUp = fn(&Lab) -> anyhow::Result<String>;

/// Name, whether its memory is measured, and its set-up. The two that reuse the modules of the
/// replicated pool would appear to need less memory than they do. Ceph is last, because its
/// daemons take CPU time while they idle.
const TARGETS: [(&str, bool, SetUp); 6] = [
    (LOCAL, true, |_| Ok("/var/lib/bench.raw".to_owned())),
    ("nfs", true, nfs),
    ("replicated", true, |lab| replicated(lab, "data", &[])),
    ("replicated, no encryption", false, |lab| replicated(lab, "plain", &["--no-encrypt"])),
    (BARE, false, |lab| bare::plain_drbd(lab, SIZE_MIB)),
    (RBD, true, rbd),
];

#[derive(Debug, Serialize)]
pub(super) struct Target {
    name: &'static str,
    /// The median, by job.
    figures: BTreeMap<&'static str, f64>,
    /// This target's figures divided by another's, by that target and by job.
    ratios: BTreeMap<&'static str, BTreeMap<&'static str, f64>>,
    /// How much available memory each machine lost, in MiB; empty: not measured.
    memory_mib: BTreeMap<String, i64>,
}

pub(super) fn measure(lab: &Lab, rounds: u32, seconds: u32) -> anyhow::Result<Vec<Target>> {
    let mut targets = Vec::new();
    for (name, counts_memory, set_up) in TARGETS {
        eprintln!("{name}");
        let before = available_mib(lab)?;
        let path = set_up(lab).with_context(|| format!("setting up {name}"))?;
        let figures = while_connected(lab, || run_jobs(lab, &path, rounds, seconds))?;
        let mut memory_mib = BTreeMap::new();
        if counts_memory {
            for (number, after) in available_mib(lab)? {
                memory_mib.insert(host_name(number), before[&number] - after);
            }
        }
        eprintln!("  {figures:.2?}\n  memory, MiB: {memory_mib:?}");
        targets.push(Target { name, figures, ratios: BTreeMap::new(), memory_mib });
    }
    add_ratios(&mut targets);
    Ok(targets)
}

fn add_ratios(targets: &mut [Target]) {
    let bases = targets.iter().filter(|target| [LOCAL, BARE, RBD].contains(&target.name));
    let bases: Vec<_> = bases.map(|target| (target.name, target.figures.clone())).collect();
    for target in targets {
        for (name, base) in &bases {
            let ratios = target.figures.iter().map(|(job, value)| (*job, value / base[job]));
            target.ratios.insert(*name, ratios.collect());
        }
    }
}

fn run_jobs(
    lab: &Lab,
    path: &str,
    rounds: u32,
    seconds: u32,
) -> anyhow::Result<BTreeMap<&'static str, f64>> {
    let fio = format!(
        "fio --name=job --filename={path} --size={SIZE_MIB}M --direct=1 --ioengine=libaio \
         --output-format=json"
    );
    // No job is to pay for allocation, or to read holes.
    sh(lab, NODE, &format!("{fio} --rw=write --bs=1M --end_fsync=1"))?;
    let mut figures = BTreeMap::new();
    for job @ Job { name, options, .. } in JOBS {
        let mut values = Vec::new();
        for _ in 0..rounds {
            let text = sh(lab, NODE, &format!("{fio} {options} --time_based --runtime={seconds}"))?;
            values.push(job.figure(&fio::results(&text)?[0])?);
        }
        figures.insert(name, middle(values));
    }
    Ok(figures)
}

fn nfs(lab: &Lab) -> anyhow::Result<String> {
    let server = qemu::address(SERVER);
    sh(lab, NODE, &format!("mkdir /mnt/nfs; mount -t nfs {server}:{EXPORT} /mnt/nfs"))?;
    Ok("/mnt/nfs/bench.raw".to_owned())
}

/// Creates a pool, and a VM that keeps a volume attached and never uses it.
fn volume(lab: &Lab, pool: &str, flags: &[&str]) -> anyhow::Result<String> {
    create_pool(lab, pool, flags)?;
    idle_vm(lab, pool, pool, SIZE_MIB)
}

fn replicated(lab: &Lab, pool: &str, flags: &[&str]) -> anyhow::Result<String> {
    let device = volume(lab, pool, &[&["--kind", "replicated"], flags].concat())?;
    lab.wait_in_sync(NODE, pool, LIMIT)?;
    Ok(device)
}

fn rbd(lab: &Lab) -> anyhow::Result<String> {
    let script = assets::repository().join("deploy/debian/ceph-server");
    std::fs::copy(script, lab.shared().join("ceph-server"))?;
    let server = qemu::address(SERVER);
    let key = sh(lab, SERVER, &format!("sh /shared/ceph-server start {server}"))?;
    std::fs::write(lab.shared().join("ceph.key"), key)?;
    let pool = ["--kind", "rbd", "--monitors", server.as_str(), "--ceph-pool", "vms"];
    let login = ["--user", "holdfast", "--key-file", "/shared/ceph.key"];
    volume(lab, "ceph", &[&pool[..], &login[..]].concat())
}

pub(super) fn table(targets: &[Target]) -> String {
    let mut text = String::new();
    for Job { name: job, .. } in JOBS {
        let [local, bare, rbd] = [LOCAL, BARE, RBD].map(|name| format!("/ {name}"));
        let _ = writeln!(text, "{job:<40}{local:>14}{bare:>14}{rbd:>14}");
        for target in targets {
            let [local, bare, rbd] = [LOCAL, BARE, RBD].map(|base| target.ratios[base][job]);
            let (name, value) = (target.name, target.figures[job]);
            let _ = writeln!(text, "  {name:<28}{value:>10.2}{local:>14.2}{bare:>14.2}{rbd:>14.2}");
        }
    }
    text.push_str("memory, MiB (the machine `nfs` also runs Ceph)\n");
    for target in targets.iter().filter(|target| !target.memory_mib.is_empty()) {
        let machines = target.memory_mib.iter().map(|(machine, mib)| format!("{machine} {mib}"));
        let _ = writeln!(text, "  {:<28}{}", target.name, machines.collect::<Vec<_>>().join(", "));
    }
    text
}
