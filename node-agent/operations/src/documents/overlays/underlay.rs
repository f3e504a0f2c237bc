//! Asks the nodes whether their own network leaves room for an overlay: its MTU and its subnets. A
//! node that does not answer is not waited for: it checks the MTU again when it sets the overlay up.

use std::net::IpAddr;

use cluster::{Cluster, Member};
use futures::future::join_all;
use proto::documents::{DEFAULT_NETWORK, NetworksDocument, Overlay};
use proto::v1::peer_client::PeerClient;
use proto::v1::{HasInterfaceRequest, HasInterfaceResponse};
use proto::{Name, Reason, Subnet};
use toml_edit::{Table, value};

use crate::documents::definitions::network_entry;
use crate::documents::entry::Change;
use crate::documents::uplinks::{ANSWER_LIMIT, hosts};
use crate::failure::Failure;
use crate::network::describe_underlay;

const ETHERNET_MTU: u32 = 1500;

/// One node's answer.
#[derive(Debug)]
struct Underlay {
    node: String,
    is_ipv6: bool,
    /// 0: unknown.
    mtu: u32,
    subnets: Vec<Subnet>,
}

impl Underlay {
    /// The bytes that VXLAN adds to a packet, and WireGuard with its IPv6 link addresses.
    fn overhead(&self, encrypt: bool) -> u32 {
        let over_ipv4 = if encrypt { 130 } else { 50 };
        if self.is_ipv6 { over_ipv4 + 20 } else { over_ipv4 }
    }

    fn largest_mtu(&self, encrypt: bool) -> u32 {
        self.mtu.saturating_sub(self.overhead(encrypt))
    }
}

/// The node that allows the smallest MTU.
fn narrowest(all: &[Underlay], encrypt: bool) -> Option<&Underlay> {
    all.iter().filter(|it| it.mtu != 0).min_by_key(|it| it.largest_mtu(encrypt))
}

/// Refuses a new MTU that does not fit between the nodes, and a new subnet that a node is in.
pub(in crate::documents) async fn check_changes(
    cluster: &Cluster,
    before: &NetworksDocument,
    after: &NetworksDocument,
) -> Result<(), Failure> {
    let needs = |it: &Overlay| (it.subnet, it.subnet6, it.mtu, it.encrypt);
    let mut changed = after.overlays();
    changed.retain(|new| before.overlay(&new.name).as_ref().map(needs) != Some(needs(new)));
    if changed.is_empty() {
        return Ok(());
    }
    let all = ask_all(cluster).await;
    changed.iter().try_for_each(|overlay| check(overlay, &all))
}

fn check(overlay: &Overlay, all: &[Underlay]) -> Result<(), Failure> {
    let (name, mtu) = (&overlay.name, u32::from(overlay.mtu));
    if let Some(underlay) = narrowest(all, overlay.encrypt)
        && underlay.largest_mtu(overlay.encrypt) < mtu
    {
        let cause = format!(
            "the MTU of {}, {}, is too small: network `{name}` with MTU {mtu} needs {} between \
             the nodes",
            underlay.node,
            underlay.mtu,
            mtu + underlay.overhead(overlay.encrypt)
        );
        let remedy = format!(
            "Raise the node's MTU, or give the network an MTU of at most {} (--mtu)",
            underlay.largest_mtu(overlay.encrypt)
        );
        return Err(Failure::new(Reason::InvalidDocument, cause).with_remedy_after(". ", remedy));
    }
    for subnet in overlay.subnets() {
        for underlay in all {
            if let Some(own) = underlay.subnets.iter().find(|own| own.overlaps(subnet)) {
                let cause = format!(
                    "subnet {subnet} of network `{name}` overlaps {own}, in which {} has an address",
                    underlay.node
                );
                let failure = Failure::new(Reason::InvalidDocument, cause);
                return Err(failure.with_remedy("choose another subnet"));
            }
        }
    }
    Ok(())
}

/// The MTU for a new unencrypted overlay, if the default does not fit over IPv6 on plain Ethernet.
pub(in crate::documents) async fn mtu_over_ipv6(cluster: &Cluster) -> Option<u32> {
    let all = ask_all(cluster).await;
    let underlay = narrowest(&all, false).filter(|it| it.mtu >= ETHERNET_MTU)?;
    Some(underlay.largest_mtu(false)).filter(|mtu| *mtu < u32::from(Overlay::MTU))
}

/// The text of `networks.toml` with the default network, in a subnet that nothing else uses.
pub(super) async fn with_default(
    cluster: &Cluster,
    text: &str,
    networks: &NetworksDocument,
) -> Result<String, Failure> {
    let all = ask_all(cluster).await;
    let mut used: Vec<Subnet> = networks.overlays().iter().flat_map(Overlay::subnets).collect();
    used.extend(all.iter().flat_map(|underlay| underlay.subnets.iter().copied()));
    let starts = (77..=254_u8).map(|it| [10, it, 0, 0]).chain((20..=31).map(|it| [172, it, 0, 0]));
    let mut candidates = starts.filter_map(|start| Subnet::around(IpAddr::from(start), 16));
    let subnet =
        candidates.find(|new| !used.iter().any(|it| it.overlaps(*new))).ok_or_else(|| {
            Failure::new(Reason::NetworkNotFound, "no free subnet was found for network `default`")
                .with_remedy("create it with `clusterctl network create default --subnet SUBNET`")
        })?;
    let mut table = Table::new();
    table.insert("kind", value("overlay"));
    table.insert("subnet", value(subnet.to_string()));
    let largest = narrowest(&all, false).map(|underlay| underlay.largest_mtu(false));
    if let Some(mtu) = largest.filter(|mtu| *mtu < u32::from(Overlay::MTU)) {
        table.insert("mtu", value(i64::from(mtu)));
    }
    let name = DEFAULT_NETWORK.parse::<Name>().map_err(Failure::internal)?;
    network_entry(&name).edit(text, &Change::Insert(table))
}

async fn ask_all(cluster: &Cluster) -> Vec<Underlay> {
    let members = hosts(cluster);
    let answers = join_all(members.iter().map(|member| ask(cluster, member))).await;
    answers.into_iter().flatten().collect()
}

async fn ask(cluster: &Cluster, member: &Member) -> Option<Underlay> {
    let answer = if member.node_id == cluster.node_id() {
        describe_own(cluster).await.ok()?
    } else {
        let mut peer = PeerClient::new(cluster.peer_channel(member.node_id).ok()?);
        let asked = peer.has_interface(HasInterfaceRequest { name: String::new(), underlay: true });
        tokio::time::timeout(ANSWER_LIMIT, asked).await.ok()?.ok()?.into_inner()
    };
    Some(Underlay {
        node: member.name.clone(),
        is_ipv6: member.api_address.starts_with('['),
        mtu: answer.underlay_mtu,
        subnets: answer.subnets.iter().filter_map(|subnet| subnet.parse().ok()).collect(),
    })
}

/// This node's answer.
pub async fn describe_own(cluster: &Cluster) -> Result<HasInterfaceResponse, Failure> {
    let own = cluster.members().into_iter().find(|member| member.node_id == cluster.node_id());
    let address = own.map(|member| member.api_address).unwrap_or_default();
    Ok(tokio::task::spawn_blocking(move || describe_underlay(&address)).await?)
}

#[cfg(test)]
mod tests {
    use proto::document::parse;

    use super::*;

    #[test]
    fn the_narrowest_node_and_the_nodes_subnets_limit_an_overlay() {
        let node = |name: &str, mtu: u32| Underlay {
            node: name.to_owned(),
            is_ipv6: false,
            mtu,
            subnets: vec!["192.0.2.0/24".parse().unwrap()],
        };
        let all = [node("n1", 9000), node("n2", 1500), node("n3", 0)];
        let checked = |keys: &str| {
            let text = format!("[networks.lab]\nkind = 'overlay'\n{keys}\n");
            let overlay = parse::<NetworksDocument>(&text).unwrap().overlays().remove(0);
            check(&overlay, &all).map_err(|failure| failure.to_string())
        };
        checked("subnet = '10.0.0.0/24'").unwrap();
        checked("subnet = '10.0.0.0/24'\nencrypt = true\nmtu = 1370").unwrap();
        let error = checked("subnet = '10.0.0.0/24'\nmtu = 1451").unwrap_err();
        assert!(error.contains("n2, 1500") && error.contains("at most 1450"), "{error}");
        let error = checked("subnet = '192.0.0.0/16'").unwrap_err();
        assert!(error.contains("overlaps 192.0.2.0/24"), "{error}");
    }
}
