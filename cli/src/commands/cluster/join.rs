//! `clusterctl cluster join`, and what a node brings along that is alone in a cluster of its own.
//!
//! ```text
//!  documents ─► a folder here ─► the agent leaves its cluster for the other ─► pools, networks, VMs
//!                                                                             └─ `cluster bring` ─┘
//! ```
//!
//! Invariant: before anything is given up the folder has all that the last step needs, which can be
//! repeated.

use std::collections::BTreeMap;
use std::fs::{self, DirBuilder, File};
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use proto::v1;
use proto::v1::membership_client::MembershipClient;
use proto::v1::nodes_client::NodesClient;
use proto::v1::storage_client::StorageClient;
use proto::v1::vms_client::VmsClient;
use serde::{Deserialize, Serialize};
use tonic::Code;
use tonic::transport::Channel;

use crate::commands::config;
use crate::connect::Session;
use crate::failure::{Exit, Failure};
use crate::files::Files;
use crate::output;

pub(super) const AFTER_HELP: &str = "\
WARNING: --with-vms does not import settings, roles, HA rules, secrets or the history, and
contexts for the old cluster stop working.

A standalone node with VMs is a single-node cluster. With --with-vms, the node leaves that cluster
and imports its VMs, pools and networks into the cluster it joins. The VMs arrive stopped and keep
their IDs and MAC addresses; their disks stay in place. Conflicts are reported before the node
leaves its old cluster. The old documents are saved to before-join-ID in the current directory,
and the old database to a directory of the same name in the node's data directory. Stop the VMs
and delete their snapshots first.

Examples:
  clusterctl cluster join TOKEN
  ssh node1 clusterctl cluster token create | clusterctl cluster join -
  clusterctl cluster join TOKEN --with-vms";

/// How long the agent may take to come back as a member of the other cluster.
const ARRIVAL_LIMIT: Duration = Duration::from_secs(90);
const PAUSE: Duration = Duration::from_millis(200);
/// In the folder, beside the documents.
const KEPT: &str = "brought.json";

/// What is to be made in the other cluster, as far as the VMs' documents do not say it.
#[derive(Debug, Serialize, Deserialize)]
struct Kept {
    /// The node that has the disks.
    node: String,
    /// By the VMs' names. Their network addresses, and what cloud-init knows them by, rest on these.
    ids: BTreeMap<String, String>,
    brings: v1::Brought,
}

pub(super) async fn join(
    session: &Session,
    mut client: MembershipClient<Channel>,
    mut request: v1::JoinRequest,
    with_vms: bool,
) -> Result<(), Failure> {
    let folder = if with_vms { keep(session, &mut client, &mut request).await? } else { None };
    let joined = session.call("join the cluster", client.join(request)).await;
    let mut joined = joined.map_err(|failure| match failure.code {
        Some(Code::AlreadyExists) if !with_vms => failure.remedy(super::TO_LEAVE),
        _ => failure,
    })?;
    let Some(folder) = folder else {
        return output::print(session.global.output, &joined, |joined| {
            let (cluster, id) = (&joined.cluster_id, joined.node_id);
            let rest = match joined.caught_up {
                true => "",
                false => {
                    "; it is still receiving the configuration: see `clusterctl cluster status`"
                }
            };
            format!("joined cluster {cluster} as node id {id}{rest}")
        });
    };
    arrived(session, &mut client, &joined).await.map_err(|failure| later(failure, &folder))?;
    joined.caught_up = true;
    let vms = make(session, &folder).await?;
    output::print(session.global.output, &joined, |joined| {
        let (cluster, id, count) = (&joined.cluster_id, joined.node_id, vms.len());
        format!("joined cluster {cluster} as node id {id}, with {count} VMs, all stopped")
    })
}

/// `cluster bring`: what is left to be made of such a folder.
pub(super) async fn bring(session: &Session, folder: &Path) -> Result<(), Failure> {
    let vms = make(session, folder).await?;
    output::print(session.global.output, &vms, |vms| {
        format!("all VMs are in the cluster: {}", vms.join(", "))
    })
}

/// The records and secrets of a shared block pool are in the cluster that the node leaves.
fn refuse_recorded_pools(pools: &[v1::Pool]) -> Result<(), Failure> {
    let recorded = |pool: &&v1::Pool| matches!(pool.kind.as_str(), "replicated" | "rbd" | "lvm");
    let Some(pool) = pools.iter().find(recorded) else { return Ok(()) };
    Err(Failure::new(Exit::Refused, "cannot join the cluster")
        .reason(proto::Reason::UnsupportedByPool)
        .why(format!("pool `{}` of kind `{}` cannot move to another cluster", pool.name, pool.kind))
        .remedy(
            "move its disks to a local pool with `clusterctl vm disk move`, then delete the pool",
        ))
}

/// Writes what the node is to bring into a folder and into the request. `None`: it is in no cluster.
async fn keep(
    session: &Session,
    client: &mut MembershipClient<Channel>,
    request: &mut v1::JoinRequest,
) -> Result<Option<PathBuf>, Failure> {
    let status = client.status(v1::ClusterStatusRequest {});
    let status = session.call("get the status of this node's cluster", status).await?;
    if !status.initialized {
        return Ok(None);
    }
    if request.node_name.is_empty() {
        let mut members = status.members.into_iter().filter_map(|of| of.member);
        let own = members.find(|member| member.node_id == status.answered_by);
        request.node_name = own.map(|own| own.name).unwrap_or_default();
    }
    let mut client = VmsClient::new(session.channel.clone());
    let vms = session.call("list VMs", client.list(v1::ListVmsRequest {})).await?.vms;
    let mut client = StorageClient::new(session.channel.clone());
    let pools = client.list_pools(v1::ListPoolsRequest {});
    let pools = session.call("list storage pools", pools).await?.pools;
    refuse_recorded_pools(&pools)?;
    let networks = client.list_networks(v1::ListNetworksRequest {});
    let networks = session.call("list networks", networks).await?.networks;

    let folder = std::path::absolute(format!("before-join-{}", status.cluster_id))
        .map_err(|error| Failure::file("write into", Path::new("."), &error))?;
    let failed = |error: std::io::Error| Failure::file("write into", &folder, &error);
    // Documents may hold passwords for guests.
    DirBuilder::new().recursive(true).mode(0o700).create(&folder).map_err(failed)?;
    config::save(&mut Files::new(session), &folder).await?;
    let ids = vms.iter().map(|vm| (vm.name.clone(), vm.id.clone())).collect();
    let vms = vms.into_iter().map(|vm| vm.name).collect();
    let brings = v1::Brought { vms, pools, networks };
    let kept = Kept { node: request.node_name.clone(), ids, brings };
    let text = serde_json::to_vec_pretty(&kept).map_err(|error| failed(error.into()))?;
    fs::write(folder.join(KEPT), text).map_err(failed)?;
    File::open(&folder).and_then(|it| Ok(nix::unistd::syncfs(&it)?)).map_err(failed)?;
    eprintln!(
        "note: this cluster's documents are saved in {0}; if the join is interrupted and \
         `clusterctl cluster status` shows the new cluster, resume with `clusterctl cluster \
         bring {0}`",
        folder.display()
    );
    request.brings = Some(kept.brings);
    Ok(Some(folder))
}

/// Waits until the agent is back as a member of the other cluster, and can be given VMs.
async fn arrived(
    session: &Session,
    client: &mut MembershipClient<Channel>,
    joined: &v1::JoinResponse,
) -> Result<(), Failure> {
    let mut nodes = NodesClient::new(session.channel.clone());
    let online = |node: &v1::Node| node.node_id == joined.node_id && node.state == "online";
    let looking = async {
        loop {
            // Nobody answers while it starts, and at first the one that ends.
            let status = client.status(v1::ClusterStatusRequest {}).await;
            if status.is_ok_and(|status| status.get_ref().cluster_id == joined.cluster_id)
                && let Ok(list) = nodes.list(v1::ListNodesRequest {}).await
                && list.get_ref().nodes.iter().any(online)
            {
                return;
            }
            tokio::time::sleep(PAUSE).await;
        }
    };
    tokio::time::timeout(ARRIVAL_LIMIT, looking).await.map_err(|_| {
        Failure::new(Exit::Timeout, "the VMs are not in the new cluster yet").why(format!(
            "this node joined the cluster but did not come online within {} s: see `clusterctl \
             cluster status`",
            ARRIVAL_LIMIT.as_secs()
        ))
    })
}

/// Says how to go on.
fn later(failure: Failure, folder: &Path) -> Failure {
    let folder = folder.display();
    failure.remedy(format!(
        "no data is lost: the disks are unchanged and the documents are in {folder}/vms. Fix the \
         cause in the cluster or in those documents, then run `clusterctl cluster bring {folder}`"
    ))
}

/// Makes what is in the folder and not in the cluster yet; gives the VMs' names.
async fn make(session: &Session, folder: &Path) -> Result<Vec<String>, Failure> {
    let file = folder.join(KEPT);
    let text = crate::input::bytes(&file, 16 * crate::input::FILE_MAX)?;
    let kept: Kept = serde_json::from_slice(&text)
        .map_err(|error| Failure::file("read", &file, &error.into()))?;
    make_storage(session, &kept.brings).await.map_err(|failure| later(failure, folder))?;
    make_vms(session, folder, &kept).await.map_err(|failure| later(failure, folder))?;
    make_forwards(session, &kept.brings).await.map_err(|failure| later(failure, folder))?;
    let firewall = folder.join("firewall");
    if firewall.exists() {
        eprintln!(
            "warning: the firewall rules in {} were not imported; review them and apply them with \
             `clusterctl config apply -f FILE` before you start the VMs",
            firewall.display()
        );
    }
    Ok(kept.brings.vms)
}

/// A port forward names a VM, so the forwards come last.
async fn make_forwards(session: &Session, brings: &v1::Brought) -> Result<(), Failure> {
    let mut client = v1::networks_client::NetworksClient::new(session.channel.clone());
    for network in brings.networks.iter().filter(|network| !network.forwards.is_empty()) {
        let what = format!("add the port forwards of network {}", network.name);
        let shown = client.show(v1::ShowNetworkRequest { name: network.name.clone() });
        let there = session.call(&what, shown).await?.network.unwrap_or_default().forwards;
        for forward in network.forwards.iter().filter(|forward| !there.contains(forward)) {
            let v1::PortForward { protocol, port, vm, to_port } = forward.clone();
            let name = network.name.clone();
            let request = v1::AddForwardRequest { name, protocol, port, vm, to_port };
            session.call(&what, client.add_forward(request)).await?;
        }
    }
    Ok(())
}

/// Pools and networks. Where one cannot be made no VM is: it might find other disks than its own.
async fn make_storage(session: &Session, brings: &v1::Brought) -> Result<(), Failure> {
    let mut client = StorageClient::new(session.channel.clone());
    let there = client.list_pools(v1::ListPoolsRequest {});
    let there = session.call("list storage pools", there).await?.pools;
    for pool in &brings.pools {
        let parts = |pool: &v1::Pool| [&pool.name, &pool.kind, &pool.path].map(String::clone);
        if !there.iter().any(|other| parts(other) == parts(pool)) {
            let request = v1::CreatePoolRequest { pool: Some(pool.clone()), create_folder: false };
            let what = format!("create storage pool {}", pool.name);
            session.call(&what, client.create_pool(request)).await?;
        }
    }
    let there = client.list_networks(v1::ListNetworksRequest {});
    let there = session.call("list networks", there).await?.networks;
    // The join has refused networks of the same name that differ.
    let is_new = |network: &&v1::Network| !there.iter().any(|it| it.name == network.name);
    for network in brings.networks.iter().filter(is_new) {
        // Its VMs need it here, whatever the other nodes have.
        let what = format!("create network {}", network.name);
        let network = v1::Network { forwards: Vec::new(), ..network.clone() };
        let request = v1::CreateNetworkRequest { network: Some(network), force: true };
        session.call(&what, client.create_network(request)).await?;
    }
    Ok(())
}

async fn make_vms(session: &Session, folder: &Path, kept: &Kept) -> Result<(), Failure> {
    let mut client = VmsClient::new(session.channel.clone());
    let there = session.call("list VMs", client.list(v1::ListVmsRequest {})).await?.vms;
    let id_of = |vm: &str| kept.ids.get(vm).cloned().unwrap_or_default();
    let is_there = |vm: &String| there.iter().any(|other| other.id == id_of(vm));
    let mut left: Vec<&String> = kept.brings.vms.iter().filter(|vm| !is_there(vm)).collect();
    while !left.is_empty() {
        let mut refused = Vec::new();
        for vm in &left {
            let file = folder.join(format!("{}{vm}.toml", proto::keys::VMS));
            let document = crate::input::text(&file, crate::input::FILE_MAX)?;
            let (node, id) = (kept.node.clone(), id_of(vm));
            let request =
                v1::CreateVmRequest { document, node, id, ..v1::CreateVmRequest::default() };
            let made = session.call(&format!("create vm {vm}"), client.create(request)).await;
            refused.extend(made.err().map(|failure| (*vm, failure)));
        }
        // One that is started after another is taken once that one is there.
        if refused.len() == left.len() {
            let why = |(vm, failure): &(&String, Failure)| {
                format!("{vm}: {}", failure.why.as_deref().unwrap_or_default())
            };
            let why: Vec<String> = refused.iter().map(why).collect();
            let what = format!("{} VMs are not in the cluster yet", why.len());
            return Err(Failure::new(Exit::Refused, what).why(why.join("\n")));
        }
        left = refused.into_iter().map(|(vm, _)| vm).collect();
    }
    Ok(())
}
