//! Asks the nodes whether they can take a network's uplink. A node that does not answer is not waited
//! for: it checks again before it takes the interface.

use std::time::Duration;

use cluster::{Cluster, Member};
use futures::future::join_all;
use proto::Reason;
use proto::documents::{NetworkSpec, NetworksDocument};
use proto::v1::peer_client::PeerClient;
use proto::v1::{HasInterfaceRequest, HasInterfaceResponse, Network};

use crate::failure::Failure;
use crate::network::describe_interface;

pub(super) const ANSWER_LIMIT: Duration = Duration::from_secs(2);

/// The checks of `network create` that `--force` skips: each node has its uplink, without addresses.
pub(super) async fn check_unforced(cluster: &Cluster, network: &Network) -> Result<(), Failure> {
    let members = hosts(cluster);
    let asked = members.iter().map(|member| async move {
        let uplink = network.uplinks.get(&member.name).unwrap_or(&network.uplink);
        Some((member.name.as_str(), uplink, ask(cluster, member, uplink).await?))
    });
    let answers: Vec<_> = join_all(asked).await.into_iter().flatten().collect();
    if let Some((_, uplink, _)) = answers.iter().find(|(_, _, found)| !found.is_there) {
        let lacking = answers.iter().filter(|(_, other, found)| other == uplink && !found.is_there);
        let lacking: Vec<&str> = lacking.map(|(node, _, _)| *node).collect();
        let cause = format!(
            "there is no network interface `{uplink}` on {}, so VMs on this network could not start \
             there",
            lacking.join(", ")
        );
        let remedy = "Name an interface that every node has (see `ip link`), name a node's own \
                      with --node-uplink, or create the network anyway with --force";
        return Err(Failure::new(Reason::UplinkMissing, cause).with_remedy_after(". ", remedy));
    }
    for (node, uplink, found) in &answers {
        refuse_node_address(node, uplink, found)?;
    }
    let Some((node, uplink, found)) = answers.iter().find(|it| !it.2.addresses.is_empty()) else {
        return Ok(());
    };
    let cause = format!(
        "interface `{uplink}` on {node} has addresses that stop working in a bridge: {}",
        found.addresses.join(", ")
    );
    let remedy = "Remove them, or create the network anyway with --force";
    Err(Failure::new(Reason::UplinkInUse, cause).with_remedy_after(". ", remedy))
}

/// Refuses a new or changed uplink that would cut a node off or make a loop.
pub(super) async fn check_changes(
    cluster: &Cluster,
    before: &NetworksDocument,
    after: &NetworksDocument,
) -> Result<(), Failure> {
    let members = hosts(cluster);
    for (name, new) in &after.networks {
        let old = before.networks.get(name);
        if old == Some(new) {
            continue;
        }
        let is_known = |node: &&proto::Name| {
            old.is_some_and(|old| old.uplinks.contains_key(*node))
                || members.iter().any(|member| member.name == node.as_str())
        };
        if let Some(node) = new.uplinks.keys().find(|node| !is_known(node)) {
            let cause = format!(
                "network `{name}` has an uplink for `{node}`, which is a witness or not a node of \
                 this cluster"
            );
            let failure = Failure::new(Reason::NodeNotFound, cause);
            return Err(failure.with_remedy("see `clusterctl node list`"));
        }
        let asked = members.iter().map(|member| check_node(cluster, member, old, new, after));
        join_all(asked).await.into_iter().collect::<Result<(), Failure>>()?;
    }
    Ok(())
}

async fn check_node(
    cluster: &Cluster,
    member: &Member,
    old: Option<&NetworkSpec>,
    new: &NetworkSpec,
    after: &NetworksDocument,
) -> Result<(), Failure> {
    let node = member.name.as_str();
    let (previous, uplink) = (old.map_or("", |old| old.uplink_on(node)), new.uplink_on(node));
    if uplink.is_empty() || uplink == previous {
        return Ok(());
    }
    if let Some(found) = ask(cluster, member, uplink).await {
        refuse_node_address(node, uplink, &found)?;
    }
    let stays = after.networks.values().any(|network| network.uplink_on(node) == previous);
    if !stays && ask(cluster, member, previous).await.is_some_and(|it| it.bridge == new.bridge) {
        let cause = format!(
            "on {node}, the previous uplink `{previous}` is still in bridge `{}`, and a second \
             uplink could make a loop",
            new.bridge
        );
        let remedy = format!("run `ip link set {previous} nomaster` on {node} first");
        return Err(Failure::new(Reason::UplinkInUse, cause).with_remedy_after("; ", remedy));
    }
    Ok(())
}

fn refuse_node_address(
    node: &str,
    uplink: &str,
    found: &HasInterfaceResponse,
) -> Result<(), Failure> {
    if found.node_address.is_empty() {
        return Ok(());
    }
    let cause = format!(
        "interface `{uplink}` carries the address {} of {node}, which would become unreachable",
        found.node_address
    );
    let remedy = format!(
        "Use another interface. Or move the address to a bridge with `clusterctl node network \
         bridge {uplink} --node {node}`, and name that bridge without an uplink"
    );
    Err(Failure::new(Reason::UplinkInUse, cause).with_remedy_after(". ", remedy))
}

pub(super) fn hosts(cluster: &Cluster) -> Vec<Member> {
    cluster.members().into_iter().filter(|member| !member.witness).collect()
}

/// `None`: no interface is named, or the node does not answer.
async fn ask(cluster: &Cluster, member: &Member, interface: &str) -> Option<HasInterfaceResponse> {
    if interface.is_empty() {
        return None;
    }
    if member.node_id == cluster.node_id() {
        return describe_own(cluster, interface.to_owned()).await.ok();
    }
    let mut peer = PeerClient::new(cluster.peer_channel(member.node_id).ok()?);
    let asked =
        peer.has_interface(HasInterfaceRequest { name: interface.to_owned(), underlay: false });
    Some(tokio::time::timeout(ANSWER_LIMIT, asked).await.ok()?.ok()?.into_inner())
}

/// This node's answer about one of its interfaces.
pub async fn describe_own(
    cluster: &Cluster,
    interface: String,
) -> Result<HasInterfaceResponse, Failure> {
    let own = cluster.members().into_iter().find(|member| member.node_id == cluster.node_id());
    let address = own.map(|member| member.api_address).unwrap_or_default();
    let described = tokio::task::spawn_blocking(move || describe_interface(&interface, &address));
    described.await.map_err(|error| Failure::new(Reason::Internal, error))
}
