//! Renders a document for systemd-networkd 252 and later: systemd.netdev(5), systemd.network(5).

use std::collections::BTreeMap;

use crate::document::{hex, octets};
use crate::{DOCUMENT, Document, Interface, Kind};

/// networkd uses the first file that matches. Netplan's start with `10-`.
pub(crate) const PERMANENT: &str = "05-holdfast-";
pub(crate) const TRIAL: &str = "04-holdfast-";

const HEADER: &str = "# Written by Holdfast. Change it with `clusterctl node network apply`.\n";
/// Keeps the agent's routes, such as those over a redundant link.
const SETTINGS: &str = "[Network]\nManageForeignRoutes=no\nManageForeignRoutingPolicyRules=no\n";

/// The files that a host boots with, by absolute path. systemd-networkd must also be enabled.
#[must_use]
pub fn permanent_files(document: &Document) -> BTreeMap<String, String> {
    let mut files = networkd_files(document, "/etc", PERMANENT);
    files.insert(DOCUMENT.to_owned(), document.to_toml());
    files
}

/// `root` is `/etc` or `/run`.
pub(crate) fn networkd_files(
    document: &Document,
    root: &str,
    prefix: &str,
) -> BTreeMap<String, String> {
    let all = document.expanded();
    let settings = format!("{root}/systemd/networkd.conf.d/holdfast.conf");
    let mut files = BTreeMap::from([(settings, format!("{HEADER}{SETTINGS}"))]);
    for (name, it) in &all.interfaces {
        let path = format!("{root}/systemd/network/{prefix}{name}");
        if it.kind != Kind::Ethernet {
            files.insert(format!("{path}.netdev"), text(&netdev(name, it)));
        }
        files.insert(format!("{path}.network"), text(&network(&all, name, it)));
    }
    files
}

fn text(lines: &[String]) -> String {
    format!("{HEADER}{}\n", lines.join("\n"))
}

fn netdev(name: &str, it: &Interface) -> Vec<String> {
    let mut lines = vec![format!("[NetDev]\nName={name}\nKind={}", it.kind.word())];
    lines.extend(it.mac.iter().map(|mac| format!("MACAddress={mac}")));
    if it.kind == Kind::Bridge {
        lines.push("\n[Bridge]\nSTP=no".to_owned());
    }
    // Never `no`: the agent turns filtering on for VMs with VLANs.
    if !it.vlans.is_empty() {
        lines.push("VLANFiltering=yes".to_owned());
    }
    if let Some(mode) = &it.mode {
        lines.push(format!("\n[Bond]\nMode={mode}\nMIIMonitorSec=100ms"));
        if mode == "802.3ad" {
            lines.push("LACPTransmitRate=fast\nTransmitHashPolicy=layer3+4".to_owned());
        }
    }
    lines.extend(it.id.map(|id| format!("\n[VLAN]\nId={id}")));
    lines
}

fn network(all: &Document, name: &str, it: &Interface) -> Vec<String> {
    let word = |value: bool| if value { "yes" } else { "no" };
    let (master, vlans) = (all.master_of(name), all.vlans_on(name));
    let mut lines = vec![format!("[Match]\nName={name}\n\n[Link]")];
    lines.push(format!("RequiredForOnline={}", word(it.has_ip())));
    lines.extend(it.mac.iter().map(|mac| format!("MACAddress={mac}")));
    lines.extend(it.mtu.map(|mtu| format!("MTUBytes={mtu}")));

    lines.push("\n[Network]\nConfigureWithoutCarrier=yes".to_owned());
    lines.push(match master {
        Some((master, it)) if it.kind == Kind::Bond => format!("Bond={master}"),
        Some((master, _)) => format!("Bridge={master}"),
        // The agent may have made it the uplink of a network.
        None => "KeepMaster=yes".to_owned(),
    });
    lines.extend(vlans.iter().map(|(vlan, _)| format!("VLAN={vlan}")));
    // Otherwise guests could reach the host at a link-local address.
    let has_ipv6 = it.accept_ra || it.gateway6.is_some() || it.ips().any(|ip| ip.is_ipv6());
    lines.push(format!("LinkLocalAddressing={}", if has_ipv6 { "ipv6" } else { "no" }));
    lines.push(format!("IPv6AcceptRA={}", word(it.accept_ra)));
    lines.extend(it.addresses.iter().map(|address| format!("Address={address}")));
    lines.extend(it.dns.iter().map(|server| format!("DNS={server}")));
    lines.extend(it.domains.iter().map(|domain| format!("Domains={domain}")));
    if it.dhcp {
        lines.push(
            "DHCP=ipv4\n\n[DHCPv4]\nSendRelease=no\nUseHostname=no\nUseDomains=yes".to_owned(),
        );
        let id = it.dhcp_client_id.as_deref().and_then(client_id_lines);
        lines.push(id.unwrap_or_else(|| "ClientIdentifier=mac".to_owned()));
        lines.extend(it.metric.map(|metric| format!("RouteMetric={metric}")));
    }
    for gateway in it.gateways() {
        lines.push(format!("\n[Route]\nGateway={gateway}"));
        lines.extend(it.metric.map(|metric| format!("Metric={metric}")));
    }

    // Without this section, networkd leaves the VLANs that the agent has added to a port.
    let tagged: Vec<String> = match master {
        Some((_, bridge)) => bridge.vlans.clone(),
        None if it.vlans.is_empty() => Vec::new(),
        None => vlans.iter().filter_map(|(_, vlan)| vlan.id).map(|id| id.to_string()).collect(),
    };
    if !tagged.is_empty() {
        lines.push("\n[BridgeVLAN]\nPVID=1\nEgressUntagged=1".to_owned());
        lines.extend(tagged.iter().map(|range| format!("\n[BridgeVLAN]\nVLAN={range}")));
    }
    lines
}

/// The settings that make networkd send this client identifier (RFC 4361, section 6.1).
pub(crate) fn client_id_lines(id: &str) -> Option<String> {
    let id = octets(id)?;
    let [0xff, a, b, c, d, 0, kind, data @ ..] = id.as_slice() else { return None };
    let kinds = ["link-layer-time", "vendor", "link-layer", "uuid"];
    let kind = kinds.get(usize::from(*kind).checked_sub(1)?)?;
    let iaid = u32::from_be_bytes([*a, *b, *c, *d]);
    (1..=128).contains(&data.len()).then(|| {
        format!("ClientIdentifier=duid\nIAID={iaid}\nDUIDType={kind}\nDUIDRawData={}", hex(data))
    })
}
