//! Other files of systemd-networkd, including netplan's. They stay: Holdfast's files come first.

use super::{Previous, is_among, settings, unsupported, value};
use crate::render::PERMANENT;
use crate::{Host, Link, Refusal, refuse};

pub(super) fn find(host: &Host, link: &Link) -> Result<Option<Previous>, Refusal> {
    let state = host.file(&format!("/run/systemd/netif/links/{}", link.ifindex));
    let Some(path) = value(state, "NETWORK_FILE") else { return Ok(None) };
    let (name, file) = (&link.ifname, path.rsplit('/').next().unwrap_or(path));
    // Left from a change that was rolled back.
    if file.contains("-holdfast-") {
        return Ok(None);
    }
    if file < PERMANENT {
        let cause = format!("{path} would take precedence over Holdfast's file for `{name}`");
        return refuse(
            cause,
            "give it a name that starts with `10-`, and restart systemd-networkd",
        );
    }
    let drop_ins = value(state, "NETWORK_FILE_DROP_INS").unwrap_or_default().trim_matches('"');
    if !drop_ins.is_empty() {
        return unsupported(name, drop_ins, "a drop-in");
    }
    let text = host.file(path);
    for (section, key, _) in settings(text) {
        let is_known = match section {
            "Match" => true,
            "Link" => is_among(key, "MTUBytes RequiredForOnline"),
            "Network" => is_among(
                key,
                "Description Address Gateway DNS Domains DHCP IPv6AcceptRA LinkLocalAddressing \
                 ConfigureWithoutCarrier",
            ),
            "Address" => key == "Address",
            "Route" => is_among(key, "Destination Gateway GatewayOnLink Metric"),
            "DHCP" | "DHCPv4" => is_among(key, "RouteMetric UseMTU UseDomains ClientIdentifier"),
            _ => false,
        };
        if !is_known {
            return unsupported(name, path, &format!("`{key}` of `[{section}]`"));
        }
    }
    let lease = host.file(&format!("/run/systemd/netif/leases/{}", link.ifindex));
    let with_colons = |id: &str| {
        let pairs: Vec<_> = id.as_bytes().chunks(2).map(String::from_utf8_lossy).collect();
        pairs.join(":")
    };
    Ok(Some(Previous {
        manager: if file.starts_with("10-netplan-") { "netplan" } else { "systemd-networkd" },
        dhcp: value(text, "DHCP").is_some_and(|it| is_among(it, "yes true ipv4")),
        client_id: value(lease, "CLIENTID").filter(|id| !id.starts_with("01")).map(with_colons),
        sources: vec![path.to_owned()],
        ..Previous::default()
    }))
}
