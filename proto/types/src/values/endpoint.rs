//! `host:port` in IPv4 and IPv6.

use core::net::Ipv6Addr;

/// Splits `host:port` and `[v6]:port`; `None` if it is neither. The host keeps its brackets.
#[must_use]
pub fn split_host_port(text: &str) -> Option<(&str, u16)> {
    let (host, port) = text.rsplit_once(':')?;
    let bare = match host.strip_prefix('[') {
        Some(rest) => rest.strip_suffix(']')?,
        // `fd00::1` is an address without a port, not port 1 of `fd00:`.
        None if host.contains(':') && host.parse::<Ipv6Addr>().is_err() => return None,
        None => host,
    };
    (!bare.is_empty()).then_some((host, port.parse().ok()?))
}

/// A host without the brackets of an IPv6 address.
#[must_use]
pub fn unbracketed(host: &str) -> &str {
    host.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')).unwrap_or(host)
}
