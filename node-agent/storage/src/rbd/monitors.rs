//! The addresses of a pool's Ceph monitors.

use std::net::{SocketAddr, TcpStream, ToSocketAddrs};
use std::time::Duration;

use super::Result;
use crate::StorageError;
use crate::block::Context;
use proto_types::{split_host_port, unbracketed};

/// Of the messenger v2 protocol, which can encrypt.
const PORT: u16 = 3300;
/// Of the messenger v1 protocol, which cannot.
const LEGACY_PORT: u16 = 6789;
const CONNECT_LIMIT: Duration = Duration::from_secs(3);

/// Monitors that all speak one protocol over one address family, as the kernel needs them.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Monitors(Vec<SocketAddr>);

impl Monitors {
    pub(super) fn resolve(context: &Context) -> Result<Self> {
        let monitors = Self::of(context.spec.monitors.as_deref().unwrap_or_default());
        if monitors.0.is_empty() {
            let names = names(context);
            return Err(context.unavailable(format!(
                "no Ceph monitor ({names}) resolves to an address: check the pool's `monitors` and DNS"
            )));
        }
        Ok(monitors)
    }

    pub(crate) fn of(names: &[String]) -> Self {
        let resolved = names.iter().flat_map(|name| {
            let is_bare_v6 = name.parse::<std::net::Ipv6Addr>().is_ok();
            let with_port = split_host_port(name).filter(|_| !is_bare_v6);
            let (host, port) = with_port.unwrap_or((name.as_str(), PORT));
            (unbracketed(host), port).to_socket_addrs().into_iter().flatten()
        });
        let mut all: Vec<SocketAddr> = resolved.collect();
        if all.iter().any(|address| address.port() != LEGACY_PORT) {
            all.retain(|address| address.port() != LEGACY_PORT);
        }
        if all.iter().any(SocketAddr::is_ipv4) {
            all.retain(SocketAddr::is_ipv4);
        }
        Self(all)
    }

    pub(crate) fn are_legacy(&self) -> bool {
        self.0.iter().all(|address| address.port() == LEGACY_PORT)
    }

    /// Separated by commas, each after `prefix`.
    pub(crate) fn list(&self, prefix: &str) -> String {
        self.0.iter().map(|address| format!("{prefix}{address}")).collect::<Vec<_>>().join(",")
    }
}

fn names(context: &Context) -> String {
    context.spec.monitors.as_deref().unwrap_or_default().join(", ")
}

pub(super) fn unreachable(context: &Context) -> StorageError {
    context.unavailable(format!(
        "Ceph does not answer: check the monitors ({}), the OSDs (`ceph status`) and the network",
        names(context)
    ))
}

/// Succeeds as soon as one monitor accepts a connection.
pub(super) fn probe(context: &Context) -> Result<()> {
    let (sender, answers) = std::sync::mpsc::channel();
    for address in Monitors::resolve(context)?.0 {
        let sender = sender.clone();
        let connect = move || {
            let _ = sender.send(TcpStream::connect_timeout(&address, CONNECT_LIMIT).is_ok());
        };
        let thread = std::thread::Builder::new().name("ceph-probe".to_owned());
        thread.spawn(connect).map_err(StorageError::io("connecting to", address.to_string()))?;
    }
    drop(sender);
    if answers.iter().any(|is_connected| is_connected) {
        return Ok(());
    }
    Err(context.unavailable(format!(
        "no Ceph monitor ({}) accepts connections: check the pool's `monitors` and the network; the \
         default port is {PORT}",
        names(context)
    )))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_unencrypted_protocol_is_used_only_if_every_monitor_asks_for_it() {
        for (names, list, is_legacy) in [
            ("192.0.2.1 192.0.2.2:3301", "192.0.2.1:3300,192.0.2.2:3301", false),
            ("192.0.2.1:6789 192.0.2.2", "192.0.2.2:3300", false),
            ("192.0.2.1:6789", "192.0.2.1:6789", true),
            ("2001:db8::1:2 [2001:db8::2]:3301", "[2001:db8::1:2]:3300,[2001:db8::2]:3301", false),
        ] {
            let monitors = Monitors::of(&names.split(' ').map(str::to_owned).collect::<Vec<_>>());
            assert_eq!((monitors.list("").as_str(), monitors.are_legacy()), (list, is_legacy));
        }
    }
}
