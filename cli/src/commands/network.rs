//! `clusterctl network`: what VMs' network cards plug into.

use clap::Subcommand;
use proto::v1;
use proto::v1::storage_client::StorageClient;

use crate::connect::Session;
use crate::failure::Failure;
use crate::output;

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// List networks
    #[command(visible_alias = "ls", after_help = "Examples:\n  clusterctl network list")]
    List,
    /// Create a bridged network
    ///
    /// WARNING: the IP addresses of the --uplink interface stop working, which can make a node
    /// unreachable. Do not use the management interface as the uplink.
    ///
    /// The bridge has the same name on every node. Each node creates it when a VM first needs it.
    #[command(
        after_help = "Examples:\n  clusterctl network create lan --bridge hfbr0 --uplink eth1"
    )]
    Create {
        /// Name of the network
        name: String,
        /// Name of the bridge interface (created if missing)
        #[arg(long)]
        bridge: String,
        /// Physical interface to add to the bridge on every node. WARNING: its IP addresses stop
        /// working. Do not use the management interface
        #[arg(long, default_value = "", hide_default_value = true)]
        uplink: String,
        /// Create the network even if some nodes lack the uplink. VMs on this network cannot start
        /// on those nodes
        #[arg(long)]
        force: bool,
    },
    /// Delete an unused network, keeping existing bridges
    #[command(visible_alias = "rm", after_help = "Examples:\n  clusterctl network delete lan")]
    Delete {
        /// Name of the network
        name: String,
    },
}

pub(crate) async fn run(session: &Session, command: Command) -> Result<(), Failure> {
    let mut client = StorageClient::new(session.channel.clone());
    let format = session.global.output;
    match command {
        Command::List => {
            let networks = client.list_networks(v1::ListNetworksRequest {});
            let networks = session.call("list networks", networks).await?;
            output::print(format, &networks, |networks| table(&networks.networks))
        }
        Command::Create { name, bridge, uplink, force } => {
            let what = format!("create network {name}");
            let network = Some(v1::Network { name, bridge, uplink });
            let request = v1::CreateNetworkRequest { network, force };
            let network = session.call(&what, client.create_network(request)).await?;
            output::print(format, &network, |network| table(std::slice::from_ref(network)))
        }
        Command::Delete { name } => {
            let what = format!("delete network {name}");
            let deleted = client.delete_network(v1::DeleteNetworkRequest { name });
            let deleted = session.call(&what, deleted).await?;
            output::print(format, &deleted, |_| format!("done: {what}"))
        }
    }
}

fn table(networks: &[v1::Network]) -> String {
    let rows = networks.iter().map(|network| {
        let bridge = if network.bridge.is_empty() { "(unreadable)" } else { &network.bridge };
        [network.name.clone(), bridge.to_owned(), output::or_dash(&network.uplink)]
    });
    output::columns(["NETWORK", "BRIDGE", "UPLINK"], rows)
}
