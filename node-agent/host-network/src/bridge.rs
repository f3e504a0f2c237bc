//! Puts an interface into a bridge, which takes over its addresses.

use std::net::IpAddr;

use crate::host::Address;
use crate::previous::{self, Previous};
use crate::{Document, Host, Interface, Kind, Link, Refusal, Resolver, refuse};

/// The host's document with `port` in the new bridge `name`.
///
/// # Errors
/// The interface is missing, or has settings that a document cannot express.
pub fn bridged(host: &Host, port: &str, name: &str, vlan_aware: bool) -> Result<Document, Refusal> {
    let mut document = host.document()?;
    let Some(link) = host.link(port) else {
        let cause = format!("there is no interface `{}`", port.escape_debug());
        return refuse(cause, "see `clusterctl node network show`");
    };
    if link.kind() == "bridge" {
        let remedy = format!("use it with `clusterctl network create NAME --bridge {port}`");
        return refuse(format!("`{port}` is already a bridge"), remedy);
    }
    if let Some((master, _)) = document.master_of(port) {
        return refuse(format!("`{port}` is already a port of `{master}`"), "use that interface");
    }
    let known = document.expanded().interfaces;
    if known.contains_key(name) || name == port {
        return refuse(format!("the name `{name}` is in use"), "choose another with --name");
    }
    let mut bridge = match known.get(port) {
        Some(it) => {
            let Interface { kind, ports, vlans, mode, parent, id, mac, mtu, .. } = it.clone();
            let bare = Interface {
                kind,
                ports,
                vlans,
                mode,
                parent,
                id,
                mac,
                mtu,
                ..Interface::default()
            };
            document.interfaces.insert(port.to_owned(), bare);
            Interface { mode: None, parent: None, id: None, ..it.clone() }
        }
        None => current_settings(host, link, &previous::of(host, link)?),
    };
    bridge.kind = Kind::Bridge;
    bridge.ports = vec![port.to_owned()];
    bridge.vlans = if vlan_aware { vec!["2-4094".to_owned()] } else { Vec::new() };
    bridge.mac = Some(link.address.clone());
    document.interfaces.insert(name.to_owned(), bridge);
    Ok(document)
}

/// What an interface has at this moment. [`previous::of`] has refused everything else.
fn current_settings(host: &Host, link: &Link, previous: &Previous) -> Interface {
    let dhcp = previous.dhcp || link.has_lease();
    let is_advertised =
        |route: &crate::host::Route| route.dev == link.ifname && route.protocol == "ra";
    let mut it = Interface {
        mtu: Some(link.mtu).filter(|mtu| *mtu != 1500),
        addresses: link.global().filter(|it| !it.dynamic).map(Address::text).collect(),
        dhcp,
        dhcp_client_id: previous.client_id.clone().filter(|_| dhcp),
        accept_ra: link.global().any(|it| it.dynamic && !it.is_ipv4())
            || host.routes.iter().any(is_advertised),
        ..Interface::default()
    };
    let has_rival = host.routes.iter().any(|route| route.is_default() && route.dev != link.ifname);
    for route in host.routes_of(&link.ifname).into_iter().filter(|route| route.is_default()) {
        match route.gateway {
            Some(IpAddr::V4(gateway)) => {
                it.gateway = (!dhcp).then_some(gateway);
                it.metric = has_rival.then_some(route.metric.unwrap_or(0));
            }
            Some(IpAddr::V6(gateway)) => it.gateway6 = Some(gateway),
            None => {}
        }
    }
    if host.resolver == Resolver::Resolved && !dhcp && it.has_ip() {
        for line in host.file("/run/systemd/resolve/resolv.conf").lines() {
            match line.split_once(' ') {
                Some(("nameserver", server)) => it.dns.extend(server.parse::<IpAddr>().ok()),
                Some(("search", domains)) => {
                    let domains = domains.split_whitespace().filter(|domain| *domain != ".");
                    it.domains.extend(domains.map(str::to_owned));
                }
                _ => {}
            }
        }
    }
    it
}
