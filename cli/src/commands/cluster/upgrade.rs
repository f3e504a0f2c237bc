//! `clusterctl cluster upgrade`: show the progress of a rolling upgrade, and finish it.

use std::io::IsTerminal as _;

use clap::Subcommand;
use proto::v1::upgrades_client::UpgradesClient;
use proto::{Reason, v1};
use tonic::Code;

use crate::connect::Session;
use crate::failure::Failure;
use crate::output::{self, or_dash};
use crate::terminal::confirmed;

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Show each node's version, the cluster's feature level and the next step
    #[command(
        after_help = "Examples:\n  clusterctl cluster upgrade status\n  clusterctl cluster upgrade status -o json"
    )]
    Status,
    /// Raise the cluster's feature level after all nodes are upgraded
    ///
    /// WARNING: afterwards, no node can go back to the previous release.
    #[command(
        after_help = "Every member must be online and run the new release, including learners and witnesses. The command\nchanges nothing if the upgrade is already finished. It asks for confirmation only on a terminal.\n\nExamples:\n  clusterctl cluster upgrade finish"
    )]
    Finish {
        /// Skip the confirmation prompt
        #[arg(long)]
        yes: bool,
    },
}

pub(super) async fn run(session: &Session, command: Command) -> Result<(), Failure> {
    let mut client = UpgradesClient::new(session.channel.clone());
    let format = session.global.output;
    match command {
        Command::Status => {
            let status = client.status(v1::UpgradeStatusRequest {});
            let status = session.call("get the upgrade status", status).await;
            output::print(format, &status.map_err(explain_old_agent)?, table)
        }
        Command::Finish { yes } => {
            let what = "finish the upgrade";
            if !yes && std::io::stdin().is_terminal() && std::io::stderr().is_terminal() {
                let status = session.call(what, client.status(v1::UpgradeStatusRequest {})).await;
                confirm(&status.map_err(explain_old_agent)?).await?;
            }
            let finished = session.call(what, client.finish(v1::FinishUpgradeRequest {})).await;
            let finished = finished.map_err(explain_old_agent).map_err(explain_offline_node)?;
            output::print(format, &finished, |finished| {
                let (before, level) = (finished.previous_level, finished.level);
                if before == level {
                    format!("the cluster is already at feature level {level}")
                } else {
                    format!("raised the feature level from {before} to {level}")
                }
            })
        }
    }
}

async fn confirm(status: &v1::UpgradeStatus) -> Result<(), Failure> {
    if status.level >= status.max_level {
        return Ok(());
    }
    let warning = "After the upgrade is finished, no node can go back to the previous release.";
    confirmed(&format!("{}\n\n{warning}", table(status)), "finish").await
}

fn explain_old_agent(failure: Failure) -> Failure {
    if failure.code != Some(Code::Unimplemented) {
        return failure;
    }
    failure.why("this node's agent runs release 0.1.0, so the cluster is at feature level 0").remedy(
        "upgrade this node, or run the command on a node that is upgraded; `clusterctl node list` \
         shows the versions",
    )
}

/// The general remedy, to wait for a majority, does not help: every member must answer.
fn explain_offline_node(failure: Failure) -> Failure {
    if failure.reason.as_deref() != Some(Reason::NodeUnreachable.as_str()) {
        return failure;
    }
    failure.remedy("try again when `clusterctl cluster upgrade status` shows every node online")
}

fn table(status: &v1::UpgradeStatus) -> String {
    let rows = status.nodes.iter().map(|node| {
        let state = if node.online { "online" } else { "offline" };
        [node.name.clone(), or_dash(&node.version), node.max_level.to_string(), state.to_owned()]
    });
    let nodes = output::columns(["NODE", "VERSION", "MAX LEVEL", "STATE"], rows);
    let summary = output::fields([
        ("feature level", status.level.to_string()),
        ("next step", status.next_step.clone()),
    ]);
    format!("{}\n\n{summary}", nodes.trim_end())
}

#[cfg(test)]
mod tests {
    use tonic::Status;

    use super::*;

    #[test]
    fn only_an_agent_without_the_service_is_called_old() {
        let shown = |status| explain_old_agent(Failure::status("x", &status)).to_string();
        assert!(shown(Status::unimplemented("no such call")).contains("upgrade this node"));
        assert!(shown(Status::unavailable("no answer from node b")).contains("from node b"));
    }

    #[test]
    fn an_offline_node_is_not_called_a_lost_majority() {
        let shown = |status| explain_offline_node(Failure::status("x", &status)).to_string();
        assert!(shown(Reason::NodeUnreachable.status("no answer")).contains("every node online"));
        assert!(shown(Status::unavailable("no quorum")).contains("a majority"));
    }

    #[test]
    fn the_table_shows_nodes_level_and_next_step() {
        let node =
            v1::NodeRelease { name: "n2".into(), version: "0.1.0".into(), ..Default::default() };
        let next_step = "upgrade node n2".to_owned();
        let text =
            table(&v1::UpgradeStatus { level: 0, max_level: 1, nodes: vec![node], next_step });
        let words = text.split_whitespace().collect::<Vec<_>>().join(" ");
        assert!(
            words.ends_with("n2 0.1.0 0 offline feature level 0 next step upgrade node n2"),
            "{text}"
        );
    }
}
