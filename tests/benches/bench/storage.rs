//! `tests/bench storage`: fio in a Debian lab node against each kind of storage, one after the other.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use serde::Serialize;
use serde_json::Value;
use tests::guest::idle_firmware;
use tests::lab::debian::{Debian, EXPORT, Release, SERVER, host_name};
use tests::lab::exec::Output;
use tests::lab::{LEASE_MS, Lab, Options, assets, qemu};

use crate::figures::middle;

/// Runs fio.
const NODE: u32 = 1;
const SIZE_MIB: u32 = 64;
const LIMIT: Duration = Duration::from_secs(600);

const LOCAL: &str = "local file";
const BARE: &str = "bare DRBD";
const RBD: &str = "rbd";

/// One fio job, and the figure that is taken from its result.
struct Job {
    name: &'static str,
    options: &'static str,
    /// A JSON pointer into the job's result.
    figure: &'static str,
    /// What the figure is divided by.
    unit: f64,
}

const JOBS: [Job; 4] = [
    Job {
        name: "4 KiB synchronous write, ms",
        options: "--rw=randwrite --bs=4k --sync=dsync",
        figure: "/write/lat_ns/mean",
        unit: 1e6,
    },
    Job {
        name: "4 KiB writes/s, depth 16",
        options: "--rw=randwrite --bs=4k --iodepth=16",
        figure: "/write/iops",
        unit: 1.0,
    },
    Job {
        name: "4 KiB reads/s, depth 16",
        options: "--rw=randread --bs=4k --iodepth=16",
        figure: "/read/iops",
        unit: 1.0,
    },
    Job {
        name: "1 MiB writes, MiB/s",
        options: "--rw=write --bs=1M --iodepth=2",
        figure: "/write/bw_bytes",
        unit: 1_048_576.0,
    },
];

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
    (BARE, false, bare_drbd),
    (RBD, true, rbd),
];

#[derive(Debug, Serialize)]
pub(crate) struct Figures {
    targets: Vec<Target>,
    /// The host.
    machine: String,
}

#[derive(Debug, Serialize)]
struct Target {
    name: &'static str,
    /// The median, by job.
    figures: BTreeMap<&'static str, f64>,
    /// This target's figures divided by another's, by that target and by job.
    ratios: BTreeMap<&'static str, BTreeMap<&'static str, f64>>,
    /// How much available memory each machine lost, in MiB; empty: not measured.
    memory_mib: BTreeMap<String, i64>,
}

pub(crate) fn measure(rounds: u32, seconds: u32) -> anyhow::Result<Figures> {
    let mut say = |text: &str| eprintln!("{text}");
    // fio takes all of an emulated node's CPU.
    let options = Options { lease_ms: 4 * LEASE_MS, ..Options::crowded(3) };
    let lab = Lab::up_debian(&options, &Debian::new(Release::oldest_usable()), &mut say)?;
    lab.form_cluster(&mut say)?;
    std::fs::write(lab.shared().join("idle.bin"), idle_firmware())?;
    let mut targets = Vec::new();
    for (name, counts_memory, set_up) in TARGETS {
        say(name);
        let before = available_mib(&lab)?;
        let path = set_up(&lab).with_context(|| format!("setting up {name}"))?;
        sh(&lab, NODE, "dmesg --clear")?;
        let figures = run_jobs(&lab, &path, rounds, seconds)?;
        // A device that has lost its peer is as fast as a local file.
        let log = sh(&lab, NODE, "dmesg")?;
        let is_loss =
            |line: &str| line.contains("drbd") && line.contains("peer( Secondary -> Unknown");
        ensure!(!log.lines().any(is_loss), "DRBD lost its peer during the run on {name}:\n{log}");
        let mut memory_mib = BTreeMap::new();
        if counts_memory {
            for (number, after) in available_mib(&lab)? {
                memory_mib.insert(host_name(number), before[&number] - after);
            }
        }
        targets.push(Target { name, figures, ratios: BTreeMap::new(), memory_mib });
    }
    lab.down()?;
    add_ratios(&mut targets);
    Ok(Figures { targets, machine: crate::ways::machine()? })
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

fn sh(lab: &Lab, number: u32, line: &str) -> anyhow::Result<String> {
    let output = lab.run(number, &["sh", "-ec", line], b"", LIMIT).and_then(Output::ok);
    output.with_context(|| format!("{}: {line}", host_name(number)))
}

fn available_mib(lab: &Lab) -> anyhow::Result<BTreeMap<u32, i64>> {
    let ask =
        "sync; echo 3 >/proc/sys/vm/drop_caches; grep MemAvailable /proc/meminfo | tr -dc 0-9";
    let mut available = BTreeMap::new();
    for number in lab.machines() {
        available.insert(number, sh(lab, number, ask)?.parse::<i64>()? / 1024);
    }
    Ok(available)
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
    for Job { name, options, figure, unit } in JOBS {
        let mut values = Vec::new();
        for _ in 0..rounds {
            let text = sh(lab, NODE, &format!("{fio} {options} --time_based --runtime={seconds}"))?;
            let result: Value = serde_json::from_str(&text).with_context(|| text.clone())?;
            match result["jobs"][0].pointer(figure).and_then(Value::as_f64) {
                Some(value) if value > 0.0 => values.push(value / unit),
                _ => bail!("fio reported no {figure}: {text}"),
            }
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
    lab.ctl(NODE, &[&["storage", "create", pool], flags].concat())?;
    lab.ctl(NODE, &["image", "import", "/shared/idle.bin", "--pool", pool, "--kind", "firmware"])?;
    let document = format!(
        "name = \"{pool}\"\ncpus = 1\nmemory = \"64MiB\"\n[boot]\nfirmware = \"{pool}/idle.bin\"\n\
         [[disks]]\nimage = \"{pool}/bench.raw\"\nsize = \"{SIZE_MIB}MiB\"\n"
    );
    lab.create_vm(NODE, pool, &document, Some(NODE))?;
    lab.wait_vm(NODE, pool, LIMIT, "the VM runs", |vm| vm.phase == "started")?;
    lab.open_device(NODE, pool)
}

fn replicated(lab: &Lab, pool: &str, flags: &[&str]) -> anyhow::Result<String> {
    let device = volume(lab, pool, &[&["--kind", "replicated"], flags].concat())?;
    lab.wait_in_sync(NODE, pool, LIMIT)?;
    Ok(device)
}

/// DRBD with protocol C and otherwise its defaults, on loop devices as in the pool.
fn bare_drbd(lab: &Lab) -> anyhow::Result<String> {
    const SETUP: &str = "/lib/drbd/drbdsetup-84";
    for (node, peer) in [(NODE, 2), (2, NODE)] {
        let (own, peer) = (qemu::address(node), qemu::address(peer));
        let script = format!(
            "modprobe drbd; cd /var/lib
             truncate -s {SIZE_MIB}M bare.data; truncate -s 1M bare.meta
             data=$(losetup --find --show --direct-io=on bare.data)
             meta=$(losetup --find --show --direct-io=on bare.meta)
             drbdmeta --force 10 v08 $meta flex-external create-md
             {SETUP} new-resource bare
             {SETUP} new-minor bare 10 0
             {SETUP} attach 10 $data $meta flexible
             {SETUP} connect bare ipv4:{own}:7790 ipv4:{peer}:7790 --protocol=C"
        );
        sh(lab, node, &script)?;
    }
    let promote = format!(
        "until grep -q '^ *10: cs:Connected' /proc/drbd; do sleep 1; done
         {SETUP} new-current-uuid 10 --clear-bitmap
         {SETUP} primary 10"
    );
    sh(lab, NODE, &promote)?;
    Ok("/dev/drbd10".to_owned())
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

pub(crate) fn table(figures: &Figures) -> String {
    let mut text = String::new();
    for Job { name: job, .. } in JOBS {
        let [local, bare, rbd] = [LOCAL, BARE, RBD].map(|name| format!("/ {name}"));
        let _ = writeln!(text, "{job:<40}{local:>14}{bare:>14}{rbd:>14}");
        for target in &figures.targets {
            let [local, bare, rbd] = [LOCAL, BARE, RBD].map(|base| target.ratios[base][job]);
            let (name, value) = (target.name, target.figures[job]);
            let _ = writeln!(text, "  {name:<28}{value:>10.2}{local:>14.2}{bare:>14.2}{rbd:>14.2}");
        }
    }
    text.push_str("memory, MiB (the machine `nfs` also runs Ceph)\n");
    for target in figures.targets.iter().filter(|target| !target.memory_mib.is_empty()) {
        let machines = target.memory_mib.iter().map(|(machine, mib)| format!("{machine} {mib}"));
        let _ = writeln!(text, "  {:<28}{}", target.name, machines.collect::<Vec<_>>().join(", "));
    }
    let _ = writeln!(text, "lab nodes on {}", figures.machine);
    text
}
