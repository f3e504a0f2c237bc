//! The rules of a document. Every text that passes is safe in a shell command and in a unit file.

use std::collections::BTreeSet;
use std::net::IpAddr;

use crate::document::{octets, prefixed, vlan_range};
use crate::render::client_id_lines;
use crate::{Document, Interface, Kind, Refusal, refuse};

const INTERFACES_MAX: usize = 256;
const BOND_MODES: [&str; 5] =
    ["active-backup", "802.3ad", "balance-xor", "balance-tlb", "balance-alb"];

fn require(holds: bool, mistake: impl Into<String>) -> Result<(), String> {
    if holds { Ok(()) } else { Err(mistake.into()) }
}

fn is_word(text: &str) -> bool {
    text.starts_with(|first: char| first.is_ascii_alphanumeric())
        && text.chars().all(|letter| letter.is_ascii_alphanumeric() || "._-".contains(letter))
}

pub(crate) fn document(document: &Document) -> Result<(), Refusal> {
    let all = document.expanded();
    if all.interfaces.len() > INTERFACES_MAX {
        let cause = format!("the document names more than {INTERFACES_MAX} interfaces");
        return refuse(cause, "put the VLANs of guests on one VLAN-aware bridge");
    }
    let mut ips = BTreeSet::new();
    for (name, it) in &all.interfaces {
        let checked = keys(name, it)
            .and_then(|()| addresses(it, &mut ips))
            .and_then(|()| stacking(&all, name, it));
        if let Err(mistake) = checked {
            let cause = format!("interface `{}`: {mistake}", name.escape_debug());
            return refuse(cause, "correct the document");
        }
    }
    Ok(())
}

fn keys(name: &str, it: &Interface) -> Result<(), String> {
    require(
        is_word(name) && name.len() <= 15 && !["lo", "all", "default"].contains(&name),
        "a name has 1 to 15 letters, digits, `.`, `_` or `-`, and is not `lo`, `all` or `default`",
    )?;
    let (is_bond, is_vlan) = (it.kind == Kind::Bond, it.kind == Kind::Vlan);
    let has_ports = is_bond || it.kind == Kind::Bridge;
    require(has_ports || it.ports.is_empty(), "only a bridge or a bond has `ports`")?;
    require(has_ports || it.mac.is_none(), "only a bridge or a bond has `mac`")?;
    require(it.kind == Kind::Bridge || it.vlans.is_empty(), "only a bridge has `vlans`")?;
    require(is_bond || it.mode.is_none(), "only a bond has `mode`")?;
    if let Some(mode) = it.mode.as_deref().filter(|mode| !BOND_MODES.contains(mode)) {
        let modes = if mode.eq_ignore_ascii_case("lacp") {
            "LACP is `802.3ad`".to_owned()
        } else {
            format!("the modes are {}", BOND_MODES.join(", "))
        };
        return Err(format!("`{}` is not a bond mode; {modes}", mode.escape_debug()));
    }
    require(
        !is_bond || (!it.ports.is_empty() && it.mode.is_some()),
        format!("a bond needs `ports` and a `mode`: {}", BOND_MODES.join(", ")),
    )?;
    require(
        it.parent.is_some() == is_vlan && it.id.is_some() == is_vlan,
        "a VLAN needs `parent` and `id`, and no other kind has them",
    )?;
    require(it.id.is_none_or(|id| (1..=4094).contains(&id)), "`id` must be 1 to 4094")?;
    require(
        it.vlans.iter().all(|range| vlan_range(range).is_some()),
        "`vlans` takes IDs and ranges from 2 to 4094, such as \"20-29\"",
    )?;
    let is_unicast = |mac: &str| {
        octets(mac).is_some_and(|mac| mac.len() == 6 && mac[0] & 1 == 0 && mac != [0; 6])
    };
    require(it.mac.as_deref().is_none_or(is_unicast), "`mac` must be a unicast MAC address")?;
    require(it.mtu.is_none_or(|mtu| (1280..=65535).contains(&mtu)), "`mtu` must be 1280 to 65535")?;
    require(it.domains.iter().all(|domain| is_word(domain)), "`domains` takes DNS names")?;
    require(
        it.dhcp_client_id.as_deref().is_none_or(|id| it.dhcp && client_id_lines(id).is_some()),
        "`dhcp_client_id` needs `dhcp`, and is `ff`, an IAID and a DUID of type 1 to 4, as octets \
         with colons",
    )
}

fn addresses(it: &Interface, seen: &mut BTreeSet<IpAddr>) -> Result<(), String> {
    for text in &it.addresses {
        let usable = |ip: &IpAddr| !ip.is_unspecified() && !ip.is_multicast() && !ip.is_loopback();
        let Some(ip) = prefixed(text).map(|(ip, _)| ip).filter(usable) else {
            return Err(format!("{text:?} is not an address with a prefix, such as 192.0.2.1/24"));
        };
        require(seen.insert(ip), format!("the address {ip} is used twice"))?;
    }
    for gateway in it.gateways() {
        let is_link_local = matches!(gateway, IpAddr::V6(ip) if ip.is_unicast_link_local());
        let mut subnets = it.addresses.iter().filter_map(|text| prefixed(text));
        require(
            (is_link_local && it.has_ip()) || subnets.any(|subnet| contains(subnet, gateway)),
            format!("the gateway {gateway} is not in the subnet of any of its `addresses`"),
        )?;
        require(it.ips().all(|ip| ip != gateway), "the gateway is its own address")?;
    }
    Ok(())
}

fn contains((subnet, length): (IpAddr, u32), ip: IpAddr) -> bool {
    match (subnet, ip) {
        (IpAddr::V4(a), IpAddr::V4(b)) => (a.to_bits() ^ b.to_bits()).leading_zeros() >= length,
        (IpAddr::V6(a), IpAddr::V6(b)) => (a.to_bits() ^ b.to_bits()).leading_zeros() >= length,
        _ => false,
    }
}

/// `all` is expanded, so it has every name.
fn stacking(all: &Document, name: &str, it: &Interface) -> Result<(), String> {
    let uses = all.interfaces.values().flat_map(|other| &other.ports).filter(|port| *port == name);
    let uses = uses.count();
    require(uses <= 1, "it is listed as a port twice")?;
    require(uses == 0 || !it.has_ip(), "a port has no addresses; move them to its bridge or bond")?;
    for lower_name in it.lower() {
        let lower = &all.interfaces[lower_name];
        let is_on_bridge =
            lower.parent.as_ref().is_some_and(|parent| all.interfaces[parent].kind == Kind::Bridge);
        // These rules also exclude cycles.
        let fits = match it.kind {
            Kind::Ethernet | Kind::Bond => lower.kind == Kind::Ethernet,
            Kind::Bridge => lower.kind != Kind::Bridge && !is_on_bridge,
            Kind::Vlan => {
                lower.kind != Kind::Vlan
                    && all.master_of(lower_name).is_none_or(|(_, master)| master.kind != Kind::Bond)
            }
        };
        require(fits, format!("a {} cannot be on top of `{lower_name}`", it.kind.word()))?;
        require(
            it.mtu.is_none_or(|mtu| mtu <= lower.mtu.unwrap_or(1500)),
            format!("its MTU is larger than that of `{lower_name}`"),
        )?;
        if let Some(id) = it.id {
            let mut ranges = lower.vlans.iter().filter_map(|range| vlan_range(range));
            require(
                lower.vlans.is_empty() || ranges.any(|range| range.contains(&id)),
                format!("VLAN {id} is not among the `vlans` of `{lower_name}`"),
            )?;
            let same = all.vlans_on(lower_name).iter().filter(|(_, vlan)| vlan.id == it.id).count();
            require(same == 1, format!("`{lower_name}` has VLAN {id} twice"))?;
        }
    }
    Ok(())
}
