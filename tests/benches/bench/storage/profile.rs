//! Where the nodes spend CPU time while a guest writes, from the counters in `/proc`.

use std::collections::BTreeMap;
use std::fmt::Write as _;

use anyhow::Context;
use serde::Serialize;
use tests::lab::Lab;

use super::guest::Guest;
use super::{NODE, sh};

/// The unit of CPU time in `/proc`.
const TICK_MS: f64 = 10.0;
const LINES: usize = 10;

/// One node during one guest's writes.
#[derive(Debug, Serialize)]
pub(super) struct Profile {
    vmm: &'static str,
    role: &'static str,
    written_mib: f64,
    /// By the threads' name, the busiest first.
    cpu_ms_per_mib: Vec<(String, f64)>,
}

/// Name and ticks, by thread ID.
type Threads = BTreeMap<u32, (String, f64)>;

pub(super) fn measure(
    lab: &Lab,
    guest: &Guest<'_>,
    peer: u32,
    job: String,
) -> anyhow::Result<Vec<Profile>> {
    let before = [("primary", NODE, threads(lab, NODE)?), ("secondary", peer, threads(lab, peer)?)];
    let bytes = guest.fio(&[job])?[0]["write"]["io_bytes"].as_f64().filter(|bytes| *bytes > 0.0);
    let written_mib = bytes.context("fio wrote nothing")? / 1_048_576.0;
    let mut profiles = Vec::new();
    for (role, node, before) in before {
        let mut by_name = BTreeMap::<String, f64>::new();
        for (id, (name, ticks)) in threads(lab, node)? {
            let ticks = ticks - before.get(&id).map_or(0.0, |thread| thread.1);
            *by_name.entry(name).or_default() += ticks * TICK_MS / written_mib;
        }
        let mut cpu_ms_per_mib: Vec<_> = by_name.into_iter().filter(|it| it.1 > 0.0).collect();
        cpu_ms_per_mib.sort_by(|a, b| b.1.total_cmp(&a.1));
        profiles.push(Profile { vmm: guest.name, role, written_mib, cpu_ms_per_mib });
    }
    Ok(profiles)
}

fn threads(lab: &Lab, node: u32) -> anyhow::Result<Threads> {
    // A thread may end before it is read.
    let text = sh(lab, node, "cat /proc/[0-9]*/task/*/stat || true")?;
    Ok(text.lines().filter_map(thread).collect())
}

/// Parses a line of proc_pid_stat(5).
fn thread(line: &str) -> Option<(u32, (String, f64))> {
    let (id, rest) = line.split_once(" (")?;
    let (name, fields) = rest.rsplit_once(") ")?;
    let ticks = fields.split(' ').skip(11).take(2).map(|field| field.parse::<f64>().ok());
    // A worker serves many queues, and is named after the last. Only its pool is certain.
    let name = match name.strip_prefix("kworker/") {
        Some(pool) if pool.starts_with('u') => "unbound kworkers (loop, dm-thin, DRBD)",
        Some(_) => "per-CPU kworkers (WireGuard)",
        None => name,
    };
    Some((id.parse().ok()?, (name.to_owned(), ticks.sum::<Option<f64>>()?)))
}

pub(super) fn table(profile: &Profile) -> String {
    let Profile { vmm, role, written_mib, cpu_ms_per_mib } = profile;
    let total: f64 = cpu_ms_per_mib.iter().map(|thread| thread.1).sum();
    let mut text =
        format!("{vmm}, {role}: {total:.1} ms of CPU per MiB, over {written_mib:.0} MiB\n");
    for (name, ms) in cpu_ms_per_mib.iter().take(LINES) {
        let _ = writeln!(text, "  {name:<40}{ms:>10.1}");
    }
    text
}
