//! Reads the host's links and network files, and tests what the host reaches.

use std::collections::BTreeMap;
use std::fs;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, SocketAddrV6, UdpSocket};
use std::path::{Path, PathBuf};
use std::time::Duration;

use cluster::{Consistency, Member};
use futures::future::join_all;
use host_network::{Document, Host, Resolver, SOURCES};
use proto::{Reason, keys};
use tokio::net::{TcpStream, lookup_host};
use tokio::time::{Instant, sleep, timeout};

use super::{Membership, POLL};
use crate::failure::Failure;

const RUN_LIMIT: Duration = Duration::from_secs(30);
const REACH_LIMIT: Duration = Duration::from_secs(3);
const FILE_BYTES_MAX: u64 = 1 << 20;
const DISCARD_PORT: u16 = 9;

pub(super) async fn run(program: &str, arguments: &[&str]) -> Result<String, Failure> {
    let mut command = std::process::Command::new(program);
    command.args(arguments).env_remove("NOTIFY_SOCKET");
    let output = subprocess::run(command, &[], RUN_LIMIT, usize::MAX).await.map_err(|error| {
        Failure::new(Reason::PackageMissing, format!("cannot run `{program}`: {error}"))
            .with_remedy("install the packages iproute2 and systemd")
    })?;
    match output.status {
        Some(status) if status.success() => Ok(output.stdout.text()),
        _ => Err(Failure::internal(format!("`{program}` failed: {}", output.stderr.text().trim()))),
    }
}

/// The host without its files.
pub(super) async fn links() -> Result<Host, Failure> {
    let links = run("ip", &["-json", "-details", "address", "show"]).await?;
    let routes = run("ip", &["-json", "route", "show", "table", "all"]).await?;
    Host::parse(&links, &routes)
        .map_err(|error| Failure::internal(format!("cannot parse the output of `ip`: {error}")))
}

pub(super) async fn host() -> Result<Host, Failure> {
    let mut host = links().await?;
    host.files = tokio::task::spawn_blocking(files).await??;
    let is_wireless =
        |name: &String| Path::new("/sys/class/net").join(name).join("phy80211").exists();
    host.wireless = host.links.iter().map(|link| link.ifname.clone()).filter(is_wireless).collect();
    host.resolver = match fs::read_link("/etc/resolv.conf") {
        Err(_) => Resolver::File,
        Ok(target) if target.to_string_lossy().contains("systemd/resolv") => Resolver::Resolved,
        Ok(_) => Resolver::Other,
    };
    Ok(host)
}

fn files() -> Result<BTreeMap<String, String>, Failure> {
    let mut files = BTreeMap::new();
    for source in SOURCES {
        let paths: Vec<PathBuf> = match fs::read_dir(source) {
            Ok(entries) => entries.flatten().map(|entry| entry.path()).collect(),
            Err(_) => vec![source.into()],
        };
        let is_hidden = |path: &Path| path.to_string_lossy().contains("/.");
        let is_small = |path: &Path| {
            path.metadata().is_ok_and(|found| found.is_file() && found.len() <= FILE_BYTES_MAX)
        };
        for path in paths.iter().filter(|path| !is_hidden(path) && is_small(path)) {
            let name = path.display().to_string();
            let bytes = fs::read(path)
                .map_err(|error| Failure::internal(format!("cannot read {name}: {error}")))?;
            files.insert(name, String::from_utf8_lossy(&bytes).into_owned());
        }
    }
    Ok(files)
}

/// The address at which the cluster reaches this node, if one of its interfaces has it.
pub(super) async fn own_address(node: &Membership, host: &Host) -> Option<IpAddr> {
    let own = node.cluster().members().into_iter().find(|member| member.node_id == node.id)?;
    let resolved: Vec<SocketAddr> = lookup_host(own.api_address).await.ok()?.collect();
    resolved.iter().map(SocketAddr::ip).find(|ip| host.has_address(*ip))
}

/// Whether a new connection to a member opens.
pub(super) async fn reaches(member: &Member) -> bool {
    matches!(timeout(REACH_LIMIT, TcpStream::connect(member.api_address.clone())).await, Ok(Ok(_)))
}

pub(super) async fn check_cluster(node: &Membership) -> Result<(), String> {
    let mut others = node.cluster().members();
    others.retain(|member| member.node_id != node.id);
    let reached = join_all(others.iter().map(reaches)).await;
    if !others.is_empty() && !reached.contains(&true) {
        return Err("the node cannot open a connection to any other node".to_owned());
    }
    let read = node.cluster().get(keys::HA_DISARMED, Consistency::Linearizable).await;
    read.map(drop).map_err(|error| format!("the node reaches no quorum: {error}"))
}

/// Each gateway must answer ARP or neighbor discovery. Routers need not answer anything else.
pub(super) async fn check_gateways(host: &Host, document: &Document) -> Result<(), String> {
    let mut gateways = Vec::new();
    for link in &host.links {
        if let Some(interface) = document.interfaces.get(&link.ifname) {
            gateways.extend(interface.gateways().map(|ip| (link.ifname.clone(), link.ifindex, ip)));
        }
    }
    for (name, index, gateway) in gateways {
        let (end, address) = (Instant::now() + REACH_LIMIT, gateway.to_string());
        let arguments = ["neighbour", "show", "to", address.as_str(), "dev", name.as_str()];
        loop {
            // The neighbor table tells the outcome.
            drop(solicit(gateway, index));
            if run("ip", &arguments).await.is_ok_and(|entry| entry.contains("lladdr")) {
                break;
            }
            if Instant::now() > end {
                return Err(format!("the gateway {gateway} does not answer on `{name}`"));
            }
            sleep(POLL).await;
        }
    }
    Ok(())
}

/// Makes the kernel resolve a neighbor, by sending it an empty datagram.
fn solicit(neighbor: IpAddr, index: u32) -> std::io::Result<usize> {
    let (from, to): (IpAddr, SocketAddr) = match neighbor {
        IpAddr::V4(ip) => (Ipv4Addr::UNSPECIFIED.into(), (ip, DISCARD_PORT).into()),
        IpAddr::V6(ip) => {
            (Ipv6Addr::UNSPECIFIED.into(), SocketAddrV6::new(ip, DISCARD_PORT, 0, index).into())
        }
    };
    UdpSocket::bind((from, 0))?.send_to(&[], to)
}
