//! `host:port` addresses in IPv4 and IPv6, and the wildcard address that serves them.

pub mod early;

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};

pub(crate) use proto::{split_host_port, unbracketed};

/// Joins a host and a port; an IPv6 address gets brackets.
pub fn host_port(host: &str, port: u16) -> String {
    match unbracketed(host) {
        host if host.contains(':') => format!("[{host}]:{port}"),
        host => format!("{host}:{port}"),
    }
}

/// The wildcard address on which connections to `host` arrive. A name may resolve to either family,
/// and differently on each peer, so it gets both where one socket can serve both.
pub(crate) fn wildcard_for(host: &str) -> IpAddr {
    let is_name = host.parse::<Ipv4Addr>().is_err();
    if host.contains(':') || is_name && is_dual_stack() {
        Ipv6Addr::UNSPECIFIED.into()
    } else {
        Ipv4Addr::UNSPECIFIED.into()
    }
}

/// Whether this kernel has IPv6, and a socket on `[::]` also accepts IPv4.
fn is_dual_stack() -> bool {
    std::fs::read_to_string("/proc/sys/net/ipv6/bindv6only").is_ok_and(|value| value.trim() == "0")
}

/// The address to bind for `listen`: `0.0.0.0`, the default, stands for all addresses of the family
/// that is `advertised`.
pub fn bind_address(listen: SocketAddr, advertised: &str) -> SocketAddr {
    match split_host_port(advertised) {
        Some((host, _)) if listen.ip() == Ipv4Addr::UNSPECIFIED => {
            SocketAddr::new(wildcard_for(host), listen.port())
        }
        _ => listen,
    }
}

/// The address that a listener is most likely reached at. For a wildcard that is the source address
/// of the IPv4 default route, else of the IPv6 default route, else loopback.
pub fn advertised(listen: SocketAddr) -> String {
    if !listen.ip().is_unspecified() {
        return listen.to_string();
    }
    let ip = default_source(false)
        .or_else(|| default_source(true))
        .unwrap_or(Ipv4Addr::LOCALHOST.into());
    SocketAddr::new(ip, listen.port()).to_string()
}

/// The source address of the default route of one family.
fn default_source(ipv6: bool) -> Option<IpAddr> {
    match ipv6 {
        false => source_address("0.0.0.0:0", "192.0.2.1:9"),
        true => source_address("[::]:0", "[2001:db8::1]:9"),
    }
}

/// Looks up a route: connecting a UDP socket sends nothing.
fn source_address(wildcard: &str, destination: &str) -> Option<IpAddr> {
    let socket = UdpSocket::bind(wildcard).ok()?;
    socket.connect(destination).ok()?;
    let ip = socket.local_addr().ok()?.ip();
    // A link-local address is useless without its interface, which differs from node to node.
    (!matches!(ip, IpAddr::V6(ip) if ip.is_unicast_link_local())).then_some(ip)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_are_joined_for_both_families() {
        assert_eq!(host_port("10.0.0.1", 7), "10.0.0.1:7");
        assert_eq!(host_port("fd00::1", 7), "[fd00::1]:7");
        assert_eq!(host_port("[fd00::1]", 7), "[fd00::1]:7");
        assert_eq!(host_port("node1", 7), "node1:7");
    }

    #[test]
    fn an_ipv6_address_needs_a_port() {
        for bad in ["fd00::1", "::1", "[fd00::1]", "[fd00::1:7400"] {
            assert_eq!(split_host_port(bad), None, "{bad}");
        }
        assert_eq!(split_host_port("fd00::1:7400"), Some(("fd00::1", 7400)));
    }

    #[test]
    fn the_default_wildcard_follows_the_advertised_family() {
        let bound = |listen: &str, advertised| {
            bind_address(listen.parse().unwrap(), advertised).to_string()
        };
        assert_eq!(bound("0.0.0.0:7400", "[fd00::1]:443"), "[::]:7400");
        assert_eq!(bound("0.0.0.0:7400", "10.0.0.1:7400"), "0.0.0.0:7400");
        assert_eq!(bound("10.0.0.1:7400", "[fd00::1]:7400"), "10.0.0.1:7400");
        assert_eq!(bound("[::]:7400", "10.0.0.1:7400"), "[::]:7400");
    }
}
