//! Plans a change of a host's network.
//!
//! Invariant: until it is confirmed, a change has files only under /run, so a reboot undoes it.

use std::collections::BTreeMap;
use std::net::IpAddr;

use crate::commands::{flush, give_back, transition};
use crate::previous::{self, Previous};
use crate::render::{PERMANENT, TRIAL, networkd_files};
use crate::{Document, Host, Interface, Kind, Link, Refusal, Resolver, permanent_files, refuse};

/// A drop-in with a condition that never holds. A file in /run cannot mask one in /etc.
const DISABLED: &str = "[Match]\nKernelCommandLine=holdfast.replaced-by-trial\n";

/// A change that the host can take.
#[derive(Debug)]
pub struct Change {
    /// The new document, with the MAC addresses that were left out.
    pub document: Document,
    /// What the change takes over, for the operator.
    pub notes: Vec<String>,
    /// `trial.sh` and its input, by relative path. That script describes them.
    pub files: BTreeMap<String, String>,
}

impl Change {
    /// `own` is the address at which the cluster reaches the node.
    ///
    /// # Errors
    /// The document is invalid, does not fit the host, or would disconnect a VM or the node.
    pub fn plan(host: &Host, mut document: Document, own: Option<IpAddr>) -> Result<Self, Refusal> {
        document.validate()?;
        let confirmed = host.document()?;
        fill_macs(host, &mut document);
        let (old, new) = (confirmed.expanded(), document.expanded());
        check_removals(host, &old, &new)?;
        check_own_address(host, &old, &new, own)?;

        let mut trial = networkd_files(&document, "/run", TRIAL);
        let mut permanent = permanent_files(&document);
        let replaced = networkd_files(&confirmed, "/etc", PERMANENT);
        for path in replaced.keys().filter_map(|path| path.strip_prefix("/etc/systemd/network/")) {
            trial.insert(format!("/run/systemd/network/{path}.d/trial.conf"), DISABLED.to_owned());
        }
        let obsolete: Vec<String> =
            replaced.into_keys().filter(|path| !permanent.contains_key(path)).collect();

        let (mut apply, mut undo, mut notes) = (Vec::new(), Vec::new(), Vec::new());
        let (mut adopted, mut backup) = (Vec::new(), obsolete.clone());
        // Two interfaces can be in one file, so each is removed from what the last one has left.
        let mut edited = host.clone();
        for (name, it) in new.interfaces.iter().filter(|it| !old.interfaces.contains_key(it.0)) {
            let Some(link) = existing(host, name, it)? else { continue };
            let previous = previous::of(&edited, link)?;
            check_adoption(host, &new, link, &previous)?;
            if !previous.manager.is_empty() {
                notes.push(format!("{name} is taken over from {}", previous.manager));
            } else if link.global().next().is_some() {
                notes.push(format!(
                    "{name} was configured by hand: remove any script that does so at boot"
                ));
            }
            apply.extend(previous.release.iter().map(|command| format!("{command} || exit 1")));
            apply.push(flush(name));
            undo.extend(give_back(host, link, &previous));
            adopted.push(name);
            edited.files.extend(previous.permanent.clone());
            trial.extend(previous.trial);
            permanent.extend(previous.permanent);
            backup.extend(previous.sources);
        }
        apply.extend(transition(&old, &new, &[]));
        for (name, it) in &new.interfaces {
            if !it.vlans.is_empty() && host.link(name).is_some_and(|link| link.kind() == "bridge") {
                apply
                    .push(format!("ip link set dev {name} type bridge vlan_filtering 1 || exit 1"));
            }
        }
        apply.push("exit 0".to_owned());
        let undo = [transition(&new, &old, &adopted), undo].concat();
        backup.extend(permanent.keys().cloned());
        if host.resolver == Resolver::File && document.interfaces.values().any(|it| it.dhcp) {
            notes
                .push("without systemd-resolved, DHCP does not update /etc/resolv.conf".to_owned());
        }
        if has_dns(host, &old) && !has_dns(host, &new) {
            notes.push(
                "this removes the document's last DNS server: add `dns` to an interface, or the \
                 node may stop resolving names"
                    .to_owned(),
            );
        }

        let adopted: Vec<String> = adopted.into_iter().cloned().collect();
        let lists = [
            ("apply.sh", apply),
            ("undo.sh", undo),
            ("adopted", adopted),
            ("obsolete", obsolete),
            ("backup", backup),
        ];
        let mut files =
            BTreeMap::from([("trial.sh".to_owned(), include_str!("trial.sh").to_owned())]);
        for (name, lines) in lists {
            files.insert(name.to_owned(), lines.into_iter().map(|line| line + "\n").collect());
        }
        files.extend(trial.into_iter().map(|(path, text)| (format!("trial{path}"), text)));
        files.extend(permanent.into_iter().map(|(path, text)| (format!("permanent{path}"), text)));
        Ok(Self { document, notes, files })
    }
}

/// Whether the document gives the host a DNS server. One from DHCP needs systemd-resolved.
fn has_dns(host: &Host, document: &Document) -> bool {
    let uses_leases = host.resolver == Resolver::Resolved;
    document.interfaces.values().any(|it| !it.dns.is_empty() || (it.dhcp && uses_leases))
}

/// A bridge or bond keeps its MAC address, or gets that of its first NIC. networkd would invent one.
fn fill_macs(host: &Host, document: &mut Document) {
    let before = document.clone();
    for (name, it) in &mut document.interfaces {
        if it.mac.is_some() || it.ports.is_empty() {
            continue;
        }
        let mut lowest = name;
        while let Some(lower) = before.interfaces.get(lowest).and_then(|it| it.lower().next()) {
            lowest = lower;
        }
        let addressed = host.link(name).filter(|link| link.global().next().is_some());
        it.mac = addressed.or_else(|| host.link(lowest)).map(|link| link.address.clone());
    }
}

/// The link of an interface that is new to the document. `None`: networkd creates it.
fn existing<'a>(host: &'a Host, name: &str, it: &Interface) -> Result<Option<&'a Link>, Refusal> {
    match (host.link(name), it.kind) {
        (None, Kind::Ethernet) => {
            refuse(format!("there is no NIC `{name}`"), "see `clusterctl node network show`")
        }
        (None, _) => Ok(None),
        (Some(link), Kind::Ethernet | Kind::Bridge) if link.kind() == it.kind.word() => {
            Ok(Some(link))
        }
        (Some(link), _) => refuse(
            format!("`{name}` is a device of kind {} that Holdfast has not created", link.kind()),
            "name Ethernet NICs, and give new devices unused names",
        ),
    }
}

fn check_adoption(
    host: &Host,
    new: &Document,
    link: &Link,
    previous: &Previous,
) -> Result<(), Refusal> {
    let name = &link.ifname;
    // A bridge of the agent has no manager and no address. It is kept, with its taps.
    if link.kind() == "bridge" && (!previous.manager.is_empty() || link.global().next().is_some()) {
        let cause = format!("the host's own network configuration has the bridge `{name}`");
        let remedy = format!(
            "use it with `clusterctl network create NAME --bridge {name}`, or choose another name"
        );
        return refuse(cause, remedy);
    }
    if let Some(master) = &link.master
        && new.master_of(name).is_none_or(|(wanted, _)| wanted != master)
    {
        let remedy = format!("name that bridge, or run `ip link set {name} nomaster` first");
        return refuse(format!("`{name}` is a port of `{master}`"), remedy);
    }
    let is_above = |other: &&Link| other.link.as_ref() == Some(name) && other.kind() != "ethernet";
    if let Some(upper) = host.links.iter().find(is_above) {
        let cause = format!("the {} device `{}` is on top of `{name}`", upper.kind(), upper.ifname);
        return refuse(cause, "remove it from the host's own network configuration first");
    }
    // Two NICs of one bridge can make a loop, and STP is off.
    let is_unlisted = |port: &&Link| {
        port.master.as_ref() == Some(name)
            && port.kind() != "tun"
            && !new.interfaces[name].ports.contains(&port.ifname)
    };
    match host.links.iter().find(is_unlisted) {
        Some(port) => refuse(
            format!("the bridge `{name}` already has the port `{}`", port.ifname),
            "list that port, or choose another name for the bridge",
        ),
        None => Ok(()),
    }
}

/// Refuses to take away what VMs use.
fn check_removals(host: &Host, old: &Document, new: &Document) -> Result<(), Refusal> {
    for (name, it) in &old.interfaces {
        let after = new.interfaces.get(name);
        if after.is_some_and(|after| after.kind != it.kind) {
            return refuse(format!("`{name}` cannot change its kind"), "use another name");
        }
        let is_recreated = after.is_none_or(|after| !it.is_same_device(after));
        let loses_vlans = !it.vlans.is_empty() && after.is_some_and(|after| after.vlans.is_empty());
        let is_guest =
            |port: &&Link| port.master.as_ref() == Some(name) && !it.ports.contains(&port.ifname);
        if (is_recreated || loses_vlans)
            && let Some(port) = host.links.iter().find(is_guest)
        {
            let cause =
                format!("`{name}` is in use by `{}`, which would be disconnected", port.ifname);
            return refuse(cause, "stop or migrate the VMs on that bridge first");
        }
        let master = host.link(name).and_then(|link| link.master.as_ref());
        if let Some(master) = master.filter(|_| old.master_of(name).is_none())
            && (is_recreated || new.master_of(name).is_some_and(|(wanted, _)| wanted != master))
        {
            let cause = format!("`{name}` is the uplink of the bridge `{master}`");
            return refuse(cause, format!("run `ip link set {name} nomaster` first"));
        }
    }
    Ok(())
}

fn check_own_address(
    host: &Host,
    old: &Document,
    new: &Document,
    own: Option<IpAddr>,
) -> Result<(), Refusal> {
    let Some(own) = own else { return Ok(()) };
    let is_affected = |link: &Link| {
        link.has(own) && [old, new].iter().any(|it| it.interfaces.contains_key(&link.ifname))
    };
    let may_have = |it: &Interface| {
        it.ips().any(|ip| ip == own) || if own.is_ipv4() { it.dhcp } else { it.accept_ra }
    };
    if host.links.iter().any(is_affected) && !new.interfaces.values().any(may_have) {
        let cause = format!("the document lacks {own}, at which the cluster reaches this node");
        let remedy = "keep it beside the new address, set `advertise` in \
                      /etc/holdfast/node-agent.toml to the new one, restart the agent, and then \
                      remove it";
        return refuse(cause, remedy);
    }
    Ok(())
}

/// Whether the host has what the document describes, and still has its `own` address.
///
/// # Errors
/// The first thing that is missing.
pub fn check_applied(host: &Host, document: &Document, own: Option<IpAddr>) -> Result<(), String> {
    let all = document.expanded();
    for (name, it) in &all.interfaces {
        let link = host.link(name).ok_or_else(|| format!("`{name}` does not exist"))?;
        if let Some((master, _)) = all.master_of(name)
            && link.master.as_ref() != Some(master)
        {
            return Err(format!("`{name}` is not a port of `{master}`"));
        }
        if let Some(mtu) = it.mtu.filter(|mtu| link.mtu < *mtu) {
            return Err(format!("`{name}` does not have the MTU {mtu}"));
        }
        if let Some(ip) = it.ips().find(|ip| !link.has(*ip)) {
            return Err(format!("`{name}` does not have the address {ip}"));
        }
        if it.dhcp && !link.has_lease() {
            return Err(format!("`{name}` has no DHCP lease"));
        }
        let routes = host.routes_of(name);
        let is_routed =
            |gateway: &IpAddr| routes.iter().any(|route| route.gateway == Some(*gateway));
        if let Some(gateway) = it.gateways().find(|gateway| !is_routed(gateway)) {
            return Err(format!("`{name}` has no route through {gateway}"));
        }
    }
    match own.filter(|own| !host.has_address(*own)) {
        Some(own) => Err(format!("the node has lost its address {own}")),
        None => Ok(()),
    }
}
