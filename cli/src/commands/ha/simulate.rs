//! `clusterctl ha simulate FILE`: what would happen? No cluster is asked; with `--live`, the one there
//! is, as it is now.

use std::path::{Path, PathBuf};

use ha_simulator::{Checked, Outcome, Scenario, ScenarioError};

use super::live::Suppose;
use crate::args::Format;
use crate::failure::{Exit, Failure};
use crate::{input, output};

/// Bytes. A scenario may describe thousands of VMs.
const SCENARIO_MAX: u64 = 16 << 20;

#[derive(Debug, clap::Args)]
pub(crate) struct Simulate {
    /// Scenario file: TOML, or JSON if the name ends in `.json`. Use `-` to read TOML from standard
    /// input
    #[arg(required_unless_present_any = ["live", "explain"])]
    pub(crate) file: Option<PathBuf>,
    /// Simulate from the cluster's current state instead of a file. Changes nothing
    #[arg(long, conflicts_with = "file")]
    pub(crate) live: bool,
    /// Print a commented scenario template with every key and command
    #[arg(long, conflicts_with_all = ["file", "live"])]
    pub(crate) explain: bool,
    #[command(flatten)]
    pub(crate) suppose: Suppose,
    /// Random seed for the jitter of heartbeats, messages and work [default: the scenario's seed]
    #[arg(long)]
    pub(crate) seed: Option<u64>,
}

/// Plays the scenario and prints what happened.
///
/// # Errors
/// A file that is no scenario; a promise that was broken, or an expectation that does not hold.
pub(crate) fn simulate(format: Format, command: &Simulate) -> Result<(), Failure> {
    if command.explain {
        return output::bytes(ha_simulator::FORMAT.as_bytes());
    }
    let file = command.file.as_deref().unwrap_or(Path::new("-"));
    let path = output::source(file);
    let mut scenario = read(file)?;
    if let Some(seed) = command.seed {
        scenario.spec.seed = seed;
    }
    let outcome = ha_simulator::run(&scenario);
    output::print(format, &outcome, table)?;
    match outcome.violations.len() {
        0 => Ok(()),
        count => {
            let why = outcome.violations.join("; ");
            Err(Failure::new(Exit::Failed, format!("{path}: {count} violation(s)")).why(why))
        }
    }
}

fn read(path: &Path) -> Result<Checked, Failure> {
    let text = input::text(path, SCENARIO_MAX)?;
    let json = path.extension().is_some_and(|extension| extension == "json");
    let read = if json { Scenario::from_json(&text) } else { Scenario::from_toml(&text) };
    read.map_err(|error: ScenarioError| {
        Failure::new(Exit::Usage, format!("{} is not a valid scenario", output::source(path)))
            .why(input::excerpt(&error.to_string()))
            .remedy("`clusterctl ha simulate --explain` prints an annotated example")
    })
}

fn table(outcome: &Outcome) -> String {
    let at = |ms: u64| format!("{}.{:03} s", ms / 1000, ms % 1000);
    let lines = outcome.timeline.iter().map(|line| [at(line.at_ms), line.text.clone()]);
    let story = output::columns(["TIME", "WHAT HAPPENED"], lines);
    let resources = outcome.resources.iter().map(|(id, resource)| {
        let running_on: Vec<&str> = resource.running_on.iter().map(AsRef::as_ref).collect();
        [
            id.clone(),
            resource.state.clone(),
            resource.requested.word().to_owned(),
            resource.owner.as_ref().map_or_else(|| "-".to_owned(), ToString::to_string),
            output::or_dash(&running_on.join(", ")),
            at(resource.down_ms),
        ]
    });
    let headings = ["RESOURCE", "STATE", "REQUESTED", "OWNER", "RUNS ON", "DOWN"];
    let resources = output::columns(headings, resources);
    let nodes = outcome.nodes.iter().map(|(name, node)| {
        let word = |switch| match switch {
            ha_simulator::scenario::Switch::On => "on".to_owned(),
            ha_simulator::scenario::Switch::Off => "off".to_owned(),
        };
        let state = node.state.word().to_owned();
        [name.to_string(), word(node.power), word(node.network), state]
    });
    let nodes = output::columns(["NODE", "POWER", "NETWORK", "STATE"], nodes);
    let degraded = match outcome.degraded.as_slice() {
        [] => "nothing is degraded in the end".to_owned(),
        degraded => format!("degraded in the end:\n  {}", degraded.join("\n  ")),
    };
    let verdict = match outcome.violations.as_slice() {
        [] => "ok: no safety invariant was violated, and all expectations were met".to_owned(),
        violations => format!("NOT OK\n{}", violations.join("\n")),
    };
    let name = if outcome.name.is_empty() { "scenario" } else { &outcome.name };
    [name.to_owned(), story, resources, nodes, degraded, verdict].join("\n\n")
}
