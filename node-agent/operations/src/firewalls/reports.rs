//! What each node says about its rules: their counters, and whether they are in force.

use std::time::Duration;

use cluster::Consistency;
use proto::documents::FirewallDocuments;
use proto::v1::firewall_client::FirewallClient;
use proto::{NodeId, Reason, keys, v1};

use super::Firewalls;
use crate::access::Caller;
use crate::failure::Failure;
use crate::network::{Part, firewall};

/// How long a list waits for the nodes.
const WAIT: Duration = Duration::from_secs(3);

/// This node's report, after it has applied the documents that it has.
pub async fn report(
    firewalls: &Firewalls,
    with_counters: bool,
) -> Result<v1::FirewallReport, Failure> {
    firewalls.store.shared_firewall(firewalls.store.freshest()).await?;
    let status = firewalls.networks.refresh().await;
    let problems: Vec<String> = status
        .problems
        .iter()
        .filter(|it| matches!(it.part, Part::Guards | Part::VmRules | Part::NodeRules))
        .map(ToString::to_string)
        .collect();
    let mut report = v1::FirewallReport { counters: Vec::new(), problem: problems.join("; ") };
    if with_counters {
        let read = move || firewall::counters(&status.view, &status.firewall);
        match tokio::task::spawn_blocking(read).await? {
            Ok(counters) => {
                for (scope, position, packets, bytes) in counters {
                    let scope = scope.to_string();
                    report.counters.push(v1::FirewallCounter { scope, position, packets, bytes });
                }
            }
            // A table that is not applied has no counters.
            Err(_) if !report.problem.is_empty() => {}
            Err(cause) => return Err(Failure::new(Reason::FailedPrecondition, cause)),
        }
    }
    Ok(report)
}

async fn ask(
    firewalls: &Firewalls,
    caller: &Caller,
    node: NodeId,
    counters: bool,
) -> Result<v1::FirewallReport, Failure> {
    if node == firewalls.node_id {
        return report(firewalls, counters).await;
    }
    let peers = &firewalls.peers;
    let fenced = keys::fenced(node);
    if firewalls.store.cluster().get(&fenced, Consistency::Stale).await?.0.is_some() {
        let cause = format!("node {} is fenced", peers.name_of(node));
        return Err(Failure::new(Reason::NodeUnreachable, cause));
    }
    let request = caller.request(v1::FirewallReportRequest { counters })?;
    let answer = FirewallClient::new(peers.channel(node)?).report(request).await;
    Ok(answer.map_err(|status| peers.unreachable(node, &status))?.into_inner())
}

/// The reports of one node or of all, with the nodes' names.
pub(super) async fn gather(
    firewalls: &Firewalls,
    caller: &Caller,
    only: Option<NodeId>,
    counters: bool,
) -> Vec<(String, Result<v1::FirewallReport, Failure>)> {
    let mut asked = Vec::new();
    for member in firewalls.store.cluster().members() {
        if only.is_none_or(|node| node == member.node_id) {
            asked.push(async move {
                let answer = ask(firewalls, caller, member.node_id, counters);
                let answer = tokio::time::timeout(WAIT, answer).await.unwrap_or_else(|_| {
                    let cause = format!("node {} does not answer", member.name);
                    Err(Failure::new(Reason::NodeUnreachable, cause))
                });
                (member.name, answer)
            });
        }
    }
    futures::future::join_all(asked).await
}

pub(super) fn ignored_files(documents: &FirewallDocuments) -> Vec<String> {
    let files = documents.unreadable.iter();
    files.map(|(path, cause)| format!("{path} is ignored: {cause}")).collect()
}

pub async fn status(firewalls: &Firewalls, caller: &Caller) -> Result<v1::FirewallStatus, Failure> {
    let mut nodes = Vec::new();
    // Below level 1 there are no rules, and a node may not have the service.
    if !firewalls.store.cluster().level().is_first_release() {
        for (node, report) in gather(firewalls, caller, None, false).await {
            let (state, problem) = match report {
                Ok(report) if report.problem.is_empty() => ("applied", report.problem),
                Ok(report) => ("failed", report.problem),
                Err(failure) => ("unreachable", failure.to_string()),
            };
            nodes.push(v1::FirewallNodeStatus { node, state: state.to_owned(), problem });
        }
    }
    let state = firewalls.store.shared_firewall(firewalls.store.freshest()).await?;
    let warnings = ignored_files(&state.documents);
    Ok(v1::FirewallStatus { pending: firewalls.pending(&state), nodes, warnings })
}
