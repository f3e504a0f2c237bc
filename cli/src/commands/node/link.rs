//! `clusterctl node link`: redundant cluster links.

use std::net::IpAddr;

use clap::Subcommand;
use proto::documents::NodeDocument;
use proto::v1::nodes_client::NodesClient;
use proto::{Name, v1};
use serde::Serialize;
use tonic::transport::Channel;

use crate::commands::config::{self, Assignments};
use crate::connect::Session;
use crate::failure::{Exit, Failure};
use crate::output::{self, or_dash};

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// List the links of all nodes, and which nodes they reach
    #[command(visible_alias = "ls", after_help = "Examples:\n  clusterctl node link list")]
    List,
    /// Add a link to a node
    ///
    /// Configure the address on the node first. Use the same link name on all nodes.
    #[command(after_help = "Examples:\n  clusterctl node link add node1 spare 10.1.0.1")]
    Add {
        /// Name of the node
        node: String,
        /// Name of the link
        link: Name,
        /// The node's IP address on that network
        address: IpAddr,
    },
    /// Remove a link from a node
    #[command(
        visible_alias = "rm",
        after_help = "Examples:\n  clusterctl node link remove node1 spare"
    )]
    Remove {
        /// Name of the node
        node: String,
        /// Name of the link
        link: Name,
        /// Remove it even if it replaces a failed link. WARNING: this can cut the node off
        #[arg(long)]
        force: bool,
    },
}

#[derive(Debug, Serialize)]
struct Row<'a> {
    node: &'a str,
    #[serde(flatten)]
    link: &'a v1::NodeLink,
}

#[derive(Debug, Serialize)]
struct Listed<'a> {
    links: Vec<Row<'a>>,
}

pub(super) async fn run(
    session: &Session,
    mut client: NodesClient<Channel>,
    command: Command,
) -> Result<(), Failure> {
    let (node, link, address, force) = match command {
        Command::List => return list(session, client).await,
        Command::Add { node, link, address } => (node, link, Some(address), false),
        Command::Remove { node, link, force } => (node, link, None, force),
    };
    let what = format!("change link {link} of node {node}");
    let refused = || Failure::new(Exit::Refused, format!("cannot {what}"));
    if link.as_str() == NodeDocument::MAIN_LINK {
        return Err(refused()
            .why("this link is the node's cluster address")
            .remedy("choose another name, or change `advertise` in node-agent.toml"));
    }
    let node = session.call(&what, client.show(v1::ShowNodeRequest { node })).await?;
    if let Some(present) = node.links.iter().find(|it| it.name == link.as_str())
        && !present.carries.is_empty()
        && present.address.parse::<IpAddr>().ok() != address
        && !force
    {
        return Err(refused()
            .why(format!("it replaces a failed link to {}", present.carries.join(", ")))
            .remedy("repair that link first, or use `clusterctl node link remove --force`"));
    }
    let (assignments, unset) = match address {
        Some(address) => (vec![format!("links.{link}=\"{address}\"")], Vec::new()),
        None => (Vec::new(), vec![format!("links.{link}")]),
    };
    let keys = Assignments { assignments, unset, dry_run: false, pending: false };
    config::set(session, &format!("nodes/{}.toml", node.name), &keys).await
}

async fn list(session: &Session, mut client: NodesClient<Channel>) -> Result<(), Failure> {
    let nodes = session.call("list links", client.list(v1::ListNodesRequest {})).await?.nodes;
    let mut links = Vec::new();
    for node in &nodes {
        links.extend(node.links.iter().map(|link| Row { node: &node.name, link }));
    }
    output::print(session.global.output, &Listed { links }, |listed| table(&listed.links))
}

fn table(links: &[Row<'_>]) -> String {
    if links.is_empty() {
        return "no node reports extra links; add them with `clusterctl node link add`".to_owned();
    }
    let rows = links.iter().map(|Row { node, link }| {
        [
            (*node).to_owned(),
            link.name.clone(),
            link.address.clone(),
            or_dash(&link.interface),
            link.state.clone(),
            or_dash(&[link.down.as_slice(), link.silent.as_slice()].concat().join(",")),
            or_dash(&link.carries.join(",")),
            or_dash(&link.problem),
        ]
    });
    let headings =
        ["NODE", "LINK", "ADDRESS", "INTERFACE", "STATE", "NO ANSWER", "CARRIES", "PROBLEM"];
    output::columns(headings, rows)
}

/// One line for each link, for `node show`.
pub(super) fn summary(links: &[v1::NodeLink]) -> String {
    let lines =
        links.iter().map(|link| format!("{} ({}): {}", link.name, link.address, link.state));
    lines.collect::<Vec<_>>().join("\n")
}
