//! `firewall explain`: follows the first packet of a connection past its sender's rules, the gateway
//! and its receiver's rules.

use std::net::{IpAddr, SocketAddr};

use cluster::Consistency;
use firewall::{Cause, Explanation, Packet};
use proto::documents::{
    FirewallAction, FirewallDirection, FirewallDocuments, FirewallProtocol, FirewallScope, Role,
};
use proto::record::Placement;
use proto::v1::firewall_client::FirewallClient;
use proto::{AddressRange, Name, NodeId, keys, parse_mac, v1};

use super::{Firewalls, excerpt, forwarded, invalid, messages};
use crate::access::Caller;
use crate::failure::Failure;
use crate::network::firewall::{explain_node, explain_vm};
use crate::network::view::{LocalNic, Overlay, View};

const SOURCE_PORT: u16 = 49152;

fn address(text: &str) -> Result<Option<IpAddr>, Failure> {
    let parsed = (!text.is_empty()).then(|| text.trim().parse::<IpAddr>()).transpose();
    parsed.map_err(|_| invalid(format!("`{}` is not an IP address", excerpt(text))))
}

/// The packet of a request. `own` has the addresses of the VM's NIC or of the node.
fn packet_of(request: &v1::ExplainFirewallRequest, own: &[IpAddr]) -> Result<Packet, Failure> {
    let direction = messages::direction(&request.direction)?.unwrap_or(FirewallDirection::In);
    let protocol = messages::protocol(&request.protocol)?.unwrap_or(FirewallProtocol::Tcp);
    let (source, destination) = (address(&request.source)?, address(&request.destination)?);
    let is_in = direction == FirewallDirection::In;
    let ((near, near_flag), (far, far_flag)) = match is_in {
        true => ((destination, "--destination"), (source, "--source")),
        false => ((source, "--source"), (destination, "--destination")),
    };
    let far = far.ok_or_else(|| {
        invalid("the address of the other end is missing").with_remedy(format!("pass {far_flag}"))
    })?;
    let known = own.iter().copied().find(|address| address.is_ipv4() == far.is_ipv4());
    let near = near.or(known).ok_or_else(|| {
        invalid(format!("`{}` has no known address of this IP version", request.scope))
            .with_remedy(format!("pass {near_flag}"))
    })?;
    if near.is_ipv4() != far.is_ipv4() {
        return Err(invalid("the source and the destination must have the same IP version"));
    }
    let number = |port: u32| u16::try_from(port).map_err(|_| invalid("a port is 1 to 65535"));
    let (port, source_port) = (number(request.port)?, number(request.source_port)?);
    if protocol.has_ports() && port == 0 {
        let cause = format!("a {} packet needs a destination port", protocol.word());
        return Err(invalid(cause).with_remedy("pass --port"));
    }
    let source_port = if source_port == 0 { SOURCE_PORT } else { source_port };
    let (source, destination) = if is_in { (far, near) } else { (near, far) };
    Ok(Packet { direction, protocol, source, destination, source_port, port })
}

/// The VM's node, and its NICs as they are while it runs.
async fn nics_of(firewalls: &Firewalls, vm: &Name) -> Result<(NodeId, Vec<LocalNic>), Failure> {
    let store = &firewalls.store;
    let placement = store.record::<Placement>(&keys::placement(vm), Consistency::Stale).await?;
    let placement = placement.ok_or_else(|| Failure::vm_not_found(vm))?.value;
    let specs = store.with_specs(Consistency::Stale, |specs| {
        specs.get(vm).map(|spec| spec.nics.clone()).unwrap_or_default()
    });
    let (specs, networks) = (specs.await?, store.networks(Consistency::Stale).await?);
    let mut nics = Vec::new();
    for (index, nic) in specs.iter().enumerate() {
        let network = networks.iter().find(|network| network.name == nic.network);
        nics.push(LocalNic {
            tap: String::new(),
            vm: vm.clone(),
            network: nic.network.clone(),
            bridge: network.map(|network| network.bridge.clone()).unwrap_or_default(),
            mac: nic.mac.as_deref().and_then(parse_mac).unwrap_or(placement.vm_id.mac(index)),
            addresses: nic.addresses().collect(),
            guarded: nic.guard.unwrap_or(true),
        });
    }
    Ok((placement.owner, nics))
}

pub(super) fn overlay_of(view: &View, address: IpAddr) -> Option<&Overlay> {
    view.overlays.iter().find(|overlay| {
        let mut subnets =
            overlay.gateways().filter_map(|(at, bits)| AddressRange::subnet(at, bits));
        subnets.any(|subnet| subnet.contains(address))
    })
}

/// The requested NIC, else the one with an address of the packet, else one on a network of the packet.
fn choose(
    view: &View,
    request: &v1::ExplainFirewallRequest,
    nics: &[LocalNic],
) -> Result<LocalNic, Failure> {
    let mut ends = [address(&request.destination)?, address(&request.source)?];
    if messages::direction(&request.direction)? == Some(FirewallDirection::Out) {
        ends.reverse();
    }
    let [near, far] = ends;
    let network = far.and_then(|far| overlay_of(view, far)).map(|overlay| &overlay.name);
    let found = match request.nic {
        Some(index) => nics.get(index as usize),
        None => nics
            .iter()
            .find(|nic| near.is_some_and(|near| nic.addresses.contains(&near)))
            .or_else(|| nics.iter().find(|nic| Some(&nic.network) == network))
            .or(nics.first()),
    };
    found.cloned().ok_or_else(|| {
        invalid(format!("`{}` has no NIC {}", request.scope, request.nic.unwrap_or(0)))
    })
}

/// Why the gateway drops a guest's packet. `network/gateway.rs` has its rules.
fn gateway_objection(view: &View, packet: &Packet) -> Option<String> {
    let (from, to) = (overlay_of(view, packet.source)?, packet.destination);
    let is_gateway = |address: IpAddr| from.gateways().any(|(gateway, _)| gateway == address);
    let is_on_link = match to {
        IpAddr::V4(to) => to.is_broadcast() || to.is_multicast(),
        IpAddr::V6(to) => to.is_multicast() || to.is_unicast_link_local(),
    };
    if is_on_link || is_gateway(packet.source) {
        return None;
    }
    let is_udp = packet.protocol == FirewallProtocol::Udp;
    let is_tcp_or_udp = is_udp || packet.protocol == FirewallProtocol::Tcp;
    if is_gateway(to) {
        let is_served = packet.protocol == FirewallProtocol::Icmp
            || is_tcp_or_udp && packet.port == 53
            || is_udp && packet.port == if to.is_ipv4() { 67 } else { 547 };
        return (!is_served).then(|| "it answers only DHCP, DNS and ping".to_owned());
    }
    if let Some(other) = overlay_of(view, to) {
        return (other.name != from.name).then(|| "it does not route between overlays".to_owned());
    }
    let is_advertised = view.members.iter().any(|member| member.addresses.contains(&to));
    if is_advertised || view.protected.nodes.contains(&to) {
        let mut forwards = view.overlays.iter().flat_map(|overlay| &overlay.forwards);
        let is_forwarded =
            is_tcp_or_udp && forwards.any(|it| it.is_udp == is_udp && it.port == packet.port);
        return (!is_forwarded).then(|| "guests cannot reach the ports of nodes".to_owned());
    }
    let mut storage = view.protected.storage.get(&to).into_iter().flatten();
    if is_tcp_or_udp
        && !from.reach_storage
        && storage.any(|&(first, last)| (first..=last).contains(&packet.port))
    {
        return Some("guests cannot reach the storage ports of the nodes' servers".to_owned());
    }
    if matches!(to, IpAddr::V4(to) if to.is_link_local()) {
        return Some("it does not route link-local addresses".to_owned());
    }
    (!from.nat).then(|| format!("network `{}` has no NAT", from.name))
}

/// Why the gateway drops a packet that the node receives from the outside.
fn outside_objection(view: &View, packet: &Packet) -> Option<String> {
    let to = overlay_of(view, packet.destination)?;
    let is_gateway = to.gateways().any(|(gateway, _)| gateway == packet.destination);
    (!is_gateway && overlay_of(view, packet.source).is_none())
        .then(|| format!("only port forwards lead from the outside to network `{}`", to.name))
}

/// Whether a packet to the node is a guest's DHCP or DNS request, which passes any node rule.
fn is_guest_request(view: &View, packet: &Packet) -> bool {
    let is_served = matches!(
        (packet.protocol, packet.port),
        (FirewallProtocol::Udp, 53 | 67 | 547) | (FirewallProtocol::Tcp, 53)
    );
    is_served
        && packet.direction == FirewallDirection::In
        && overlay_of(view, packet.source).is_some()
}

/// The step at a node that forwards a packet. `packet` is what the VM receives.
fn forwarding(
    node: &FirewallScope,
    nic: Option<&LocalNic>,
    packet: &Packet,
) -> v1::FirewallDecision {
    let target = match nic {
        Some(nic) => {
            format!(
                "port {} of vm/{}, which sees the source {}",
                packet.port, nic.vm, packet.source
            )
        }
        None => "a VM".to_owned(),
    };
    v1::FirewallDecision {
        subject: node.to_string(),
        direction: FirewallDirection::In.word().to_owned(),
        accepted: true,
        cause: "built-in".to_owned(),
        text: format!("{node}, in: forwarded to {target}; node rules do not apply"),
        ..v1::FirewallDecision::default()
    }
}

fn decision(
    documents: &FirewallDocuments,
    subject: &FirewallScope,
    direction: FirewallDirection,
    Explanation { action, cause }: Explanation,
) -> v1::FirewallDecision {
    let mut decision = v1::FirewallDecision {
        subject: subject.to_string(),
        direction: direction.word().to_owned(),
        accepted: action == FirewallAction::Accept,
        ..v1::FirewallDecision::default()
    };
    let (word, why) = match cause {
        Cause::Rule(scope, position) => {
            let rule = documents.rules(&scope).get(position.wrapping_sub(1));
            decision.rule = rule.map(messages::rule_message);
            decision.scope = scope.to_string();
            decision.position = u32::try_from(position).unwrap_or(u32::MAX);
            ("rule", format!("by rule {position} of {scope}"))
        }
        Cause::Default(Some(scope)) => {
            decision.scope = scope.to_string();
            ("default", format!("by the default of {scope}, because no rule matches"))
        }
        Cause::Default(None) => ("default", "because no rule matches and no default is set".into()),
        Cause::BuiltIn(what) => ("built-in", format!("by the built-in rule for {what}")),
        Cause::Guard(why) => ("guard", format!("by the guards against spoofing: {why}")),
        Cause::Unfiltered => ("unfiltered", "because it has no rules".to_owned()),
    };
    let verb = match action {
        FirewallAction::Accept => "accepted",
        FirewallAction::Drop => "dropped",
        FirewallAction::Reject => "rejected",
    };
    decision.cause = word.to_owned();
    decision.text = format!("{subject}, {}: {verb} {why}", direction.word());
    decision
}

async fn forward(
    firewalls: &Firewalls,
    caller: &Caller,
    node: NodeId,
    request: &v1::ExplainFirewallRequest,
) -> Result<v1::FirewallExplanation, Failure> {
    let (peers, request) = (&firewalls.peers, caller.request(request.clone())?);
    let answer = FirewallClient::new(peers.channel(node)?).explain(request).await;
    Ok(answer.map_err(|status| peers.unreachable(node, &status))?.into_inner())
}

/// The NIC of another VM that has this address, if the caller may see that VM.
async fn other_end(
    firewalls: &Firewalls,
    caller: &Caller,
    view: &View,
    address: IpAddr,
) -> Result<Option<LocalNic>, Failure> {
    let found = view.vms.iter().find(|(_, vm)| vm.addresses.iter().any(|it| it.1 == address));
    let Some((vm, _)) = found else { return Ok(None) };
    if !caller.sees(&firewalls.store, vm).await {
        return Ok(None);
    }
    let (_, nics) = nics_of(firewalls, vm).await?;
    Ok(nics.into_iter().find(|nic| nic.addresses.contains(&address)))
}

pub async fn explain(
    firewalls: &Firewalls,
    caller: &Caller,
    request: &v1::ExplainFirewallRequest,
) -> Result<v1::FirewallExplanation, Failure> {
    let subject = firewalls.scope(caller, &request.scope, Role::Viewer).await?;
    let members = firewalls.store.cluster().members();
    let own = members.into_iter().find(|member| member.node_id == firewalls.node_id);
    let (node, own_nics) = match &subject {
        FirewallScope::Node(node) => (firewalls.member(node.as_str())?, None),
        FirewallScope::Vm(vm) => {
            let (owner, nics) = nics_of(firewalls, vm).await?;
            // A witness knows no overlays.
            let is_witness = own.as_ref().is_some_and(|own| own.witness);
            (if is_witness { owner } else { firewalls.node_id }, Some(nics))
        }
        _ => {
            let cause = format!("`{subject}` is neither a VM nor a node");
            return Err(invalid(cause).with_remedy("pass --vm or --node"));
        }
    };
    if node != firewalls.node_id {
        return forward(firewalls, caller, node, request).await;
    }
    firewalls.store.shared_firewall(firewalls.store.freshest()).await?;
    let status = firewalls.networks.refresh().await;
    let (view, rules) = (&*status.view, &*status.firewall);
    let at_nic = |nic: &LocalNic, packet: &Packet| {
        let explanation = explain_vm(view, rules, nic, packet);
        decision(rules.current(), &FirewallScope::Vm(nic.vm.clone()), packet.direction, explanation)
    };
    let (mut behind, mut objection) = (None, None);
    let (packet, near) = match own_nics {
        Some(nics) => {
            let nic = choose(view, request, &nics)?;
            let packet = packet_of(request, &nic.addresses)?;
            (packet, at_nic(&nic, &packet))
        }
        None => {
            let advertised = own.and_then(|own| own.api_address.parse::<SocketAddr>().ok());
            let mut addresses: Vec<IpAddr> = advertised.iter().map(SocketAddr::ip).collect();
            addresses.extend(view.own_member().iter().flat_map(|it| it.addresses.clone()));
            let packet = packet_of(request, &addresses)?;
            let mut explanation = explain_node(view, rules, &packet);
            if explanation.cause != Cause::Unfiltered && is_guest_request(view, &packet) {
                let cause = Cause::BuiltIn("the DHCP and DNS requests of guests");
                explanation = Explanation { action: FirewallAction::Accept, cause };
            }
            let mut near = decision(rules.in_force(), &subject, packet.direction, explanation);
            if packet.direction == FirewallDirection::In {
                objection = outside_objection(view, &packet);
                if let Some(inner) = forwarded::follow(firewalls, view, &packet).await? {
                    let nic = other_end(firewalls, caller, view, inner.destination).await?;
                    near = forwarding(&subject, nic.as_ref(), &inner);
                    behind = nic.map(|nic| at_nic(&nic, &inner));
                }
            }
            (packet, near)
        }
    };
    let (far, direction) = match packet.direction {
        FirewallDirection::In => (packet.source, FirewallDirection::Out),
        FirewallDirection::Out => (packet.destination, FirewallDirection::In),
    };
    let far = other_end(firewalls, caller, view, far).await?;
    let far = far.map(|nic| at_nic(&nic, &Packet { direction, ..packet }));
    let objection = objection.or_else(|| gateway_objection(view, &packet));
    let gateway = objection.map(|why| v1::FirewallDecision {
        subject: "gateway".to_owned(),
        direction: FirewallDirection::In.word().to_owned(),
        cause: "built-in".to_owned(),
        text: format!("gateway: dropped, because {why}"),
        ..v1::FirewallDecision::default()
    });
    let path = match packet.direction {
        FirewallDirection::In => [far, gateway, Some(near), behind],
        FirewallDirection::Out => [Some(near), gateway, far, None],
    };
    let mut decisions: Vec<v1::FirewallDecision> = path.into_iter().flatten().collect();
    let stop = decisions.iter().position(|decision| !decision.accepted);
    decisions.truncate(stop.map_or(usize::MAX, |index| index + 1));
    Ok(v1::FirewallExplanation {
        accepted: stop.is_none(),
        source: packet.source.to_string(),
        destination: packet.destination.to_string(),
        decisions,
    })
}
