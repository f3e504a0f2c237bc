//! fio in an HA guest on the default pool, beside the same guest under QEMU on bare DRBD.

use std::collections::BTreeMap;
use std::fmt::Write as _;

use anyhow::Context;
use serde::Serialize;
use tests::lab::Lab;
use tests::lab::debian::host_name;

use super::fio::{JOBS, Job, SEQUENTIAL};
use super::guest::{self, Guest, VM};
use super::profile::{self, Profile};
use super::{LIMIT, NODE, Part, available_mib, bare, sh, while_connected};
use crate::figures::middle;

/// The start of the disk, which is written before the first round.
const WRITTEN_MIB: u32 = 32;
/// Each run on fresh blocks has a region of this size to itself.
const FRESH_MIB: u32 = 128;

#[derive(Debug, Serialize)]
pub(super) struct Figures {
    jobs: Vec<Compared>,
    /// How much available memory each node lost to the pool and the VM, without the guest's RAM.
    memory_mib: BTreeMap<String, i64>,
    profiles: Vec<Profile>,
}

#[derive(Debug, Serialize)]
struct Compared {
    name: String,
    /// One figure for each round.
    holdfast: Vec<f64>,
    qemu: Vec<f64>,
    /// Of the medians. Above 1, Holdfast is faster, also where the figure is a latency.
    speed_ratio: f64,
}

/// The jobs of a round, and whether they write fresh blocks.
fn runs() -> impl Iterator<Item = (&'static Job, bool)> {
    let fresh = JOBS.iter().filter(|job| job.options.contains("write"));
    fresh.map(|job| (job, true)).chain(JOBS.iter().map(|job| (job, false)))
}

/// Where the fresh blocks of a round begin.
fn fresh_offset_mib(round: u32) -> u32 {
    WRITTEN_MIB + round * runs().filter(|run| run.1).map(|_| FRESH_MIB).sum::<u32>()
}

fn on_written(job: &Job, seconds: u32) -> String {
    format!("{} --size={WRITTEN_MIB}M --time_based --runtime={seconds}", job.options)
}

/// Every small write goes to another 64 KiB chunk, so that each one allocates.
fn on_fresh(job: &Job, offset_mib: u32, seconds: u32) -> String {
    let strided = format!("write:60k --io_size={}M", FRESH_MIB / 16);
    let options = job.options.replace("randwrite", &strided);
    format!("{options} --offset={offset_mib}M --size={FRESH_MIB}M --runtime={seconds}")
}

fn run_round(lab: &Lab, guest: &Guest<'_>, round: u32, seconds: u32) -> anyhow::Result<Vec<f64>> {
    let jobs = runs().zip(0..).map(|((job, is_fresh), index)| match is_fresh {
        true => on_fresh(job, fresh_offset_mib(round) + index * FRESH_MIB, seconds),
        false => on_written(job, seconds),
    });
    let results = while_connected(lab, || guest.fio(&jobs.collect::<Vec<_>>()))?;
    let figures = runs().enumerate().map(|(index, (job, _))| job.figure(&results[index]));
    let figures = figures.collect::<anyhow::Result<Vec<_>>>()?;
    eprintln!("round {} under {}: {figures:.2?}", round + 1, guest.name);
    Ok(figures)
}

pub(super) fn measure(
    lab: &Lab,
    parts: &[Part],
    rounds: u32,
    seconds: u32,
    before_mib: &BTreeMap<u32, i64>,
) -> anyhow::Result<Figures> {
    let rounds = if parts.contains(&Part::Guest) { rounds } else { 0 };
    let disk_mib = fresh_offset_mib(rounds);
    let fill = [format!("{} --size={WRITTEN_MIB}M", JOBS[SEQUENTIAL].options)];
    guest::prepare(lab)?;
    eprintln!("starting the guest under Holdfast");
    let ours = Guest::under_holdfast(lab, disk_mib)?;
    let peer = lab.wait_in_sync(NODE, VM, LIMIT)?.secondary;
    ours.fio(&fill)?;
    let memory_mib = memory_mib(lab, before_mib)?;
    eprintln!("memory, MiB: {memory_mib:?}\nstarting the guest under QEMU");
    let qemu = Guest::under_qemu(lab, &bare::encrypted_drbd(lab, peer, disk_mib)?)?;
    qemu.fio(&fill)?;

    let (guests, mut measured) = ([ours, qemu], [Vec::new(), Vec::new()]);
    for round in 0..rounds {
        for side in if round % 2 == 0 { [0, 1] } else { [1, 0] } {
            measured[side].push(run_round(lab, &guests[side], round, seconds)?);
        }
    }
    let jobs = if rounds == 0 { Vec::new() } else { compare(&measured) };
    let mut figures = Figures { jobs, memory_mib, profiles: Vec::new() };
    eprint!("{}", table(&figures));
    for guest in guests.iter().filter(|_| parts.contains(&Part::Profile)) {
        let job = on_written(&JOBS[SEQUENTIAL], 3 * seconds);
        for node in while_connected(lab, || profile::measure(lab, guest, peer, job))? {
            eprint!("{}", profile::table(&node));
            figures.profiles.push(node);
        }
    }
    sh(lab, NODE, "kill $(cat /run/qemu.pid)")?;
    lab.ctl(NODE, &["vm", "pause", VM])?;
    Ok(figures)
}

fn compare(measured: &[Vec<Vec<f64>>; 2]) -> Vec<Compared> {
    let compared = runs().enumerate().map(|(index, (job, is_fresh))| {
        let [holdfast, qemu]: [Vec<f64>; 2] =
            measured.each_ref().map(|rounds| rounds.iter().map(|round| round[index]).collect());
        let ratio = middle(holdfast.clone()) / middle(qemu.clone());
        let speed_ratio = if job.name.ends_with(", ms") { ratio.recip() } else { ratio };
        let name = format!("{}: {}", if is_fresh { "fresh" } else { "written" }, job.name);
        Compared { name, holdfast, qemu, speed_ratio }
    });
    compared.collect()
}

fn memory_mib(lab: &Lab, before: &BTreeMap<u32, i64>) -> anyhow::Result<BTreeMap<String, i64>> {
    let after = available_mib(lab)?;
    // The guest's RAM is the mapping with the most resident pages.
    let pid = lab.vm_pids(NODE)?.pop().context("the VM has no process")?;
    let sizes = sh(lab, NODE, &format!("grep ^Rss: /proc/{pid}/smaps"))?;
    let sizes = sizes.split_whitespace().filter_map(|word| word.parse::<i64>().ok());
    let guest_mib = sizes.max().context("the VM's process has no memory")? / 1024;
    let lost = |node| before[&node] - after[&node] - if node == NODE { guest_mib } else { 0 };
    Ok(lab.numbers().into_iter().map(|node| (host_name(node), lost(node))).collect())
}

pub(super) fn table(figures: &Figures) -> String {
    let mut text = String::new();
    if !figures.jobs.is_empty() {
        text = format!("{:<42}{:>10}{:>10}  speed ratio\n", "fio in the guest", "Holdfast", "QEMU");
    }
    for Compared { name, holdfast, qemu, speed_ratio } in &figures.jobs {
        let [ours, qemu] = [holdfast, qemu].map(|rounds| middle(rounds.clone()));
        let _ = writeln!(text, "  {name:<40}{ours:>10.2}{qemu:>10.2}{speed_ratio:>13.2}");
    }
    let nodes: Vec<_> = figures.memory_mib.iter().map(|(it, mib)| format!("{it} {mib}")).collect();
    let _ = writeln!(text, "memory without the guest's RAM, MiB: {}", nodes.join(", "));
    text.extend(figures.profiles.iter().map(profile::table));
    text
}
