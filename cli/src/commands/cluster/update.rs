//! `clusterctl cluster update`: install the nodes' pending packages, one node at a time.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use clap::Subcommand;
use proto::v1::updates_client::UpdatesClient;
use proto::{Reason, v1};

use crate::args::Format;
use crate::connect::Session;
use crate::failure::{Exit, Failure, printable};
use crate::output::{self, or_dash};
use crate::terminal::confirmed;
use crate::wait::interrupt;

pub(super) const AFTER_HELP: &str = "\
Each node in turn is drained, updated with apt, rebooted if needed, checked and resumed. The next \
node begins when all replicated disks are in sync. The update halts at the first failure; run the \
command again to continue. It keeps running if you interrupt the command.

Examples:
  clusterctl cluster update --dry-run
  clusterctl cluster update
  clusterctl cluster update --yes --reboot never";

/// The nodes download their package lists before they answer.
const CHECK_LIMIT: Duration = Duration::from_secs(240);
const POLL: Duration = Duration::from_secs(1);
/// The connected node may reboot.
const RECONNECT_LIMIT: Duration = Duration::from_secs(30 * 60);

#[derive(Debug, clap::Args)]
#[command(args_conflicts_with_subcommands = true)]
pub(crate) struct Args {
    #[command(subcommand)]
    command: Option<Command>,
    /// Only show the pending updates and the VMs that would stop. Exit with 4 if there is an obstacle
    #[arg(long)]
    dry_run: bool,
    /// When to reboot a node. With `never`, nodes are not drained either
    #[arg(long, value_name = "WHEN", default_value = "if-needed", value_parser = ["if-needed", "always", "never"])]
    reboot: String,
    /// Allow the update to stop the listed VMs, which cannot migrate live
    #[arg(long)]
    stop_vms: bool,
    /// Use the nodes' package lists as they are, without `apt-get update`
    #[arg(long)]
    no_refresh: bool,
    /// Skip the confirmation prompt
    #[arg(long)]
    yes: bool,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Show the running update, or the last one
    #[command(
        after_help = "Examples:\n  clusterctl cluster update status\n  clusterctl cluster update status --watch"
    )]
    Status {
        /// Follow the update to its end, and exit with 1 unless it succeeds
        #[arg(long)]
        watch: bool,
    },
    /// Cancel the running update
    #[command(
        after_help = "An installation or a reboot that has begun is completed. A drained node stays drained.\n\nExamples:\n  clusterctl cluster update cancel"
    )]
    Cancel,
}

pub(super) async fn run(session: &Session, args: Args) -> Result<(), Failure> {
    let update = match args.command {
        None => return start(session, args).await,
        Some(Command::Status { watch }) => {
            let update = status(session).await?;
            if watch {
                return follow(session, update).await;
            }
            update
        }
        Some(Command::Cancel) => {
            let mut client = UpdatesClient::new(session.channel.clone());
            session.call("cancel the update", client.cancel(v1::ClusterUpdateRequest {})).await?
        }
    };
    output::print(session.global.output, &update, status_table)
}

async fn status(session: &Session) -> Result<v1::ClusterUpdate, Failure> {
    let mut client = UpdatesClient::new(session.channel.clone());
    session.call("get the update's status", client.status(v1::ClusterUpdateRequest {})).await
}

async fn start(session: &Session, args: Args) -> Result<(), Failure> {
    let mut client = UpdatesClient::new(session.channel.clone());
    let (format, what) = (session.global.output, "update the cluster");
    let request =
        v1::CheckUpdatesRequest { reboot: args.reboot.clone(), no_refresh: args.no_refresh };
    let plan = session.call_within(CHECK_LIMIT, "check for updates", client.check(request)).await?;
    let count = plan.nodes.iter().filter(|node| node.included).count();
    if args.dry_run || is_up_to_date(&plan) {
        output::print(format, &plan, plan_table)?;
        return check_obstacles(&plan);
    }
    if format == Format::Table {
        output::line(&plan_table(&plan))?;
    }
    check_obstacles(&plan)?;
    let stop_vms: Vec<String> = plan.vms.iter().map(|it| it.vm.clone()).collect();
    if !stop_vms.is_empty() && !args.stop_vms {
        let refused = Failure::new(Exit::Refused, format!("cannot {what}"))
            .why(format!("it would stop {}", stop_vms.join(", ")));
        let remedy = "move these VMs first, or pass --stop-vms or --reboot never";
        return Err(refused.remedy(remedy).reason(Reason::NotMigratable));
    }
    if !args.yes {
        confirmed(&format!("\nThis updates {count} node(s), one at a time."), "update").await?;
    }
    let request = v1::StartClusterUpdateRequest { reboot: args.reboot, stop_vms };
    let update = session.call_within(CHECK_LIMIT, what, client.start(request)).await?;
    if session.global.no_wait {
        return output::print(format, &update, status_table);
    }
    follow(session, update).await
}

/// All nodes were inspected, and none has anything to do.
fn is_up_to_date(plan: &v1::ClusterUpdatePlan) -> bool {
    plan.nodes.iter().all(|node| !node.included && node.error.is_empty())
}

fn check_obstacles(plan: &v1::ClusterUpdatePlan) -> Result<(), Failure> {
    if plan.obstacles.is_empty() || is_up_to_date(plan) {
        return Ok(());
    }
    Err(Failure::new(Exit::Refused, "cannot update the cluster")
        .why(printable(&plan.obstacles.join("; ")))
        .reason(Reason::WrongState))
}

async fn follow(session: &Session, update: v1::ClusterUpdate) -> Result<(), Failure> {
    let what = "following the update";
    tokio::select! {
        ended = session.within(what, reach_end(session, update)) => ended,
        () = interrupt() => Err(Failure::new(Exit::Interrupted, format!("stopped {what}"))
            .why("interrupted; the update continues")
            .remedy("see `clusterctl cluster update status`, or `clusterctl cluster update cancel`")),
    }
}

async fn reach_end(session: &Session, mut update: v1::ClusterUpdate) -> Result<(), Failure> {
    let (mut shown, mut answered) = (String::new(), Instant::now());
    while update.state == "running" {
        let line = progress(&update);
        if line != shown && session.global.output == Format::Table {
            eprintln!("{line}");
        }
        shown = line;
        tokio::time::sleep(POLL).await;
        match status(session).await {
            // A node without a quorum may still know only an earlier update.
            Ok(now) if now.started_unix_ms < update.started_unix_ms => {}
            Ok(now) => (update, answered) = (now, Instant::now()),
            Err(failure) => {
                let may_return = matches!(failure.exit, Exit::Unreachable | Exit::Timeout);
                if !may_return || answered.elapsed() > RECONNECT_LIMIT {
                    return Err(failure);
                }
            }
        }
    }
    output::print(session.global.output, &update, status_table)?;
    if update.error.is_empty() {
        return Ok(());
    }
    Err(Failure::new(Exit::Failed, "the update has halted")
        .why(printable(&update.error))
        .remedy("fix the cause, and run `clusterctl cluster update` again")
        .reason(&update.reason))
}

fn progress(update: &v1::ClusterUpdate) -> String {
    let mut nodes = update.nodes.iter().enumerate();
    let Some((index, node)) = nodes.find(|(_, node)| node.step != "done") else {
        return String::new();
    };
    let line = format!("[{}/{}] {}: {}", index + 1, update.nodes.len(), node.node, node.step);
    match update.waiting_for.as_str() {
        "" => line,
        cause => format!("{line}, waiting for {cause}"),
    }
}

fn plan_table(plan: &v1::ClusterUpdatePlan) -> String {
    let mut packages: BTreeMap<[&str; 3], Vec<&str>> = BTreeMap::new();
    for node in &plan.nodes {
        for it in &node.packages {
            let key = [it.name.as_str(), it.installed.as_str(), it.available.as_str()];
            packages.entry(key).or_default().push(node.node.as_str());
        }
    }
    let mut parts = Vec::new();
    if !packages.is_empty() {
        let rows = packages.iter().map(|([name, installed, available], nodes)| {
            [or_dash(name), or_dash(installed), or_dash(available), nodes.join(", ")]
        });
        parts.push(output::columns(["PACKAGE", "INSTALLED", "AVAILABLE", "NODES"], rows));
    }
    let rows = plan.nodes.iter().map(|node| {
        let action = match (node.included, node.reboots) {
            _ if !node.error.is_empty() => "unknown",
            (true, true) => "update and reboot",
            (true, false) => "update",
            (false, _) => "none",
        };
        let count =
            if node.error.is_empty() { node.packages.len().to_string() } else { "-".to_owned() };
        [node.node.clone(), count, action.to_owned(), or_dash(&node.reboot_reason)]
    });
    parts.push(output::columns(["NODE", "UPDATES", "ACTION", "NEEDS A REBOOT FOR"], rows));
    if !plan.vms.is_empty() {
        let rows = plan.vms.iter().map(|it| {
            let effect =
                if it.effect == "stop" { "off during the reboot" } else { "restarts elsewhere" };
            [it.vm.clone(), it.node.clone(), effect.to_owned(), it.cause.clone()]
        });
        parts.push(output::columns(["VM", "NODE", "EFFECT", "CAUSE"], rows));
    }
    parts.extend(plan.warnings.iter().map(|it| format!("warning: {it}")));
    parts.extend(plan.obstacles.iter().map(|it| format!("obstacle: {}", printable(it))));
    parts.iter().map(|part| part.trim_end()).collect::<Vec<_>>().join("\n\n")
}

fn status_table(update: &v1::ClusterUpdate) -> String {
    if update.state == "none" {
        return "no update has run yet".to_owned();
    }
    let drained = update.nodes.iter().find(|node| node.drained && update.state != "running");
    let next = drained.map(|it| {
        format!("{0} stays drained until the next update, or `clusterctl node resume {0}`", it.node)
    });
    let summary = output::fields([
        ("state", update.state.clone()),
        ("started", format!("{} by {}", output::ago(update.started_unix_ms), update.user)),
        ("waiting for", update.waiting_for.clone()),
        ("error", printable(&update.error)),
        ("note", next.unwrap_or_default()),
    ]);
    let rows =
        update.nodes.iter().map(|it| [it.node.clone(), it.step.clone(), output::yes(it.rebooted)]);
    format!("{}\n\n{summary}", output::columns(["NODE", "STEP", "REBOOTED"], rows).trim_end())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_that_was_not_inspected_has_no_count_and_is_an_obstacle() {
        let node = v1::NodeUpdates {
            node: "n2".to_owned(),
            error: "offline".to_owned(),
            ..Default::default()
        };
        let mut plan = v1::ClusterUpdatePlan { nodes: vec![node], ..Default::default() };
        let table = plan_table(&plan);
        let words: Vec<&str> = table.split_whitespace().collect();
        assert!(words.join(" ").contains("n2 - unknown"), "{table}");
        check_obstacles(&plan).unwrap();
        plan.obstacles.push("node n2 is not online".to_owned());
        assert_eq!(check_obstacles(&plan).unwrap_err().exit, Exit::Refused);
    }

    #[test]
    fn an_obstacle_counts_only_if_there_is_something_to_update() {
        let mut plan = v1::ClusterUpdatePlan {
            nodes: vec![v1::NodeUpdates::default()],
            obstacles: vec!["HA is disarmed".to_owned()],
            ..Default::default()
        };
        check_obstacles(&plan).unwrap();
        plan.nodes[0].included = true;
        assert_eq!(check_obstacles(&plan).unwrap_err().exit, Exit::Refused);
    }
}
