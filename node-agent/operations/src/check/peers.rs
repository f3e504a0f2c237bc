//! Checks ports and clocks against the other members.
//!
//! This node calls `Peer.Probe` on each member, which proves the way there. The member connects back to
//! this node's API port, its join port, and a temporary listener on a port like those that
//! migrations use.

use std::net::SocketAddr;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use cluster::{Cluster, Member};
use futures::future::join_all;
use proto::record::NodeRecord;
use proto::v1::peer_client::PeerClient;
use proto::v1::{ProbeRequest, ProbeResponse};
use proto::{NodeId, Reason};
use tokio::net::{TcpListener, TcpStream};

use super::{Finding, LocalNode};
use crate::config::Config;
use crate::failure::Failure;
use crate::peers::Peers;

const CONNECT_LIMIT: Duration = Duration::from_secs(3);
const PROBE_LIMIT: Duration = Duration::from_secs(8);
const OFFSET_WARNING_US: u64 = 1_000_000;
/// Half of the hour by which certificates are backdated.
const OFFSET_FAILURE_US: u64 = 1_800_000_000;
const USE_NTP: &str = "run an NTP client (chrony or systemd-timesyncd) on every node";

#[derive(Debug, Default)]
pub(super) struct Checked {
    pub(super) clock: Vec<Finding>,
    pub(super) ports: Vec<Finding>,
}

/// A peer's clock minus this node's, computed as in NTP (RFC 5905, section 8).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Offset {
    us: i64,
    /// Half of the round trip: the most by which `us` can be wrong.
    error_us: u64,
}

impl Offset {
    fn new(sent_us: i64, response: &ProbeResponse, received_us: i64) -> Self {
        let there = response.received_unix_us.saturating_sub(sent_us);
        let back = response.sent_unix_us.saturating_sub(received_us);
        Self { us: there.midpoint(back), error_us: there.abs_diff(back) / 2 }
    }

    fn finding(self, peer: &str) -> Option<Finding> {
        let at_least_us = self.us.unsigned_abs().saturating_sub(self.error_us);
        let way = if self.us > 0 { "behind" } else { "ahead of" };
        let found = format!("this node is {} s {way} {peer}", self.us.unsigned_abs() / 1_000_000);
        if at_least_us >= OFFSET_FAILURE_US {
            return Some(Finding::failed(format!("{found}: at one hour, TLS fails"), USE_NTP));
        }
        (at_least_us >= OFFSET_WARNING_US).then(|| Finding::warning(found, USE_NTP))
    }
}

fn unix_us() -> i64 {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    i64::try_from(now.as_micros()).unwrap_or(i64::MAX)
}

/// The other side of the check, for the member `from`.
pub async fn answer_probe(
    config: &Config,
    cluster: &Cluster,
    from: NodeId,
    request: ProbeRequest,
) -> Result<ProbeResponse, Failure> {
    let received_unix_us = unix_us();
    let member = cluster.members().into_iter().find(|member| member.node_id == from);
    let member = member
        .ok_or_else(|| Failure::new(Reason::Unavailable, "the caller is not known as a member"))?;
    // A witness is never the source of a migration.
    let migration = if config.node.witness { "" } else { &request.migration_address };
    let (api_error, join_error, migration_error) = tokio::join!(
        connect_error(&member.api_address),
        connect_error(&member.enrol_address),
        connect_error(migration)
    );
    let sent_unix_us = unix_us();
    Ok(ProbeResponse { received_unix_us, sent_unix_us, api_error, join_error, migration_error })
}

/// Empty if the connection succeeds, or if there is no address to test.
async fn connect_error(address: &str) -> String {
    if address.is_empty() {
        return String::new();
    }
    match tokio::time::timeout(CONNECT_LIMIT, TcpStream::connect(address)).await {
        Ok(Ok(_)) => String::new(),
        Ok(Err(error)) => error.to_string(),
        Err(_) => format!("no response within {} s", CONNECT_LIMIT.as_secs()),
    }
}

pub(super) async fn check(
    config: &Config,
    node: Option<&LocalNode>,
    records: &[NodeRecord],
) -> Checked {
    let mut peers = node.map(|node| node.store.cluster().members()).unwrap_or_default();
    peers.retain(|peer| node.is_some_and(|node| peer.node_id != node.id));
    let Some(node) = node.filter(|_| !peers.is_empty()) else {
        return Checked { clock: vec![kernel_clock()], ports: alone(config, node.is_some()).await };
    };
    let mut checked = Checked::default();
    let listener = if config.node.witness { None } else { migration_listener(config) };
    if listener.is_none() && !config.node.witness {
        let found = format!("cannot listen for migrations on {}", config.migration_listen());
        checked.ports.push(Finding::failed(found, "correct `migration_address`"));
    }
    let address = listener.as_ref().map_or("", |(_, address)| address.as_str());
    let probes = join_all(peers.iter().map(|peer| probe(&node.peers, peer, address))).await;
    let mut offsets = Vec::new();
    for (peer, probed) in peers.iter().zip(probes) {
        match probed {
            Ok((response, offset)) => {
                checked.ports.extend(blocked_ports(config, &peer.name, address, &response));
                checked.clock.extend(offset.finding(&peer.name));
                offsets.push(offset.us.unsigned_abs());
            }
            Err(failure) => checked.ports.push(not_probed(peer, records, failure.reason())),
        }
    }
    if checked.ports.is_empty() {
        let ports = if address.is_empty() { "API and join" } else { "API, join and migration" };
        checked.ports.push(Finding::ok(format!("all other nodes reach its {ports} ports")));
    }
    if checked.clock.is_empty() {
        checked.clock.push(match offsets.iter().max() {
            Some(us) => Finding::ok(format!("within {} ms of the other nodes", us.div_ceil(1000))),
            None => kernel_clock(),
        });
    }
    checked
}

/// Listens as a receiving VM process does. Also returns the address that a source would be given.
fn migration_listener(config: &Config) -> Option<(std::net::TcpListener, String)> {
    let any_port = SocketAddr::new(config.migration_listen(), 0);
    let listener = vm_process::listen_for_migration(any_port).ok()?;
    let (host, port) = (config.advertised_migration(), listener.local_addr().ok()?.port());
    let address = match host.parse() {
        Ok(ip) => SocketAddr::new(ip, port).to_string(),
        Err(_) => format!("{host}:{port}"),
    };
    Some((listener, address))
}

async fn probe(
    peers: &Peers,
    peer: &Member,
    migration_address: &str,
) -> Result<(ProbeResponse, Offset), Failure> {
    let mut client = PeerClient::new(peers.channel(peer.node_id)?);
    let request = ProbeRequest { migration_address: migration_address.to_owned() };
    let sent_us = unix_us();
    let response = tokio::time::timeout(PROBE_LIMIT, client.probe(request)).await;
    let response =
        response.map_err(|_| Failure::new(Reason::DeadlineExceeded, "no response"))??.into_inner();
    let offset = Offset::new(sent_us, &response, unix_us());
    Ok((response, offset))
}

fn not_probed(peer: &Member, records: &[NodeRecord], reason: Reason) -> Finding {
    let name = &peer.name;
    if reason == Reason::Unimplemented {
        let found = format!("{name} runs an older agent, which cannot test this node's ports");
        return Finding::warning(found, format!("upgrade {name}"));
    }
    if records.iter().any(|it| it.node_id == peer.node_id && it.absence.is_some()) {
        return Finding::warning(format!("{name} is shut down"), "check again when it is back");
    }
    Finding::failed(
        format!("{name} does not answer at {}", peer.api_address),
        format!("start the agent on {name}, allow that TCP port, and compare the two clocks"),
    )
}

fn blocked_ports(
    config: &Config,
    peer: &str,
    migration_address: &str,
    response: &ProbeResponse,
) -> Vec<Finding> {
    let (first, last) = proto::MIGRATION_PORTS.into_inner();
    let range = format!("TCP ports {first} to {last}");
    let ports = [
        ("API", config.advertised_api(), &response.api_error, "that TCP port", "advertise"),
        (
            "join",
            config.advertised_enrol(),
            &response.join_error,
            "that TCP port",
            "enrol_advertise",
        ),
        (
            "migration",
            migration_address.into(),
            &response.migration_error,
            range.as_str(),
            "migration_address",
        ),
    ];
    let blocked = ports.into_iter().filter(|(_, _, error, ..)| !error.is_empty());
    let findings = blocked.map(|(port, address, error, allow, key)| {
        Finding::failed(
            format!("{peer} cannot reach the {port} port at {address}: {error}"),
            format!("allow {allow} from the other nodes, or correct `{key}` in the agent's configuration"),
        )
    });
    findings.collect()
}

/// What can be tested without a peer. A member is listening on its ports already.
async fn alone(config: &Config, is_member: bool) -> Vec<Finding> {
    let mut findings = Vec::new();
    for (key, address) in [("listen", config.listen), ("enrol_listen", config.enrol_listen)] {
        if !is_member && let Err(error) = TcpListener::bind(address).await {
            findings.push(Finding::failed(
                format!("cannot listen on {address}: {error}"),
                format!("free the port, or change `{key}` in the agent's configuration"),
            ));
        }
    }
    let advertised = config.advertised_api();
    if advertised.parse::<SocketAddr>().is_ok_and(|address| address.ip().is_loopback()) {
        findings.push(Finding::warning(
            format!("this node advertises {advertised}, which other machines cannot reach"),
            "set `listen` and `advertise` in the agent's configuration",
        ));
    }
    if findings.is_empty() {
        findings.push(Finding::ok(format!("{advertised}; there is no other node to test from")));
    }
    findings
}

/// Whether the kernel says that its clock is synchronized (adjtimex(2)).
fn kernel_clock() -> Finding {
    // SAFETY: `timex` consists of integers, and with `modes` zero the call only fills it in.
    let state = unsafe {
        let mut timex: libc::timex = std::mem::zeroed();
        libc::adjtimex(&raw mut timex)
    };
    match state {
        -1 => Finding::skipped("there is no other node to compare with"),
        libc::TIME_ERROR => Finding::warning("the clock is not synchronized", USE_NTP),
        _ => Finding::ok("synchronized"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::check::Level;

    #[test]
    fn a_slow_network_is_not_taken_for_a_clock_offset() {
        let finding = |received_s: i64, sent_s: i64, back_s: i64| {
            let response = ProbeResponse {
                received_unix_us: received_s * 1_000_000,
                sent_unix_us: sent_s * 1_000_000,
                ..ProbeResponse::default()
            };
            Offset::new(0, &response, back_s * 1_000_000).finding("n2")
        };
        assert_eq!(finding(4, 7, 7), None, "4 s on the way there, and 3 s of probing");
        assert_eq!(finding(5, 8, 3).unwrap().found, "this node is 5 s behind n2");
        assert_eq!(finding(-5, -5, 0).unwrap().found, "this node is 5 s ahead of n2");
        assert_eq!(finding(2000, 2000, 0).unwrap().level, Level::Failed);
    }
}
