//! The network between the copies of replicated disks.
//!
//! Each node publishes its WireGuard public key, and its address and free space for each pool
//! (`publisher.rs`). From these records it configures one tunnel interface for all encrypted pools
//! and overlay networks (`tunnel.rs`, `interface.rs`).
//!
//! Never: gives an encrypted pool an address outside the tunnel.

mod interface;
mod publisher;
mod space;
mod tunnel;

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv6Addr};

use cluster::{Cluster, Consistency};
use proto_types::record::Unknown;
use proto_types::{Name, NodeId};
use ring::digest::{SHA256, digest};
use serde::{Deserialize, Serialize};

pub use interface::NAME as INTERFACE;
pub use publisher::{Publisher, publish_for_overlays};
pub use space::{Lack, publish_shortage, shortage_on};
pub use tunnel::{Tunnel, tunnel_problem};

use crate::StorageError;
use crate::block::Context;

type Result<T> = std::result::Result<T, StorageError>;

/// The nodes' records, by node id.
pub const PREFIX: &str = "status/replication-links/";

/// What one node publishes. Only that node writes it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
struct LinkRecord {
    /// Base64. Absent until the node has an encrypted pool.
    public_key: Option<String>,
    pools: BTreeMap<String, Member>,
    /// The node's cluster address. Absent until there is an encrypted overlay network.
    #[serde(skip_serializing_if = "Option::is_none")]
    cluster_address: Option<IpAddr>,
    #[serde(flatten)]
    unknown: Unknown,
}

/// One node of one pool.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Member {
    /// The node's address outside the tunnel.
    pub address: Option<IpAddr>,
    /// `None`: the node cannot take a copy. Rewritten only after a large change.
    pub free_bytes: Option<u64>,
    pub capacity_bytes: Option<u64>,
    /// Why `free_bytes` is `None`.
    pub problem: String,
    /// Written from feature level 2.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub lacks: BTreeSet<Lack>,
    #[serde(flatten)]
    pub unknown: Unknown,
}

impl LinkRecord {
    fn member(&self, pool: &Context) -> Option<&Member> {
        self.pools.get(pool.name.as_str())
    }

    fn address(&self, pool: &Context) -> Option<IpAddr> {
        self.member(pool)?.address
    }
}

/// The addresses in one node's record under [`PREFIX`].
pub fn addresses_in(record: &[u8]) -> Vec<IpAddr> {
    let record: LinkRecord = serde_json::from_slice(record).unwrap_or_default();
    record.pools.values().filter_map(|member| member.address).collect()
}

fn key(node: NodeId) -> String {
    format!("{PREFIX}{node}")
}

/// The records of the cluster's present members. Needs no quorum.
fn records(context: &Context) -> Result<BTreeMap<NodeId, LinkRecord>> {
    let members = context.cluster.members();
    let all = context.list::<LinkRecord>(PREFIX, Consistency::Stale)?.into_iter();
    let all = all.filter_map(|(id, record, _)| Some((NodeId(id.parse().ok()?), record)));
    Ok(all.filter(|(node, _)| members.iter().any(|member| member.node_id == *node)).collect())
}

/// As [`records`], without a pool. `None` while the store cannot be read.
async fn stored_records(cluster: &Cluster) -> Option<BTreeMap<NodeId, LinkRecord>> {
    let range = cluster.range(PREFIX, "", 0, Consistency::Stale).await.ok()?;
    let record = |member: cluster::Member| {
        let own = key(member.node_id);
        let kv = range.kvs.iter().find(|kv| kv.key == own)?;
        Some((member.node_id, serde_json::from_slice(&kv.value).ok()?))
    };
    Some(cluster.members().into_iter().filter_map(record).collect())
}

/// The addresses that the members have published for these pools.
pub async fn published_addresses(cluster: &Cluster, pools: &[Name]) -> Option<Vec<IpAddr>> {
    let mut addresses = Vec::new();
    for record in stored_records(cluster).await?.values() {
        addresses.extend(pools.iter().filter_map(|pool| record.pools.get(pool.as_str())?.address));
    }
    Some(addresses)
}

/// Whether the pool's `nodes` allow this node.
fn is_included(context: &Context) -> bool {
    let name = context.cluster.node_name().borrow().clone();
    name.parse::<Name>().is_ok_and(|name| context.includes(&name))
}

/// A node that left the pool's `nodes` keeps its link, because its copies still have to move.
fn takes_part(context: &Context, own: Option<&LinkRecord>) -> bool {
    is_included(context) || own.is_some_and(|own| own.member(context).is_some())
}

/// The nodes that have published something for the pool, as far as this node knows.
pub fn members(context: &Context) -> Result<BTreeMap<NodeId, Member>> {
    let all = records(context)?.into_iter();
    Ok(all.filter_map(|(node, record)| Some((node, record.member(context)?.clone()))).collect())
}

/// This node's and the peer's end of a replication connection. Needs no quorum.
pub fn addresses(context: &Context, peer: NodeId) -> Result<(IpAddr, IpAddr)> {
    let unpublished = |node: NodeId| {
        let member = context.cluster.members().into_iter().find(|member| member.node_id == node);
        let name = member.map_or_else(|| format!("id {node}"), |member| member.name);
        context.unavailable(format!(
            "node {name} has no replication link yet: see `clusterctl storage show {}`",
            context.name
        ))
    };
    if context.spec.encrypts() {
        if !tunnel::has_peer(peer).map_err(|problem| context.unavailable(problem))? {
            return Err(unpublished(peer));
        }
        let inside = |node| IpAddr::V6(tunnel_address(context.cluster.cluster_id(), node));
        return Ok((inside(context.me()), inside(peer)));
    }
    let outside = |node: NodeId| -> Result<IpAddr> {
        let record = context.get::<LinkRecord>(&key(node), Consistency::Stale)?;
        record.and_then(|(record, _)| record.address(context)).ok_or_else(|| unpublished(node))
    };
    let (own, other) = (outside(context.me())?, outside(peer)?);
    if own.is_ipv4() != other.is_ipv4() {
        return Err(context.unavailable(format!(
            "{own} cannot replicate to {other}: set the pool's `network` to one that all its nodes are in"
        )));
    }
    Ok((own, other))
}

/// A unique local address (RFC 4193): 56 bits of the cluster id's hash, then the node id.
pub fn tunnel_address(cluster_id: &str, node: NodeId) -> Ipv6Addr {
    let mut octets = [0xfd; 16];
    octets[1..8].copy_from_slice(&digest(&SHA256, cluster_id.as_bytes()).as_ref()[..7]);
    octets[8..].copy_from_slice(&node.0.to_be_bytes());
    Ipv6Addr::from(octets)
}

#[cfg(test)]
mod tests {
    use cluster::{Retention, Txn};
    use proto_types::documents::PoolSpec;

    use super::*;
    use crate::test_store::TestStore;

    /// Nodes of different releases must agree on them.
    #[test]
    fn tunnel_addresses_are_fixed() {
        let address = |cluster, node| tunnel_address(cluster, NodeId(node)).to_string();
        assert_eq!(address("abc", 1), "fdba:7816:bf8f:1cf::1");
        assert_eq!(address("abc", 0x1_0002), "fdba:7816:bf8f:1cf::1:2");
        assert_eq!(address("", 1), "fde3:b0c4:4298:fc1c::1");
    }

    #[test]
    fn only_a_pool_that_opts_out_gets_plain_addresses() {
        let runtime = tokio::runtime::Runtime::new().unwrap();
        let store = runtime.block_on(TestStore::start(Retention::default()));
        let pool = |keys: &str| {
            let text = format!("kind = 'replicated'\npath = '/srv/data'\n{keys}");
            let spec: PoolSpec = toml::from_str(&text).unwrap();
            let _inside = runtime.enter();
            Context::new("data".parse().unwrap(), spec, store.cluster.clone())
        };
        let (plain, encrypted) = (pool("encrypt = false"), pool(""));
        let (me, removed) = (plain.me(), NodeId(9));
        assert!(addresses(&plain, removed).unwrap_err().is_unavailable());
        for (node, address) in [(me, "192.0.2.1"), (removed, "192.0.2.9")] {
            let record = format!(r#"{{"pools":{{"data":{{"address":"{address}"}}}}}}"#);
            assert!(plain.commit(Txn::new().put(key(node), record)).unwrap());
        }
        let (own, other) = addresses(&plain, removed).unwrap();
        assert_eq!([own.to_string(), other.to_string()], ["192.0.2.1", "192.0.2.9"]);
        assert!(addresses(&encrypted, removed).unwrap_err().is_unavailable());
        assert_eq!(members(&plain).unwrap().into_keys().collect::<Vec<_>>(), [me]);
        runtime.block_on(store.stop());
    }
}
