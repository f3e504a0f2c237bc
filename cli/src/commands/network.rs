//! `clusterctl network`: the bridged and overlay networks that NICs attach to.

mod forward;

use clap::Subcommand;
use clap::builder::PossibleValuesParser as Words;
use proto::documents::NetworkKind;
use proto::v1::networks_client::NetworksClient;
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
    /// Show a network's settings, its NICs with their addresses, and its port forwards
    #[command(after_help = "Examples:\n  clusterctl network show lab")]
    Show {
        /// Name of the network
        name: String,
    },
    /// Create an overlay or a bridged network
    ///
    /// An overlay spans all nodes and needs no switch configuration. It gives its VMs addresses,
    /// DHCP, DNS and a gateway.
    ///
    /// A bridged network's bridge has the same name on every node. Each node creates it when a VM first needs it.
    /// Networks with different VLANs can share a bridge and an uplink.
    ///
    /// The IP addresses of the uplink stop working, so an interface with a node's own address is
    /// refused.
    #[command(after_help = "Examples:
  clusterctl network create lab --kind overlay --subnet 10.10.0.0/24
  clusterctl network create vault --subnet 10.20.0.0/24 --subnet6 fd20::/64 --encrypt --nat=false
  clusterctl network create lan --bridge hfbr0 --uplink eth1
  clusterctl network create dmz --bridge hfbr0 --uplink eth1 --vlan 20
  clusterctl network create san --bridge hfbr1 --uplink eth2 --node-uplink node3=eno2 --mtu 9000")]
    Create {
        /// Name of the network
        name: String,
        /// Kind of network [default: overlay if a subnet is given, else bridge]
        #[arg(long, value_parser = Words::new(NetworkKind::WORDS))]
        kind: Option<String>,
        #[command(flatten)]
        overlay: Box<Overlay>,
        /// VXLAN network identifier of an overlay [default: derived from the name]
        #[arg(long, value_name = "ID")]
        vni: Option<u32>,
        /// Name of the bridge interface (created if missing)
        #[arg(
            long,
            required_unless_present_any = ["kind", "subnet", "subnet6"],
            required_if_eq("kind", "bridge"),
            conflicts_with_all = ["subnet", "subnet6", "vni", "nat", "reach_storage", "encrypt", "domain"]
        )]
        bridge: Option<String>,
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
        /// Limit the network to users with an operator grant on one of these tags
        #[arg(long, value_name = "TAG,...", value_delimiter = ',')]
        grant_tags: Vec<String>,
        /// Create the network even if some nodes lack the uplink, or have other addresses on it than
        /// their own. VMs on this network cannot start on a node without the uplink.
        #[arg(long)]
        force: bool,
    },
    /// Change a network's settings
    ///
    /// An empty value, or --mtu 0, restores the default. While a VM uses the network, a subnet must
    /// keep its gateway and the addresses of its NICs.
    #[command(after_help = "Examples:
  clusterctl network set lab --subnet6 fd10::/64
  clusterctl network set lab --grant-tags team-a,team-b
  clusterctl network set lab --nat=false --domain lab.example.com")]
    Set {
        /// Name of the network
        name: String,
        #[command(flatten)]
        overlay: Box<Overlay>,
        /// MTU to announce to guests (576 to 65520)
        #[arg(
            long,
            required_unless_present_any = [
                "subnet", "subnet6", "nat", "reach_storage", "encrypt", "domain", "grant_tags"
            ]
        )]
        mtu: Option<u32>,
        /// Limit the network to users with an operator grant on one of these tags
        #[arg(long, value_name = "TAG,...")]
        grant_tags: Option<String>,
    },
    /// Manage the ports of the nodes that lead to VMs on an overlay network
    #[command(subcommand)]
    Forward(forward::Command),
    /// Delete an unused network, keeping existing bridges
    #[command(visible_alias = "rm", after_help = "Examples:\n  clusterctl network delete lan")]
    Delete {
        /// Name of the network
        name: String,
    },
}

#[derive(Debug, clap::Args)]
pub(crate) struct Overlay {
    /// IPv4 subnet of an overlay, such as 10.10.0.0/24. Its first host address is the gateway
    #[arg(long, value_name = "CIDR", value_parser = not_ipv6)]
    subnet: Option<String>,
    /// IPv6 subnet of an overlay, such as fd10::/64
    #[arg(long, value_name = "CIDR")]
    subnet6: Option<String>,
    /// Let an overlay's VMs reach the outside with their node's address [default: true]
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    nat: Option<bool>,
    /// Let an overlay's VMs reach the nodes' NFS, SMB, Ceph and iSCSI servers with their node's
    /// address
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    reach_storage: Option<bool>,
    /// Encrypt an overlay's traffic between nodes with WireGuard
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    encrypt: Option<bool>,
    /// DNS domain of an overlay's VMs [default: NAME.internal]
    #[arg(long)]
    domain: Option<String>,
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
        Command::Show { name } => {
            let what = format!("show network {name}");
            let mut client = NetworksClient::new(session.channel.clone());
            let shown = session.call(&what, client.show(v1::ShowNetworkRequest { name })).await?;
            output::print(format, &shown, details)
        }
        Command::Set { name, overlay, mtu, grant_tags } => {
            let what = format!("change network {name}");
            let Overlay { subnet, subnet6, nat, reach_storage, encrypt, domain } = *overlay;
            let limits = grant_tags.as_ref().is_some_and(|tags| !tags.is_empty());
            let request = v1::UpdateNetworkRequest {
                name,
                subnet,
                subnet6,
                nat,
                encrypt,
                domain,
                mtu,
                reach_storage,
                grant_tags,
            };
            let mut client = NetworksClient::new(session.channel.clone());
            let network = session.call(&what, client.update(request)).await?;
            if is_ignored(&network, limits, reach_storage) {
                return Err(unsupported(&what, "--grant-tags and --reach-storage"));
            }
            if encrypt == Some(true) {
                note_requirements(&network);
            }
            output::print(format, &network, settings)
        }
        Command::Forward(command) => forward::run(session, command).await,
        Command::Create {
            name,
            kind,
            overlay,
            vni,
            bridge,
            uplink,
            node_uplink,
            vlan,
            mtu,
            grant_tags,
            force,
        } => {
            let what = format!("create network {name}");
            let uplinks = node_uplink.into_iter().collect();
            let Overlay { subnet, subnet6, nat, reach_storage, encrypt, domain } = *overlay;
            let wanted = v1::Network {
                name,
                bridge: bridge.unwrap_or_default(),
                uplink,
                uplinks,
                vlan,
                mtu,
                kind: kind.unwrap_or_default(),
                subnet: subnet.unwrap_or_default(),
                subnet6: subnet6.unwrap_or_default(),
                vni,
                nat,
                reach_storage: reach_storage.unwrap_or(false),
                grant_tags,
                encrypt: encrypt.unwrap_or(false),
                domain: domain.unwrap_or_default(),
                ..v1::Network::default()
            };
            let request = v1::CreateNetworkRequest { network: Some(wanted.clone()), force };
            let network = session.call(&what, client.create_network(request)).await?;
            // An older agent ignores the options that it does not know.
            let ignored = if !is_overlay(&network)
                && (network.vlan, network.mtu, &network.uplinks) != (vlan, mtu, &wanted.uplinks)
            {
                Some("--vlan, --mtu and --node-uplink")
            } else {
                is_ignored(&network, !wanted.grant_tags.is_empty(), reach_storage)
                    .then_some("--grant-tags and --reach-storage")
            };
            if let Some(options) = ignored {
                let undo = v1::DeleteNetworkRequest { name: wanted.name };
                session.call(&what, client.delete_network(undo)).await?;
                return Err(unsupported(&what, options));
            }
            if is_overlay(&network) {
                note_requirements(&network);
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

/// Whether an agent's answer lacks the `grant_tags` or the `reach_storage` that was asked for.
fn is_ignored(answer: &v1::Network, limits: bool, reach_storage: Option<bool>) -> bool {
    (limits && answer.grant_tags.is_empty())
        || (reach_storage == Some(true) && !answer.reach_storage)
}

fn unsupported(what: &str, options: &str) -> Failure {
    let old = Reason::FeatureLevelTooLow.status(format!(
        "the node does not support {options}: upgrade the cluster first (see `clusterctl cluster \
         upgrade status`)"
    ));
    Failure::status(what, &old)
}

fn note_requirements(overlay: &v1::Network) {
    let needs = if overlay.encrypt { "nftables and WireGuard" } else { "nftables" };
    eprintln!("note: every node needs {needs} for this network; see `clusterctl node check`");
}

fn not_ipv6(text: &str) -> Result<String, &'static str> {
    if text.contains(':') {
        return Err("it takes an IPv4 subnet; use --subnet6 for IPv6");
    }
    Ok(text.to_owned())
}

fn node_and_interface(text: &str) -> Result<(String, String), String> {
    let (node, interface) = text.split_once('=').ok_or("write it as NODE=INTERFACE")?;
    Ok((node.to_owned(), interface.to_owned()))
}

fn is_overlay(network: &v1::Network) -> bool {
    network.kind == NetworkKind::Overlay.word()
}

fn uplinks(network: &v1::Network) -> String {
    let own = network.uplinks.iter();
    let mut uplinks: Vec<String> =
        own.map(|(node, name)| format!("{node}={}", output::or_dash(name))).collect();
    uplinks.sort();
    uplinks.insert(0, output::or_dash(&network.uplink));
    uplinks.join(",")
}

fn number(number: Option<u32>) -> String {
    number.map(|number| number.to_string()).unwrap_or_default()
}

/// The IPv4 and the IPv6 value, of which either can be empty.
fn both(ipv4: &str, ipv6: &str) -> String {
    format!("{ipv4},{ipv6}").trim_matches(',').to_owned()
}

fn table(networks: &[v1::Network]) -> String {
    let rows = networks.iter().map(|network| {
        let bridge = if network.bridge.is_empty() { "(unreadable)" } else { &network.bridge };
        [
            network.name.clone(),
            bridge.to_owned(),
            uplinks(network),
            output::or_dash(&number(network.vlan)),
            output::or_dash(&number(network.mtu)),
            if is_overlay(network) { "overlay" } else { "bridge" }.to_owned(),
            output::or_dash(&both(&network.subnet, &network.subnet6)),
        ]
    });
    output::columns(["NETWORK", "BRIDGE", "UPLINK", "VLAN", "MTU", "KIND", "SUBNETS"], rows)
}

fn settings(network: &v1::Network) -> String {
    let overlay = is_overlay(network);
    output::fields([
        ("name", network.name.clone()),
        ("kind", network.kind.clone()),
        ("subnets", both(&network.subnet, &network.subnet6)),
        ("gateway", both(&network.gateway, &network.gateway6)),
        ("domain", network.domain.clone()),
        ("nat", network.nat.map(output::yes).unwrap_or_default()),
        ("storage", if network.reach_storage { "reachable".to_owned() } else { String::new() }),
        ("encrypted", if overlay { output::yes(network.encrypt) } else { String::new() }),
        ("vni", number(network.vni)),
        ("bridge", network.bridge.clone()),
        ("uplink", if overlay { String::new() } else { uplinks(network) }),
        ("vlan", number(network.vlan)),
        ("mtu", number(network.mtu)),
        ("grant tags", network.grant_tags.join(",")),
    ])
}

fn details(details: &v1::NetworkDetails) -> String {
    let network = details.network.clone().unwrap_or_default();
    let mut parts = vec![settings(&network)];
    if !details.nics.is_empty() {
        let rows = details.nics.iter().map(|nic| {
            let (ip, ip6) = (output::or_dash(&nic.ip), output::or_dash(&nic.ip6));
            [nic.vm.clone(), nic.nic.to_string(), nic.mac.clone(), ip, ip6]
        });
        parts.push(output::columns(["VM", "NIC", "MAC", "IPV4", "IPV6"], rows));
    }
    if !network.forwards.is_empty() {
        parts.push(forward::table(&network.forwards));
    }
    parts.join("\n\n")
}
