//! `clusterctl node`: the machines that VMs run on.

mod check;
mod disk;
mod link;
mod network;
mod secret;
mod selftest;

use clap::Subcommand;
use proto::v1;
use proto::v1::nodes_client::NodesClient;
use serde::Serialize;

use super::ha::events::{self, Event};
use super::usage;
use crate::connect::Session;
use crate::failure::{Exit, Failure};
use crate::output::{self, or_dash, yes};

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// List nodes
    #[command(visible_alias = "ls", after_help = "Examples:\n  clusterctl node list")]
    List,
    /// Show a node's details and recent events
    #[command(after_help = "Examples:\n  clusterctl node show node1 -o json")]
    Show {
        /// Name of the node
        node: String,
    },
    /// Check a node for problems and show how to fix them
    ///
    /// Checks KVM, CPU compatibility, the watchdog, clocks, ports, firmware and pools, and
    /// estimates the failover time. Also works on a node that is not in a cluster yet. Exits with 1
    /// if a check fails.
    #[command(
        after_help = "Examples:\n  clusterctl node check\n  clusterctl node check node2 -o json"
    )]
    Check {
        /// Name of the node [default: the connected node]
        node: Option<String>,
    },
    /// Boot, check and migrate test VMs
    ///
    /// Boots a small guest on each machine type, checks its disk, network and clock, and migrates it
    /// to each other node and back. Prints the figures, and removes everything that it created, also
    /// after a failure or Ctrl-C. Needs the admin role, a pool, and the package holdfast-guest on this
    /// machine. Exits with 1 if a check fails.
    #[command(
        after_help = "Examples:\n  clusterctl node selftest\n  clusterctl node selftest node2 --to node3 --pool data -o json"
    )]
    Selftest(selftest::Args),
    /// Drain a node for maintenance
    ///
    /// Live-migrates the node's VMs to other nodes. No VMs are placed on the node until you run
    /// `clusterctl node resume`. Each migrated VM gets a new process, which replaces an old VMM.
    #[command(after_help = "Examples:\n  clusterctl node drain node1")]
    Drain {
        /// Name of the node
        node: String,
    },
    /// Evacuate a node's HA VMs, then power it off
    ///
    /// HA VMs are handled according to the cluster's `ha.shutdown` policy. Non-HA VMs are shut down
    /// and start again when the node returns. The same happens automatically when systemd shuts
    /// down the machine. If HA VMs remain when --limit expires, the node stays up.
    #[command(after_help = "Examples:\n  clusterctl node shutdown node3")]
    Shutdown(Going),
    /// Evacuate a node's HA VMs, then reboot it
    ///
    /// VMs are handled as for `clusterctl node shutdown`.
    #[command(after_help = "Examples:\n  clusterctl node reboot node3 --limit 5min")]
    Reboot(Going),
    /// Manually fence a permanently failed node and release its VMs
    ///
    /// WARNING: make sure that the machine is powered off. If it is only unreachable, a released VM
    /// can run twice and corrupt its disks.
    ///
    /// HA VMs fail over from a dead node automatically. Other VMs stay assigned to the node until
    /// an operator confirms that it is off. The command is refused while the cluster is still in
    /// contact with the node.
    #[command(
        after_help = "Examples:\n  clusterctl node fence node3 --yes-it-is-off\n  clusterctl node fence node3 --test"
    )]
    Fence {
        /// Name of the node
        node: String,
        /// Confirm that the machine is powered off and will not run these VMs again. WARNING: if it
        /// is only unreachable, VM disks can be corrupted
        #[arg(long)]
        yes_it_is_off: bool,
        /// Test power fencing: query the power status through each fence agent, from each node that
        /// can become leader. Changes nothing
        #[arg(long, conflicts_with = "yes_it_is_off")]
        test: bool,
    },
    /// Manage redundant cluster links
    #[command(subcommand)]
    Link(link::Command),
    /// Show the physical disks of nodes
    #[command(subcommand)]
    Disk(disk::Command),
    /// Configure a node's own bridges, bonds, VLANs and addresses
    #[command(subcommand)]
    Network(network::Command),
    /// Manage power fencing secrets (stored encrypted, cannot be read back)
    #[command(subcommand)]
    Secret(secret::Command),
    /// Rename a node without restarting anything
    #[command(after_help = "Examples:\n  clusterctl node rename node1 rack1-a")]
    Rename {
        /// Name of the node
        node: String,
        /// New name of the node
        name: String,
    },
    /// Return a drained node to service
    #[command(alias = "undrain", after_help = "Examples:\n  clusterctl node resume node1")]
    Resume {
        /// Name of the node
        node: String,
    },
}

#[derive(Debug, clap::Args)]
pub(crate) struct Going {
    /// Name of the node
    node: String,
    /// Time limit for evacuating HA VMs [default: the cluster's `ha.shutdown_limit`]
    #[arg(long, value_name = "TIME")]
    limit: Option<proto::TimeSpan>,
}

pub(crate) async fn run(session: &Session, command: Command) -> Result<(), Failure> {
    let mut client = NodesClient::new(session.channel.clone());
    let format = session.global.output;
    match command {
        Command::List => {
            let nodes = session.call("list nodes", client.list(v1::ListNodesRequest {})).await?;
            output::print(format, &nodes, |nodes| list_table(&nodes.nodes))
        }
        Command::Show { node } => {
            let what = format!("show node {node}");
            let node = session.call(&what, client.show(v1::ShowNodeRequest { node })).await?;
            let events = events::of_node(session, &node).await.unwrap_or_else(|failure| {
                eprintln!("note: cannot read the node's events: {failure}");
                Vec::new()
            });
            output::print(format, &Shown { node, events }, |Shown { node, events }| {
                let events: Vec<String> = events.iter().map(Event::line).collect();
                node_table(node, &events)
            })
        }
        Command::Check { node } => check::run(session, client, node).await,
        Command::Selftest(args) => Box::pin(selftest::run(session, args)).await,
        Command::Drain { node } => {
            let what = format!("drain node {node}");
            let task = session.call(&what, client.drain(v1::DrainNodeRequest { node })).await?;
            session.finish(&what, &task.task_id).await
        }
        Command::Shutdown(going) => go_down(session, client, going, false).await,
        Command::Reboot(going) => go_down(session, client, going, true).await,
        Command::Link(command) => link::run(session, client, command).await,
        Command::Disk(command) => disk::run(session, command).await,
        Command::Network(command) => network::run(session, command).await,
        Command::Secret(command) => secret::run(session, client, command).await,
        Command::Fence { node, test: true, .. } => test_fencing(session, client, node).await,
        Command::Fence { node, yes_it_is_off, .. } => {
            let what = format!("fence node {node}");
            let request = v1::FenceNodeRequest { node, machine_is_off: yes_it_is_off };
            let done = session.call(&what, client.fence(request)).await?;
            output::print(format, &done, |done| released_table(&done.vms))
        }
        Command::Rename { node, name } => {
            let what = format!("rename node {node}");
            let request = v1::RenameNodeRequest { node, name };
            let node = session.call(&what, client.rename(request)).await?;
            output::print(format, &node, |node| node_table(node, &[]))
        }
        Command::Resume { node } => {
            let what = format!("resume node {node}");
            let node = session.call(&what, client.resume(v1::ResumeNodeRequest { node })).await?;
            output::print(format, &node, |node| node_table(node, &[]))
        }
    }
}

fn memory(node: &v1::Node) -> String {
    let reserved = output::size(node.memory_reserved_bytes);
    let offered = node.memory_bytes.saturating_sub(node.extra_reserve_bytes);
    format!("{reserved} of {}", output::size(offered))
}

fn memory_used(usage: &v1::ResourceUsage) -> String {
    let used = output::size(usage.memory_used_bytes);
    match usage.ksm_saved_bytes {
        0 => used,
        saved => format!("{used}; KSM saves {}", output::size(saved)),
    }
}

fn heard(node: &v1::Node) -> String {
    node.lease_age_ms
        .map_or_else(|| "-".to_owned(), |ms| format!("{} ago", output::duration_ms(ms)))
}

fn list_table(nodes: &[v1::Node]) -> String {
    let rows = nodes.iter().map(|node| {
        let [cpu, disk, network, uptime] = usage::cells(node.usage.as_ref(), node.cpus);
        [
            node.name.clone(),
            if node.draining { format!("{} (draining)", node.state) } else { node.state.clone() },
            yes(node.leader),
            node.vms.len().to_string(),
            node.cpus.to_string(),
            memory(node),
            heard(node),
            or_dash(&node.kvm),
            or_dash(&node.watchdog),
            or_dash(&node.version),
            cpu,
            node.usage.map_or_else(|| "-".to_owned(), |it| usage::short(it.memory_used_bytes)),
            disk,
            network,
            uptime,
        ]
    });
    let headings = [
        "NODE",
        "STATE",
        "LEADER",
        "VMS",
        "CPUS",
        "MEMORY",
        "LAST SEEN",
        "KVM",
        "WATCHDOG",
        "VERSION",
        "CPU",
        "USED",
        "DISK R/W",
        "NET RX/TX",
        "UPTIME",
    ];
    output::columns(headings, rows)
}

fn released_table(vms: &[v1::ReleasedVm]) -> String {
    if vms.is_empty() {
        return "fenced; the node owned no VMs".to_owned();
    }
    let rows = vms.iter().map(|vm| {
        let next = match (vm.ha, vm.bound) {
            (_, true) => "its files are on that node: it cannot start elsewhere".to_owned(),
            (true, false) if vm.phase == "recovering" => {
                "restarts on another node automatically".to_owned()
            }
            (true, false) => "unchanged".to_owned(),
            (false, false) => format!("clusterctl vm start {}", vm.vm),
        };
        [vm.vm.clone(), yes(vm.ha), vm.phase.clone(), next]
    });
    output::columns(["VM", "HA", "STATE", "NEXT"], rows)
}

/// For programs: the node as the API has it, and its last events.
#[derive(Debug, Serialize)]
struct Shown {
    #[serde(flatten)]
    node: v1::Node,
    events: Vec<Event>,
}

fn node_table(node: &v1::Node, events: &[String]) -> String {
    let reserve = Some(node.extra_reserve_bytes).filter(|bytes| *bytes > 0);
    let reserve = reserve.map(|it| format!("{} besides the agent's own", output::size(it)));
    let [cpu_used, disk_io, network_io, uptime] = usage::fields(node.usage.as_ref(), node.cpus);
    let overcommit = Some(node.memory_overcommit).filter(|percent| *percent > 100);
    output::fields([
        ("name", node.name.clone()),
        ("id", node.node_id.to_string()),
        ("state", node.state.clone()),
        ("draining", yes(node.draining)),
        ("leader", yes(node.leader)),
        ("address", node.api_address.clone()),
        ("links", link::summary(&node.links)),
        ("cpus", node.cpus.to_string()),
        ("memory", format!("{} reserved", memory(node))),
        ("host reserve", reserve.unwrap_or_default()),
        ("overcommit", overcommit.map(|percent| format!("{percent}%")).unwrap_or_default()),
        ("memory used", node.usage.as_ref().map(memory_used).unwrap_or_default()),
        ("cpu used", cpu_used),
        ("disk i/o", disk_io),
        ("network i/o", network_io),
        ("uptime", uptime),
        ("last seen", heard(node)),
        (
            "watchdog",
            if node.watchdog.is_empty() { "none".to_owned() } else { node.watchdog.clone() },
        ),
        ("kvm", node.kvm.clone()),
        ("version", node.version.clone()),
        ("vms", or_dash(&node.vms.join(", "))),
        ("events", events.join("\n")),
        ("troubles", or_dash(&node.troubles.join("; "))),
    ])
}

async fn go_down(
    session: &Session,
    mut client: NodesClient<tonic::transport::Channel>,
    Going { node, limit }: Going,
    reboot: bool,
) -> Result<(), Failure> {
    let what = format!("{} node {node}", if reboot { "reboot" } else { "shut down" });
    let limit_ms = limit.map(|limit| limit.as_ms());
    let request = v1::ShutdownNodeRequest { node: node.clone(), reboot, limit_ms };
    let task = session.call(&what, client.shutdown(request)).await?;
    match session.finish(&what, &task.task_id).await {
        // Its own task ends with it: the node does not answer any more, or has come back without it.
        Err(gone) if matches!(gone.exit, Exit::Unreachable | Exit::NotFound) => {
            output::line(&format!("{node} has gone down"))
        }
        finished => finished,
    }
}

async fn test_fencing(
    session: &Session,
    mut client: NodesClient<tonic::transport::Channel>,
    node: String,
) -> Result<(), Failure> {
    let what = format!("test the power fencing of node {node}");
    let request = client.test_fencing(v1::TestFencingRequest { node, here: false });
    let tested = session.call(&what, request).await?;
    output::print(session.global.output, &tested, |tested| {
        let rows = tested.answers.iter().map(|answer| {
            let (by, level, agent) =
                (answer.by.clone(), answer.level.to_string(), answer.agent.clone());
            [by, level, agent, or_dash(&answer.power), or_dash(&answer.error)]
        });
        output::columns(["ASKED BY", "LEVEL", "AGENT", "POWER", "ERROR"], rows)
    })?;
    if !tested.silent.is_empty() {
        let silent = tested.silent.join(", ");
        eprintln!(
            "note: not tested from {silent}: not responding now, but may need to fence this node later"
        );
    }
    match tested.answers.iter().filter(|answer| !answer.error.is_empty()).count() {
        0 => Ok(()),
        failed => Err(Failure::new(
            Exit::Failed,
            format!("{failed} fence agent(s) would fail to power off the node"),
        )),
    }
}
