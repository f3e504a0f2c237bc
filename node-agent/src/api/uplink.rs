//! Whether the nodes have the uplink of a network that is to be made: each is asked for itself.

use std::time::Duration;

use cluster::Cluster;
use futures::future::join_all;
use proto::v1::HasInterfaceRequest;
use proto::v1::peer_client::PeerClient;
use proto::{NodeId, Reason};

use crate::failure::Failure;
use crate::network::has_interface;

/// A node that takes longer is not waited for.
const ANSWER_LIMIT: Duration = Duration::from_secs(2);

/// Refuses an uplink that nodes which answer do not have: no VM of the network could start there.
///
/// # Errors
/// `FAILED_PRECONDITION`, with their names.
pub(super) async fn check(cluster: &Cluster, uplink: &str) -> Result<(), Failure> {
    if uplink.is_empty() {
        return Ok(());
    }
    let members = cluster.members().into_iter().filter(|member| !member.witness);
    let asked = members.map(|member| async move {
        let lacks = has(cluster, member.node_id, uplink).await == Some(false);
        lacks.then_some(member.name)
    });
    let lacking: Vec<String> = join_all(asked).await.into_iter().flatten().collect();
    if lacking.is_empty() {
        return Ok(());
    }
    let cause = format!(
        "there is no network interface `{uplink}` on {}, so VMs on this network could not start \
         there",
        lacking.join(", ")
    );
    let remedy = "Name an interface that every node has (see `ip link`), or create the network anyway with --force";
    Err(Failure::new(Reason::UplinkMissing, cause).with_remedy_after(". ", remedy))
}

/// `None`: it does not say.
async fn has(cluster: &Cluster, member: NodeId, interface: &str) -> Option<bool> {
    if member == cluster.node_id() {
        return Some(has_interface(interface));
    }
    let mut peer = PeerClient::new(cluster.peer_channel(member).ok()?);
    let asked = peer.has_interface(HasInterfaceRequest { name: interface.to_owned() });
    let answer = tokio::time::timeout(ANSWER_LIMIT, asked).await.ok()?.ok()?;
    Some(answer.into_inner().is_there)
}
