//! The interfaces of overlay networks: a bridge with the gateway's addresses, and a VXLAN tunnel that
//! floods to the other members and learns where each MAC address is. The functions here block.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, UdpSocket};

use futures::{StreamExt as _, TryStreamExt as _};
use rtnetlink::packet_core::{
    NLM_F_ACK, NLM_F_APPEND, NLM_F_CREATE, NLM_F_REQUEST, NetlinkMessage, NetlinkPayload,
};
use rtnetlink::packet_route::address::{AddressAttribute, AddressHeaderFlags, AddressMessage};
use rtnetlink::packet_route::link::LinkMessage;
use rtnetlink::packet_route::neighbour::{
    NeighbourAddress, NeighbourAttribute, NeighbourFlags, NeighbourMessage, NeighbourState,
};
use rtnetlink::packet_route::{AddressFamily, RouteNetlinkMessage};
use rtnetlink::{LinkBridge, LinkUnspec, LinkVxlan};

use super::NetworkError;
use super::addresses::is_routable;
use super::bridge::{Netlink, index_of, interface, number};
use super::sysctl;
use super::taps::{alias_of, interfaces};
use super::view::{GATEWAY_LINK_LOCAL, Member, Overlay, View};

pub(super) const VXLAN_PORT: u16 = 4789;
/// Begins the alias of each interface that was created here.
const OWNED: &str = "holdfast overlay";
const FLOOD: [u8; 6] = [0; 6];

type Result<T> = std::result::Result<T, NetworkError>;

/// The bytes that the tunnel adds to a guest's packet on a network with addresses like `underlay`.
fn overhead(underlay: IpAddr, encrypt: bool) -> u32 {
    let ip = if underlay.is_ipv4() { 20 } else { 40 };
    // UDP, VXLAN and the guest's Ethernet header. Encrypted, that is in IPv6, in WireGuard, in UDP.
    if encrypt { ip + 8 + 32 + 40 + 30 } else { ip + 30 }
}

/// The other nodes that run VMs.
fn others(view: &View) -> impl Iterator<Item = &Member> {
    view.members.iter().filter(|member| !member.is_self && !member.witness)
}

/// A netlink connection, with the addresses and flood entries that the kernel had when it was opened.
pub(super) struct Links {
    netlink: Netlink,
    addresses: Vec<AddressMessage>,
    neighbours: Vec<NeighbourMessage>,
}

impl Links {
    pub(super) async fn read() -> Result<Self> {
        let netlink = Netlink::open("overlays")?;
        let failed = || NetworkError::netlink("reading the state of", "overlays");
        let addresses = netlink.handle.address().get().execute();
        let addresses = addresses.try_collect::<Vec<AddressMessage>>().await.map_err(failed())?;
        let request = netlink.handle.neighbours().get().set_address_family(AddressFamily::Bridge);
        let neighbours = request.execute().try_collect::<Vec<NeighbourMessage>>().await;
        let mut neighbours = neighbours.map_err(failed())?;
        let flood = NeighbourAttribute::LinkLayerAddress(FLOOD.to_vec());
        neighbours.retain(|entry| entry.attributes.contains(&flood));
        Ok(Self { netlink, addresses, neighbours })
    }

    fn interface_with(&self, address: IpAddr) -> Option<String> {
        let found = self.addresses.iter().find(|it| address_in(it) == Some(address))?;
        nix::net::if_::if_indextoname(found.header.index).ok()?.into_string().ok()
    }

    /// The indexes of the interfaces by which the node reaches its own networks.
    pub(super) fn exits(&self, view: &View) -> BTreeSet<u32> {
        let routable =
            self.addresses.iter().filter(|it| address_in(it).as_ref().is_some_and(is_routable));
        let mut exits: BTreeSet<u32> = routable.map(|it| it.header.index).collect();
        for index in view.overlays.iter().filter_map(|overlay| index_of(&overlay.bridge).ok()) {
            exits.remove(&index);
        }
        exits
    }

    /// This node's end of unencrypted tunnels: its advertised address if an interface has that,
    /// otherwise the address from which it reaches another member.
    pub(super) fn underlay(&self, view: &View) -> IpAddr {
        let mut own = view.own_member().into_iter().flat_map(|own| own.addresses.iter().copied());
        let towards = |peer: &IpAddr| {
            let any = if peer.is_ipv4() { "0.0.0.0:0" } else { "[::]:0" };
            let socket = UdpSocket::bind(any).ok()?;
            socket.connect((*peer, VXLAN_PORT)).ok()?;
            Some(socket.local_addr().ok()?.ip())
        };
        own.find(|address| self.interface_with(*address).is_some())
            .or_else(|| others(view).flat_map(|member| &member.addresses).find_map(towards))
            .unwrap_or(IpAddr::V4(Ipv4Addr::LOCALHOST))
    }

    /// Makes one overlay's interfaces match. Changes only what differs.
    pub(super) async fn ensure(&self, view: &View, overlay: &Overlay) -> Result<()> {
        let underlay = self.underlay(view);
        let (local, peers) = ends(view, overlay, underlay);
        self.ensure_bridge(overlay).await?;
        self.ensure_tunnel(overlay, local).await?;
        self.ensure_peers(&overlay.tunnel(), &peers).await?;
        for nic in view.nics.iter().filter(|nic| nic.bridge == overlay.bridge) {
            match self.ensure_port(&nic.tap, overlay).await {
                Err(error) if interface(&nic.tap).exists() => return Err(error),
                _ => {}
            }
        }
        // Last, so that VMs that already run keep a network for their smaller packets.
        self.check_mtu(overlay, underlay)
    }

    fn check_mtu(&self, overlay: &Overlay, underlay: IpAddr) -> Result<()> {
        let Some(name) = self.interface_with(underlay) else { return Ok(()) };
        let overhead = overhead(underlay, overlay.encrypt);
        let needed = u32::from(overlay.mtu) + overhead;
        let Some(has) = number(&name, "mtu").filter(|has| *has < needed) else { return Ok(()) };
        let why = format!(
            "it is {has}, but the network's MTU of {} needs {needed}; raise the interface's MTU, or \
             lower the network's `mtu` to {}",
            overlay.mtu,
            has.saturating_sub(overhead)
        );
        Err(NetworkError::refused("checking the MTU of", &name, why))
    }

    async fn set(&self, name: &str, message: LinkMessage) -> Result<()> {
        let set = self.netlink.handle.link().set(message).execute().await;
        set.map_err(NetworkError::netlink("configuring", name))
    }

    async fn add(&self, name: &str, message: LinkMessage) -> Result<()> {
        let added = self.netlink.handle.link().add(message).execute().await;
        added.map_err(NetworkError::netlink("creating", name))
    }

    async fn delete(&self, name: &str) -> Result<()> {
        let deleted = self.netlink.handle.link().del(index_of(name)?).execute().await;
        deleted.map_err(NetworkError::netlink("deleting", name))
    }

    async fn ensure_bridge(&self, overlay: &Overlay) -> Result<()> {
        let name = overlay.bridge.as_str();
        let link = || LinkUnspec::new_with_name(name);
        if !interface(name).exists() {
            self.add(name, LinkBridge::new(name).down().build()).await?;
        }
        if !interface(name).join("bridge").exists() {
            return Err(NetworkError::NotABridge(name.to_owned()));
        }
        let (mac, mtu) = (overlay.gateway_mac(), u32::from(overlay.mtu));
        let has_mac = attribute(name, "address") == mac.map(|it| format!("{it:02x}")).join(":");
        if !has_mac || number(name, "mtu") != Some(mtu) || alias_of(name) != OWNED {
            self.set(name, link().address(mac.to_vec()).mtu(mtu).alias(OWNED).build()).await?;
        }
        sysctl::configure_gateway(name, overlay.gateway6.is_some())?;
        if !is_up(name) {
            self.set(name, link().up().build()).await?;
        }
        self.ensure_addresses(overlay).await
    }

    async fn ensure_addresses(&self, overlay: &Overlay) -> Result<()> {
        let (name, index) = (overlay.bridge.as_str(), index_of(&overlay.bridge)?);
        let link_local = overlay.gateway6.map(|_| (IpAddr::V6(GATEWAY_LINK_LOCAL), 64));
        let mut missing: BTreeSet<(IpAddr, u8)> = overlay.gateways().chain(link_local).collect();
        for found in self.addresses.iter().filter(|found| found.header.index == index) {
            let Some(address) = address_in(found) else { continue };
            if !missing.remove(&(address, found.header.prefix_len)) {
                // It may have gone with another address, or with IPv6. The next pass sees the rest.
                drop(self.netlink.handle.address().del(found.clone()).execute().await);
            }
        }
        for (address, bits) in missing {
            let mut request = self.netlink.handle.address().add(index, address, bits).replace();
            if address.is_ipv6() {
                request.message_mut().header.flags = AddressHeaderFlags::Nodad;
            }
            let added = request.execute().await;
            added.map_err(NetworkError::netlink("adding the gateway's address to", name))?;
        }
        Ok(())
    }

    async fn ensure_tunnel(&self, overlay: &Overlay, local: IpAddr) -> Result<()> {
        let (name, alias) = (overlay.tunnel(), format!("{OWNED} from {local}"));
        // The kernel cannot change a tunnel's address family.
        if interface(&name).exists() && alias_of(&name) != alias {
            self.delete(&name).await?;
        }
        if !interface(&name).exists() {
            let link = LinkVxlan::new(&name, overlay.vni).port(VXLAN_PORT).learning(true);
            let link = match local {
                IpAddr::V4(address) => link.local(address),
                IpAddr::V6(address) => link.local6(address),
            };
            // With a checksum, the receiver's GRO merges segments on more NICs.
            self.add(&name, link.udp_csum(true).build()).await?;
            self.set(&name, LinkUnspec::new_with_name(&name).alias(alias).build()).await?;
        }
        self.ensure_port(&name, overlay).await?;
        sysctl::disable_ipv6(&name)?;
        if !is_up(&name) {
            self.set(&name, LinkUnspec::new_with_name(&name).up().build()).await?;
        }
        Ok(())
    }

    async fn ensure_port(&self, name: &str, overlay: &Overlay) -> Result<()> {
        let mtu = u32::from(overlay.mtu);
        let is_port = interface(&overlay.bridge).join("brif").join(name).exists();
        if is_port && number(name, "mtu") == Some(mtu) {
            return Ok(());
        }
        let link = LinkUnspec::new_with_name(name).mtu(mtu).controller(index_of(&overlay.bridge)?);
        self.set(name, link.build()).await
    }

    async fn ensure_peers(&self, tunnel: &str, peers: &BTreeSet<IpAddr>) -> Result<()> {
        let index = index_of(tunnel)?;
        let entries = self.neighbours.iter().filter(|entry| entry.header.ifindex == index);
        let present: BTreeSet<IpAddr> = entries.filter_map(destination_in).collect();
        for peer in present.difference(peers) {
            let request = self.netlink.handle.neighbours().del(flood_entry(index, *peer));
            request.execute().await.map_err(NetworkError::netlink("removing a peer of", tunnel))?;
        }
        for peer in peers.difference(&present) {
            let entry = RouteNetlinkMessage::NewNeighbour(flood_entry(index, *peer));
            let mut request = NetlinkMessage::from(entry);
            request.header.flags = NLM_F_REQUEST | NLM_F_ACK | NLM_F_CREATE | NLM_F_APPEND;
            let failed = || NetworkError::netlink("adding a peer to", tunnel);
            let mut handle = self.netlink.handle.clone();
            let mut answers = handle.request(request).map_err(failed())?;
            while let Some(answer) = answers.next().await {
                if let NetlinkPayload::Error(error) = answer.payload
                    && error.code.is_some()
                {
                    return Err(failed()(rtnetlink::Error::NetlinkError(error)));
                }
            }
        }
        Ok(())
    }

    /// Deletes the interfaces of overlays that no longer exist.
    pub(super) async fn remove_others(&self, view: &View) -> Result<()> {
        let wanted = view.overlays.iter().flat_map(|it| [it.bridge.clone(), it.tunnel()]);
        let wanted: BTreeSet<String> = wanted.collect();
        for name in interfaces("hfvx").into_iter().chain(interfaces("hfo")) {
            if !wanted.contains(&name) && alias_of(&name).starts_with(OWNED) {
                self.delete(&name).await?;
            }
        }
        Ok(())
    }
}

/// This node's end of an overlay's tunnel, and the other ends.
fn ends(view: &View, overlay: &Overlay, underlay: IpAddr) -> (IpAddr, BTreeSet<IpAddr>) {
    let inside = |member: &Member| IpAddr::V6(member.tunnel_address);
    if overlay.encrypt {
        return (view.own_member().map_or(underlay, inside), others(view).map(inside).collect());
    }
    let peers = others(view).filter_map(|member| member.address_like(underlay));
    (underlay, peers.collect())
}

/// The nodes that have no address in the family of this node's, which overlays cannot reach.
pub fn unreachable_members(view: &View) -> Vec<&str> {
    let Some(own) = view.own_member().and_then(|own| own.addresses.first()) else {
        return Vec::new();
    };
    let missing = others(view).filter(|member| member.address_like(*own).is_none());
    missing.map(|member| member.name.as_str()).collect()
}

fn flood_entry(index: u32, peer: IpAddr) -> NeighbourMessage {
    let mut entry = NeighbourMessage::default();
    entry.header.family = AddressFamily::Bridge;
    entry.header.ifindex = index;
    entry.header.state = NeighbourState::Permanent;
    entry.header.flags = NeighbourFlags::Own;
    entry.attributes.push(NeighbourAttribute::LinkLayerAddress(FLOOD.to_vec()));
    entry.attributes.push(NeighbourAttribute::Destination(peer.into()));
    entry
}

fn destination_in(entry: &NeighbourMessage) -> Option<IpAddr> {
    entry.attributes.iter().find_map(|attribute| match attribute {
        NeighbourAttribute::Destination(NeighbourAddress::Other(bytes)) => {
            let v4 = <[u8; 4]>::try_from(bytes.as_slice()).map(IpAddr::from);
            v4.or_else(|_| <[u8; 16]>::try_from(bytes.as_slice()).map(IpAddr::from)).ok()
        }
        _ => None,
    })
}

fn address_in(message: &AddressMessage) -> Option<IpAddr> {
    message.attributes.iter().find_map(|attribute| match attribute {
        AddressAttribute::Address(address) => Some(*address),
        _ => None,
    })
}

fn attribute(name: &str, attribute: &str) -> String {
    let text = std::fs::read_to_string(interface(name).join(attribute)).unwrap_or_default();
    text.trim().to_owned()
}

pub(super) fn is_up(name: &str) -> bool {
    let flags = u32::from_str_radix(attribute(name, "flags").trim_start_matches("0x"), 16);
    flags.is_ok_and(|flags| flags & 1 != 0)
}

#[cfg(test)]
mod tests {
    use super::super::test_view::example;
    use super::super::tests::{in_own_network, ip};
    use super::*;

    /// Applies the view's overlay, and returns the tunnel's peers and the bridge's addresses.
    async fn apply(view: &View) -> Result<String> {
        Links::read().await?.ensure(view, &view.overlays[0]).await?;
        let (links, bridge) = (Links::read().await?, index_of("hfo7")?);
        let peers = links.neighbours.iter().filter_map(destination_in);
        let own = links.addresses.iter().filter(|it| it.header.index == bridge);
        let all: BTreeSet<IpAddr> = peers.chain(own.filter_map(address_in)).collect();
        Ok(format!("{all:?}"))
    }

    #[test]
    fn interfaces_follow_the_view_and_foreign_ones_stay() {
        in_own_network(|| async {
            ip("address add 192.0.2.1/24 dev uplink");
            ip("link add hfo8 type bridge");
            let mut view = example();
            assert_eq!(apply(&view).await.unwrap(), "{10.10.0.1, 192.0.2.2}");
            view.members[2].witness = false;
            assert_eq!(apply(&view).await.unwrap(), "{10.10.0.1, 192.0.2.2, 192.0.2.3}");
            view.members.remove(1);
            view.overlays[0].gateway6 = Some(("fd10::1".parse().unwrap(), 64));
            ip("link del hfo7");
            assert_eq!(apply(&view).await.unwrap(), "{10.10.0.1, 192.0.2.3, fd10::1, fe80::1}");
            assert!(interface("hfo7").join("brif/hfvx7").exists() && is_up("hfvx7"));
            assert_eq!(attribute("hfo7", "address"), "02:68:66:00:00:07");

            ip("link set uplink mtu 1499");
            let error = apply(&view).await.unwrap_err().to_string();
            assert!(
                error.contains("it is 1499, but the network's MTU of 1450 needs 1500"),
                "{error}"
            );

            Links::read().await.unwrap().remove_others(&View::default()).await.unwrap();
            let exists = ["hfo7", "hfvx7", "hfo8"].map(|name| interface(name).exists());
            assert_eq!(exists, [false, false, true]);
        });
    }

    #[test]
    fn the_overhead_depends_on_the_family_and_the_encryption() {
        let (v4, v6) = ("192.0.2.1".parse().unwrap(), "2001:db8::1".parse().unwrap());
        let cases = [(v4, false), (v6, false), (v4, true), (v6, true)];
        assert_eq!(
            cases.map(|(ip, encrypt)| 1500 - overhead(ip, encrypt)),
            [1450, 1430, 1370, 1350]
        );
    }

    #[test]
    fn peers_are_the_other_members_that_run_vms() {
        let mut view = example();
        let ip = |text: &str| text.parse::<IpAddr>().unwrap();
        let own = ip("192.0.2.1");
        assert_eq!(ends(&view, &view.overlays[0], own), (own, [ip("192.0.2.2")].into()));
        view.overlays[0].encrypt = true;
        assert_eq!(ends(&view, &view.overlays[0], own), (ip("fd00::1"), [ip("fd00::2")].into()));
        assert!(unreachable_members(&view).is_empty());
        view.members[1].addresses = vec![ip("2001:db8::2")];
        assert_eq!(unreachable_members(&view), ["n2"]);
    }
}
