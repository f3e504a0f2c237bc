//! `clusterctl node check`.

use proto::v1;
use proto::v1::nodes_client::NodesClient;
use tonic::transport::Channel;

use crate::connect::Session;
use crate::failure::{Exit, Failure};
use crate::output;

pub(super) async fn run(
    session: &Session,
    mut client: NodesClient<Channel>,
    node: Option<String>,
) -> Result<(), Failure> {
    let node = node.unwrap_or_default();
    let what = format!("check node {node}");
    let report = session.call(what.trim_end(), client.check(v1::CheckNodeRequest { node })).await?;
    output::print(session.global.output, &report, table)?;
    let failed = report.checks.iter().filter(|check| check.status == "failed");
    let mut failed: Vec<&str> = failed.map(|check| check.name.as_str()).collect();
    failed.dedup();
    if failed.is_empty() {
        return Ok(());
    }
    let what = format!("checks failed on node {}: {}", report.node, failed.join(", "));
    Err(Failure::new(Exit::Failed, what))
}

fn table(report: &v1::CheckNodeResponse) -> String {
    let rows = report.checks.iter().map(|check| {
        let details = match check.remedy.as_str() {
            "" => check.found.clone(),
            remedy => format!("{}\nfix: {remedy}", check.found),
        };
        [check.name.clone(), check.status.clone(), details]
    });
    output::columns(["CHECK", "STATUS", "DETAILS"], rows)
}
