//! netplan(5). It configures through networkd or NetworkManager, whose modules take the interface
//! over. Its files stay, because cloud-init may write them again and they may name the NIC.

use serde_yaml_ng::Value;

use super::{is_among, unsupported};
use crate::{Host, Link, Refusal, refuse};

const KEYS: &str = "match set-name renderer optional dhcp4 dhcp6 dhcp-identifier accept-ra \
                    addresses gateway4 gateway6 routes nameservers mtu";

/// Returns the files that define the interface.
pub(super) fn check(host: &Host, link: &Link) -> Result<Vec<String>, Refusal> {
    let (name, mut sources) = (link.ifname.as_str(), Vec::new());
    let is_netplan = |path: &str| path.contains("/netplan/") && path.ends_with(".yaml");
    for (path, text) in host.files.iter().filter(|(path, _)| is_netplan(path)) {
        let Ok(file) = serde_yaml_ng::from_str::<Value>(text) else {
            return refuse(format!("{path} is not valid YAML"), "see `netplan get`");
        };
        let entries = |kind: &str| {
            let entries = file["network"][kind].as_mapping().into_iter().flatten();
            entries.map(|(id, entry)| (id.clone(), entry.clone())).collect::<Vec<_>>()
        };
        let mut ids = vec![name.to_owned()];
        for (id, entry) in entries("ethernets") {
            let names = [&id, &entry["set-name"], &entry["match"]["name"]];
            let mac = entry["match"]["macaddress"].as_str();
            if !names.iter().any(|it| it.as_str().is_some_and(|it| matches(it, name)))
                && !mac.is_some_and(|mac| mac.eq_ignore_ascii_case(&link.address))
            {
                continue;
            }
            let mut keys = entry.as_mapping().into_iter().flatten().filter_map(|it| it.0.as_str());
            if let Some(key) = keys.find(|key| !is_among(key, KEYS)) {
                return unsupported(name, path, &format!("`{key}`"));
            }
            ids.extend(id.as_str().map(str::to_owned));
            sources.push(path.clone());
        }
        let is_it = |id: &Value| id.as_str().is_some_and(|id| ids.iter().any(|it| it == id));
        for kind in ["bridges", "bonds", "vlans"] {
            for (id, entry) in entries(kind) {
                let mut ports = entry["interfaces"].as_sequence().into_iter().flatten();
                if is_it(&id) || is_it(&entry["link"]) || ports.any(is_it) {
                    return unsupported(name, path, &format!("an entry of `{kind}`"));
                }
            }
        }
    }
    Ok(sources)
}

fn matches(pattern: &str, name: &str) -> bool {
    match pattern.split_once('*') {
        Some((start, end)) => name.starts_with(start) && name.ends_with(end),
        None => pattern == name,
    }
}
