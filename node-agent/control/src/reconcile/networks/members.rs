//! The members with their IP addresses. A host name is resolved again after a while, and keeps its
//! last addresses while DNS fails.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::time::{Duration, Instant};

use cluster::Cluster;
use futures::future::join_all;

use crate::network::view::Member;
use crate::storage::replicated::link::tunnel_address;

const RESOLVE_EVERY: Duration = Duration::from_secs(60);
const RESOLVE_LIMIT: Duration = Duration::from_secs(2);

#[derive(Debug, Default)]
pub(super) struct Members {
    /// By `host:port`.
    resolved: BTreeMap<String, Vec<IpAddr>>,
    resolved_at: Option<Instant>,
}

impl Members {
    pub(super) async fn read(&mut self, cluster: &Cluster) -> Vec<Member> {
        let members = cluster.members();
        let is_due = self.resolved_at.is_none_or(|at| at.elapsed() >= RESOLVE_EVERY);
        if is_due || members.iter().any(|it| !self.resolved.contains_key(&it.api_address)) {
            let advertised: Vec<String> = members.iter().map(|it| it.api_address.clone()).collect();
            let found = join_all(advertised.iter().cloned().map(resolve)).await;
            let mut earlier = std::mem::take(&mut self.resolved);
            for (name, found) in advertised.into_iter().zip(found) {
                let addresses = found.or_else(|| earlier.remove(&name)).unwrap_or_default();
                self.resolved.insert(name, addresses);
            }
            self.resolved_at = Some(Instant::now());
        }
        let member = |member: cluster::Member| Member {
            id: member.node_id,
            is_self: member.node_id == cluster.node_id(),
            witness: member.witness,
            addresses: self.resolved.get(&member.api_address).cloned().unwrap_or_default(),
            tunnel_address: tunnel_address(cluster.cluster_id(), member.node_id),
            api_port: port_of(&member.api_address),
            enrol_port: port_of(&member.enrol_address),
            name: member.name,
        };
        members.into_iter().map(member).collect()
    }
}

pub(super) async fn resolve(advertised: String) -> Option<Vec<IpAddr>> {
    if let Ok(literal) = advertised.parse::<SocketAddr>() {
        return Some(vec![literal.ip()]);
    }
    let found = tokio::time::timeout(RESOLVE_LIMIT, tokio::net::lookup_host(advertised)).await;
    // Debian's /etc/hosts resolves a machine's own name to 127.0.1.1.
    let found = found.ok()?.ok()?.map(|address| address.ip()).filter(|it| !it.is_loopback());
    let mut addresses: Vec<IpAddr> = found.collect();
    addresses.sort();
    addresses.dedup();
    Some(addresses)
}

fn port_of(advertised: &str) -> u16 {
    advertised.rsplit(':').next().and_then(|port| port.parse().ok()).unwrap_or_default()
}
