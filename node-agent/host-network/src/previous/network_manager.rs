//! NetworkManager: nm-settings-keyfile(5). The profile stays, and the device becomes unmanaged.

use std::collections::BTreeMap;

use super::{Previous, is_among, settings, unsupported, value};
use crate::{Host, Link, Refusal, Resolver, refuse};

pub(super) fn find(host: &Host, link: &Link) -> Result<Option<Previous>, Refusal> {
    let name = &link.ifname;
    let state = host.file(&format!("/run/NetworkManager/devices/{}", link.ifindex));
    if value(state, "managed") != Some("true") {
        return Ok(None);
    }
    let mut previous = Previous {
        manager: "NetworkManager",
        // The command returns before the device is released.
        release: Some(format!(
            "nmcli general reload conf && nmcli device set {name} managed no && sleep 1"
        )),
        ..Previous::default()
    };
    let mut restore = format!("nmcli general reload conf; nmcli device set {name} managed yes");
    let is_uuid = |text: &&str| text.chars().all(|it| it.is_ascii_hexdigit() || it == '-');
    if let Some(uuid) = value(state, "connection-uuid").filter(is_uuid) {
        let is_profile = |(path, text): &(&String, &String)| {
            path.contains("/system-connections/") && value(text, "uuid") == Some(uuid)
        };
        let Some((path, text)) = host.files.iter().find(is_profile) else {
            let cause = format!("the NetworkManager profile of `{name}` is not in a key file");
            return refuse(cause, "convert it with `nmcli connection migrate`");
        };
        // NetworkManager only observes a device that something else has configured.
        if value(text, "external") == Some("true") {
            return Ok(None);
        }
        check(name, path, text)?;
        previous.dhcp = settings(text).contains(&("ipv4", "method", "auto"));
        previous.sources.push(path.clone());
        restore += &format!("; sleep 1; nmcli --wait 60 connection up uuid {uuid}");
    }
    previous.restore = Some(restore);
    let id = value(state, "dhcp4.dhcp_client_identifier");
    previous.client_id = id.filter(|id| !id.starts_with("01:")).map(str::to_owned);

    // Otherwise it would remove the name servers from /etc/resolv.conf.
    let dns = if host.resolver == Resolver::File { "[main]\nrc-manager=unmanaged\n" } else { "" };
    let file = format!("NetworkManager/conf.d/90-holdfast-{name}.conf");
    let unmanaged = format!("{dns}[keyfile]\nunmanaged-devices+=interface-name:{name}\n");
    previous.trial = BTreeMap::from([(format!("/run/{file}"), dns.to_owned())]);
    previous.permanent = BTreeMap::from([(format!("/etc/{file}"), unmanaged)]);
    Ok(Some(previous))
}

fn check(name: &str, path: &str, text: &str) -> Result<(), Refusal> {
    for (section, key, value) in settings(text) {
        let is_known = match (section, key.trim_end_matches(|it: char| it.is_ascii_digit())) {
            (".nmmeta", _) => true,
            ("connection", "type") => is_among(value, "ethernet 802-3-ethernet"),
            ("connection", key) => is_among(
                key,
                "id uuid interface-name autoconnect autoconnect-priority timestamp permissions",
            ),
            ("ethernet" | "802-3-ethernet", "wake-on-lan") => value == "0",
            ("ethernet" | "802-3-ethernet", key) => {
                is_among(key, "mtu mac-address mac-address-blacklist")
            }
            ("ipv4" | "ipv6", "method") => {
                is_among(value, "auto manual disabled ignore link-local")
            }
            ("ipv4" | "ipv6", key) => is_among(
                key,
                "address addresses gateway dns dns-search route-metric may-fail addr-gen-mode \
                 ip6-privacy dhcp-client-id",
            ),
            _ => false,
        };
        if !is_known {
            return unsupported(name, path, &format!("`{section}.{key}`"));
        }
    }
    Ok(())
}
