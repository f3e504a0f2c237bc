//! `ha rehearse`: asks for confirmation, has the agent reset a node, and prints how its HA VMs recovered.
//!
//! The checks run here as well as in the agent, so that nobody confirms a test that is then refused.

use proto::ha::rehearsal::{self, DEFAULT_LIMIT, Denied, POLL_INTERVAL, Progress, Report, seconds};
use proto::v1::ha_client::HaClient;
use proto::v1::ha_operations_client::HaOperationsClient;
use proto::v1::membership_client::MembershipClient;
use proto::v1::nodes_client::NodesClient;
use proto::{Reason, v1};
use tokio::time::Instant;
use tonic::Code;

use crate::connect::Session;
use crate::failure::{Exit, Failure};
use crate::output;
use crate::terminal::confirmed;
use crate::wait::{OnInterrupt, interrupt};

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

pub(crate) async fn run(session: &Session, rehearse: Rehearse) -> Result<(), Failure> {
    let node = &rehearse.node;
    let limit = session.global.timeout;
    let request = v1::RehearseRequest {
        node: node.clone(),
        with_others: rehearse.with_others,
        limit_ms: limit.map(|limit| u64::try_from(limit.as_millis()).unwrap_or(u64::MAX)),
    };
    let (mut before, summary) = check(session, &request).await?;
    let text = format!("{summary}\nThe node will now be hard-reset, without a clean shutdown.");
    if rehearse.yes {
        eprintln!("{text}");
    } else {
        confirmed(&text, node).await?;
        // The answer may have been long in coming.
        (before, _) = check(session, &request).await?;
    }
    let what = format!("reset node {node}");
    let mut client = HaOperationsClient::new(session.channel.clone());
    let report = match session.call(&what, client.rehearse(request)).await {
        Err(failure) if failure.code == Some(Code::Unimplemented) => {
            rehearse_here(session, &what, node, &before).await?
        }
        task => follow(session, node, &task?.task_id).await?,
    };
    output::print(session.global.output, &report, table)?;
    let late = report.late();
    if late.is_empty() {
        return Ok(());
    }
    Err(Failure::new(Exit::Timeout, "the rehearsal failed")
        .why(format!("not recovered in time: {}", late.join(", ")))
        .remedy("see `clusterctl ha status`, and `clusterctl ha explain VM` for each of them"))
}

/// Returns the HA status and a summary of what the failure will mean.
async fn check(
    session: &Session,
    request: &v1::RehearseRequest,
) -> Result<(v1::HaStatus, String), Failure> {
    let status = ha_status(session).await?;
    let mut client = MembershipClient::new(session.channel.clone());
    let cluster = client.status(v1::ClusterStatusRequest {});
    let cluster = session.call("get the cluster status", cluster).await?;
    let forecast = rehearsal::check(request, &status, &cluster);
    let summary = forecast.map_err(refused)?.summary.clone();
    Ok((status, summary))
}

fn refused(denied: Denied) -> Failure {
    let exit = match denied.reason {
        Reason::InvalidArgument => Exit::Usage,
        Reason::NodeNotFound => Exit::NotFound,
        _ => Exit::Refused,
    };
    let failure = Failure::new(exit, denied.summary).reason(denied.reason).remedy(denied.remedy);
    if denied.obstacles.is_empty() { failure } else { failure.why(denied.obstacles.join("; ")) }
}

async fn ha_status(session: &Session) -> Result<v1::HaStatus, Failure> {
    let mut client = HaClient::new(session.channel.clone());
    session.call("get the HA status", client.status(v1::HaStatusRequest {})).await
}

/// Prints the task's log and returns its result.
async fn follow(session: &Session, node: &str, task_id: &str) -> Result<Report, Failure> {
    // The task has the time limit, and reports what is missing when it passes.
    let mut session = session.clone();
    session.global.timeout = None;
    let what = format!("rehearse the failure of {node}");
    let task = match session.wait(&what, task_id, OnInterrupt::Leave).await {
        Err(failure) if failure.exit == Exit::Interrupted => return Err(interrupted(node)),
        task => task?,
    };
    serde_json::from_str(&task.result).map_err(|error| {
        Failure::new(Exit::Failed, format!("cannot read the report of task {task_id}"))
            .why(error.to_string())
    })
}

/// For an agent without `HaOperations`.
async fn rehearse_here(
    session: &Session,
    what: &str,
    node: &str,
    before: &v1::HaStatus,
) -> Result<Report, Failure> {
    let mut nodes = NodesClient::new(session.channel.clone());
    session.call(what, nodes.reset(v1::ResetNodeRequest { node: node.to_owned() })).await?;
    eprintln!("{node} has been reset");
    let (mut progress, begin) = (Progress::new(node, before), Instant::now());
    let watch = async {
        while !progress.is_complete() {
            tokio::time::sleep(POLL_INTERVAL).await;
            let Ok(status) = ha_status(session).await else { continue };
            for line in progress.observe(&status, begin.elapsed()) {
                eprintln!("{line}");
            }
        }
    };
    tokio::select! {
        _ = tokio::time::timeout(session.global.timeout.unwrap_or(DEFAULT_LIMIT), watch) => {}
        () = interrupt() => return Err(interrupted(node)),
    }
    Ok(progress.into_report())
}

fn interrupted(node: &str) -> Failure {
    Failure::new(Exit::Interrupted, "stopped watching")
        .why(format!("{node} has been reset; the cluster continues the recovery"))
        .remedy("see `clusterctl ha status`")
}

fn table(report: &Report) -> String {
    let rows = report.vms.iter().map(|vm| [vm.vm.clone(), vm.node.clone(), seconds(vm.started_ms)]);
    let missing = report.missing.iter().map(|vm| [vm.clone(), "-".to_owned(), "-".to_owned()]);
    let vms = match (report.vms.as_slice(), report.missing.as_slice()) {
        ([], []) => "the node had no HA VMs".to_owned(),
        _ => output::columns(["VM", "RUNS ON", "AFTER"], rows.chain(missing)),
    };
    let dead = match report.dead_ms {
        Some(ms) => format!("declared dead after {}", seconds(ms)),
        None => "not declared dead".to_owned(),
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
    fn a_report_names_what_did_not_come_back() {
        let report = r#"{"node": "n1", "vms": [], "missing": ["web"]}"#;
        let mut report: Report = serde_json::from_str(report).unwrap();
        let shown = table(&report);
        assert!(shown.contains("web") && shown.ends_with("not online again"), "{shown}");
        report.missing.clear();
        report.back_ms = Some(61_500);
        assert!(table(&report).ends_with("online again after 61.5 s"), "{}", table(&report));
    }
}
