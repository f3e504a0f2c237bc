//! `ha rehearse`: a node fails for real, and the report says how its HA VMs came back.
//!
//! ```text
//! look (all is well, and stays so without it) ─► ask ─► reset its machine ─► watch ─► report
//! ```
//! Never: begins where the loss of the node would take the quorum, or leave an HA VM without a place.

use std::collections::BTreeMap;
use std::time::Duration;

use proto::v1;
use proto::v1::ha_client::HaClient;
use proto::v1::membership_client::MembershipClient;
use proto::v1::nodes_client::NodesClient;
use serde::Serialize;
use tokio::time::Instant;

use crate::connect::Session;
use crate::failure::{Exit, Failure};
use crate::output;
use crate::terminal::confirmed;
use crate::wait::interrupt;

const LOOK_EVERY: Duration = Duration::from_millis(250);
/// Nothing takes so long that works; `--timeout` says otherwise.
const LIMIT: Duration = Duration::from_secs(900);

#[derive(Debug, clap::Args)]
pub(crate) struct Rehearse {
    /// Node to reset
    node: String,
    /// Skip the confirmation prompt
    #[arg(long)]
    yes: bool,
    /// Proceed even if non-HA VMs run on the node. WARNING: they crash and do not fail over
    #[arg(long)]
    with_others: bool,
}

/// What came of it. Times from the moment that the machine was reset, by this program's clock.
#[derive(Debug, Serialize)]
struct Report {
    node: String,
    /// The cluster held it for dead; absent: it was back before.
    dead_ms: Option<u64>,
    /// It was online again; absent: it was not in time.
    back_ms: Option<u64>,
    vms: Vec<Recovered>,
    /// Its HA VMs that did not run again in time.
    missing: Vec<String>,
}

#[derive(Debug, Clone, Serialize)]
struct Recovered {
    vm: String,
    /// Where it runs.
    node: String,
    started_ms: u64,
}

pub(crate) async fn run(session: &Session, rehearse: Rehearse) -> Result<(), Failure> {
    let node = &rehearse.node;
    let (mut before, forecast) = look(session, &rehearse).await?;
    let text = format!("{}\nIts machine is reset now, as by its reset button.", forecast.summary);
    if rehearse.yes {
        eprintln!("{text}");
    } else {
        confirmed(&text, node).await?;
        // The answer may have been long in coming.
        (before, _) = look(session, &rehearse).await?;
    }
    let what = format!("reset node {node}");
    let mut nodes = NodesClient::new(session.channel.clone());
    let request = v1::ResetNodeRequest { node: node.clone() };
    session.call(&what, nodes.reset(request)).await?;
    eprintln!("{node} is reset");
    let mut report = Report::new(node, &before);
    let limit = session.global.timeout.unwrap_or(LIMIT);
    tokio::select! {
        // What is missing then is in the report.
        _ = tokio::time::timeout(limit, watch(session, &before, &mut report)) => {}
        () = interrupt() => {
            return Err(Failure::new(Exit::Interrupted, "stopped watching")
                .why(format!("{node} has been reset; the cluster goes on without this program"))
                .remedy("see `clusterctl ha status`"));
        }
    }
    output::print(session.global.output, &report, table)?;
    match report.late() {
        None => Ok(()),
        Some(late) => Err(Failure::new(Exit::Timeout, "the rehearsal failed")
            .why(format!("not back in time: {late}"))
            .remedy("see `clusterctl ha status`, and `clusterctl ha explain VM` for each of them")),
    }
}

impl Report {
    /// Nothing is back yet.
    fn new(node: &str, before: &v1::HaStatus) -> Self {
        let missing = lost(node, before).map(|vm| vm.vm.clone()).collect();
        let (dead_ms, back_ms, vms) = (None, None, Vec::new());
        Self { node: node.to_owned(), dead_ms, back_ms, vms, missing }
    }

    /// What is not back, in words.
    fn late(&self) -> Option<String> {
        let node = self.back_ms.is_none().then(|| self.node.clone());
        let late: Vec<String> = self.missing.iter().cloned().chain(node).collect();
        (!late.is_empty()).then(|| late.join(", "))
    }
}

/// The node's HA VMs that are to run.
fn lost<'a>(node: &str, before: &'a v1::HaStatus) -> impl Iterator<Item = &'a v1::HaResource> {
    let vms = before.resources.iter();
    vms.filter(move |vm| vm.node == node && vm.requested == "started")
}

/// How the cluster is, if the node may fail now.
async fn look(
    session: &Session,
    rehearse: &Rehearse,
) -> Result<(v1::HaStatus, v1::NodeFailure), Failure> {
    let node = &rehearse.node;
    let status = ha_status(session).await?;
    let forecast = forecast(session, node).await?;
    let reasons = obstacles(node, &status, &forecast, rehearse.with_others);
    if reasons.is_empty() {
        return Ok((status, forecast));
    }
    let what = format!("the failure of {node} is not rehearsed: {node} was left alone");
    Err(Failure::new(Exit::Refused, what)
        .why(reasons.join("; "))
        .remedy("see `clusterctl ha status` and `clusterctl cluster status`"))
}

async fn ha_status(session: &Session) -> Result<v1::HaStatus, Failure> {
    let mut client = HaClient::new(session.channel.clone());
    session.call("see the HA status", client.status(v1::HaStatusRequest {})).await
}

/// What the cluster says that the failure of the node would mean.
async fn forecast(session: &Session, node: &str) -> Result<v1::NodeFailure, Failure> {
    let mut client = MembershipClient::new(session.channel.clone());
    let status = client.status(v1::ClusterStatusRequest {});
    let status = session.call("see the cluster's status", status).await?;
    let asked = status.members.iter().filter_map(|member| member.member.as_ref());
    let asked = asked.into_iter().find(|member| member.node_id == status.answered_by);
    if asked.is_some_and(|member| member.name == node) {
        let what = format!("{node} answers this program, and would be gone with the answer");
        return Err(Failure::new(Exit::Usage, what)
            .remedy("run the same on another node, or with a context that names others"));
    }
    let found = status.if_fails.into_iter().find(|failure| failure.node == node);
    found.ok_or_else(|| {
        Failure::new(Exit::NotFound, format!("no node `{node}` is up in this cluster"))
            .remedy("see `clusterctl node list`")
    })
}

/// Why now is no time to let it fail.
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
    for other in status.nodes.iter().filter(|other| other.state != "online") {
        reasons.push(format!("{} is {}", other.name, other.state));
    }
    for vm in status.resources.iter().filter(|vm| vm.requested == "started") {
        if vm.state != "started" {
            reasons.push(format!("VM {} is {}", vm.vm, vm.state));
        }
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
        reasons.push(format!("{vms} would go down with it (--with-others lets them)"));
    }
    reasons
}

/// Until its HA VMs run, and it is back. A leader that is lost with it does not answer for a while.
async fn watch(session: &Session, before: &v1::HaStatus, report: &mut Report) {
    let begin = Instant::now();
    let since = || u64::try_from(begin.elapsed().as_millis()).unwrap_or(u64::MAX);
    let node = report.node.clone();
    let generations: BTreeMap<&str, u64> =
        lost(&node, before).map(|vm| (vm.vm.as_str(), vm.generation)).collect();
    let mut was_gone = false;
    loop {
        tokio::time::sleep(LOOK_EVERY).await;
        let Ok(status) = ha_status(session).await else { continue };
        if !status.quorum {
            continue;
        }
        let state = status.nodes.iter().find(|other| other.name == node);
        let state = state.map_or("gone", |node| node.state.as_str());
        was_gone |= state != "online";
        if matches!(state, "fencing" | "fenced") && report.dead_ms.is_none() {
            report.dead_ms = Some(since());
            eprintln!("{node} is held for dead after {}", seconds(since()));
        }
        for vm in status.resources.iter().filter(|vm| vm.state == "started") {
            let waited_for = report.missing.iter().position(|missing| *missing == vm.vm);
            let former = generations.get(vm.vm.as_str());
            if let Some(index) = waited_for
                && former.is_some_and(|generation| vm.generation > *generation)
            {
                report.missing.remove(index);
                eprintln!("{} runs on {} after {}", vm.vm, vm.node, seconds(since()));
                let (vm, node) = (vm.vm.clone(), vm.node.clone());
                report.vms.push(Recovered { vm, node, started_ms: since() });
            }
        }
        if report.missing.is_empty() && was_gone && state == "online" {
            report.back_ms = Some(since());
            return;
        }
    }
}

fn seconds(ms: u64) -> String {
    format!("{}.{} s", ms / 1000, ms % 1000 / 100)
}

fn table(report: &Report) -> String {
    let rows = report.vms.iter().map(|vm| [vm.vm.clone(), vm.node.clone(), seconds(vm.started_ms)]);
    let missing = report.missing.iter().map(|vm| [vm.clone(), "-".to_owned(), "-".to_owned()]);
    let vms = match (report.vms.as_slice(), report.missing.as_slice()) {
        ([], []) => "no HA VM was there".to_owned(),
        _ => output::columns(["VM", "RUNS ON", "AFTER"], rows.chain(missing)),
    };
    let dead = match report.dead_ms {
        Some(ms) => format!("held for dead after {}", seconds(ms)),
        None => "not held for dead".to_owned(),
    };
    let back = match report.back_ms {
        Some(ms) => format!("online again after {}", seconds(ms)),
        None => "not online again".to_owned(),
    };
    format!("{vms}\n\n{}: {dead}, {back}", report.node)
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

    #[test]
    fn a_report_names_what_did_not_come_back() {
        let vm = |vm: &str, node: &str, requested: &str| v1::HaResource {
            vm: vm.to_owned(),
            node: node.to_owned(),
            requested: requested.to_owned(),
            ..v1::HaResource::default()
        };
        let resources =
            vec![vm("web", "n1", "started"), vm("db", "n2", "started"), vm("old", "n1", "stopped")];
        let before = v1::HaStatus { resources, ..v1::HaStatus::default() };
        let mut report = Report::new("n1", &before);
        assert_eq!(report.late().as_deref(), Some("web, n1"));
        let shown = table(&report);
        assert!(shown.contains("web") && shown.ends_with("not online again"), "{shown}");
        report.missing.clear();
        report.back_ms = Some(61_500);
        assert_eq!(report.late(), None);
        assert!(table(&report).ends_with("online again after 61.5 s"), "{}", table(&report));
    }
}
