//! `clusterctl node disk`: the physical disks of the nodes.

use clap::Subcommand;
use proto::v1;
use proto::v1::node_disks_client::NodeDisksClient;

use crate::connect::Session;
use crate::failure::Failure;
use crate::output::{self, or_dash};

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// List disks with their use, SMART health and wear
    #[command(
        visible_alias = "ls",
        after_help = "Examples:\n  clusterctl node disk list\n  clusterctl node disk list node2 -o json"
    )]
    List {
        /// Name of the node [default: all nodes]
        node: Option<String>,
    },
}

pub(super) async fn run(session: &Session, command: Command) -> Result<(), Failure> {
    let Command::List { node } = command;
    let mut client = NodeDisksClient::new(session.channel.clone());
    let request = v1::ListNodeDisksRequest { node: node.unwrap_or_default() };
    let listed = session.call("list disks", client.list(request)).await?;
    for warning in &listed.warnings {
        eprintln!("warning: {warning}");
    }
    output::print(session.global.output, &listed, |listed| table(&listed.disks))
}

fn table(disks: &[v1::NodeDisk]) -> String {
    let rows = disks.iter().map(|disk| {
        let smart = disk.smart.clone().unwrap_or_default();
        let mut notes = smart.findings;
        notes.extend([smart.note, disk.obstacle.clone()].into_iter().filter(|it| !it.is_empty()));
        let medium = if disk.rotational { "hdd" } else { "ssd" };
        [
            disk.node.clone(),
            disk.name.clone(),
            or_dash(&disk.id),
            or_dash(&disk.model),
            format!("{} {medium}", disk.transport).trim_start().to_owned(),
            output::size(disk.size_bytes),
            usage(disk),
            or_dash(&smart.health),
            smart.wear_percent.map_or_else(|| "-".to_owned(), |percent| format!("{percent} %")),
            or_dash(&notes.join("; ")),
        ]
    });
    let headings =
        ["NODE", "DEVICE", "ID", "MODEL", "TYPE", "SIZE", "USE", "HEALTH", "WEAR", "NOTES"];
    output::columns(headings, rows)
}

fn usage(disk: &v1::NodeDisk) -> String {
    if disk.mount_points.iter().any(|path| path == "/") {
        "system".to_owned()
    } else if disk.usage.is_empty() && disk.obstacle.is_empty() {
        "unused".to_owned()
    } else {
        or_dash(&disk.usage)
    }
}
