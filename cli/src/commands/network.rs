//! `clusterctl network`: what VMs' network cards plug into.

use clap::Subcommand;
use proto::v1::storage_client::StorageClient;
use proto::{Reason, v1};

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
    /// The bridge has the same name on every node. Each node creates it when a VM first needs it.
    /// Networks with different VLANs can share a bridge and an uplink.
    ///
    /// The IP addresses of the uplink stop working, so an interface with a node's own address is
    /// refused.
    #[command(after_help = "Examples:
  clusterctl network create lan --bridge hfbr0 --uplink eth1
  clusterctl network create dmz --bridge hfbr0 --uplink eth1 --vlan 20
  clusterctl network create san --bridge hfbr1 --uplink eth2 --node-uplink node3=eno2 --mtu 9000")]
    Create {
        /// Name of the network
        name: String,
        /// Name of the bridge interface (created if missing)
        #[arg(long)]
        bridge: String,
        /// Physical interface to add to the bridge on every node. Its IP addresses stop working
        #[arg(long, default_value = "", hide_default_value = true)]
        uplink: String,
        /// The uplink of one node, if it differs from --uplink (repeatable)
        #[arg(long, value_name = "NODE=INTERFACE", value_parser = node_and_interface)]
        node_uplink: Vec<(String, String)>,
        /// VLAN of the NICs that do not set their own (1 to 4094)
        #[arg(long, value_name = "ID", value_parser = clap::value_parser!(u32).range(1..=4094))]
        vlan: Option<u32>,
        /// MTU to announce to guests (576 to 65520)
        #[arg(long, value_parser = clap::value_parser!(u32).range(576..=65520))]
        mtu: Option<u32>,
        /// Create the network even if some nodes lack the uplink, or have other addresses on it than
        /// their own. VMs on this network cannot start on a node without the uplink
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
        Command::Create { name, bridge, uplink, node_uplink, vlan, mtu, force } => {
            let what = format!("create network {name}");
            let uplinks = node_uplink.into_iter().collect();
            let wanted = v1::Network { name, bridge, uplink, uplinks, vlan, mtu };
            let request = v1::CreateNetworkRequest { network: Some(wanted.clone()), force };
            let network = session.call(&what, client.create_network(request)).await?;
            // An agent of release 0.1.0 ignores the options that it does not know.
            if (network.vlan, network.mtu, &network.uplinks) != (vlan, mtu, &wanted.uplinks) {
                let undo = v1::DeleteNetworkRequest { name: wanted.name };
                session.call(&what, client.delete_network(undo)).await?;
                let old = Reason::FeatureLevelTooLow.status(
                    "the node does not support --vlan, --mtu and --node-uplink: upgrade the \
                     cluster first (see `clusterctl cluster upgrade status`)",
                );
                return Err(Failure::status(&what, &old));
            }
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

fn node_and_interface(text: &str) -> Result<(String, String), String> {
    let (node, interface) = text.split_once('=').ok_or("write it as NODE=INTERFACE")?;
    Ok((node.to_owned(), interface.to_owned()))
}

fn table(networks: &[v1::Network]) -> String {
    let rows = networks.iter().map(|network| {
        let bridge = if network.bridge.is_empty() { "(unreadable)" } else { &network.bridge };
        let own = network.uplinks.iter();
        let mut uplinks: Vec<String> =
            own.map(|(node, name)| format!("{node}={}", output::or_dash(name))).collect();
        uplinks.sort();
        uplinks.insert(0, output::or_dash(&network.uplink));
        let [vlan, mtu] = [network.vlan, network.mtu]
            .map(|number| number.map_or_else(|| "-".to_owned(), |number| number.to_string()));
        [network.name.clone(), bridge.to_owned(), uplinks.join(","), vlan, mtu]
    });
    output::columns(["NETWORK", "BRIDGE", "UPLINK", "VLAN", "MTU"], rows)
}
