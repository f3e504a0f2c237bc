//! The driver of bridge networks. Bridges are set up by netlink: created where missing, brought up,
//! and given their uplink.

use std::path::Path;

use rtnetlink::{Handle, LinkBridge, LinkUnspec, new_connection};
use vm_process::{Tap, TapFiles};

use super::driver::NetworkDriver;
use super::{NetworkError, bridge_problems, check_name};

/// A Linux bridge with the same name on every node.
#[derive(Debug)]
pub(super) struct Bridge<'a> {
    pub(super) name: &'a str,
    /// Empty: none.
    pub(super) uplink: &'a str,
}

#[async_trait::async_trait]
impl NetworkDriver for Bridge<'_> {
    fn check(&self) -> Result<(), NetworkError> {
        check_bridge(self.name, self.uplink)
    }

    async fn ensure(&self) -> Result<(), NetworkError> {
        ensure_bridge(self.name, self.uplink).await
    }

    async fn create_tap(&self, queues: u16) -> Result<TapFiles, NetworkError> {
        // The ioctls wait for the kernel's RTNL lock, which is contended when many VMs start.
        let bridge = self.name.to_owned();
        let create = move || Tap::open(&bridge, queues).map(TapFiles::from);
        let created = tokio::task::spawn_blocking(create).await.map_err(std::io::Error::other);
        created.map_err(NetworkError::io("creating a tap for", self.name))?.map_err(|error| {
            let (action, interface, source) = error.into_parts();
            NetworkError::Io { action, interface, source }
        })
    }

    /// A missing bridge is created when a VM needs it. A bridge without a physical NIC is meant to
    /// be isolated.
    fn is_link_down(&self, sysfs: &Path) -> bool {
        let bridge = sysfs.join(self.name);
        if !bridge.exists() {
            return false;
        }
        if !self.uplink.is_empty() {
            return !has_carrier(&sysfs.join(self.uplink));
        }
        let Ok(ports) = std::fs::read_dir(bridge.join("brif")) else { return false };
        let ports = ports.flatten().map(|port| sysfs.join(port.file_name()));
        let mut cards = ports.filter(|port| port.join("device").exists()).peekable();
        cards.peek().is_some() && !cards.any(|card| has_carrier(&card))
    }
}

/// An interface that is switched off gives an error instead of a value.
fn has_carrier(interface: &Path) -> bool {
    std::fs::read_to_string(interface.join("carrier")).is_ok_and(|carrier| carrier.trim() == "1")
}

/// Makes sure that a bridge is there and up, and that `uplink` (if not empty) belongs to it.
/// Doing it again changes nothing. Logs the bridge's problems.
///
/// # Errors
/// [`NetworkError`].
pub async fn ensure_bridge(bridge: &str, uplink: &str) -> Result<(), NetworkError> {
    check_name(bridge)?;
    let (connection, handle, _) =
        new_connection().map_err(NetworkError::io("opening netlink for", bridge))?;
    let driver = tokio::spawn(connection);
    let done = ensure(&handle, bridge, uplink).await;
    driver.abort();
    // In the background: a failover must not wait for the firewall's lock.
    let name = bridge.to_owned();
    tokio::task::spawn_blocking(move || {
        bridge_problems(&name).iter().for_each(|problem| tracing::warn!("{problem}"));
    });
    done
}

/// Whether [`ensure_bridge`] would find what it needs; changes nothing.
///
/// # Errors
/// [`NetworkError`], as that would say.
pub fn check_bridge(bridge: &str, uplink: &str) -> Result<(), NetworkError> {
    check_name(bridge)?;
    if interface(bridge).exists() && !interface(bridge).join("bridge").exists() {
        return Err(NetworkError::NotABridge(bridge.to_owned()));
    }
    if uplink.is_empty() { Ok(()) } else { has_uplink(bridge, uplink).map(drop) }
}

async fn ensure(handle: &Handle, bridge: &str, uplink: &str) -> Result<(), NetworkError> {
    if !interface(bridge).exists() {
        let message = LinkBridge::new(bridge).build();
        let made = handle.link().add(message).execute().await;
        if made.is_ok() {
            disable_ipv6(bridge);
        }
        // Another start may have made it in between: what counts is that it is there.
        if !interface(bridge).exists() {
            made.map_err(NetworkError::netlink("creating bridge", bridge))?;
        }
    }
    if !interface(bridge).join("bridge").exists() {
        return Err(NetworkError::NotABridge(bridge.to_owned()));
    }
    let up = LinkUnspec::new_with_name(bridge).up().build();
    let raised = handle.link().set(up).execute().await;
    raised.map_err(NetworkError::netlink("bringing up", bridge))?;
    if uplink.is_empty() { Ok(()) } else { enslave(handle, bridge, uplink).await }
}

/// The node has no address on a bridge that it makes. With IPv6 on, guests would reach it by its
/// link-local address, and it would take their router advertisements.
fn disable_ipv6(bridge: &str) {
    for (setting, value) in [("accept_ra", "0"), ("disable_ipv6", "1")] {
        let path = format!("/proc/sys/net/ipv6/conf/{bridge}/{setting}");
        match std::fs::write(&path, value) {
            // The file is missing on a kernel without IPv6.
            Err(error) if error.kind() != std::io::ErrorKind::NotFound => {
                tracing::warn!("guests may reach this node by IPv6: cannot write {path}: {error}");
            }
            _ => {}
        }
    }
}

/// Whether the uplink belongs to the bridge. If not, it could.
fn has_uplink(bridge: &str, uplink: &str) -> Result<bool, NetworkError> {
    check_name(uplink)?;
    if !interface(uplink).exists() {
        return Err(NetworkError::NoUplink(uplink.to_owned()));
    }
    match std::fs::read_link(interface(uplink).join("master")) {
        Ok(master) if master.file_name().is_some_and(|name| name == bridge) => Ok(true),
        Ok(_) => {
            let (uplink, bridge) = (uplink.to_owned(), bridge.to_owned());
            Err(NetworkError::UplinkTaken { uplink, bridge })
        }
        Err(_) => Ok(false),
    }
}

async fn enslave(handle: &Handle, bridge: &str, uplink: &str) -> Result<(), NetworkError> {
    if has_uplink(bridge, uplink)? {
        return Ok(());
    }
    let index = nix::net::if_::if_nametoindex(bridge)
        .map_err(|errno| NetworkError::io("finding", bridge)(errno.into()))?;
    let message = LinkUnspec::new_with_name(uplink).controller(index).up().build();
    let set = handle.link().set(message).execute().await;
    set.map_err(NetworkError::netlink("enslaving uplink", uplink))
}

/// Whether this machine has an interface of this name.
#[must_use]
pub fn has_interface(name: &str) -> bool {
    check_name(name).is_ok() && interface(name).exists()
}

pub(super) fn interface(name: &str) -> std::path::PathBuf {
    Path::new("/sys/class/net").join(name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_interface_is_there_by_its_name_alone() {
        assert!(has_interface("lo"));
        for name in ["nosuch0", "", ".", "..", "lo/..", "../net/lo"] {
            assert!(!has_interface(name), "{name:?}");
        }
    }
}
