//! The tunnel's network interface, its address and its routing rules, by netlink.

use std::fs;
use std::io;
use std::net::{IpAddr, Ipv6Addr};

use nix::ifaddrs::getifaddrs;
use nix::net::if_::if_nametoindex;
use rtnetlink::packet_route::address::{AddressAttribute, CacheInfo};
use rtnetlink::packet_route::rule::{RuleAction, RuleAttribute};
use rtnetlink::{Handle, LinkUnspec, LinkWireguard, RuleAddRequest, new_connection};

pub const NAME: &str = "holdfast-wg";
const PREFIX_BITS: u8 = 64;
const RULE_PRIORITY: u32 = 7798;
/// The least that IPv6 works with.
const MTU_MIN: u32 = 1280;
const ETHERNET_MTU: u32 = 1500;

/// This machine's addresses, with their interfaces.
pub(super) fn local_addresses() -> Vec<(IpAddr, String)> {
    let all = getifaddrs().into_iter().flatten().filter_map(|found| {
        let address = found.address?;
        let v4 = address.as_sockaddr_in().map(|it| IpAddr::from(it.ip()));
        let ip = v4.or_else(|| address.as_sockaddr_in6().map(|it| IpAddr::from(it.ip())))?;
        Some((ip, found.interface_name))
    });
    all.filter(|(_, interface)| interface != NAME).collect()
}

/// The MTU at which packets that leave from `underlay` need no fragmentation.
pub(super) fn mtu_over(underlay: Option<IpAddr>) -> u32 {
    let outer = local_addresses().into_iter().find(|(address, _)| Some(*address) == underlay);
    let outer = outer.and_then(|(_, interface)| attribute(&interface, "mtu")?.parse().ok());
    // The IP header, 8 bytes of UDP, and 32 of WireGuard.
    let overhead = if underlay.is_some_and(|address| address.is_ipv4()) { 60 } else { 80 };
    outer.unwrap_or(ETHERNET_MTU).saturating_sub(overhead).max(MTU_MIN)
}

fn attribute(interface: &str, name: &str) -> Option<String> {
    let text = fs::read_to_string(format!("/sys/class/net/{interface}/{name}")).ok()?;
    Some(text.trim().to_owned())
}

/// Changes when the interface is created again.
pub(super) fn index() -> Option<u32> {
    if_nametoindex(NAME).ok()
}

/// Whether the interface has its address, which it loses when it goes down.
pub(super) fn has_address(address: Ipv6Addr) -> bool {
    let wanted = format!("{:032x}", address.to_bits());
    let table = fs::read_to_string("/proc/net/if_inet6").unwrap_or_default();
    table.lines().any(|line| line.starts_with(&wanted) && line.ends_with(NAME))
}

/// A netlink connection, which ends with this value.
struct Netlink {
    handle: Handle,
    driver: tokio::task::AbortHandle,
}

impl Netlink {
    fn open() -> io::Result<Self> {
        let (connection, handle, _) = new_connection()?;
        Ok(Self { handle, driver: tokio::spawn(connection).abort_handle() })
    }

    /// Two rules let a packet from a tunnel address leave only through the tunnel. So a connection
    /// from outside gets no answer, and nothing takes the default route while the interface is down.
    fn rules(&self, own: Ipv6Addr) -> [RuleAddRequest<Ipv6Addr>; 2] {
        let prefix = Ipv6Addr::from_bits(own.to_bits() & (u128::MAX << PREFIX_BITS));
        let from_tunnel = || self.handle.rule().add().v6().source_prefix(prefix, PREFIX_BITS);
        let mut inside = from_tunnel()
            .destination_prefix(prefix, PREFIX_BITS)
            .priority(RULE_PRIORITY)
            .action(RuleAction::ToTable);
        let shorter_routes = RuleAttribute::SuppressPrefixLen(u32::from(PREFIX_BITS) - 1);
        inside.message_mut().attributes.push(shorter_routes);
        let rest = from_tunnel().priority(RULE_PRIORITY + 1).table_id(0);
        [inside, rest.action(RuleAction::Blackhole)]
    }
}

impl Drop for Netlink {
    fn drop(&mut self) {
        self.driver.abort();
    }
}

fn io_error(error: rtnetlink::Error) -> io::Error {
    match error {
        rtnetlink::Error::NetlinkError(message) => message.to_io(),
        other => io::Error::other(other),
    }
}

/// Creates the interface if it is missing, and returns its index.
pub(super) async fn create() -> io::Result<u32> {
    if index().is_none() {
        let netlink = Netlink::open()?;
        let message = LinkWireguard::new(NAME).build();
        netlink.handle.link().add(message).execute().await.map_err(io_error)?;
    }
    Ok(if_nametoindex(NAME)?)
}

/// Brings the interface up with its address and rules. Idempotent.
pub(super) async fn bring_up(index: u32, own: Ipv6Addr, mtu: u32) -> io::Result<()> {
    let netlink = Netlink::open()?;
    let up = LinkUnspec::new_with_index(index).mtu(mtu).up().build();
    netlink.handle.link().set(up).execute().await.map_err(io_error)?;
    // New interfaces inherit the machine's default, which may be 1.
    let setting = format!("/proc/sys/net/ipv6/conf/{NAME}/disable_ipv6");
    if fs::read_to_string(&setting).is_ok_and(|value| value.trim() != "0") {
        fs::write(setting, "0")?;
    }
    for rule in netlink.rules(own) {
        match rule.execute().await.map_err(io_error) {
            Err(error) if error.kind() != io::ErrorKind::AlreadyExists => return Err(error),
            _ => {}
        }
    }
    // A preferred lifetime of 0 keeps other programs from getting it as their source address.
    let mut lifetime = CacheInfo::default();
    lifetime.ifa_valid = u32::MAX;
    let mut address = netlink.handle.address().add(index, IpAddr::V6(own), PREFIX_BITS).replace();
    address.message_mut().attributes.push(AddressAttribute::CacheInfo(lifetime));
    address.execute().await.map_err(io_error)
}

/// Deletes the interface, then its rules.
pub(super) async fn delete(own: Ipv6Addr) -> io::Result<()> {
    let netlink = Netlink::open()?;
    if let Some(index) = index() {
        netlink.handle.link().del(index).execute().await.map_err(io_error)?;
    }
    for mut rule in netlink.rules(own) {
        let message = rule.message_mut().clone();
        netlink.handle.rule().del(message).execute().await.map_err(io_error)?;
    }
    Ok(())
}
