//! Finds the destinations that trust a node's address, which guests behind NAT must not reach.
//!
//! Members are asked for their addresses, and the names of storage servers are resolved. Both keep
//! their last addresses while there is no answer. Nothing is stored, so this needs no quorum.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::{Duration, Instant};

use cluster::{Cluster, Consistency};
use futures::future::join_all;
use proto::documents::{PoolKind, PoolSpec, StorageDocument};
use proto::v1::HasInterfaceRequest;
use proto::v1::peer_client::PeerClient;
use proto::{NodeId, keys};
use tokio::task::{JoinHandle, spawn_blocking};

use super::members::resolve;
use crate::network::describe_underlay;
use crate::network::view::{Ports, Protected};
use crate::node::Node;
use crate::storage::replicated::link;

const ASK_EVERY: Duration = Duration::from_secs(30);
/// While a host has never answered.
const RETRY_EVERY: Duration = Duration::from_secs(5);
const ANSWER_LIMIT: Duration = Duration::from_secs(1);

/// rpcbind, NFS, and the registered port of mountd.
const NFS: &[Ports] = &[(111, 111), (2049, 2049), (20048, 20048)];
const SMB: &[Ports] = &[(139, 139), (445, 445)];
/// The monitor's two protocols, and the other daemons on its host.
const CEPH: &[Ports] = &[(3300, 3300), (6789, 6789), (6800, 7568)];
const ISCSI: &[Ports] = &[(3260, 3260)];

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
enum Host {
    Member(NodeId),
    /// A host name or an IP address, and its storage ports.
    Server(String, Vec<Ports>),
}

type Answers = BTreeMap<Host, Vec<IpAddr>>;

#[derive(Debug, Default)]
pub(super) struct Finder {
    hosts: BTreeSet<Host>,
    answers: Answers,
    asked_at: Option<Instant>,
    asking: Option<JoinHandle<Answers>>,
}

impl Finder {
    /// Waits only for new hosts, so that a node that is down does not delay the start of VMs.
    pub(super) async fn read(&mut self, node: &Node) -> Result<Protected, String> {
        let cluster = node.cluster();
        let hosts = self.current_hosts(node).await;
        let new: BTreeSet<Host> = hosts.difference(&self.hosts).cloned().collect();
        self.answers.extend(ask_all(cluster.clone(), new).await);
        if let Some(finished) = self.asking.take_if(|task| task.is_finished()) {
            self.answers.extend(finished.await.unwrap_or_default());
        }
        self.answers.retain(|host, _| hosts.contains(host));
        let period = if self.answers.len() < hosts.len() { RETRY_EVERY } else { ASK_EVERY };
        let is_due = self.asked_at.get_or_insert_with(Instant::now).elapsed() >= period;
        if is_due && self.asking.is_none() {
            self.asking = Some(tokio::spawn(ask_all(cluster.clone(), hosts.clone())));
            self.asked_at = Some(Instant::now());
        }
        self.hosts = hosts;

        // The replication addresses are known even if a member has never answered.
        let links = cluster.range(link::PREFIX, "", 0, Consistency::Stale).await;
        let links = links.map_err(|error| format!("cannot read the replication links: {error}"))?;
        let mut protected = Protected::default();
        protected.nodes.extend(links.kvs.iter().flat_map(|kv| link::addresses_in(&kv.value)));
        for (host, addresses) in &self.answers {
            match host {
                Host::Member(_) => protected.nodes.extend(addresses),
                Host::Server(_, ports) => {
                    for address in addresses {
                        protected.storage.entry(*address).or_default().extend(ports);
                    }
                }
            }
        }
        Ok(protected)
    }

    async fn current_hosts(&self, node: &Node) -> BTreeSet<Host> {
        let members = node.cluster().members();
        let mut hosts: BTreeSet<Host> = members.iter().map(|it| Host::Member(it.node_id)).collect();
        let mounts = std::fs::read("/proc/self/mounts").unwrap_or_default();
        hosts.extend(String::from_utf8_lossy(&mounts).lines().filter_map(mounted_server));
        let read =
            node.store.entries::<StorageDocument>(keys::STORAGE_DOCUMENT, Consistency::Stale);
        let read = read.await.ok();
        if let Some(read) = &read {
            hosts.extend(read.value.pools.values().flat_map(servers_of));
        }
        // The server of a pool whose entry may only be unreadable stays protected.
        if read.is_none_or(|read| !read.skipped.is_empty()) {
            hosts.extend(self.hosts.iter().filter(|it| matches!(it, Host::Server(..))).cloned());
        }
        hosts
    }
}

fn servers_of(pool: &PoolSpec) -> Vec<Host> {
    let ports = if pool.kind == PoolKind::Smb { SMB } else { NFS };
    let files = pool.server.iter().map(|it| server(it, ports));
    let ceph = pool.monitors.iter().flatten().map(|it| server(it, CEPH));
    files.chain(ceph).chain(pool.portal.iter().map(|it| server(it, ISCSI))).collect()
}

/// The NFS server in a line of /proc/self/mounts. No document names that of a `shared-dir` pool.
fn mounted_server(line: &str) -> Option<Host> {
    let mut fields = line.split(' ');
    fields.nth(2).filter(|kind| matches!(*kind, "nfs" | "nfs4"))?;
    let options = fields.next()?;
    let option = |name: &str| options.split(',').find_map(|it| it.strip_prefix(name));
    Some(server(&format!("[{}]:{}", option("addr=")?, option("port=").unwrap_or("0")), NFS))
}

/// `endpoint` is a host with an optional port, which is added to the standard ones.
fn server(endpoint: &str, standard: &[Ports]) -> Host {
    let is_bare = endpoint.ends_with(']') || endpoint.parse::<IpAddr>().is_ok();
    let (host, port) = endpoint.rsplit_once(':').filter(|_| !is_bare).unwrap_or((endpoint, ""));
    let mut ports = standard.to_vec();
    ports.extend(port.parse::<u16>().ok().filter(|port| *port != 0).map(|port| (port, port)));
    Host::Server(host.trim_matches(['[', ']']).to_owned(), ports)
}

async fn ask_all(cluster: Cluster, hosts: BTreeSet<Host>) -> Answers {
    let mut asked = Vec::new();
    for host in hosts {
        asked.push(ask(&cluster, host));
    }
    let answers = join_all(asked).await;
    answers.into_iter().flatten().collect()
}

async fn ask(cluster: &Cluster, host: Host) -> Option<(Host, Vec<IpAddr>)> {
    let addresses = match &host {
        Host::Member(id) => ask_member(cluster, *id).await?,
        Host::Server(name, _) => match name.parse::<IpAddr>() {
            Ok(literal) => vec![literal.to_canonical()],
            Err(_) => resolve(format!("{name}:0")).await?,
        },
    };
    Some((host, addresses))
}

async fn ask_member(cluster: &Cluster, id: NodeId) -> Option<Vec<IpAddr>> {
    let answer = if id == cluster.node_id() {
        spawn_blocking(|| describe_underlay("")).await.ok()?
    } else {
        let mut peer = PeerClient::new(cluster.peer_channel(id).ok()?);
        let asked = peer.has_interface(HasInterfaceRequest { name: String::new(), underlay: true });
        tokio::time::timeout(ANSWER_LIMIT, asked).await.ok()?.ok()?.into_inner()
    };
    Some(answer.addresses.iter().filter_map(|address| address.parse().ok()).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn storage_servers_are_found_in_endpoints_and_mounts() {
        let host = |name: &str, ports: &[Ports]| Host::Server(name.to_owned(), ports.to_vec());
        assert_eq!(server("san", ISCSI), host("san", ISCSI));
        assert_eq!(server("san:99", ISCSI), host("san", &[(3260, 3260), (99, 99)]));
        assert_eq!(server("fd00::1:99", &[]), host("fd00::1:99", &[]));
        assert_eq!(server("[fd00::1]", &[]), host("fd00::1", &[]));
        assert_eq!(server("[fd00::1]:99", &[]), host("fd00::1", &[(99, 99)]));
        for (keys, ports) in [
            ("kind = 'nfs'\nserver = 'nas'", NFS),
            ("kind = 'smb'\nserver = 'nas'", SMB),
            ("kind = 'rbd'\nmonitors = ['nas']", CEPH),
            ("kind = 'lvm'\nportal = 'nas'", ISCSI),
        ] {
            let pool: PoolSpec = toml::from_str(&format!("path = '/a'\n{keys}")).unwrap();
            assert_eq!(servers_of(&pool), [host("nas", ports)]);
        }
        let line = "nas:/vms /mnt/vms nfs4 rw,clientaddr=192.0.2.1,addr=192.0.2.9 0 0";
        assert_eq!(mounted_server(line), Some(host("192.0.2.9", NFS)));
        assert_eq!(mounted_server(&line.replace("nfs4", "cifs")), None);
    }
}
