//! Detours: host routes that reach a peer's address on a dead link through another link.
//!
//! They carry their own protocol number, so the next agent finds them and no other route changes.

use std::collections::BTreeSet;
use std::net::IpAddr;

use futures::TryStreamExt as _;
use rtnetlink::packet_route::AddressFamily;
use rtnetlink::packet_route::neighbour::{NeighbourMessage, NeighbourState};
use rtnetlink::packet_route::route::{RouteAddress, RouteAttribute, RouteMessage, RouteProtocol};
use rtnetlink::{Handle, RouteMessageBuilder};

use crate::network::NetworkError;
use crate::network::bridge::Netlink;

/// As in `ip route show proto 104`.
const PROTOCOL: RouteProtocol = RouteProtocol::Other(104);
const METRIC: u32 = 1;
const SUBJECT: &str = "cluster links";

/// One host route. Its addresses are of one family.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Detour {
    /// The peer's address on the dead link.
    pub destination: IpAddr,
    /// This node's address on the dead link, so that new connections outlast the detour. The kernel
    /// removes it from an IPv6 route when the address is deleted.
    pub source: Option<IpAddr>,
    /// The peer's address on the working link.
    pub gateway: IpAddr,
    /// The index of the working link's interface.
    pub interface: u32,
}

impl Detour {
    fn message(self) -> RouteMessage {
        let builder = RouteMessageBuilder::<IpAddr>::new().protocol(PROTOCOL).priority(METRIC);
        let mut route = builder.output_interface(self.interface).build();
        (route.header.address_family, route.header.destination_prefix_length) =
            match self.destination {
                IpAddr::V4(_) => (AddressFamily::Inet, 32),
                IpAddr::V6(_) => (AddressFamily::Inet6, 128),
            };
        route.attributes.push(RouteAttribute::Destination(self.destination.into()));
        route.attributes.push(RouteAttribute::Gateway(self.gateway.into()));
        route.attributes.extend(self.source.map(|it| RouteAttribute::PrefSource(it.into())));
        route
    }

    fn parse(route: &RouteMessage) -> Option<Self> {
        if route.header.protocol != PROTOCOL {
            return None;
        }
        let ip = |address: &RouteAddress| match address {
            RouteAddress::Inet(address) => Some(IpAddr::V4(*address)),
            RouteAddress::Inet6(address) => Some(IpAddr::V6(*address)),
            _ => None,
        };
        let (mut destination, mut source, mut gateway, mut interface) = (None, None, None, None);
        for attribute in &route.attributes {
            match attribute {
                RouteAttribute::Destination(address) => destination = ip(address),
                RouteAttribute::PrefSource(address) => source = ip(address),
                RouteAttribute::Gateway(address) => gateway = ip(address),
                RouteAttribute::Oif(index) => interface = Some(*index),
                _ => {}
            }
        }
        Some(Self { destination: destination?, source, gateway: gateway?, interface: interface? })
    }
}

/// The detours in the kernel.
pub async fn list() -> Result<BTreeSet<Detour>, NetworkError> {
    let netlink = Netlink::open(SUBJECT)?;
    let mut found = BTreeSet::new();
    for family in [AddressFamily::Inet, AddressFamily::Inet6] {
        let mut all = RouteMessage::default();
        all.header.address_family = family;
        let routes = netlink.handle.route().get(all).execute();
        let routes = routes.try_collect::<Vec<RouteMessage>>().await;
        let routes = routes.map_err(NetworkError::netlink("reading the routes of", SUBJECT))?;
        found.extend(routes.iter().filter_map(Detour::parse));
    }
    Ok(found)
}

/// Makes the kernel's detours match. One that fails does not hold up the others. `interfaces` are the
/// indexes of all links.
pub async fn apply(wanted: &BTreeSet<Detour>, interfaces: &[u32]) -> Result<(), NetworkError> {
    let present = list().await?;
    if present == *wanted {
        return Ok(());
    }
    let netlink = Netlink::open(SUBJECT)?;
    let mut outcome = Ok(());
    // Deletions come first, because the destination of an old detour may be a new one's gateway.
    for detour in present.difference(wanted) {
        let deleted = netlink.handle.route().del(detour.message()).execute().await;
        let to = detour.destination.to_string();
        outcome = outcome.and(deleted.map_err(NetworkError::netlink("deleting the route to", &to)));
    }
    for detour in wanted.difference(&present) {
        let added = netlink.handle.route().add(detour.message()).execute().await;
        let to = detour.destination.to_string();
        outcome = outcome.and(added.map_err(NetworkError::netlink("adding a route to", &to)));
    }
    drop_queued_packets(&netlink.handle, interfaces).await;
    outcome
}

/// TCP does not retransmit a segment that still waits for ARP, which takes 3 s to give up.
async fn drop_queued_packets(handle: &Handle, interfaces: &[u32]) {
    let entries = handle.neighbours().get().execute().try_collect::<Vec<NeighbourMessage>>().await;
    for entry in entries.unwrap_or_default() {
        if entry.header.state == NeighbourState::Incomplete
            && interfaces.contains(&entry.header.ifindex)
        {
            // The entry may have expired meanwhile.
            drop(handle.neighbours().del(entry).execute().await);
        }
    }
}
