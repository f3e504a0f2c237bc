//! What would happen in a real cluster, as it is now. The agent runs this for `Monitoring.Simulate`,
//! and `clusterctl` runs it itself if the agent is too old for that.

mod hardware;
mod present;

use proto::v1::{Forecast, ForecastDown, ForecastMove, ForecastStay, SimulateRequest};
use proto::{ByteSize, Name, TimeSpan};

pub use present::{File, PREFIXES, Present};

use crate::outcome::{Kind, NodeOutcome, ResourceOutcome};
use crate::scenario::{StepSpec, Switch};
use crate::{Outcome, Scenario};

/// Nodes that one request may name, in all.
const NODES_MAX: usize = 256;
/// What one of two migrations at a time gets of a network of 10 Gbit/s.
const MIGRATION_SPEED: ByteSize = ByteSize(512 << 20);
/// A migration without any memory: both ends are made ready, and the commit is waited for.
const MIGRATION_LEAST_MS: u64 = 1_000;
/// No scenario takes longer for one.
const MIGRATION_MOST_MS: u64 = 86_400_000;
/// By then the model's nodes have their leases, and nothing has moved for the load's sake (`ha.rebalance_hold` is 10 s at
/// least): what is supposed happens to the cluster as it is, not as it would be at rest.
const BEGINS_AFTER: &str = "6s";

/// Why a request cannot be simulated.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct Invalid(String);

/// Checks what does not depend on the cluster.
///
/// # Errors
/// [`Invalid`]
pub fn check(request: &SimulateRequest) -> Result<(), Invalid> {
    let SimulateRequest { fail, hang, isolate, drain, resume, add_nodes, .. } = request;
    let existing = || [fail, hang, isolate, drain, resume].into_iter().flatten();
    let count = existing().count() + add_nodes.len();
    if !(1..=NODES_MAX).contains(&count) {
        return Err(Invalid(format!("a simulation takes 1 to {NODES_MAX} events, not {count}")));
    }
    existing().try_for_each(|node| name(node).map(drop))?;
    add_nodes.iter().try_for_each(|node| added(node, (1, 1)).map(drop))
}

/// Plays the events of a request.
///
/// # Errors
/// [`Invalid`], for example if there is no such node.
pub fn forecast(mut present: Present, request: &SimulateRequest) -> Result<Forecast, Invalid> {
    check(request)?;
    let speed = request.migration_bytes_s.map(ByteSize).or(present.bandwidth);
    let speed = speed.unwrap_or(MIGRATION_SPEED);
    let scenario = &mut present.scenario;
    let largest = scenario.nodes.values().max_by_key(|node| node.memory_mib);
    let largest = largest.map_or((16, 65_536), |node| (node.cpus, node.memory_mib));
    let already = scenario.steps.len();
    scenario.steps.extend(steps(request, largest)?);
    scenario.seed = request.seed.unwrap_or(scenario.seed);
    set_move_times(scenario, speed);
    let checked = scenario.clone().check_present().map_err(|error| {
        Invalid(format!("{error}; see `clusterctl node list` and `clusterctl vm list`"))
    })?;
    let outcome = std::mem::take(&mut present.hardware).run(checked);
    Ok(summarize(&outcome, already, request, present, speed))
}

/// The events in words.
fn words(request: &SimulateRequest) -> String {
    let mut words = Vec::new();
    for (list, what) in [
        (&request.add_nodes, "joins"),
        (&request.resume, "is resumed"),
        (&request.drain, "is drained"),
        (&request.isolate, "is cut off"),
        (&request.hang, "hangs"),
        (&request.fail, "loses power"),
    ] {
        words.extend(list.iter().map(|node| format!("{node} {what}")));
    }
    words.join(", ")
}

/// The events as a scenario's steps: first what makes room, then what goes wrong.
fn steps(request: &SimulateRequest, largest: (u32, u64)) -> Result<Vec<StepSpec>, Invalid> {
    let mut before = Vec::new();
    for node in &request.add_nodes {
        before.push(added(node, largest)?);
    }
    before.extend(request.resume.iter().map(|node| format!("maintenance {node} off")));
    let mut then: Vec<String> =
        request.drain.iter().map(|node| format!("maintenance {node} on")).collect();
    then.extend(request.isolate.iter().map(|node| format!("network {node} off")));
    then.extend(request.hang.iter().map(|node| format!("hang {node} 10min")));
    then.extend(request.fail.iter().map(|node| format!("power {node} off")));
    let steps = [before, then].into_iter().filter(|commands| !commands.is_empty());
    let step = |(commands, after): (_, &str)| StepSpec { after: Some(after.to_owned()), commands };
    Ok(steps.zip([BEGINS_AFTER, "quiescent"]).map(step).collect())
}

fn name(node: &str) -> Result<Name, Invalid> {
    node.parse().map_err(|error| Invalid(format!("invalid node name: {error}")))
}

fn added(node: &str, largest: (u32, u64)) -> Result<String, Invalid> {
    let parse = |size: &str| -> Option<(u32, u64)> {
        let (cpus, memory_mib) = size.split_once(':')?;
        let (cpus, memory_mib): (u32, u64) = (cpus.parse().ok()?, memory_mib.parse().ok()?);
        let fits = (1..=65_536).contains(&cpus) && (1..=1 << 30).contains(&memory_mib);
        fits.then_some((cpus, memory_mib))
    };
    let (node, size) = node.split_once('=').map_or((node, Some(largest)), |it| (it.0, parse(it.1)));
    let node = name(node)?;
    let (cpus, memory_mib) = size.ok_or_else(|| {
        Invalid(format!(
            "invalid size of the node to add, {node}: write NAME, or NAME=CPUS:MEMORY_MIB as in \
             node4=16:65536"
        ))
    })?;
    Ok(format!("add-node {node} {cpus} {memory_mib}"))
}

/// As `ForecastMove.kind` has it.
fn code(kind: Kind) -> &'static str {
    match kind {
        Kind::Recover => "recover",
        Kind::Live => "live",
        Kind::Relocate => "relocate",
        Kind::Failback => "failback",
        Kind::Rebalance => "rebalance",
    }
}

/// A `ForecastMove.kind` in words. One that is unknown here stays as it is.
#[must_use]
pub fn kind_in_words(kind: &str) -> &str {
    let all = [Kind::Recover, Kind::Live, Kind::Relocate, Kind::Failback, Kind::Rebalance];
    match all.into_iter().find(|known| code(*known) == kind) {
        Some(known) => known.word(),
        None => kind,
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

fn summarize(
    outcome: &Outcome,
    already: usize,
    request: &SimulateRequest,
    present: Present,
    ByteSize(migration_bytes_s): ByteSize,
) -> Forecast {
    let Present { scenario, revision, disarmed, left_out, .. } = present;
    let began_ms = outcome.steps_at_ms.get(already).copied().unwrap_or_default();
    let down_ms = |id: &str| outcome.resources.get(id).map_or(0, |resource| resource.down_ms);
    let moves: Vec<ForecastMove> = outcome
        .moves
        .iter()
        .map(|moved| ForecastMove {
            vm: plain(&moved.resource),
            from: moved.from.to_string(),
            to: moved.to.to_string(),
            kind: code(moved.kind).to_owned(),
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
    let down = down.map(|(id, resource)| ForecastDown {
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
        supposed: words(request),
        settled_after_ms: last_ms.saturating_sub(began_ms),
        moves,
        down,
        stay: outcome.resources.iter().filter_map(|it| stays(it, &request.drain)).collect(),
        migration_bytes_s,
        fenced: outcome.fenced.iter().map(ToString::to_string).collect(),
        left_out,
        violations: outcome.violations.clone(),
    }
}

/// A VM that has not left a node which was to be drained.
fn stays((id, resource): (&String, &ResourceOutcome), drained: &[String]) -> Option<ForecastStay> {
    let mut on = resource.running_on.iter();
    let node = on.find(|node| drained.iter().any(|drained| drained == node.as_str()))?;
    let why = match resource.requested {
        proto::record::Requested::Ignored => "ignored by HA on request",
        _ => "it cannot be moved",
    };
    let why = resource.message.clone().unwrap_or_else(|| why.to_owned());
    Some(ForecastStay { vm: plain(id), node: node.to_string(), why })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Of three nodes; on the first are a VM of 4 GiB, one with disks of its node's own, and one without HA.
    fn forecast_if(suppose: &SimulateRequest) -> Forecast {
        forecast_with("", suppose)
    }

    fn forecast_with(policy: &str, suppose: &SimulateRequest) -> Forecast {
        let cluster = "[nodes.n1]\n[nodes.n2]\n[nodes.n3]\n\
            [resources.\"vm:web\"]\nnode = \"n1\"\nmemory_mib = 4096\n\
            [resources.\"vm:files\"]\nnode = \"n1\"\nlocal = true\n\
            [resources.\"vm:build\"]\nnode = \"n1\"\nha = false\n";
        let mut scenario =
            Scenario::from_toml(&format!("[policy]\n{policy}\n{cluster}")).unwrap().spec;
        scenario.steps.extend(steps(suppose, (1, 1)).unwrap());
        let speed = ByteSize(64 << 20);
        set_move_times(&mut scenario, speed);
        let outcome = crate::run(&scenario.clone().check("").unwrap());
        let (disarmed, left_out) = (String::new(), Vec::new());
        let present = Present {
            scenario,
            revision: 7,
            disarmed,
            left_out,
            bandwidth: None,
            hardware: Default::default(),
        };
        summarize(&outcome, 0, suppose, present, speed)
    }

    fn moved(forecast: &Forecast) -> Vec<&str> {
        let mut vms: Vec<&str> = forecast.moves.iter().map(|moved| moved.vm.as_str()).collect();
        vms.sort_unstable();
        vms
    }

    #[test]
    fn a_drain_takes_as_long_as_its_memory_and_names_what_stays() {
        let drain = vec!["n1".to_owned()];
        let forecast = forecast_if(&SimulateRequest { drain, ..SimulateRequest::default() });
        assert!(forecast.violations.is_empty() && forecast.down.is_empty(), "{forecast:?}");
        assert_eq!(moved(&forecast), ["build", "web"]);
        assert!((65_000..90_000).contains(&forecast.settled_after_ms), "{forecast:?}");
        let [ForecastStay { vm, node, why }] = forecast.stay.as_slice() else {
            panic!("{forecast:?}")
        };
        assert_eq!((vm.as_str(), node.as_str()), ("files", "n1"));
        assert!(why.contains("local storage pool"), "{why}");
    }

    #[test]
    fn a_node_fails_before_the_load_was_evened_out() {
        let suppose = SimulateRequest { fail: vec!["n1".to_owned()], ..SimulateRequest::default() };
        let forecast = forecast_with("auto_rebalance = true", &suppose);
        let [ForecastMove { vm, from, kind, .. }] = forecast.moves.as_slice() else {
            panic!("{forecast:?}")
        };
        assert_eq!((vm.as_str(), from.as_str(), kind.as_str()), ("web", "n1", "recover"));
    }

    #[test]
    fn a_request_names_nodes_and_nothing_else() {
        let adding = |node: &str| {
            check(&SimulateRequest { add_nodes: vec![node.to_owned()], ..Default::default() })
        };
        assert!(adding("n4").is_ok() && adding("n4=16:65536").is_ok());
        for node in ["n4 1 1", "n4=16", "n4=0:1", "n4=1:18446744073709551615"] {
            assert!(adding(node).is_err(), "{node}");
        }
        assert!(check(&SimulateRequest::default()).is_err());
        let fail = vec!["n1".to_owned(); NODES_MAX + 1];
        assert!(check(&SimulateRequest { fail, ..Default::default() }).is_err());
    }

    #[test]
    fn a_lost_quorum_is_named() {
        let fail = vec!["n2".to_owned(), "n3".to_owned()];
        let forecast = forecast_if(&SimulateRequest { fail, ..SimulateRequest::default() });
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
        let outcome = crate::run(&scenario.check_present().unwrap());
        assert!(outcome.violations.is_empty(), "{outcome:?}");
    }

    #[test]
    fn what_a_dead_node_takes_with_it_is_named_with_the_reason() {
        let fail = vec!["n1".to_owned()];
        let forecast = forecast_if(&SimulateRequest { fail, ..SimulateRequest::default() });
        assert!(forecast.violations.is_empty() && forecast.stay.is_empty(), "{forecast:?}");
        assert_eq!(moved(&forecast), ["web"]);
        let down: Vec<(&str, &str)> =
            forecast.down.iter().map(|down| (down.vm.as_str(), down.state.as_str())).collect();
        assert_eq!(down, [("build", "lost with its node"), ("files", "unplaceable")]);
        assert!(forecast.down[0].why.contains("not an HA VM"), "{forecast:?}");
    }
}
