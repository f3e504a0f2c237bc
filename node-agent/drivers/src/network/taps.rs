//! Creates the taps of VMs, and finds them again. A tap's alias says which NIC it serves, so the
//! kernel holds the list of local NICs, also across restarts of the agent.
//!
//! Invariant: a tap comes up only after a pass of the loop has seen it and applied its rules.

use std::path::Path;

use proto::{Name, parse_mac};
use vm_process::{Nic, Tap, TapFiles};

use super::bridge::{blocking, entries, interface, number};
use super::handle::{Networks, Part, Status};
use super::view::LocalNic;
use super::{NetworkError, driver_of_nic};

pub(super) const PREFIX: &str = "hftap";
const CONNECTING: &str = "connecting to network";

fn label(vm: &Name, network: &Name, nic: &Nic) -> String {
    let mac = nic.mac.map(|byte| format!("{byte:02x}")).join(":");
    format!("holdfast {vm} {network} {} {mac}", nic.bridge)
}

fn parse_label(tap: &str, label: &str) -> Option<LocalNic> {
    let words: Vec<&str> = label.split_whitespace().collect();
    let &["holdfast", vm, network, bridge, mac] = words.as_slice() else { return None };
    Some(LocalNic {
        tap: tap.to_owned(),
        vm: vm.parse().ok()?,
        network: network.parse().ok()?,
        bridge: bridge.to_owned(),
        mac: parse_mac(mac)?,
        addresses: Vec::new(),
        guarded: true,
    })
}

pub(super) fn alias_of(name: &str) -> String {
    let alias = std::fs::read_to_string(interface(name).join("ifalias")).unwrap_or_default();
    alias.trim_end().to_owned()
}

/// The interfaces whose names start with `prefix`.
pub(super) fn interfaces(prefix: &str) -> Vec<String> {
    entries(Path::new("/sys/class/net")).filter(|name| name.starts_with(prefix)).collect()
}

/// The NICs of the labelled taps in the order of their creation, without what their documents say,
/// and whether a tap has no label.
pub fn find() -> (Vec<LocalNic>, bool) {
    let mut taps = interfaces(PREFIX);
    taps.sort_by_cached_key(|tap| number(tap, "ifindex"));
    let nics: Vec<LocalNic> =
        taps.iter().filter_map(|tap| parse_label(tap, &alias_of(tap))).collect();
    let has_unlabelled = nics.len() < taps.len();
    (nics, has_unlabelled)
}

/// The taps of a process that an agent of release 0.1.0 started, in the order of its NICs. Empty if
/// they all have labels.
pub fn unlabelled_of(pid: u32) -> Vec<String> {
    let directory = format!("/proc/{pid}/fdinfo");
    let directory = Path::new(&directory);
    let tap_of = |descriptor: String| {
        let info = std::fs::read_to_string(directory.join(descriptor)).ok()?;
        let name = info.lines().find_map(|line| line.strip_prefix("iff:"))?.trim().to_owned();
        Some((number(&name, "ifindex")?, name))
    };
    // Interface indexes rise, and a VM's taps are created in the order of its NICs.
    let mut taps: Vec<(u32, String)> = entries(directory).filter_map(tap_of).collect();
    taps.sort();
    taps.dedup();
    if taps.iter().all(|(_, tap)| !alias_of(tap).is_empty()) {
        return Vec::new();
    }
    taps.into_iter().map(|(_, tap)| tap).collect()
}

pub async fn set_label(
    tap: &str,
    vm: &Name,
    network: &Name,
    nic: &Nic,
) -> Result<(), NetworkError> {
    let netlink = super::bridge::Netlink::open(tap)?;
    let message = rtnetlink::LinkUnspec::new_with_name(tap).alias(label(vm, network, nic)).build();
    let set = netlink.handle.link().set(message).execute().await;
    set.map_err(NetworkError::netlink("labelling", tap))
}

impl Networks {
    async fn current(&self, network: &Name) -> Result<std::sync::Arc<Status>, NetworkError> {
        let status = self.pass(false).await;
        status.map_err(|why| NetworkError::refused(CONNECTING, network.as_str(), why))
    }

    /// Checks that [`Self::ensure`] would succeed.
    pub async fn check(&self, network: &Name, nic: &Nic) -> Result<(), NetworkError> {
        if is_working_overlay(&*self.current(network).await?, network)? {
            return Ok(());
        }
        let nic = nic.clone();
        blocking(network.as_str(), move || driver_of_nic(&nic).check()).await
    }

    /// Sets a NIC's network up on this node. Idempotent.
    pub async fn ensure(&self, network: &Name, nic: &Nic) -> Result<(), NetworkError> {
        self.ensure_all(&[(network.clone(), nic)]).await
    }

    /// Like [`Self::ensure`] for each NIC, with one pass of the loop for all.
    pub async fn ensure_all(&self, nics: &[(Name, &Nic)]) -> Result<(), NetworkError> {
        let Some((first, _)) = nics.first() else { return Ok(()) };
        let status = self.current(first).await?;
        for (network, nic) in nics {
            if !is_working_overlay(&status, network)? {
                driver_of_nic(nic).ensure().await?;
            }
        }
        Ok(())
    }

    /// Creates a NIC's tap on its network, which must be set up. Sends no frame: the tap may belong to
    /// a migration target. The descriptors are close-on-exec, and the tap disappears with the last.
    pub async fn create_tap(
        &self,
        vm: &Name,
        network: &Name,
        nic: &Nic,
    ) -> Result<TapFiles, NetworkError> {
        let tap = create_labelled(vm, network, nic).await?;
        raise(&*self.current(network).await?, tap, network, nic).await
    }

    /// Like [`Self::create_tap`] for each NIC, with one pass of the loop for all: a pass that finds a
    /// new tap replaces tables that list every NIC of the node.
    pub async fn create_taps(
        &self,
        vm: &Name,
        nics: &[(Name, &Nic)],
    ) -> Result<Vec<TapFiles>, NetworkError> {
        let Some((first, _)) = nics.first() else { return Ok(Vec::new()) };
        let mut taps = Vec::new();
        for (network, nic) in nics {
            taps.push(create_labelled(vm, network, nic).await?);
        }
        let status = self.current(first).await?;
        let mut files = Vec::new();
        for (tap, (network, nic)) in taps.into_iter().zip(nics) {
            files.push(raise(&status, tap, network, nic).await?);
        }
        Ok(files)
    }
}

/// Whether the network is an overlay, which the loop sets up. An error if that has failed.
fn is_working_overlay(status: &Status, network: &Name) -> Result<bool, NetworkError> {
    match status.problem(&Part::Overlay(network.clone())) {
        Some(problem) => {
            Err(NetworkError::refused(CONNECTING, network.as_str(), problem.message.clone()))
        }
        None => Ok(status.view.overlay(network).is_some()),
    }
}

async fn create_labelled(vm: &Name, network: &Name, nic: &Nic) -> Result<Tap, NetworkError> {
    let tap = driver_of_nic(nic).create_tap(nic.queues).await?;
    set_label(&tap.name, vm, network, nic).await?;
    Ok(tap)
}

/// Brings a tap up. `status` is that of a pass that began after the tap was labelled.
async fn raise(
    status: &Status,
    tap: Tap,
    network: &Name,
    nic: &Nic,
) -> Result<TapFiles, NetworkError> {
    if let Some(problem) = status.obstacle(&tap.name) {
        return Err(NetworkError::refused(CONNECTING, network.as_str(), problem.to_string()));
    }
    let bring_up = move || {
        tap.bring_up().map_err(NetworkError::io("bringing up", &tap.name))?;
        Ok(TapFiles::from(tap))
    };
    let mut files = blocking(&nic.bridge, bring_up).await?;
    files.guest_mtu = nic.port.mtu.or(files.guest_mtu);
    Ok(files)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Later releases read the labels of running VMs.
    #[test]
    fn a_label_names_the_nic() {
        let (mac, port) = ([0x52, 0x54, 0, 1, 2, 0xab], vm_process::Port::default());
        let nic = Nic { bridge: "hfo7".to_owned(), uplink: String::new(), mac, queues: 1, port };
        let text = label(&"web".parse().unwrap(), &"lab".parse().unwrap(), &nic);
        assert_eq!(text, "holdfast web lab hfo7 52:54:00:01:02:ab");
        let found = parse_label("hftap3", &text).unwrap();
        assert_eq!((found.vm.as_str(), found.network.as_str()), ("web", "lab"));
        assert_eq!((found.bridge.as_str(), found.mac), ("hfo7", mac));
        for foreign in ["", "uplink", "holdfast web lab hfo7", "holdfast web lab hfo7 nonsense"] {
            assert_eq!(parse_label("hftap3", foreign), None, "{foreign}");
        }
    }
}
