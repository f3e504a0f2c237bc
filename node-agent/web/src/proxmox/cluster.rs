//! The cluster, its nodes and its pools, which Proxmox calls storages.

use std::collections::BTreeSet;
use std::time::Duration;

use proto::v1::membership_client::MembershipClient;
use proto::v1::nodes_client::NodesClient;
use proto::v1::storage_client::StorageClient;
use proto::v1::{
    ClusterStatusRequest, ListNetworksRequest, ListNodesRequest, ListPoolsRequest, Network, Node,
    Pool,
};
use serde_json::{Value, json};

use super::wire::{Error, Params, Reply, Result, items, without_nulls};
use super::{Call, vms};
use crate::client::api;

/// How long another node has to report its pools.
const ASK_LIMIT: Duration = Duration::from_secs(2);

async fn list_nodes(call: &Call) -> Result<Vec<Node>> {
    Ok(api!(NodesClient, call.client).list(ListNodesRequest {}).await?.into_inner().nodes)
}

async fn find_node(call: &Call, name: &str) -> Result<Node> {
    let found = list_nodes(call).await?.into_iter().find(|node| node.name == name);
    found.ok_or_else(|| Error::missing(format!("node '{name}'")))
}

pub(super) async fn list_pools(call: &Call) -> Result<Vec<Pool>> {
    Ok(api!(StorageClient, call.client).list_pools(ListPoolsRequest {}).await?.into_inner().pools)
}

pub(super) async fn find_pool(call: &Call, name: &str) -> Result<Pool> {
    let found = list_pools(call).await?.into_iter().find(|pool| pool.name == name);
    found.ok_or_else(|| Error::missing(format!("storage '{name}'")))
}

pub(super) async fn networks(call: &Call) -> Result<Vec<Network>> {
    let listed = api!(StorageClient, call.client).list_networks(ListNetworksRequest {}).await?;
    Ok(listed.into_inner().networks)
}

/// A node in maintenance may have been shut down. Then it has no recent usage.
fn is_online(call: &Call, node: &Node) -> bool {
    node.name == call.session.node
        || node.state == "online"
        || (node.state == "maintenance" && node.usage.is_some())
}

pub(super) async fn status(call: &Call) -> Result<Reply> {
    let mut membership = api!(MembershipClient, call.client);
    let (nodes, status) =
        futures::future::join(list_nodes(call), membership.status(ClusterStatusRequest {})).await;
    // A user who has only grants cannot read the status.
    let quorate = status.map_or(!call.session.read_only, |status| status.get_ref().quorum);
    let nodes = nodes?;
    let cluster = json!({
        "type": "cluster", "id": "cluster", "name": call.session.cluster, "nodes": nodes.len(),
        "quorate": u8::from(quorate),
    });
    let members = nodes.iter().map(|node| {
        json!({
            "type": "node", "id": format!("node/{}", node.name), "name": node.name, "nodeid": node.node_id,
            "level": "", "ip": host(node), "online": u8::from(is_online(call, node)),
            "local": u8::from(node.name == call.session.node),
        })
    });
    Ok(Value::Array(std::iter::once(cluster).chain(members).collect()).into())
}

fn host(node: &Node) -> &str {
    node.api_address.rsplit_once(':').map_or("", |(host, _)| host.trim_matches(['[', ']']))
}

fn node_entry(call: &Call, node: &Node) -> Value {
    let state = match node.state.as_str() {
        "fencing" | "fenced" => "fence",
        other => other,
    };
    let total_bytes = node.usage.map(|usage| usage.memory_total_bytes).filter(|bytes| *bytes > 0);
    without_nulls(json!({
        "id": format!("node/{}", node.name), "type": "node", "node": node.name, "level": "",
        "status": if is_online(call, node) { "online" } else { "offline" }, "hastate": state,
        "maxcpu": node.cpus, "maxmem": total_bytes.unwrap_or(node.memory_bytes),
        "cpu": node.usage.map(|usage| vms::load(&usage, node.cpus)),
        "mem": node.usage.map(|usage| usage.memory_used_bytes),
        "uptime": node.usage.map(|usage| usage.uptime_s),
    }))
}

pub(super) async fn nodes(call: &Call) -> Result<Reply> {
    let nodes = list_nodes(call).await?;
    let entries = nodes.iter().map(|node| {
        let mut entry = node_entry(call, node);
        // Home Assistant needs these keys. Holdfast does not report a node's root file system.
        (entry["disk"], entry["maxdisk"]) = (0.into(), 0.into());
        entry
    });
    Ok(Value::Array(entries.collect()).into())
}

pub(super) async fn resources(call: &Call, mut params: Params) -> Result<Reply> {
    let kind = params.take("type");
    if kind.as_deref().is_some_and(|kind| !["vm", "node", "storage", "sdn"].contains(&kind)) {
        return Err(Error::parameter("type", "use vm, node or storage"));
    }
    let wants = |wanted: &str| kind.as_deref().is_none_or(|kind| kind == wanted);
    // At the same time, because each may wait for a leader that has just failed.
    let all = async { if wants("vm") { vms::all(call).await } else { Ok(Vec::new()) } };
    let pools = async { if wants("storage") { list_pools(call).await } else { Ok(Vec::new()) } };
    let (all, pools, nodes) = futures::future::try_join3(all, pools, list_nodes(call)).await?;
    let online: BTreeSet<String> =
        nodes.iter().filter(|node| is_online(call, node)).map(|node| node.name.clone()).collect();
    let mut entries = vms::off_runtime(move || {
        all.iter().map(|vm| vms::resource(vm, online.contains(&vm.node))).collect::<Vec<_>>()
    })
    .await?;
    for node in &nodes {
        if wants("node") {
            entries.push(node_entry(call, node));
        }
        for (pool, available, space) in pools_of(call, node, &pools, node.name == call.session.node)
        {
            entries.push(without_nulls(json!({
                "id": format!("storage/{}/{}", node.name, pool.name), "type": "storage", "node": node.name,
                "storage": pool.name, "plugintype": plugin(pool), "content": content(pool),
                "shared": u8::from(is_shared(pool)), "status": if available { "available" } else { "unknown" },
                "maxdisk": space.map(|(total, _)| total), "disk": space.map(|(_, used)| used),
            })));
        }
    }
    Ok(Value::Array(entries).into())
}

/// A pool, whether a node can use it, and its total and used bytes there if they are known.
type PoolOnNode<'a> = (&'a Pool, bool, Option<(u64, u64)>);

/// `is_here`: `pools` is the view of `node` itself.
fn pools_of<'a>(call: &Call, node: &Node, pools: &'a [Pool], is_here: bool) -> Vec<PoolOnNode<'a>> {
    let on_node =
        pools.iter().filter(|pool| pool.nodes.is_empty() || pool.nodes.contains(&node.name));
    let describe = |pool: &'a Pool| {
        let trouble = format!("pool {} ", pool.name);
        let is_lost = match is_here {
            true => !pool.unavailable.is_empty(),
            false => node.troubles.iter().any(|it| it.contains(&trouble)),
        };
        let space = pool.capacity_bytes.zip(pool.free_bytes).filter(|_| is_here || is_shared(pool));
        (
            pool,
            is_online(call, node) && !is_lost,
            space.map(|(total, free)| (total, total.saturating_sub(free))),
        )
    };
    on_node.map(describe).collect()
}

fn content(pool: &Pool) -> &'static str {
    match holds_files(pool) {
        true => "images,rootdir,iso,vztmpl,import,snippets",
        false => "images,rootdir,iso,vztmpl,import",
    }
}

pub(super) fn is_shared(pool: &Pool) -> bool {
    !matches!(pool.kind.as_str(), "local-dir" | "lvm-thin" | "zfs")
}

/// Whether every image of the pool is a file in its directory.
pub(super) fn holds_files(pool: &Pool) -> bool {
    matches!(plugin(pool), "dir" | "nfs" | "cifs" | "cephfs")
}

fn plugin(pool: &Pool) -> &str {
    match pool.kind.as_str() {
        "local-dir" | "shared-dir" => "dir",
        "smb" => "cifs",
        "lvm-thin" => "lvmthin",
        "zfs" => "zfspool",
        "replicated" => "drbd",
        same => same,
    }
}

fn definition(pool: &Pool) -> Value {
    without_nulls(json!({
        "storage": pool.name, "type": plugin(pool), "content": content(pool), "shared": u8::from(is_shared(pool)),
        "path": (!pool.path.is_empty()).then_some(&pool.path),
        "nodes": (!pool.nodes.is_empty()).then(|| pool.nodes.join(",")),
    }))
}

pub(super) async fn storages(call: &Call, mut params: Params) -> Result<Reply> {
    let (kind, pools) = (params.take("type"), list_pools(call).await?);
    let wanted =
        pools.iter().filter(|pool| kind.as_deref().is_none_or(|kind| kind == plugin(pool)));
    Ok(Value::Array(wanted.map(definition).collect()).into())
}

pub(super) async fn storage(call: &Call, name: &str) -> Result<Reply> {
    Ok(definition(&find_pool(call, name).await?).into())
}

/// The pools of a node. Only that node knows the space in its local pools.
async fn storages_on(call: &Call, node: &str) -> Result<Vec<Value>> {
    let (node, mut pools) = (find_node(call, node).await?, list_pools(call).await?);
    let mut is_own_view = node.name == call.session.node;
    if !is_own_view && is_online(call, &node) && !pools.iter().all(is_shared) {
        let request = super::storage::on_node(&node.name, ListPoolsRequest {})?;
        let mut client = api!(StorageClient, call.client);
        if let Ok(Ok(listed)) = tokio::time::timeout(ASK_LIMIT, client.list_pools(request)).await {
            (pools, is_own_view) = (listed.into_inner().pools, true);
        }
    }
    let entries = pools_of(call, &node, &pools, is_own_view).into_iter().map(|(pool, available, space)| {
        without_nulls(json!({
            "storage": pool.name, "type": plugin(pool), "content": content(pool), "shared": u8::from(is_shared(pool)),
            "enabled": 1, "active": u8::from(available), "total": space.map(|(total, _)| total),
            "used": space.map(|(_, used)| used), "avail": space.map(|(total, used)| total - used),
            "used_fraction": space.map(|(total, used)| used as f64 / total.max(1) as f64),
        }))
    });
    Ok(entries.collect())
}

pub(super) async fn storage_of_node(call: &Call, node: &str, mut params: Params) -> Result<Reply> {
    let (name, wanted) = (params.take("storage"), params.take("content").unwrap_or_default());
    // Every pool is enabled.
    params.flag("enabled")?;
    let mut entries = storages_on(call, node).await?;
    entries.retain(|entry| {
        let held = entry["content"].as_str().unwrap_or_default();
        name.as_deref().is_none_or(|name| entry["storage"] == name)
            && (wanted.is_empty() || items(&wanted).any(|it| items(held).any(|has| has == it)))
    });
    let warnings = params.0.keys().map(|key| format!("`{key}` has no effect")).collect();
    Ok(Reply { data: Value::Array(entries), warnings })
}

pub(super) async fn storage_status(call: &Call, node: &str, name: &str) -> Result<Reply> {
    let found = storages_on(call, node).await?.into_iter().find(|entry| entry["storage"] == name);
    Ok(found.ok_or_else(|| Error::missing(format!("storage '{name}'")))?.into())
}

/// The node's address in the cluster, and each network as a bridge.
pub(super) async fn network(call: &Call, node: &str) -> Result<Reply> {
    let node = find_node(call, node).await?;
    // Ansible's inventory takes the address of an interface that has the key `gateway`.
    let own = json!({ "iface": "cluster", "type": "unknown", "active": 1, "address": host(&node), "gateway": "" });
    let networks = networks(call).await?;
    let bridges =
        networks.iter().map(|it| json!({ "iface": it.name, "type": "bridge", "active": 1 }));
    Ok(Value::Array(std::iter::once(own).chain(bridges).collect()).into())
}
