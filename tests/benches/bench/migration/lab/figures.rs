//! The lab migrations' results: single runs, their medians and ratios, and the table.

use std::fmt::{self, Write as _};

use serde::{Deserialize, Serialize};
use tests::lab::host::Accel;

use super::profile::{self, Cpu, Line};
use crate::figures::middle;

/// Holdfast divided by QEMU, at most.
const GAP_BAR: f64 = 1.0;
const TOTAL_BAR: f64 = 0.5;

/// A VMM's own figures, in the format of `vm migrate -o json`.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Reported {
    pub(super) total_ms: u64,
    pub(super) downtime_ms: u64,
    pub(super) bytes: u64,
    pub(super) rounds: u64,
    /// Empty for QEMU, and for a Holdfast that does not split its pause.
    #[serde(default)]
    pub(super) pause_steps: Vec<Step>,
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Step {
    name: String,
    us: u64,
}

/// One migration.
#[derive(Debug, Serialize)]
pub(super) struct Run {
    /// The client's longest wait between two answers.
    pub(super) gap_ms: u64,
    /// The same before the migration began.
    pub(super) idle_gap_ms: u64,
    #[serde(flatten)]
    pub(super) reported: Reported,
    #[serde(skip)]
    pub(super) cpu: Vec<Cpu>,
}

impl Run {
    fn step_ms(&self, name: &str) -> f64 {
        let steps = self.reported.pause_steps.iter().filter(|step| step.name == name);
        steps.map(|step| step.us).sum::<u64>() as f64 / 1000.0
    }

    fn step_share(&self, name: &str) -> f64 {
        let pause_us: u64 = self.reported.pause_steps.iter().map(|step| step.us).sum();
        self.step_ms(name) * 1000.0 / pause_us.max(1) as f64
    }
}

impl fmt::Display for Run {
    fn fmt(&self, to: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Reported { total_ms, downtime_ms, bytes, rounds, pause_steps } = &self.reported;
        write!(
            to,
            "gap {} ms ({} ms before), total {total_ms} ms, {} MiB in {rounds} rounds, \
             downtime {downtime_ms} ms",
            self.gap_ms,
            self.idle_gap_ms,
            bytes >> 20
        )?;
        pause_steps.iter().try_for_each(|step| write!(to, ", {} {}", step.name, step.us / 1000))
    }
}

/// The medians of one figure.
#[derive(Debug, Serialize)]
struct Row {
    figure: &'static str,
    holdfast: f64,
    qemu: Option<f64>,
    ratio: Option<f64>,
    /// The highest ratio that is required.
    bar: Option<f64>,
}

/// The medians of one step of Holdfast's pause.
#[derive(Debug, Serialize)]
struct StepRow {
    name: String,
    ms: f64,
    /// Of the pause, 0 to 1.
    share: f64,
}

#[derive(Debug, Serialize)]
pub(crate) struct Figures {
    how: String,
    medians: Vec<Row>,
    pause_steps: Vec<StepRow>,
    commit_share: Option<f64>,
    holdfast_runs: Vec<Run>,
    qemu_runs: Vec<Run>,
    pub(super) profile: Vec<Line>,
}

fn median(runs: &[Run], of: impl Fn(&Run) -> f64) -> f64 {
    middle(runs.iter().map(of).collect())
}

impl Figures {
    /// `qemu` describes the QEMU that ran.
    pub(super) fn new(qemu: String, downtime_ms: u32, ours: Vec<Run>, theirs: Vec<Run>) -> Self {
        let row = |figure: &'static str, bar: Option<f64>, of: fn(&Run) -> f64| {
            let holdfast = median(&ours, of);
            let qemu = (!theirs.is_empty()).then(|| median(&theirs, of));
            let ratio = qemu.filter(|qemu| *qemu > 0.0).map(|qemu| holdfast / qemu);
            Row { figure, holdfast, qemu, ratio, bar }
        };
        let medians = vec![
            row("client's longest gap, ms", Some(GAP_BAR), |run| run.gap_ms as f64),
            row("gap before the migration, ms", None, |run| run.idle_gap_ms as f64),
            row("total time, ms", Some(TOTAL_BAR), |run| run.reported.total_ms as f64),
            row("reported downtime, ms", None, |run| run.reported.downtime_ms as f64),
            row("sent, MiB", None, |run| run.reported.bytes as f64 / f64::from(1 << 20)),
        ];
        let steps = ours.iter().take(1).flat_map(|run| &run.reported.pause_steps);
        let pause_steps: Vec<StepRow> = steps
            .map(|step| StepRow {
                name: step.name.clone(),
                ms: median(&ours, |run| run.step_ms(&step.name)),
                share: median(&ours, |run| run.step_share(&step.name)),
            })
            .collect();
        let commit = pause_steps.iter().find(|step| step.name == "commit");
        let commit_share = commit.map(|step| step.share);
        let how = format!(
            "medians of {} rounds; downtime target {downtime_ms} ms; {qemu}; {}",
            ours.len(),
            Accel::detect()
        );
        let (holdfast_runs, qemu_runs, profile) = (ours, theirs, Vec::new());
        Self { how, medians, pause_steps, commit_share, holdfast_runs, qemu_runs, profile }
    }
}

pub(crate) fn table(figures: &Figures) -> String {
    let mut text = format!("{:<30}{:>10}{:>12}{:>8}\n", "", "holdfast", "QEMU, TLS", "ratio");
    for Row { figure, holdfast, qemu, ratio, bar } in &figures.medians {
        let verdict = ratio.zip(*bar).map_or_else(String::new, |(ratio, bar)| {
            format!("  (bar {bar}) {}", if ratio <= bar { "holds" } else { "MISSED" })
        });
        let qemu = qemu.map_or_else(|| "-".to_owned(), |qemu| format!("{qemu:.0}"));
        let ratio = ratio.map_or_else(|| "-".to_owned(), |ratio| format!("{ratio:.2}"));
        let _ = writeln!(text, "{figure:<30}{holdfast:>10.0}{qemu:>12}{ratio:>8}{verdict}");
    }
    let _ = writeln!(text, "\n{:<30}{:>10}{:>12}", "holdfast's pause", "ms", "share");
    for StepRow { name, ms, share } in &figures.pause_steps {
        let _ = writeln!(text, "{name:<30}{ms:>10.1}{:>10.0} %", share * 100.0);
    }
    let _ = match figures.commit_share {
        Some(share) => writeln!(text, "the commit takes {:.1} % of the pause", share * 100.0),
        None => writeln!(text, "the commit is not among the steps of the pause"),
    };
    if !figures.profile.is_empty() {
        let _ = writeln!(text, "\n{}", profile::table(&figures.profile));
    }
    let _ = writeln!(text, "\n{}", figures.how);
    text
}
