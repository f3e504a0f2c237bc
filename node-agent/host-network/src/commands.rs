//! The shell commands of a change. networkd only adds: these remove what it would leave.
//! They run while it is stopped, and a failed one does not end the script.

use crate::host::Address;
use crate::previous::Previous;
use crate::{Document, Host, Interface, Kind, Link};

/// Prepares the links of `from` for `to`. Both are expanded. The bridges in `kept` are not deleted.
pub(crate) fn transition(from: &Document, to: &Document, kept: &[&String]) -> Vec<String> {
    let (mut lines, bare) = (Vec::new(), Interface::default());
    let master = |document: &Document, name: &str| document.master_of(name).map(|it| it.0.clone());
    let layer_3 = |it: &Interface| {
        let dynamic = (it.dhcp, it.accept_ra);
        (it.addresses.clone(), it.gateway, it.gateway6, it.metric, dynamic)
    };
    for (name, old) in &from.interfaces {
        let new = to.interfaces.get(name);
        if master(from, name).is_some() && master(from, name) != master(to, name) {
            lines.push(format!("ip link set dev {name} nomaster"));
        }
        if layer_3(old) != layer_3(new.unwrap_or(&bare)) {
            lines.push(flush(name));
        }
        if old.mtu.is_some() && new.is_none_or(|new| new.mtu.is_none()) {
            lines.push(format!("ip link set dev {name} mtu 1500"));
        }
        // Filtering stays on for the VLANs of VMs, unless it would block the host's own.
        let is_unaware = new.is_some_and(|new| new.kind == Kind::Bridge && new.vlans.is_empty());
        if !old.vlans.is_empty() && is_unaware && !to.vlans_on(name).is_empty() {
            lines.push(format!("ip link set dev {name} type bridge vlan_filtering 0"));
        }
    }
    for (name, old) in &from.interfaces {
        let stays = to.interfaces.get(name).is_some_and(|new| old.is_same_device(new));
        if stays || kept.contains(&name) {
            continue;
        }
        let delete = format!("ip link delete dev {name}");
        match old.kind {
            Kind::Ethernet => {}
            // A VM may have started on it meanwhile.
            Kind::Bridge => {
                lines.push(format!("ip link show master {name} | grep -q . || {delete}"))
            }
            Kind::Bond | Kind::Vlan => lines.push(delete),
        }
    }
    lines
}

/// IPv4 routes go with the last address.
pub(crate) fn flush(name: &str) -> String {
    format!("ip address flush dev {name} scope global; ip -6 route flush exact ::/0 dev {name}")
}

/// Gives an interface back to its previous manager, as it is now.
pub(crate) fn give_back(host: &Host, link: &Link, previous: &Previous) -> Vec<String> {
    let name = &link.ifname;
    let mut lines = vec![format!("ip link set dev {name} mtu {}", link.mtu)];
    lines
        .extend(link.master.iter().map(|master| format!("ip link set dev {name} master {master}")));
    let state = if link.flags.iter().any(|flag| flag == "UP") { "up" } else { "down" };
    let mut by_hand = vec![format!("ip link set dev {name} {state}")];
    let addresses = link.global().filter(|it| it.is_ipv4() || !it.dynamic).map(Address::text);
    by_hand.extend(addresses.map(|address| format!("ip address replace {address} dev {name}")));
    for route in host.routes_of(name).into_iter().filter(|route| route.is_default()) {
        let metric = route.metric.map(|metric| format!(" metric {metric}")).unwrap_or_default();
        let via = |gateway| format!("ip route replace default via {gateway} dev {name}{metric}");
        by_hand.extend(route.gateway.map(via));
    }
    match &previous.restore {
        // Even a leased address is better than none.
        Some(restore) => lines.push(format!("{restore} || {{ {}; }}", by_hand.join("; "))),
        // networkd gets a new lease.
        None if link.has_lease() => {}
        None => lines.extend(by_hand),
    }
    lines
}
