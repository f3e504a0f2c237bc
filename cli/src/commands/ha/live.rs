//! `ha simulate --live`: what would happen in this cluster, as it is? Nothing is changed.

use std::fmt::Write as _;

use ha_simulator::outcome::{Kind, NodeOutcome, ResourceOutcome};
use ha_simulator::scenario::{StepSpec, Switch};
use ha_simulator::{Outcome, Scenario};
use proto::{ByteSize, TimeSpan};
use serde::Serialize;

use super::present::{self, Present};
use crate::connect::Session;
use crate::failure::{Exit, Failure};
use crate::output;

/// Events to simulate.
#[derive(Debug, Clone, Default, clap::Args)]
pub(crate) struct Suppose {
    /// Simulate simultaneous power loss on these nodes
    #[arg(long, value_delimiter = ',', value_name = "NODES", requires = "live")]
    fail: Vec<String>,
    /// Simulate a hang of these nodes, until the watchdog resets them or 10 minutes pass
    #[arg(long, value_delimiter = ',', value_name = "NODES", requires = "live")]
    hang: Vec<String>,
    /// Simulate network isolation of these nodes
    #[arg(long, value_delimiter = ',', value_name = "NODES", requires = "live")]
    isolate: Vec<String>,
    /// Simulate draining these nodes
    #[arg(long, value_delimiter = ',', value_name = "NODES", requires = "live")]
    drain: Vec<String>,
    /// Simulate these nodes leaving maintenance
    #[arg(long, value_delimiter = ',', value_name = "NODES", requires = "live")]
    resume: Vec<String>,
    /// Add these nodes before all other events, each as NAME or NAME=CPUS:MEMORY_MIB [default size:
    /// that of the largest node]
    #[arg(long, value_delimiter = ',', value_name = "NODES", requires = "live")]
    add_node: Vec<String>,
    /// Simulated live migration throughput per second [default: the cluster's
    /// `migration.bandwidth`, else 512MiB]
    #[arg(long, value_name = "SIZE", requires = "live")]
    migration_speed: Option<ByteSize>,
}

/// What one of two migrations at a time gets of a network of 10 Gbit/s.
const MIGRATION_SPEED: ByteSize = ByteSize(512 << 20);
/// A migration without any memory: both ends are made ready, and the commit is waited for.
const MIGRATION_LEAST_MS: u64 = 1_000;
/// No scenario takes longer for one.
const MIGRATION_MOST_MS: u64 = 86_400_000;
/// By then the model's nodes have their leases, and nothing has moved for the load's sake (`ha.rebalance_hold` is 10 s at
/// least): what is supposed happens to the cluster as it is, not as it would be at rest.
const BEGINS_AFTER: &str = "6s";

impl Suppose {
    fn is_empty(&self) -> bool {
        let lists =
            [&self.fail, &self.hang, &self.isolate, &self.drain, &self.resume, &self.add_node];
        lists.iter().all(|list| list.is_empty())
    }

    /// In words, for the head of the answer.
    fn words(&self) -> String {
        let mut words = Vec::new();
        for (list, what) in [
            (&self.add_node, "joins"),
            (&self.resume, "is resumed"),
            (&self.drain, "is drained"),
            (&self.isolate, "is cut off"),
            (&self.hang, "hangs"),
            (&self.fail, "loses power"),
        ] {
            words.extend(list.iter().map(|node| format!("{node} {what}")));
        }
        words.join(", ")
    }

    /// As a scenario's steps: first what makes room, then what goes wrong.
    fn steps(&self, largest: (u32, u64)) -> Result<Vec<StepSpec>, Failure> {
        let mut before = Vec::new();
        for node in &self.add_node {
            before.push(added(node, largest)?);
        }
        before.extend(self.resume.iter().map(|node| format!("maintenance {node} off")));
        let mut then: Vec<String> =
            self.drain.iter().map(|node| format!("maintenance {node} on")).collect();
        then.extend(self.isolate.iter().map(|node| format!("network {node} off")));
        then.extend(self.hang.iter().map(|node| format!("hang {node} 10min")));
        then.extend(self.fail.iter().map(|node| format!("power {node} off")));
        let steps = [before, then].into_iter().filter(|commands| !commands.is_empty());
        let step =
            |(commands, after): (_, &str)| StepSpec { after: Some(after.to_owned()), commands };
        Ok(steps.zip([BEGINS_AFTER, "quiescent"]).map(step).collect())
    }
}

fn added(node: &str, (cpus, memory_mib): (u32, u64)) -> Result<String, Failure> {
    let Some((name, size)) = node.split_once('=') else {
        return Ok(format!("add-node {node} {cpus} {memory_mib}"));
    };
    match size.split_once(':') {
        Some((cpus, memory_mib)) => Ok(format!("add-node {name} {cpus} {memory_mib}")),
        None => Err(Failure::new(Exit::Usage, format!("invalid node to add: `{node}`"))
            .remedy("write NAME, or NAME=CPUS:MEMORY_MIB as in node4=16:65536")),
    }
}

/// The answer.
#[derive(Debug, Serialize)]
struct Forecast {
    /// `freeze` or `ignore`: HA is disarmed; empty: it is armed.
    disarmed: String,
    /// Of the configuration.
    revision: u64,
    /// What was supposed.
    supposed: String,
    /// How long until nothing is under way any more.
    settled_after_ms: u64,
    /// Changes of a VM's node, in order; times from the moment supposed.
    moves: Vec<Move>,
    /// VMs that should run and do not in the end.
    down: Vec<Down>,
    /// VMs that are still on a node that was to be drained.
    stay: Vec<Stay>,
    /// What each live migration was taken to copy in a second, bytes: all of a VM's memory, once.
    migration_bytes_s: u64,
    /// Nodes that are fenced.
    fenced: Vec<String>,
    /// What the model leaves out.
    left_out: Vec<String>,
    /// Promises of HA that would be broken: a bug, if there are any.
    violations: Vec<String>,
}

#[derive(Debug, Serialize)]
struct Move {
    vm: String,
    from: String,
    to: String,
    kind: Kind,
    after_ms: u64,
    /// In all, of the VM.
    down_ms: u64,
}

#[derive(Debug, Serialize)]
struct Down {
    vm: String,
    state: String,
    why: String,
}

#[derive(Debug, Serialize)]
struct Stay {
    vm: String,
    node: String,
    why: String,
}

/// Plays it, and prints what comes of it.
///
/// # Errors
/// The cluster's; names that are none; a broken promise.
pub(crate) async fn simulate(
    session: &Session,
    suppose: &Suppose,
    seed: Option<u64>,
) -> Result<(), Failure> {
    if suppose.is_empty() {
        return Err(Failure::new(Exit::Usage, "no event to simulate").remedy(
            "specify at least one of --fail NODE, --hang NODE, --isolate NODE, --drain NODE, \
             --add-node NAME",
        ));
    }
    let mut present = present::read(session).await?;
    let speed = suppose.migration_speed.or(present.bandwidth).unwrap_or(MIGRATION_SPEED);
    let scenario = &mut present.scenario;
    let largest = scenario.nodes.values().max_by_key(|node| node.memory_mib);
    let largest = largest.map_or((16, 65_536), |node| (node.cpus, node.memory_mib));
    let already = scenario.steps.len();
    scenario.steps.extend(suppose.steps(largest)?);
    scenario.seed = seed.unwrap_or(scenario.seed);
    set_move_times(scenario, speed);
    let checked = scenario.clone().check_present().map_err(|error| {
        let what = "cannot run the simulation";
        Failure::new(Exit::Usage, what)
            .why(error.to_string())
            .remedy("see `clusterctl node list` and `clusterctl vm list`")
    })?;
    let outcome = ha_simulator::run(&checked);
    let forecast = forecast(&outcome, already, suppose, present, speed);
    output::print(session.global.output, &forecast, table)?;
    match forecast.violations.as_slice() {
        [] => Ok(()),
        violations => Err(Failure::new(Exit::Failed, "an HA safety invariant would be violated")
            .why(violations.join("; "))),
    }
}

/// All of a VM's memory is copied once: its guest may use less, and may write to it meanwhile.
fn set_move_times(scenario: &mut Scenario, ByteSize(bytes_s): ByteSize) {
    for resource in scenario.resources.values_mut() {
        let copied_ms = (resource.memory_mib << 20).saturating_mul(1_000) / bytes_s.max(1);
        let move_ms = copied_ms.saturating_add(MIGRATION_LEAST_MS).min(MIGRATION_MOST_MS);
        resource.move_time = Some(TimeSpan::from_ms(move_ms));
    }
}

/// A VM's name in the cluster.
fn plain(id: &str) -> String {
    id.strip_prefix("vm:").unwrap_or(id).to_owned()
}

fn forecast(
    outcome: &Outcome,
    already: usize,
    suppose: &Suppose,
    present: Present,
    ByteSize(migration_bytes_s): ByteSize,
) -> Forecast {
    let Present { scenario, revision, disarmed, left_out, .. } = present;
    let began_ms = outcome.steps_at_ms.get(already).copied().unwrap_or_default();
    let down_ms = |id: &str| outcome.resources.get(id).map_or(0, |resource| resource.down_ms);
    let moves: Vec<Move> = outcome
        .moves
        .iter()
        .map(|moved| Move {
            vm: plain(&moved.resource),
            from: moved.from.to_string(),
            to: moved.to.to_string(),
            kind: moved.kind,
            after_ms: moved.at_ms.saturating_sub(began_ms),
            down_ms: down_ms(&moved.resource),
        })
        .collect();
    let is_up = |node: &NodeOutcome| node.power == Switch::On && node.network == Switch::On;
    let has_quorum =
        2 * outcome.nodes.values().filter(|node| is_up(node)).count() > outcome.nodes.len();
    let owner_is_up = |resource: &ResourceOutcome| {
        resource.owner.as_ref().and_then(|owner| outcome.nodes.get(owner)).is_some_and(is_up)
    };
    let waits = |id: &str| match scenario.resources.get(id).is_none_or(|resource| resource.ha) {
        false => "not an HA VM: waiting for its node",
        true if !disarmed.is_empty() => "HA is disarmed",
        true if has_quorum => "waiting",
        true => "quorum is lost, and HA VMs do not run without quorum",
    };
    let down = outcome.resources.iter().filter(|(_, resource)| {
        let wanted = resource.requested == proto::record::Requested::Started;
        wanted && resource.running_on.is_empty()
    });
    let down = down.map(|(id, resource)| Down {
        vm: plain(id),
        state: match resource.state.as_str() {
            "running" if owner_is_up(resource) => "stopped by its node".to_owned(),
            "running" => "lost with its node".to_owned(),
            state => state.to_owned(),
        },
        why: resource.message.clone().unwrap_or_else(|| waits(id).to_owned()),
    });
    let down = down.collect();
    let last_ms = outcome.timeline.last().map_or(began_ms, |line| line.at_ms);
    Forecast {
        disarmed,
        revision,
        supposed: suppose.words(),
        settled_after_ms: last_ms.saturating_sub(began_ms),
        moves,
        down,
        stay: outcome.resources.iter().filter_map(|it| stays(it, &suppose.drain)).collect(),
        migration_bytes_s,
        fenced: outcome.fenced.iter().map(ToString::to_string).collect(),
        left_out,
        violations: outcome.violations.clone(),
    }
}

/// A VM that has not left a node which was to be drained.
fn stays((id, resource): (&String, &ResourceOutcome), drained: &[String]) -> Option<Stay> {
    let mut on = resource.running_on.iter();
    let node = on.find(|node| drained.iter().any(|drained| drained == node.as_str()))?;
    let why = match resource.requested {
        proto::record::Requested::Ignored => "ignored by HA on request",
        _ => "it cannot be moved",
    };
    let why = resource.message.clone().unwrap_or_else(|| why.to_owned());
    Some(Stay { vm: plain(id), node: node.to_string(), why })
}

fn table(forecast: &Forecast) -> String {
    let seconds = |ms: u64| format!("{}.{} s", ms / 1000, ms % 1000 / 100);
    let mut parts = Vec::new();
    if !forecast.disarmed.is_empty() {
        parts.push(format!(
            "HA is DISARMED ({}): nothing is fenced, started or moved automatically until \
             `clusterctl ha arm`. The simulation reflects this",
            forecast.disarmed
        ));
    }
    parts.push(format!(
        "If {} (the cluster as of revision {}; nothing is changed):",
        forecast.supposed, forecast.revision
    ));
    if !forecast.moves.is_empty() {
        let rows = forecast.moves.iter().map(|moved| {
            let (vm, from, to) = (moved.vm.clone(), moved.from.clone(), moved.to.clone());
            let down = if moved.down_ms == 0 { "-".to_owned() } else { seconds(moved.down_ms) };
            [vm, from, to, moved.kind.word().to_owned(), seconds(moved.after_ms), down]
        });
        parts.push(output::columns(["VM", "FROM", "TO", "HOW", "AFTER", "DOWN"], rows));
    }
    if !forecast.down.is_empty() {
        let rows = forecast
            .down
            .iter()
            .map(|down| [down.vm.clone(), down.state.clone(), down.why.clone()]);
        parts.push(output::columns(["NOT RUNNING", "STATE", "WHY"], rows));
    }
    if !forecast.stay.is_empty() {
        let rows =
            forecast.stay.iter().map(|stay| [stay.vm.clone(), stay.node.clone(), stay.why.clone()]);
        parts.push(output::columns(["STAYS", "ON", "WHY"], rows));
    }
    let mut end = format!(
        "{} VM(s) moved, {} not running; stable after {}",
        forecast.moves.len(),
        forecast.down.len(),
        seconds(forecast.settled_after_ms)
    );
    if !forecast.fenced.is_empty() {
        let _ = write!(end, "; fenced: {}", forecast.fenced.join(", "));
    }
    parts.push(end);
    if forecast.moves.iter().any(|moved| !matches!(moved.kind, Kind::Recover | Kind::Relocate)) {
        parts.push(format!(
            "The simulation assumes that each live migration copies the VM's memory once, at {} \
             per second (--migration-speed)",
            output::size(forecast.migration_bytes_s)
        ));
    }
    parts.extend(forecast.left_out.iter().map(|what| format!("not simulated: {what}")));
    parts.join("\n\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Of three nodes; on the first are a VM of 4 GiB, one with disks of its node's own, and one without HA.
    fn forecast_if(suppose: &Suppose) -> Forecast {
        forecast_with("", suppose)
    }

    fn forecast_with(policy: &str, suppose: &Suppose) -> Forecast {
        let cluster = "[nodes.n1]\n[nodes.n2]\n[nodes.n3]\n\
            [resources.\"vm:web\"]\nnode = \"n1\"\nmemory_mib = 4096\n\
            [resources.\"vm:files\"]\nnode = \"n1\"\nlocal = true\n\
            [resources.\"vm:build\"]\nnode = \"n1\"\nha = false\n";
        let mut scenario =
            Scenario::from_toml(&format!("[policy]\n{policy}\n{cluster}")).unwrap().spec;
        scenario.steps.extend(suppose.steps((1, 1)).unwrap());
        let speed = ByteSize(64 << 20);
        set_move_times(&mut scenario, speed);
        let outcome = ha_simulator::run(&scenario.clone().check("").unwrap());
        let (disarmed, left_out) = (String::new(), Vec::new());
        let present = Present { scenario, revision: 7, disarmed, left_out, bandwidth: None };
        forecast(&outcome, 0, suppose, present, speed)
    }

    fn moved(forecast: &Forecast) -> Vec<&str> {
        let mut vms: Vec<&str> = forecast.moves.iter().map(|moved| moved.vm.as_str()).collect();
        vms.sort_unstable();
        vms
    }

    #[test]
    fn a_drain_takes_as_long_as_its_memory_and_names_what_stays() {
        let drain = vec!["n1".to_owned()];
        let forecast = forecast_if(&Suppose { drain, ..Suppose::default() });
        assert!(forecast.violations.is_empty() && forecast.down.is_empty(), "{forecast:?}");
        assert_eq!(moved(&forecast), ["build", "web"]);
        assert!((65_000..90_000).contains(&forecast.settled_after_ms), "{forecast:?}");
        let [Stay { vm, node, why }] = forecast.stay.as_slice() else { panic!("{forecast:?}") };
        assert_eq!((vm.as_str(), node.as_str()), ("files", "n1"));
        assert!(why.contains("local storage pool"), "{why}");
    }

    #[test]
    fn a_node_fails_before_the_load_was_evened_out() {
        let suppose = Suppose { fail: vec!["n1".to_owned()], ..Suppose::default() };
        let forecast = forecast_with("auto_rebalance = true", &suppose);
        let [Move { vm, from, kind: Kind::Recover, .. }] = forecast.moves.as_slice() else {
            panic!("{forecast:?}")
        };
        assert_eq!((vm.as_str(), from.as_str()), ("web", "n1"));
    }

    #[test]
    fn a_lost_quorum_is_named() {
        let fail = vec!["n2".to_owned(), "n3".to_owned()];
        let forecast = forecast_if(&Suppose { fail, ..Suppose::default() });
        let web = forecast.down.iter().find(|down| down.vm == "web").unwrap();
        assert!(web.state == "stopped by its node" && web.why.contains("quorum"), "{forecast:?}");
    }

    #[test]
    fn rules_that_a_lost_node_has_made_impossible_are_no_obstacle() {
        let cluster = "[nodes.n1]\n[nodes.n2]\n[nodes.n3]\n\
            [resources.\"vm:a\"]\nnode = \"n1\"\n[resources.\"vm:b\"]\nnode = \"n2\"\n\
            [resources.\"vm:c\"]\nnode = \"n2\"\nrequested = \"stopped\"\n\
            [[rules]]\nkind = \"anti-affinity\"\nstrict = true\n\
            resources = [\"vm:a\", \"vm:b\", \"vm:c\"]\n";
        let mut scenario = Scenario::from_toml(cluster).unwrap().spec;
        scenario.nodes.remove(&"n3".parse().unwrap());
        let refused = scenario.clone().check("").unwrap_err().to_string();
        assert!(refused.contains("may run on 2 nodes only"), "{refused}");
        let outcome = ha_simulator::run(&scenario.check_present().unwrap());
        assert!(outcome.violations.is_empty(), "{outcome:?}");
    }

    #[test]
    fn what_a_dead_node_takes_with_it_is_named_with_the_reason() {
        let fail = vec!["n1".to_owned()];
        let forecast = forecast_if(&Suppose { fail, ..Suppose::default() });
        assert!(forecast.violations.is_empty() && forecast.stay.is_empty(), "{forecast:?}");
        assert_eq!(moved(&forecast), ["web"]);
        let down: Vec<(&str, &str)> =
            forecast.down.iter().map(|down| (down.vm.as_str(), down.state.as_str())).collect();
        assert_eq!(down, [("build", "lost with its node"), ("files", "unplaceable")]);
        assert!(forecast.down[0].why.contains("not an HA VM"), "{forecast:?}");
    }
}
