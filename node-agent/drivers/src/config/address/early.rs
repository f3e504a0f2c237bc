//! The node's own address when the agent starts before the network is up.
//!
//! Without `advertise`, a wildcard listener is advertised at the source address of the default route,
//! and at loopback if there is none. A member must never tell its cluster that fallback in place of
//! a real address, so the address is kept in the data directory.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use nix::sys::socket::{setsockopt, sockopt};
use tokio::net::{TcpListener, TcpSocket};

use crate::config::Config;

/// In the data directory: the IP address that the node advertised last.
const FILE: &str = "address";
const POLL_INTERVAL: Duration = Duration::from_secs(1);
const BACKLOG: u32 = 1024;

/// An address that was chosen while there was no default route.
#[derive(Debug)]
pub struct Provisional {
    /// The configuration before [`pin`].
    configured: Config,
    advertised: String,
}

/// The advertised IP address, unless it is a host name or loopback.
fn routable(config: &Config) -> Option<IpAddr> {
    let address: SocketAddr = config.advertised_api().parse().ok()?;
    Some(address.ip()).filter(|ip| !ip.is_loopback())
}

fn remembered(config: &Config) -> Option<IpAddr> {
    std::fs::read_to_string(config.data_dir.join(FILE)).ok()?.trim().parse().ok()
}

/// The default route's address, in the family that the node used before. At boot, one family can be up before the other.
fn detect(config: &Config) -> Option<IpAddr> {
    match remembered(config) {
        Some(before) => super::default_source(before.is_ipv6()),
        None => routable(config),
    }
}

/// Fixes the advertised addresses for the life of this agent, so that they do not follow the routing
/// table.
pub fn pin(config: &mut Config) -> Option<Provisional> {
    if config.advertise.is_some() || !config.listen.ip().is_unspecified() {
        return None;
    }
    let configured = config.clone();
    let detected = detect(config);
    let advertised = match detected.or_else(|| remembered(config)) {
        Some(ip) => SocketAddr::new(ip, config.listen.port()).to_string(),
        None => config.advertised_api(),
    };
    if !config.enrol_listen.ip().is_unspecified() {
        config.enrol_advertise = Some(config.advertised_enrol());
    }
    config.advertise = Some(advertised.clone());
    if detected.is_some() {
        return None;
    }
    tracing::warn!(
        "there is no default route: advertising {advertised} for now. On a network without one, \
         set `advertise` in the agent's configuration"
    );
    Some(Provisional { configured, advertised })
}

/// Stores a member's address for its next start.
pub fn remember(config: &Config) {
    let Some(ip) = routable(config) else { return };
    let (path, text) = (config.data_dir.join(FILE), format!("{ip}\n"));
    if std::fs::read_to_string(&path).is_ok_and(|stored| stored == text) {
        return;
    }
    let written = std::fs::write(&path, text).and_then(|()| std::fs::File::open(&path)?.sync_all());
    if let Err(error) = written {
        tracing::warn!("cannot write {}: {error}", path.display());
    }
}

/// Returns when the first default route gives the node another address than the provisional one. The
/// agent has to restart then.
pub async fn outdated(provisional: Option<Provisional>) {
    if let Some(Provisional { configured, advertised }) = provisional {
        let detected = loop {
            tokio::time::sleep(POLL_INTERVAL).await;
            if let Some(ip) = detect(&configured) {
                break SocketAddr::new(ip, configured.listen.port()).to_string();
            }
        };
        if detected != advertised {
            return tracing::info!("the network is up: restarting to advertise {detected}");
        }
    }
    std::future::pending().await
}

/// Listens on an address even if no interface has it yet.
pub async fn bind_early(address: SocketAddr) -> io::Result<TcpListener> {
    match TcpListener::bind(address).await {
        Err(error) if error.kind() == io::ErrorKind::AddrNotAvailable => {}
        bound => return bound,
    }
    tracing::warn!(
        "no interface has the address {}: port {} opens when one does. If the node's address has \
         changed, correct `listen` and `enrol_listen` in the agent's configuration",
        address.ip(),
        address.port()
    );
    let socket = if address.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }?;
    socket.set_reuseaddr(true)?;
    setsockopt(&socket, sockopt::IpFreebind, &true)?;
    socket.bind(address)?;
    socket.listen(BACKLOG)
}
