//! Whether commands on one VM take longer in a larger cluster: three agents as plain processes on this
//! machine's own KVM, first with few VMs defined and then with ten times as many.

use std::fmt::Write as _;
use std::ops::Range;
use std::time::Instant;

use serde::Serialize;
use tests::lab::{Lab, Options};

use crate::figures::middle;
use crate::ways::machine;

const SMALL: u32 = 500;
const LARGE: u32 = 5_000;
const RATIO_MAX: f64 = 2.0;
/// Documents in one `config apply`.
const BATCH: u32 = 500;

/// Without KVM, only the commands that need no running VM.
fn commands() -> &'static [&'static str] {
    match std::path::Path::new("/dev/kvm").exists() {
        true => &["create", "start", "show", "migrate", "stop", "delete"],
        false => &["create", "show", "delete"],
    }
}

#[derive(Debug, Serialize)]
pub(crate) struct Figures {
    small_vms: u32,
    large_vms: u32,
    rows: Vec<Row>,
    machine: String,
}

/// The median times of one command.
#[derive(Debug, Serialize)]
struct Row {
    command: String,
    small_ms: f64,
    large_ms: f64,
    ratio: f64,
}

pub(crate) fn measure(rounds: u32) -> anyhow::Result<Figures> {
    let mut say = |text: &str| eprintln!("{text}");
    let lab = Lab::up_processes(&Options::temporary(3), &mut say)?;
    lab.form_cluster(&mut say)?;
    lab.create_pool()?;
    lab.import_image("idle.bin", "firmware", &tests::guest::idle_firmware())?;
    let small = grow_and_measure(&lab, 0..SMALL, rounds)?;
    let large = grow_and_measure(&lab, SMALL..LARGE, rounds)?;
    lab.down()?;
    let rows = small.into_iter().zip(large).map(|((command, small_ms), (_, large_ms))| Row {
        command,
        small_ms,
        large_ms,
        ratio: large_ms / small_ms,
    });
    Ok(Figures { small_vms: SMALL, large_vms: LARGE, rows: rows.collect(), machine: machine()? })
}

/// Defines the VMs with these numbers, and returns each command with its median time, milliseconds.
fn grow_and_measure(lab: &Lab, vms: Range<u32>, rounds: u32) -> anyhow::Result<Vec<(String, f64)>> {
    eprintln!("growing the cluster to {} VMs", vms.end);
    for first in vms.clone().step_by(BATCH as usize) {
        define(lab, first..vms.end.min(first + BATCH))?;
    }
    let leader = lab.leader(1)?;
    let followers = [leader % 3 + 1, (leader + 1) % 3 + 1].map(|number| format!("node{number}"));
    let mut medians = Vec::new();
    for (ha, suffix) in [(false, ""), (true, ", HA")] {
        let mut times = vec![Vec::new(); commands().len()];
        for round in 0..rounds {
            let name = format!("timed-{}-{ha}-{round}", vms.end);
            for (all, time_ms) in times.iter_mut().zip(life_cycle(lab, &name, ha, &followers)?) {
                all.push(time_ms);
            }
        }
        let labels = commands().iter().map(|command| format!("vm {command}{suffix}"));
        medians.extend(labels.zip(times.into_iter().map(middle)));
    }
    Ok(medians)
}

fn document(name: &str, ha: bool) -> String {
    format!(
        "name = \"{name}\"\ncpus = 1\nmemory = \"64MiB\"\n[boot]\nfirmware = \"shared/idle.bin\"\n\
         [[disks]]\nimage = \"shared/{name}.raw\"\nsize = \"1MiB\"\n[ha]\nenabled = {ha}\n"
    )
}

fn define(lab: &Lab, numbers: Range<u32>) -> anyhow::Result<()> {
    let directory = lab.shared().join(format!("import/from-{}", numbers.start));
    std::fs::create_dir_all(directory.join("vms"))?;
    for number in numbers {
        let name = format!("vm{number:05}");
        std::fs::write(directory.join(format!("vms/{name}.toml")), document(&name, true))?;
    }
    lab.ctl(1, &["config", "apply", "-f", &directory.display().to_string()]).map(drop)
}

/// The times of [`commands`] for one new VM, milliseconds.
fn life_cycle(lab: &Lab, vm: &str, ha: bool, nodes: &[String; 2]) -> anyhow::Result<Vec<f64>> {
    let file = lab.shared().join("import/timed.toml");
    std::fs::write(&file, document(vm, ha))?;
    let file = file.display().to_string();
    let [source, target] = [nodes[0].as_str(), nodes[1].as_str()];
    let mut times = Vec::new();
    for &command in commands() {
        let arguments = match command {
            "create" => vec!["vm", command, "-f", file.as_str(), "--node", source],
            "migrate" => vec!["vm", command, vm, target],
            _ => vec!["vm", command, vm],
        };
        let begin = Instant::now();
        lab.ctl(1, &arguments)?;
        times.push(begin.elapsed().as_secs_f64() * 1000.0);
    }
    Ok(times)
}

pub(crate) fn table(figures: &Figures) -> String {
    let Figures { small_vms, large_vms, rows, machine } = figures;
    let (small, large) = (format!("{small_vms} VMs"), format!("{large_vms} VMs"));
    let mut text = format!("{:<16}{small:>12}{large:>12}{:>8}\n", "median, ms", "ratio");
    for Row { command, small_ms, large_ms, ratio } in rows {
        let verdict = if *ratio <= RATIO_MAX { "" } else { "  MISSED" };
        let _ =
            writeln!(text, "{command:<16}{small_ms:>12.1}{large_ms:>12.1}{ratio:>8.2}{verdict}");
    }
    let _ = writeln!(text, "limit of each ratio: {RATIO_MAX}; {machine}");
    text
}
