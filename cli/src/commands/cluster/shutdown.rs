//! `clusterctl cluster shutdown`: powers the whole cluster off in order.

use proto::v1;
use proto::v1::cluster_shutdown_client::ClusterShutdownClient;

use crate::connect::Session;
use crate::failure::{Exit, Failure};
use crate::output;
use crate::terminal::confirmed;

#[derive(Debug, clap::Args)]
pub(crate) struct Shutdown {
    /// Time until the nodes begin to power off, 10s to 1h. Guests that take too long are stopped
    /// [default: 5min]
    #[arg(long, value_name = "TIME")]
    limit: Option<proto::TimeSpan>,
    /// Skip the confirmation prompt
    #[arg(long)]
    yes: bool,
    /// Show the nodes and the order of the VMs, but change nothing
    #[arg(long)]
    dry_run: bool,
}

pub(super) async fn run(session: &Session, shutdown: Shutdown) -> Result<(), Failure> {
    let what = "shut the cluster down";
    let mut client = ClusterShutdownClient::new(session.channel.clone());
    let plan = session.call(what, client.plan(v1::PlanClusterShutdownRequest {})).await?;
    if shutdown.dry_run {
        return output::print(session.global.output, &plan, steps);
    }
    if !shutdown.yes {
        confirmed(&steps(&plan), &plan.cluster).await?;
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

fn steps(plan: &v1::ClusterShutdownPlan) -> String {
    let guests = plan.stages.iter().map(|stage| format!("Shut down {}", stage.vms.join(", ")));
    let steps = guests.chain([format!("Power off {}", plan.nodes.join(", "))]);
    let lines: Vec<String> = (1..).zip(steps).map(|(n, step)| format!("{n}. {step}")).collect();
    lines.join("\n")
}
