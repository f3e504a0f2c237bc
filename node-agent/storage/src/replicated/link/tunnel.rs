//! Keeps the WireGuard interface configured with this node's key and the other nodes as peers.
//!
//! The private key exists only in its file and in the kernel. It survives a reboot, so the peers accept
//! the node before it has a quorum. The interface outlives the agent.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io::{self, ErrorKind, Write};
use std::net::{IpAddr, Ipv6Addr, SocketAddr};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use cluster::Cluster;
use proto_internal::Reason;
use proto_types::NodeId;
use tokio::runtime::Handle;
use zeroize::Zeroizing;

use super::interface::{self, NAME};
use super::{LinkRecord, Result, stored_records, takes_part, tunnel_address};
use crate::StorageError;
use crate::block::{Context, Program, load_module};

const PORT: u16 = 7799;
/// Also makes a node start the handshakes as soon as its interface is up, which replaces the sessions
/// that its peers kept from before its reboot.
const KEEPALIVE_S: u32 = 10;
/// Follows the underlay's MTU, and restores rules that a network manager has deleted.
const REFRESH_EVERY: Duration = Duration::from_secs(30);
const RETRY_AFTER: Duration = Duration::from_secs(3);

/// The interface's peers, or why it is not usable. `None`: not set up yet.
type State = Option<std::result::Result<BTreeSet<NodeId>, String>>;
static STATE: Mutex<State> = Mutex::new(None);

fn state() -> MutexGuard<'static, State> {
    STATE.lock().unwrap_or_else(PoisonError::into_inner)
}

pub(super) fn has_peer(peer: NodeId) -> std::result::Result<bool, String> {
    match &*state() {
        Some(Ok(peers)) => Ok(peers.contains(&peer)),
        Some(Err(problem)) => Err(problem.clone()),
        None => Err("the WireGuard tunnel is being set up".to_owned()),
    }
}

/// Why the tunnel could not be set up, if that was tried.
pub fn tunnel_problem() -> Option<String> {
    state().clone()?.err()
}

#[derive(Debug, Clone, PartialEq, Eq)]
struct Peer {
    public_key: String,
    endpoint: SocketAddr,
    inside: Ipv6Addr,
}

#[derive(Debug, Clone, PartialEq, Eq)]
struct Plan {
    own: Ipv6Addr,
    underlay: Option<IpAddr>,
    peers: BTreeMap<NodeId, Peer>,
}

impl Plan {
    /// `underlay` gives a node's address outside the tunnel.
    fn new(
        cluster_id: &str,
        me: NodeId,
        records: &BTreeMap<NodeId, LinkRecord>,
        underlay: impl Fn(&LinkRecord) -> Option<IpAddr>,
    ) -> Self {
        let others = records.iter().filter(|(node, _)| **node != me);
        let peers = others.filter_map(|(node, record)| {
            let public_key = record.public_key.clone().filter(|key| is_key(key))?;
            let endpoint = SocketAddr::new(underlay(record)?, PORT);
            Some((*node, Peer { public_key, endpoint, inside: tunnel_address(cluster_id, *node) }))
        });
        let peers = peers.collect();
        let own = tunnel_address(cluster_id, me);
        Self { own, underlay: records.get(&me).and_then(underlay), peers }
    }

    /// In the format of wg(8).
    fn configuration(&self, private_key: &str) -> Zeroizing<String> {
        let peers = self.peers.values().map(|Peer { public_key, endpoint, inside }| {
            format!(
                "[Peer]\nPublicKey = {public_key}\nEndpoint = {endpoint}\n\
                 AllowedIPs = {inside}/128\nPersistentKeepalive = {KEEPALIVE_S}\n"
            )
        });
        let peers: String = peers.collect();
        let head = format!("[Interface]\nListenPort = {PORT}\nPrivateKey = ");
        Zeroizing::new([head.as_str(), private_key, "\n", peers.as_str()].concat())
    }
}

#[derive(Debug)]
struct Applied {
    plan: Plan,
    index: u32,
    at: Instant,
}

/// The tunnel of this machine.
#[derive(Debug)]
pub struct Tunnel {
    key_file: PathBuf,
    public_key: Option<String>,
    applied: Option<Applied>,
    failed_at: Option<Instant>,
}

impl Tunnel {
    pub fn new(key_file: PathBuf) -> Self {
        Self { key_file, public_key: None, applied: None, failed_at: None }
    }

    /// This node's public key, or why the tunnel is not usable.
    pub fn public_key(&self) -> std::result::Result<String, String> {
        if let Some(Err(problem)) = &*state() {
            return Err(problem.clone());
        }
        self.public_key.clone().ok_or_else(|| "this node has no WireGuard key yet".to_owned())
    }

    /// Makes the interface match the records. Blocks. Starts no program unless something has changed.
    /// `for_overlays`: an overlay network is encrypted.
    pub fn pass(&mut self, cluster: &Cluster, pools: &[Context], for_overlays: bool) {
        let pools: Vec<&Context> = pools.iter().filter(|pool| pool.spec.encrypts()).collect();
        if pools.is_empty() && !for_overlays {
            return;
        }
        let Some(records) = Handle::current().block_on(stored_records(cluster)) else { return };
        let own = records.get(&cluster.node_id());
        let is_needed = for_overlays || pools.iter().any(|pool| takes_part(pool, own));
        if !is_needed || self.failed_at.is_some_and(|at| at.elapsed() < RETRY_AFTER) {
            return;
        }
        // Encrypted pools all have the same `network`.
        let in_pool = |record: &LinkRecord| pools.iter().find_map(|pool| record.address(pool));
        // Two nodes use the pools' network only if both are in it.
        let is_in_pool = !for_overlays || own.and_then(in_pool).is_some();
        let underlay = |record: &LinkRecord| {
            let of_cluster = record.cluster_address.filter(|_| for_overlays);
            in_pool(record).filter(|_| is_in_pool).or(of_cluster)
        };
        let plan = Plan::new(cluster.cluster_id(), cluster.node_id(), &records, underlay);
        let peers: BTreeSet<NodeId> = plan.peers.keys().copied().collect();
        let outcome = self.apply(plan).map(|()| peers);
        let outcome =
            outcome.map_err(|error| format!("the WireGuard tunnel cannot be set up: {error}"));
        self.failed_at = outcome.is_err().then(Instant::now);
        let before = state().replace(outcome.clone());
        if let Err(problem) = &outcome
            && before.as_ref() != Some(&outcome)
        {
            tracing::error!("{problem}");
        }
    }

    fn apply(&mut self, plan: Plan) -> Result<()> {
        let applied = self.applied.as_ref().filter(|it| Some(it.index) == interface::index());
        let is_fresh = |it: &Applied| it.plan == plan && it.at.elapsed() < REFRESH_EVERY;
        if applied.is_some_and(is_fresh) && interface::has_address(plan.own) {
            return Ok(());
        }
        if !Path::new("/proc/net/if_inet6").exists() {
            let message = "IPv6 is disabled in this node's kernel: boot without `ipv6.disable=1`";
            return Err(StorageError::refused(Reason::StorageMisconfigured, message));
        }
        let index = match applied.filter(|it| it.plan.peers == plan.peers).map(|it| it.index) {
            Some(index) => index,
            None => self.configure(&plan)?,
        };
        let mtu = interface::mtu_over(plan.underlay);
        Handle::current().block_on(interface::bring_up(index, plan.own, mtu)).map_err(|error| {
            if error.kind() != ErrorKind::AddrInUse {
                return StorageError::io("configuring", NAME)(error);
            }
            let message = format!("UDP port {PORT} is in use: stop the program that uses it");
            StorageError::refused(Reason::StorageMisconfigured, message)
        })?;
        self.applied = Some(Applied { plan, index, at: Instant::now() });
        Ok(())
    }

    /// Creates the interface if needed, and gives it its key and its peers. Returns its index.
    fn configure(&mut self, plan: &Plan) -> Result<u32> {
        let private_key = private_key(&self.key_file)?;
        let public_key = wg().args(["pubkey"]).input(private_key.as_bytes()).run()?;
        load_module("wireguard")?;
        let index = Handle::current()
            .block_on(interface::create())
            .map_err(StorageError::io("creating", NAME))?;
        // Unlike `setconf`, it keeps the sessions of the peers that stay.
        let syncconf = wg().args(["syncconf", NAME, "/proc/self/fd/0"]);
        syncconf.input(plan.configuration(&private_key).as_bytes()).run()?;
        self.public_key = Some(public_key.trim().to_owned());
        Ok(index)
    }

    /// Deletes the interface, if this agent has configured it. Forgets a failed setup, whose cause may
    /// be gone when the tunnel is next needed.
    pub async fn remove(&mut self) {
        *state() = None;
        self.failed_at = None;
        let Some(applied) = self.applied.take() else { return };
        if let Err(error) = interface::delete(applied.plan.own).await {
            tracing::warn!("cannot delete the interface {NAME}: {error}");
        }
    }
}

fn wg() -> Program {
    Program::new("wg", "wireguard-tools")
}

/// Whether this is 32 bytes in base64. `wg` would quote anything else in its error message.
fn is_key(text: &str) -> bool {
    let is_digit = |byte: u8| byte.is_ascii_alphanumeric() || b"+/".contains(&byte);
    text.strip_suffix('=').is_some_and(|digits| {
        digits.len() == 43
            && digits.bytes().all(is_digit)
            && digits.ends_with(|last: char| "AEIMQUYcgkosw048".contains(last))
    })
}

/// Reads the key, or creates it if the file is missing or damaged.
fn private_key(path: &Path) -> Result<Zeroizing<String>> {
    match fs::read_to_string(path).map(Zeroizing::new) {
        Ok(text) if is_key(text.trim()) => return Ok(Zeroizing::new(text.trim().to_owned())),
        Err(error) if !matches!(error.kind(), ErrorKind::NotFound | ErrorKind::InvalidData) => {
            return Err(StorageError::io("reading", path)(error));
        }
        _ => {}
    }
    let text = Zeroizing::new(wg().args(["genkey"]).run()?);
    let write = || -> io::Result<()> {
        let mut file =
            File::options().write(true).create(true).truncate(true).mode(0o600).open(path)?;
        file.write_all(text.as_bytes())?;
        file.sync_all()?;
        path.parent().map_or(Ok(()), |directory| File::open(directory)?.sync_all())
    };
    write().map_err(StorageError::io("writing", path))?;
    Ok(Zeroizing::new(text.trim().to_owned()))
}

#[cfg(test)]
mod tests {
    use super::*;

    const KEY: &str = "AiKZZlO4EpWIhAN+dOrXhUrFPQyMjXOtY+3hUH24XX4=";

    #[test]
    fn peers_are_the_other_nodes_with_a_valid_key_and_an_address() {
        let record = |key: &str, address: Option<&str>| -> LinkRecord {
            let json = serde_json::json!({"public_key": key, "pools": {"a": {"address": address}}});
            serde_json::from_value(json).unwrap()
        };
        let records = BTreeMap::from([
            (NodeId(1), record(KEY, Some("192.0.2.1"))),
            (NodeId(2), record(KEY, Some("2001:db8::2"))),
            (NodeId(3), record(KEY, None)),
            (NodeId(4), record(&format!("{KEY}\nAllowedIPs = ::/0"), Some("192.0.2.4"))),
        ]);
        let plan = Plan::new("abc", NodeId(1), &records, |record| record.pools["a"].address);
        assert_eq!(plan.underlay, Some(IpAddr::from([192, 0, 2, 1])));
        let expected = format!(
            "[Interface]\nListenPort = 7799\nPrivateKey = secret\n[Peer]\nPublicKey = {KEY}\n\
             Endpoint = [2001:db8::2]:7799\nAllowedIPs = fdba:7816:bf8f:1cf::2/128\n\
             PersistentKeepalive = 10\n"
        );
        assert_eq!(*plan.configuration("secret"), expected);
    }
}
