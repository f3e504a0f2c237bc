//! The decisions of a failover test: whether a node may be reset, and how its HA VMs recover.
//!
//! ```text
//! check ─► the caller resets the machine ─► Progress::observe, for each new status ─► Report
//! ```
//! Invariant: [`check`] refuses if losing the node would cost the quorum or leave an HA VM without a node.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::NodeState;
use crate::{Reason, v1};

/// How often to read the HA status. It is the resolution of the report's times.
pub const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// How long to wait for the VMs and the node if the request has no limit.
pub const DEFAULT_LIMIT: Duration = Duration::from_secs(900);

/// Why a node is not reset.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Denied {
    /// The stable code.
    pub reason: Reason,
    /// One line that names the node.
    pub summary: String,
    /// Everything that makes a reset unsafe now. Empty if the request itself is wrong.
    pub obstacles: Vec<String>,
    /// What to do.
    pub remedy: &'static str,
}

/// Checks that the node may be reset now, and returns what its failure will mean.
///
/// # Errors
/// [`Denied`]
pub fn check<'a>(
    request: &v1::RehearseRequest,
    status: &v1::HaStatus,
    cluster: &'a v1::ClusterStatus,
) -> Result<&'a v1::NodeFailure, Denied> {
    let node = request.node.as_str();
    let mut members = cluster.members.iter().filter_map(|member| member.member.as_ref());
    if members.any(|member| member.node_id == cluster.answered_by && member.name == node) {
        return Err(Denied {
            reason: Reason::InvalidArgument,
            summary: format!(
                "clusterctl is connected to {node}, and would lose the connection during the test"
            ),
            obstacles: Vec::new(),
            remedy: "run the command on another node, or use a context that names other nodes",
        });
    }
    let forecast = cluster.if_fails.iter().find(|failure| failure.node == node);
    let forecast = forecast.ok_or_else(|| Denied {
        reason: Reason::NodeNotFound,
        summary: format!("no node `{node}` is up in this cluster"),
        obstacles: Vec::new(),
        remedy: "see `clusterctl node list`",
    })?;
    let obstacles = obstacles(node, status, forecast, request.with_others);
    if obstacles.is_empty() {
        return Ok(forecast);
    }
    Err(Denied {
        reason: Reason::RehearsalRefused,
        summary: format!("cannot test the failover of {node}: {node} was not reset"),
        obstacles,
        remedy: "see `clusterctl ha status` and `clusterctl cluster status`",
    })
}

/// The reasons not to reset the node now.
fn obstacles(
    node: &str,
    status: &v1::HaStatus,
    forecast: &v1::NodeFailure,
    with_others: bool,
) -> Vec<String> {
    let mut reasons = Vec::new();
    if !status.disarmed.is_empty() {
        reasons.push("HA is disarmed".to_owned());
    }
    for other in status.nodes.iter().filter(|other| other.node_state() != NodeState::Online) {
        reasons.push(format!("{} is {}", other.name, other.state));
    }
    for vm in status.resources.iter().filter(|vm| vm.should_run() && !vm.is_started()) {
        reasons.push(format!("VM {} is {}", vm.vm, vm.state));
    }
    if !forecast.quorum {
        reasons.push(format!("without {node} the cluster has no quorum"));
    }
    if !forecast.unplaceable.is_empty() {
        let vms = forecast.unplaceable.join(", ");
        reasons.push(format!("no other node could take {vms}"));
    }
    if !forecast.wait.is_empty() && !with_others {
        let vms = forecast.wait.join(", ");
        reasons.push(format!("{vms} would go down with it (--with-others allows that)"));
    }
    reasons
}

/// The result of the task and of `ha rehearse -o json`. Times count from the reset.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Report {
    /// The node that was reset.
    pub node: String,
    /// When the node was declared dead. `None`: it returned before that.
    pub dead_ms: Option<u64>,
    /// When the node was online again. `None`: not within the time limit.
    pub back_ms: Option<u64>,
    /// Its HA VMs that run again.
    pub vms: Vec<Recovered>,
    /// Its HA VMs that did not run again within the time limit.
    pub missing: Vec<String>,
}

/// A VM that runs again.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Recovered {
    /// Its name.
    pub vm: String,
    /// Where it runs.
    pub node: String,
    /// When it was first seen running.
    pub started_ms: u64,
}

impl Report {
    /// The VMs, and the node, that are not back. Empty if the test has passed.
    #[must_use]
    pub fn late(&self) -> Vec<&str> {
        let node = self.back_ms.is_none().then_some(self.node.as_str());
        self.missing.iter().map(String::as_str).chain(node).collect()
    }
}

/// Follows the recovery after the reset.
#[derive(Debug)]
pub struct Progress {
    report: Report,
    /// Of the node's HA VMs before the reset. A VM has recovered only at a later generation.
    generations: BTreeMap<String, u64>,
    was_offline: bool,
}

impl Progress {
    /// `before` is the status that [`check`] accepted.
    #[must_use]
    pub fn new(node: &str, before: &v1::HaStatus) -> Self {
        let lost = || before.resources.iter().filter(|vm| vm.node == node && vm.should_run());
        let missing = lost().map(|vm| vm.vm.clone()).collect();
        let generations = lost().map(|vm| (vm.vm.clone(), vm.generation)).collect();
        let report = Report { node: node.to_owned(), missing, ..Report::default() };
        Self { report, generations, was_offline: false }
    }

    /// Takes a status that was read `elapsed` after the reset. Returns lines for the log.
    pub fn observe(&mut self, status: &v1::HaStatus, elapsed: Duration) -> Vec<String> {
        let mut log = Vec::new();
        if !status.quorum {
            return log;
        }
        let ms = u64::try_from(elapsed.as_millis()).unwrap_or(u64::MAX);
        let report = &mut self.report;
        let node = status.nodes.iter().find(|node| node.name == report.node);
        let state = node.map_or(NodeState::Gone, v1::HaNode::node_state);
        self.was_offline |= state != NodeState::Online;
        if matches!(state, NodeState::Fencing | NodeState::Fenced) && report.dead_ms.is_none() {
            report.dead_ms = Some(ms);
            log.push(format!("{} was declared dead after {}", report.node, seconds(ms)));
        }
        for vm in status.resources.iter().filter(|vm| vm.is_started()) {
            if let Some(index) = report.missing.iter().position(|missing| *missing == vm.vm)
                && self.generations.get(&vm.vm).is_some_and(|before| vm.generation > *before)
            {
                report.missing.remove(index);
                log.push(format!("{} runs on {} after {}", vm.vm, vm.node, seconds(ms)));
                let (vm, node) = (vm.vm.clone(), vm.node.clone());
                report.vms.push(Recovered { vm, node, started_ms: ms });
            }
        }
        if report.missing.is_empty() && self.was_offline && state == NodeState::Online {
            report.back_ms = Some(ms);
        }
        log
    }

    /// Whether the VMs and the node are all back.
    #[must_use]
    pub fn is_complete(&self) -> bool {
        self.report.back_ms.is_some()
    }

    /// What has been observed.
    #[must_use]
    pub fn into_report(self) -> Report {
        self.report
    }
}

/// A time of the report, such as `61.5 s`.
#[must_use]
pub fn seconds(ms: u64) -> String {
    format!("{}.{} s", ms / 1000, ms % 1000 / 100)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cluster_that_is_not_well_or_would_not_be_is_left_alone() {
        let node = |name: &str, state: &str| v1::HaNode {
            name: name.to_owned(),
            state: state.to_owned(),
            ..v1::HaNode::default()
        };
        let well = v1::HaStatus {
            nodes: vec![node("node1", "online"), node("node2", "online")],
            ..v1::HaStatus::default()
        };
        let harmless = v1::NodeFailure { quorum: true, ..v1::NodeFailure::default() };
        assert!(obstacles("node2", &well, &harmless, false).is_empty());
        let plain = v1::NodeFailure { wait: vec!["build".to_owned()], ..harmless.clone() };
        assert!(obstacles("node2", &well, &plain, false)[0].contains("build would go down"));
        assert!(obstacles("node2", &well, &plain, true).is_empty());
        let crowded = v1::NodeFailure { unplaceable: vec!["web".to_owned()], ..harmless.clone() };
        assert!(obstacles("node2", &well, &crowded, true)[0].contains("take web"));
        let last = v1::NodeFailure { quorum: false, ..harmless.clone() };
        assert!(obstacles("node2", &well, &last, true)[0].contains("quorum"));
        let mut ill = well.clone();
        ill.nodes[0].state = "maintenance".to_owned();
        ill.disarmed = "freeze".to_owned();
        assert_eq!(obstacles("node2", &ill, &harmless, true).len(), 2);
    }

    /// `state` is that of n1. `web` is started on `owner`; the two other VMs never count.
    fn status(state: &str, owner: &str, generation: u64) -> v1::HaStatus {
        let vm = |vm: &str, node: &str, state: &str| v1::HaResource {
            vm: vm.to_owned(),
            node: node.to_owned(),
            state: state.to_owned(),
            requested: state.to_owned(),
            generation,
            ..v1::HaResource::default()
        };
        let resources = vec![
            vm("web", owner, "started"),
            vm("db", "n2", "started"),
            vm("old", "n1", "stopped"),
        ];
        let n1 =
            v1::HaNode { name: "n1".to_owned(), state: state.to_owned(), ..Default::default() };
        v1::HaStatus { quorum: true, nodes: vec![n1], resources, ..v1::HaStatus::default() }
    }

    #[test]
    fn a_vm_has_recovered_at_a_later_generation_and_the_node_after_it_was_offline() {
        let before = status("online", "n1", 1);
        assert_eq!(Progress::new("n1", &before).into_report().late(), ["web", "n1"]);
        let mut progress = Progress::new("n1", &before);
        let mut observe = |status: v1::HaStatus, s: u64| {
            (progress.observe(&status, Duration::from_secs(s)).join("; "), progress.is_complete())
        };
        let pending = |log: &str| (log.to_owned(), false);
        assert_eq!(observe(before, 1), pending(""));
        let no_quorum = v1::HaStatus { quorum: false, ..status("fenced", "n2", 2) };
        assert_eq!(observe(no_quorum, 2), pending(""));
        assert_eq!(
            observe(status("fencing", "n1", 1), 3),
            pending("n1 was declared dead after 3.0 s")
        );
        assert_eq!(observe(status("fenced", "n2", 2), 4), pending("web runs on n2 after 4.0 s"));
        assert_eq!(observe(status("online", "n2", 2), 5), (String::new(), true));
        let expected = serde_json::json!({
            "node": "n1", "dead_ms": 3000, "back_ms": 5000, "missing": [],
            "vms": [{"vm": "web", "node": "n2", "started_ms": 4000}],
        });
        assert_eq!(serde_json::to_value(progress.into_report()).unwrap(), expected);

        let empty = status("online", "n2", 1);
        let mut progress = Progress::new("n1", &empty);
        progress.observe(&empty, POLL_INTERVAL);
        assert!(!progress.is_complete(), "the cluster has not noticed the reset yet");
    }
}
