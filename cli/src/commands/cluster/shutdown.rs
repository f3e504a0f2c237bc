//! `clusterctl cluster shutdown`: powers the whole cluster off in order.

use proto::v1::cluster_shutdown_client::ClusterShutdownClient;
use proto::{TimeSpan, v1};

use crate::connect::Session;
use crate::failure::{Exit, Failure};
use crate::output;
use crate::terminal::confirmed;

/// Only for the printed plan. Without `--limit`, the agent applies its own default.
const DEFAULT_LIMIT: TimeSpan = TimeSpan::from_ms(300_000);

#[derive(Debug, clap::Args)]
pub(crate) struct Shutdown {
    /// Time until the nodes begin to power off, 10s to 1h. Guests that take too long are stopped
    /// [default: 5min]
    #[arg(long, value_name = "TIME", value_parser = parse_limit)]
    limit: Option<TimeSpan>,
    /// Skip the confirmation prompt
    #[arg(long)]
    yes: bool,
    /// Show the nodes and the order of the VMs, but change nothing
    #[arg(long)]
    dry_run: bool,
}

/// The agent checks the range too, but a dry run does not send it the limit.
fn parse_limit(text: &str) -> Result<TimeSpan, String> {
    let limit = text.parse::<TimeSpan>().map_err(|error| error.to_string())?;
    if !(10_000..=3_600_000).contains(&limit.as_ms()) {
        return Err("the time limit must be 10s to 1h".to_owned());
    }
    Ok(limit)
}

pub(super) async fn run(session: &Session, shutdown: Shutdown) -> Result<(), Failure> {
    let what = "shut the cluster down";
    let mut client = ClusterShutdownClient::new(session.channel.clone());
    let plan = session.call(what, client.plan(v1::PlanClusterShutdownRequest {})).await?;
    let limit = shutdown.limit.unwrap_or(DEFAULT_LIMIT);
    if shutdown.dry_run {
        return output::print(session.global.output, &plan, |plan| steps(plan, limit));
    }
    if !shutdown.yes {
        confirmed(&steps(&plan, limit), &plan.cluster).await?;
    }
    let limit_ms = shutdown.limit.map(|limit| limit.as_ms());
    let request = v1::StartClusterShutdownRequest { cluster: plan.cluster, limit_ms };
    let task = session.call(what, client.start(request)).await?;
    match session.finish(what, &task.task_id).await {
        // The task ends with its node.
        Err(gone) if matches!(gone.exit, Exit::Unreachable | Exit::NotFound) => {
            output::line("the connected node has gone down")
        }
        finished => finished,
    }
}

fn steps(plan: &v1::ClusterShutdownPlan, limit: TimeSpan) -> String {
    let guests = plan.stages.iter().map(|stage| format!("Shut down {}", stage.vms.join(", ")));
    let steps = guests.chain([format!("Power off {}", plan.nodes.join(", "))]);
    let lines: Vec<String> = (1..).zip(steps).map(|(n, step)| format!("{n}. {step}")).collect();
    format!("{}\nTime limit: {limit}", lines.join("\n"))
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;
    use crate::args::Cli;

    #[test]
    fn a_dry_run_checks_and_shows_the_limit() {
        for (limit, is_valid) in [("5s", false), ("10s", true), ("1h", true), ("3h", false)] {
            let words = ["clusterctl", "cluster", "shutdown", "--dry-run", "--limit", limit];
            assert_eq!(Cli::try_parse_from(words).is_ok(), is_valid, "{limit}");
        }
        let plan = steps(&v1::ClusterShutdownPlan::default(), DEFAULT_LIMIT);
        assert!(plan.ends_with("Time limit: 5min"), "{plan}");
    }
}
