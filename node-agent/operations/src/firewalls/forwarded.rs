//! Where a port forward takes a packet that arrives at this node. `network/gateway.rs` has its rules.

use cluster::Consistency;
use firewall::Packet;
use proto::documents::{FirewallProtocol, ForwardProtocol, NetworksDocument};
use proto::keys;

use super::Firewalls;
use super::explain::overlay_of;
use crate::failure::Failure;
use crate::network::view::{Forward, Overlay, View};

/// This node's forward for the packet, with its network.
fn matching<'a>(view: &'a View, packet: &Packet) -> Option<(&'a Overlay, &'a Forward)> {
    let is_udp = packet.protocol == FirewallProtocol::Udp;
    let is_tcp_or_udp = is_udp || packet.protocol == FirewallProtocol::Tcp;
    let to = packet.destination;
    if !is_tcp_or_udp || to.is_loopback() || overlay_of(view, to).is_some() {
        return None;
    }
    let is_relayed = (1024..=32767).contains(&packet.source_port);
    view.overlays.iter().find_map(|overlay| {
        let forward = overlay.forwards.iter().find(|it| {
            (it.is_udp, it.port, it.to.0.is_ipv4()) == (is_udp, packet.port, to.is_ipv4())
                && (is_relayed || !it.replicating.contains(&packet.source))
        });
        forward.map(|forward| (overlay, forward))
    })
}

fn translate(view: &View, networks: &NetworksDocument, packet: &Packet) -> Option<Packet> {
    let (overlay, forward) = matching(view, packet)?;
    let stored = networks.networks.get(&overlay.name)?.overlay(&overlay.name)?;
    let spec = stored.forwards.iter().find(|it| {
        (it.protocol() == ForwardProtocol::Udp, it.port) == (forward.is_udp, forward.port)
    })?;
    let is_ipv4 = packet.source.is_ipv4();
    let addresses = &view.vms.get(&spec.vm)?.addresses;
    let found = addresses.iter().find(|it| it.0 == overlay.name && it.1.is_ipv4() == is_ipv4);
    let destination = found?.1;
    // A connection that is relayed to another node, or comes from a guest, is masqueraded.
    let source = if forward.to.0 != destination {
        view.own_member()?.address_like(destination)?
    } else if overlay_of(view, packet.source).is_some() {
        overlay.gateways().find(|it| it.0.is_ipv4() == is_ipv4)?.0
    } else {
        packet.source
    };
    Some(Packet { source, destination, port: spec.to_port(), ..*packet })
}

/// The packet as the VM receives it. `None`: no forward applies.
pub(super) async fn follow(
    firewalls: &Firewalls,
    view: &View,
    packet: &Packet,
) -> Result<Option<Packet>, Failure> {
    let store = &firewalls.store;
    let read = store.entries::<NetworksDocument>(keys::NETWORKS_DOCUMENT, Consistency::Stale);
    let networks = read.await?.value;
    Ok(translate(view, &networks, packet))
}
