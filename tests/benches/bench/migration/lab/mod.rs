//! Live migration between two lab nodes, under Holdfast and under QEMU with TLS in turn. Each VMM boots the
//! same stock Linux guest once, with a disk and a NIC, and moves it back and forth.
//! One guest is paused while the other moves. A client on a third node measures the gap.

mod figures;
mod monitor;
mod profile;
mod qemu;
mod replicated;

use std::cell::Cell;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use tests::guest::client::TalkReport;
use tests::lab::guest::Guest;
use tests::lab::talk::Client;
use tests::lab::{Lab, Options, wait_until};

use figures::{Figures, Reported, Run, table};
use profile::{Cpu, Line};
use qemu::Qemu;

/// Runs the client and `clusterctl`, and never a guest.
const CLIENT_NODE: u32 = 3;
/// For a guest to boot or to answer again.
const LIMIT: Duration = Duration::from_secs(90);
/// The client's report is rewritten this often.
const REPORT_INTERVAL: Duration = Duration::from_secs(1);
/// Answers awaited after a migration. One report interval holds at most half as many, so some follow the pause.
const ANSWERS_AFTER: u64 = 42;

/// Where the guests' disks are.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum Pool {
    /// A guest without HA on a shared directory
    Shared,
    /// An HA guest on the replicated pool, and QEMU on DRBD with two primaries (Debian nodes; needs root)
    Replicated,
}

/// The figures of each pool that was measured.
#[derive(Debug, Default, serde::Serialize)]
pub(crate) struct Report {
    #[serde(flatten)]
    shared: Option<Figures>,
    replicated: Option<Figures>,
}

impl Report {
    pub(crate) fn table(&self) -> String {
        let parts = [("shared directory", &self.shared), ("replicated pool, HA", &self.replicated)];
        let titled = parts
            .iter()
            .filter_map(|(title, it)| Some(format!("{title}\n{}", table(it.as_ref()?))));
        titled.collect::<Vec<_>>().join("\n")
    }
}

/// What both VMMs run with.
#[derive(Clone, Copy)]
struct Bench<'a> {
    lab: &'a Lab,
    pool: Pool,
    /// The downtime target.
    downtime_ms: u32,
    say: &'a dyn Fn(&str),
    /// Set for the last round, which is not in the medians: reading a node's CPU times disturbs the client.
    profiles: &'a Cell<bool>,
}

pub(crate) fn measure(
    pools: &[Pool],
    rounds: Option<u32>,
    downtime_ms: u32,
) -> anyhow::Result<Report> {
    let mut report = Report::default();
    for pool in pools {
        let (figures, default_rounds) = match pool {
            Pool::Shared => (&mut report.shared, 3),
            Pool::Replicated => (&mut report.replicated, 9),
        };
        match measure_pool(*pool, rounds.unwrap_or(default_rounds), downtime_ms) {
            Ok(measured) => *figures = Some(measured),
            Err(error) => {
                eprint!("{}", report.table());
                return Err(error);
            }
        }
    }
    Ok(report)
}

fn measure_pool(pool: Pool, rounds: u32, downtime_ms: u32) -> anyhow::Result<Figures> {
    ensure!(rounds > 0, "--rounds must be at least 1");
    let started = Instant::now();
    let mut say = |text: &str| eprintln!("[{:5.1} s] {text}", started.elapsed().as_secs_f64());
    let options = Options::crowded(3);
    let lab = match pool {
        Pool::Shared => {
            let lab = Lab::up(&options, &mut say)?;
            lab.form_cluster(&mut say)?;
            say("importing the guest");
            lab.prepare_guests()?;
            lab
        }
        Pool::Replicated => replicated::boot(&options, &mut say)?,
    };
    let profiles = &Cell::new(false);
    let figures = Bench { lab: &lab, pool, downtime_ms, say: &say, profiles }.alternate(rounds)?;
    lab.down()?;
    Ok(figures)
}

/// A nearly idle guest: it rewrites 1 MiB of memory and syncs up to ten records to its disk each second.
fn guest(name: &str, host: u8) -> Guest {
    Guest { memory_mib: 256, ha: false, checked_mib_s: 1, ..Guest::new(name, host) }
}

impl Bench<'_> {
    /// If QEMU fails, Holdfast's rounds still run, and their figures are printed before the error.
    fn alternate(self, rounds: u32) -> anyhow::Result<Figures> {
        let Self { lab, pool, say, downtime_ms, .. } = self;
        let own = guest("moved", 100);
        say("booting the guest under Holdfast");
        match pool {
            Pool::Shared => lab.create_guest(CLIENT_NODE, &own, Some(1))?,
            Pool::Replicated => {
                let document = Guest { ha: true, ..own.clone() }.document_in(replicated::POOL, "");
                lab.create_vm(1, &own.name, &document, Some(1))?;
                lab.wait_in_sync(CLIENT_NODE, &own.name, LIMIT)?;
            }
        }
        lab.await_guest(CLIENT_NODE, &own, LIMIT)?;
        lab.ctl(CLIENT_NODE, &["vm", "pause", &own.name])?;
        let mut qemu = Qemu::boot(self, guest("qemu", 101), 1);
        let (mut ours, mut theirs) = (Vec::new(), Vec::new());
        for round in 1..=rounds {
            let (source, target) = if round % 2 == 1 { (1, 2) } else { (2, 1) };
            let leader = lab.leader(CLIENT_NODE)?;
            say(&format!(
                "round {round} of {rounds}: node{source} to node{target}; node{leader} leads"
            ));
            let run = self
                .on_whole_disks(|| self.migrate(&own, target))
                .context("Holdfast's migration")?;
            say(&format!("holdfast: {run}"));
            ours.push(run);
            qemu = qemu.and_then(|mut qemu| {
                let run = self.on_whole_disks(|| qemu.migrate(target))?;
                say(&format!("QEMU: {run}"));
                theirs.push(run);
                Ok(qemu)
            });
            if let Err(error) = &qemu {
                say(&format!("QEMU has failed; continuing without it: {error:#}"));
            }
        }
        match qemu {
            Ok(mut qemu) => {
                let mut figures = Figures::new(qemu.describe(), downtime_ms, ours, theirs);
                match self.profile(&own, &mut qemu, 2 - rounds % 2) {
                    Ok(lines) => figures.profile = lines,
                    Err(error) => say(&format!("the profiled round has failed: {error:#}")),
                }
                Ok(figures)
            }
            Err(error) => {
                let name = "QEMU (failed)".to_owned();
                eprint!("{}", table(&Figures::new(name, downtime_ms, ours, theirs)));
                Err(error.context("QEMU's migration"))
            }
        }
    }

    fn profile(self, own: &Guest, qemu: &mut Qemu<'_>, target: u32) -> anyhow::Result<Vec<Line>> {
        self.profiles.set(true);
        let runs = [("holdfast", self.migrate(own, target)?), ("QEMU", qemu.migrate(target)?)];
        let log = format!("/run/holdfast/vms/{}/process.log", own.name);
        let parts = self.lab.sh(target, &format!("grep -e devices_us -e start_us {log}"));
        (self.say)(&parts.unwrap_or_else(|error| format!("{error:#}")));
        let mut lines = Vec::new();
        for (vmm, run) in runs {
            (self.say)(&format!("{vmm}, profiled: {run}"));
            for (node, ms) in (1..).zip(run.cpu) {
                let role = if node == target { "target" } else { "source" };
                lines.push(Line { node: format!("{vmm}, {role}"), ms });
            }
        }
        Ok(lines)
    }

    /// Of nodes 1 and 2. Empty unless the round is profiled.
    fn cpu_times(self) -> anyhow::Result<Vec<Cpu>> {
        let nodes = [1, 2].into_iter().filter(|_| self.profiles.get());
        nodes.map(|node| Cpu::read(self.lab, node)).collect()
    }

    fn on_whole_disks(self, migrate: impl FnOnce() -> anyhow::Result<Run>) -> anyhow::Result<Run> {
        match self.pool {
            Pool::Shared => migrate(),
            Pool::Replicated => replicated::while_in_sync(self.lab, migrate),
        }
    }

    /// Resumes Holdfast's guest, moves it and pauses it again.
    fn migrate(self, guest: &Guest, target: u32) -> anyhow::Result<Run> {
        let (vm, target) = (guest.name.as_str(), format!("node{target}"));
        let downtime = format!("{}ms", self.downtime_ms);
        self.lab.ctl(CLIENT_NODE, &["vm", "resume", vm])?;
        let run = self.observe(guest, || {
            self.lab.ctl_json(CLIENT_NODE, &["vm", "migrate", vm, &target, "--downtime", &downtime])
        })?;
        self.lab.ctl(CLIENT_NODE, &["vm", "pause", vm])?;
        Ok(run)
    }

    /// Runs a migration while the client talks to the guest, and checks that the guest survived it.
    fn observe(
        self,
        guest: &Guest,
        migrate: impl FnOnce() -> anyhow::Result<Reported>,
    ) -> anyhow::Result<Run> {
        let before = self.lab.await_guest(CLIENT_NODE, guest, LIMIT)?;
        let client = self.lab.talk(CLIENT_NODE, guest)?;
        let moved = wait_answers(&client, 1).and_then(|idle| {
            let before = self.cpu_times()?;
            let reported = migrate()?;
            let cpu = self.cpu_times()?.into_iter().zip(before);
            let cpu = cpu.map(|(after, before)| after.since(before)).collect();
            wait_answers(&client, client.report()?.answers + ANSWERS_AFTER)
                .with_context(|| format!("after the migration ({reported:?})"))?;
            Ok((idle, reported, cpu))
        });
        // Also after a failure: the client would take CPU time from later rounds.
        let seen = client.finish();
        let (idle, reported, cpu) = moved?;
        let seen = seen?;
        ensure!(
            seen.connections == 1 && seen.wrong_answers == 0,
            "the client lost its connection or got wrong answers: {seen:?}, {reported:?}"
        );
        let after = self.lab.await_guest(CLIENT_NODE, guest, LIMIT)?;
        ensure!(
            after.boot_id == before.boot_id
                && after.memory_errors == 0
                && after.disk_error.is_empty()
                && after.last_record > before.last_record,
            "the guest restarted, lost memory or does not write its disk: {before:?}, then {after:?}"
        );
        let (gap_ms, idle_gap_ms) = (seen.longest_silence_ms, idle.longest_silence_ms);
        Ok(Run { gap_ms, idle_gap_ms, reported, cpu })
    }
}

/// Waits until the client has had `count` answers in all.
fn wait_answers(client: &Client<'_, TalkReport>, count: u64) -> anyhow::Result<TalkReport> {
    let mut last = Ok(TalkReport::default());
    let waited = wait_until(LIMIT, &format!("the client has {count} answers"), || {
        // Each read takes CPU time from the client.
        std::thread::sleep(REPORT_INTERVAL);
        last = client.report();
        Ok(last.as_ref().is_ok_and(|report| report.answers >= count))
    });
    waited.with_context(|| format!("the client's last report: {last:?}"))?;
    last
}
