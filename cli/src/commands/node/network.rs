//! `clusterctl node network`: a node's own bridges, bonds, VLANs and addresses.

use std::path::PathBuf;
use std::time::Duration;

use clap::Subcommand;
use proto::v1;
use proto::v1::host_networks_client::HostNetworksClient;

use crate::args::Format;
use crate::connect::Session;
use crate::failure::Failure;
use crate::input;
use crate::output::{self, or_dash};

/// The node waits for other nodes, and for its links to come up.
const LIMIT: Duration = Duration::from_secs(90);

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Show a node's interfaces and its last network change
    #[command(
        after_help = "Examples:\n  clusterctl node network show --node node2\n  clusterctl node network show --document > network.toml"
    )]
    Show {
        #[command(flatten)]
        target: Target,
        /// Print only the node's network document
        #[arg(long)]
        document: bool,
    },
    /// Put an interface into a bridge that keeps its addresses
    ///
    /// The node and its VMs can then share the interface. It is taken over from ifupdown,
    /// NetworkManager or netplan. The change is rolled back unless you confirm it.
    #[command(
        after_help = "Examples:\n  clusterctl node network bridge eno1\n  clusterctl node network confirm"
    )]
    Bridge {
        /// Name of the interface
        interface: String,
        /// Name of the bridge
        #[arg(long, default_value = "br0")]
        name: String,
        /// Do not make the bridge VLAN-aware
        #[arg(long)]
        no_vlans: bool,
        #[command(flatten)]
        trial: Trial,
    },
    /// Replace a node's network document
    ///
    /// The change is rolled back unless you confirm it.
    #[command(
        after_help = "Examples:\n  clusterctl node network apply -f network.toml --node node2"
    )]
    Apply {
        /// The document, or - for standard input
        #[arg(short, long)]
        file: PathBuf,
        #[command(flatten)]
        trial: Trial,
    },
    /// Make a node's pending network change permanent
    ///
    /// Refused unless the node reaches its gateways and the cluster.
    #[command(after_help = "Examples:\n  clusterctl node network confirm --node node2")]
    Confirm(Target),
    /// Roll back a node's pending network change now
    #[command(after_help = "Examples:\n  clusterctl node network rollback --node node2")]
    Rollback(Target),
}

#[derive(Debug, clap::Args)]
pub(crate) struct Target {
    /// Name of the node [default: the connected node]
    #[arg(long)]
    node: Option<String>,
}

impl Target {
    fn request(self) -> v1::HostNetworkRequest {
        v1::HostNetworkRequest { node: self.node.unwrap_or_default() }
    }
}

#[derive(Debug, clap::Args)]
pub(crate) struct Trial {
    #[command(flatten)]
    target: Target,
    /// Roll back unless the change is confirmed within this time, at most 1h [default: 2min]
    #[arg(long, value_name = "TIME")]
    confirm_within: Option<proto::TimeSpan>,
    /// Check the change and print the new document, but change nothing
    #[arg(long)]
    dry_run: bool,
}

impl Trial {
    fn seconds(&self) -> u32 {
        let seconds = self.confirm_within.map_or(0, |span| span.as_ms().div_ceil(1000).max(1));
        u32::try_from(seconds).unwrap_or(u32::MAX)
    }
}

pub(super) async fn run(session: &Session, command: Command) -> Result<(), Failure> {
    let mut client = HostNetworksClient::new(session.channel.clone());
    let format = session.global.output;
    match command {
        Command::Show { target, document } => {
            let shown =
                session.call("show the node's network", client.show(target.request())).await?;
            if document && shown.document.is_empty() && format == Format::Table {
                eprintln!(
                    "{} has no network document yet. Create one with `clusterctl node network \
                     bridge` or `apply`",
                    shown.node
                );
                return Ok(());
            }
            output::print(
                format,
                &shown,
                |it| if document { it.document.clone() } else { table(it) },
            )
        }
        Command::Bridge { interface, name, no_vlans, trial } => {
            let what = format!("bridge {interface}");
            let request = v1::BridgeInterfaceRequest {
                interface,
                name,
                no_vlans,
                confirm_within_s: trial.seconds(),
                dry_run: trial.dry_run,
                node: trial.target.request().node,
            };
            let change = session.call_within(LIMIT, &what, client.bridge(request)).await?;
            output::print(format, &change, started)
        }
        Command::Apply { file, trial } => {
            let request = v1::ApplyHostNetworkRequest {
                document: input::text(&file, input::FILE_MAX)?,
                confirm_within_s: trial.seconds(),
                dry_run: trial.dry_run,
                node: trial.target.request().node,
            };
            let what = "change the node's network";
            let change = session.call_within(LIMIT, what, client.apply(request)).await?;
            output::print(format, &change, started)
        }
        Command::Confirm(target) => {
            let what = "confirm the network change";
            let shown = session.call_within(LIMIT, what, client.confirm(target.request())).await?;
            output::print(format, &shown, table)
        }
        Command::Rollback(target) => {
            let what = "roll back the network change";
            let shown = session.call(what, client.rollback(target.request())).await?;
            output::print(format, &shown, |shown| {
                format!("{} is rolling the change back", shown.node)
            })
        }
    }
}

/// Valid TOML, so that the output of a dry run can be edited and applied.
fn started(change: &v1::HostNetworkChange) -> String {
    let mut lines = vec![change.document.clone()];
    lines.extend(change.notes.iter().map(|note| format!("# Note: {note}")));
    if change.confirm_within_s > 0 {
        lines.push(format!(
            "# The change is rolled back in {} s. Log in again, then run:\n\
             #   clusterctl node network confirm --node {}",
            change.confirm_within_s, change.node
        ));
    }
    lines.join("\n")
}

fn table(shown: &v1::HostNetwork) -> String {
    let rows = shown.interfaces.iter().map(|it| {
        [
            it.name.clone(),
            it.kind.clone(),
            it.state.clone(),
            or_dash(&it.master),
            it.mtu.to_string(),
            or_dash(&it.mac),
            or_dash(&it.addresses.join(",")),
        ]
    });
    let headings = ["INTERFACE", "KIND", "STATE", "PORT OF", "MTU", "MAC", "ADDRESSES"];
    let table = output::columns(headings, rows);
    let change = match shown.change.as_str() {
        "none" => return table,
        "pending" => format!("pending; rolled back in {} s unless confirmed", shown.seconds_left),
        other => other.to_owned(),
    };
    format!("{}\n\nlast change: {change}\n{}", table.trim_end(), shown.log)
}
