//! Takes an interface over from the program that has configured it so far.
//!
//! The addresses come from the live state. Each parser only finds the interface, and refuses the
//! settings that would be lost.

mod ifupdown;
mod netplan;
mod network_manager;
mod networkd;

use std::collections::BTreeMap;

use crate::{Host, Link, Refusal, Resolver, refuse};

/// How another program gives an interface up, and gets it back.
#[derive(Debug, Default)]
pub(crate) struct Previous {
    /// Its name. Empty: no known program configures the interface.
    pub(crate) manager: &'static str,
    pub(crate) dhcp: bool,
    /// `None`: the MAC address.
    pub(crate) client_id: Option<String>,
    /// Shell commands.
    pub(crate) release: Option<String>,
    pub(crate) restore: Option<String>,
    /// Files for the trial, and for good, by path.
    pub(crate) trial: BTreeMap<String, String>,
    pub(crate) permanent: BTreeMap<String, String>,
    /// The files that configure it.
    pub(crate) sources: Vec<String>,
}

pub(crate) fn of(host: &Host, link: &Link) -> Result<Previous, Refusal> {
    let name = &link.ifname;
    if host.wireless.contains(name) {
        let cause = format!("`{name}` is a Wi-Fi interface, which cannot carry the frames of VMs");
        return refuse(cause, "use an Ethernet NIC, or an overlay network");
    }
    let mut found = ifupdown::find(host, link)?;
    if found.is_none() {
        found = network_manager::find(host, link)?;
    }
    if found.is_none() {
        found = networkd::find(host, link)?;
    }
    let mut previous = found.unwrap_or_default();
    previous.sources.extend(netplan::check(host, link)?);
    check_live(host, link, &previous)?;
    Ok(previous)
}

fn check_live(host: &Host, link: &Link, previous: &Previous) -> Result<(), Refusal> {
    let name = &link.ifname;
    if previous.manager.is_empty() && link.has_lease() {
        let cause = format!("`{name}` has its address from an unknown DHCP client");
        return refuse(
            cause,
            "stop and disable that client, and set the address with `ip address`",
        );
    }
    if !previous.manager.is_empty() && host.resolver == Resolver::Other {
        return refuse(
            "/etc/resolv.conf is a link to a file that systemd-networkd does not update",
            "replace it with a regular file, or install systemd-resolved",
        );
    }
    let is_leased = |route: &crate::host::Route| {
        link.has_lease() && route.table.is_none() && ["", "dhcp"].contains(&route.protocol.as_str())
    };
    let routes = host.routes_of(name);
    if let Some(route) = routes.into_iter().find(|route| !route.is_default() && !is_leased(route)) {
        return unsupported(name, "its routes", &format!("a static route to {}", route.dst));
    }
    Ok(())
}

fn unsupported<T>(name: &str, source: &str, setting: &str) -> Result<T, Refusal> {
    refuse(
        format!("a network document cannot express {setting}, which `{name}` has in {source}"),
        "remove that setting, or configure the interface in the host's own network configuration",
    )
}

/// The section, key and value of each setting in an INI file.
fn settings(text: &str) -> Vec<(&str, &str, &str)> {
    let (mut section, mut found) = ("", Vec::new());
    for line in text.lines().map(str::trim).filter(|line| !line.starts_with(['#', ';'])) {
        if let Some(name) = line.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')) {
            section = name;
        } else if let Some((key, value)) = line.split_once('=') {
            found.push((section, key.trim(), value.trim()));
        }
    }
    found
}

/// The first value of a key, in any section.
fn value<'a>(text: &'a str, key: &str) -> Option<&'a str> {
    settings(text).into_iter().find(|setting| setting.1 == key).map(|setting| setting.2)
}

fn is_among(word: &str, words: &str) -> bool {
    words.split_whitespace().any(|known| known == word)
}
