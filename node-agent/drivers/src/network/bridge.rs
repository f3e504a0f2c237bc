//! The driver of bridge networks. Bridges are set up by netlink: created where missing, brought up,
//! and given their uplink, MTU and VLANs.

use std::net::IpAddr;
use std::path::Path;

use rtnetlink::{Handle, LinkBridge, LinkUnspec, new_connection};
use tokio::task::JoinHandle;
use vm_process::{Port, Tap};

use super::addresses::{addresses_of, describe_interface};
use super::driver::NetworkDriver;
use super::{NetworkError, bridge_problems, check_name, mtu, vlan};

const TAKING: &str = "taking uplink";

/// A Linux bridge with the same name on every node.
#[derive(Debug)]
pub(super) struct Bridge<'a> {
    pub(super) name: &'a str,
    /// Empty: none.
    pub(super) uplink: &'a str,
    pub(super) port: Port,
}

#[async_trait::async_trait]
impl NetworkDriver for Bridge<'_> {
    fn check(&self) -> Result<(), NetworkError> {
        let Self { name, uplink, port } = self;
        check_name(name)?;
        if interface(name).exists() && !interface(name).join("bridge").exists() {
            return Err(NetworkError::NotABridge((*name).to_owned()));
        }
        if !uplink.is_empty() && !has_uplink(name, uplink)? {
            addresses_lost(uplink, &port.node_address)?;
        }
        if port.has_vlans() {
            vlan::is_filtering(name)?;
        }
        port.mtu.map_or(Ok(()), |wanted| mtu::check(name, uplink, wanted))
    }

    async fn ensure(&self) -> Result<(), NetworkError> {
        check_name(self.name)?;
        let netlink = Netlink::open(self.name)?;
        let done = self.set_up(&netlink.handle).await;
        // In the background: a failover must not wait for the firewall's lock.
        let name = self.name.to_owned();
        tokio::task::spawn_blocking(move || {
            bridge_problems(&name).iter().for_each(|problem| tracing::warn!("{problem}"));
        });
        done
    }

    async fn create_tap(&self, queues: u16) -> Result<Tap, NetworkError> {
        let bridge = self.name.to_owned();
        let tap = blocking(self.name, move || {
            Tap::open_down(&bridge, queues).map_err(|error| {
                let (action, interface, source) = error.into_parts();
                NetworkError::Io { action, interface, source }
            })
        })
        .await?;
        if self.port.has_vlans() {
            let netlink = Netlink::open(self.name)?;
            vlan::configure_tap(&netlink.handle, self.name, &tap.name, &self.port).await?;
        }
        Ok(tap)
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

impl Bridge<'_> {
    async fn set_up(&self, handle: &Handle) -> Result<(), NetworkError> {
        let Self { name, uplink, port } = self;
        create(handle, name).await?;
        if !uplink.is_empty() {
            enslave(handle, name, uplink, &port.node_address).await?;
        }
        if let Some(wanted) = port.mtu {
            mtu::ensure(handle, name, uplink, wanted).await?;
        }
        if port.has_vlans() {
            let outside =
                if uplink.is_empty() { outside_ports(name) } else { vec![(*uplink).to_owned()] };
            vlan::ensure(handle, name, &outside, port).await?;
        }
        Ok(())
    }
}

/// A netlink connection that ends when this is dropped.
pub(super) struct Netlink {
    pub(super) handle: Handle,
    driver: JoinHandle<()>,
}

impl Netlink {
    pub(super) fn open(bridge: &str) -> Result<Self, NetworkError> {
        let (connection, handle, _) =
            new_connection().map_err(NetworkError::io("opening netlink for", bridge))?;
        Ok(Self { handle, driver: tokio::spawn(connection) })
    }
}

impl Drop for Netlink {
    fn drop(&mut self) {
        self.driver.abort();
    }
}

/// For name lookups, and for ioctls: they wait for the kernel's RTNL lock, which is contended when
/// many VMs start.
pub(super) async fn blocking<T: Send + 'static>(
    bridge: &str,
    work: impl FnOnce() -> Result<T, NetworkError> + Send + 'static,
) -> Result<T, NetworkError> {
    let done = tokio::task::spawn_blocking(work).await.map_err(std::io::Error::other);
    done.map_err(NetworkError::io("setting up", bridge))?
}

/// An interface that is switched off gives an error instead of a value.
fn has_carrier(interface: &Path) -> bool {
    std::fs::read_to_string(interface.join("carrier")).is_ok_and(|carrier| carrier.trim() == "1")
}

/// Makes sure that a bridge is there and up, and that `uplink` (if not empty) belongs to it.
/// Doing it again changes nothing. Logs the bridge's problems. An uplink with a routable address is
/// refused, because that may be the node's own.
///
/// # Errors
/// [`NetworkError`].
pub async fn ensure_bridge(bridge: &str, uplink: &str) -> Result<(), NetworkError> {
    Bridge { name: bridge, uplink, port: Port::default() }.ensure().await
}

/// Whether [`ensure_bridge`] would find what it needs; changes nothing.
///
/// # Errors
/// [`NetworkError`], as that would say.
pub fn check_bridge(bridge: &str, uplink: &str) -> Result<(), NetworkError> {
    Bridge { name: bridge, uplink, port: Port::default() }.check()
}

async fn create(handle: &Handle, bridge: &str) -> Result<(), NetworkError> {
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
    raised.map_err(NetworkError::netlink("bringing up", bridge))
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

/// The addresses that stop working when the uplink joins a bridge. The node's own is refused.
fn addresses_lost(uplink: &str, node_address: &str) -> Result<Vec<String>, NetworkError> {
    let found = describe_interface(uplink, node_address);
    if found.node_address.is_empty() {
        return Ok(found.addresses);
    }
    let why = format!(
        "it carries this node's address {}, so the node would become unreachable; give the network \
         another uplink, or move the address to a bridge with `clusterctl node network bridge \
         {uplink}`",
        found.node_address
    );
    Err(NetworkError::refused(TAKING, uplink, why))
}

async fn enslave(
    handle: &Handle,
    bridge: &str,
    uplink: &str,
    node_address: &str,
) -> Result<(), NetworkError> {
    if has_uplink(bridge, uplink)? {
        return Ok(());
    }
    let (name, node_address) = (uplink.to_owned(), node_address.to_owned());
    for address in blocking(bridge, move || addresses_lost(&name, &node_address)).await? {
        tracing::warn!("address {address} of uplink {uplink} stops working in bridge {bridge}");
    }
    let message = LinkUnspec::new_with_name(uplink).controller(index_of(bridge)?).up().build();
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

pub(super) fn index_of(name: &str) -> Result<u32, NetworkError> {
    let index = nix::net::if_::if_nametoindex(name);
    index.map_err(|errno| NetworkError::io("finding", name)(errno.into()))
}

/// A numeric attribute of an interface in sysfs.
pub(super) fn number(name: &str, attribute: &str) -> Option<u32> {
    std::fs::read_to_string(interface(name).join(attribute)).ok()?.trim().parse().ok()
}

pub(super) fn entries(directory: &Path) -> impl Iterator<Item = String> + use<> {
    let entries = std::fs::read_dir(directory).into_iter().flatten().flatten();
    entries.filter_map(|entry| entry.file_name().into_string().ok())
}

/// The ports that lead out of the node: NICs, interfaces on top of NICs such as bonds, and VXLAN
/// tunnels. Taps and the veth pairs of containers do not.
pub(super) fn outside_ports(bridge: &str) -> Vec<String> {
    let leads_out = |port: &String| {
        let port = interface(port);
        let is_vxlan = |text: String| text.lines().any(|line| line == "DEVTYPE=vxlan");
        entries(&port).any(|entry| entry == "device" || entry.starts_with("lower_"))
            || std::fs::read_to_string(port.join("uevent")).is_ok_and(is_vxlan)
    };
    let ports = entries(&interface(bridge).join("brif"));
    ports.filter(|port| !port.starts_with("hftap")).filter(leads_out).collect()
}

/// An address that the node has on the bridge, or on an interface on top of it such as `br0.20`.
pub(super) fn host_address_on(bridge: &str) -> Option<IpAddr> {
    let above = entries(&interface(bridge));
    let above = above.filter_map(|entry| entry.strip_prefix("upper_").map(str::to_owned));
    above.chain([bridge.to_owned()]).find_map(|name| addresses_of(&name).first().copied())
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
