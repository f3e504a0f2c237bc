//! Bridges by netlink: made where missing, brought up, and given their uplink.

use std::path::Path;

use rtnetlink::{Handle, LinkBridge, LinkUnspec, new_connection};

use super::{NetworkError, bridge_problems, check_name};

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
            made.map_err(NetworkError::netlink("making bridge", bridge))?;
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
