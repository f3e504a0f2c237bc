//! What the tables do to the first packet of a connection, worked out from the documents.

use std::net::IpAddr;

use proto_types::documents::{
    FirewallAction, FirewallDirection, FirewallDocuments, FirewallProtocol, FirewallRule,
    FirewallScope,
};
use proto_types::{FirewallPeer, Name, PortRange};

use crate::rules::Subject;
use crate::{ClusterTraffic, Nic, Peers, guards, vms};

/// The first packet of a connection. With ICMP it is an echo request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Packet {
    /// Seen from the VM or node.
    pub direction: FirewallDirection,
    /// Its protocol.
    pub protocol: FirewallProtocol,
    /// Its source address.
    pub source: IpAddr,
    /// Its destination address, of the same IP version.
    pub destination: IpAddr,
    /// Ignored if the protocol has no ports.
    pub source_port: u16,
    /// The destination port. Ignored if the protocol has no ports.
    pub port: u16,
}

impl Packet {
    /// The ports of a DHCP client and server in the packet's IP version.
    pub(crate) fn dhcp_ports(&self) -> (u16, u16) {
        if self.source.is_ipv4() { (68, 67) } else { (546, 547) }
    }

    pub(crate) fn is_udp(&self, from: u16, to: u16) -> bool {
        self.protocol == FirewallProtocol::Udp && (self.source_port, self.port) == (from, to)
    }

    /// Whether the VM or node sends or receives it as a DHCP client.
    pub(crate) fn is_dhcp_client(&self) -> bool {
        let (client, server) = self.dhcp_ports();
        match self.direction {
            FirewallDirection::In => self.is_udp(server, client),
            FirewallDirection::Out => self.is_udp(client, server),
        }
    }
}

/// What happens to a packet, and why.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Explanation {
    /// What the kernel does.
    pub action: FirewallAction,
    /// What decided.
    pub cause: Cause,
}

/// What decides a packet's fate.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Cause {
    /// The rule at this position, counted from 1. For a rule of a group, the scope is the group.
    Rule(FirewallScope, usize),
    /// No rule matches. The scope sets the default; `None`: no document sets one.
    Default(Option<FirewallScope>),
    /// Traffic that always passes, such as "DHCP".
    BuiltIn(&'static str),
    /// A guard against spoofing, with the reason as a clause.
    Guard(&'static str),
    /// No rule or default applies to the NIC or node.
    Unfiltered,
}

/// What the guards and rules of a NIC do to a packet.
#[must_use]
pub fn explain_vm(
    documents: &FirewallDocuments,
    peers: &Peers,
    nic: &Nic,
    packet: &Packet,
) -> Explanation {
    if packet.direction == FirewallDirection::Out
        && let Some(reason) = guards::objection(nic, packet)
    {
        return Explanation { action: FirewallAction::Drop, cause: Cause::Guard(reason) };
    }
    let search = Search { documents, peers, subject: Subject::Nic(nic), packet };
    search.explain(vms::built_in(nic, packet))
}

/// What the rules of a node do to a packet.
#[must_use]
pub fn explain_node(
    documents: &FirewallDocuments,
    peers: &Peers,
    node: &Name,
    traffic: &ClusterTraffic,
    packet: &Packet,
) -> Explanation {
    explain_node_with_links(documents, peers, node, traffic, false, packet)
}

/// As [`explain_node`]. With `has_links`, the probes of redundant cluster links always pass.
#[must_use]
pub fn explain_node_with_links(
    documents: &FirewallDocuments,
    peers: &Peers,
    node: &Name,
    traffic: &ClusterTraffic,
    has_links: bool,
    packet: &Packet,
) -> Explanation {
    let search = Search { documents, peers, subject: Subject::Node(node), packet };
    search.explain(traffic.built_in(packet, has_links))
}

struct Search<'a> {
    documents: &'a FirewallDocuments,
    peers: &'a Peers,
    subject: Subject<'a>,
    packet: &'a Packet,
}

impl Search<'_> {
    fn explain(&self, built_in: Option<&'static str>) -> Explanation {
        let direction = self.packet.direction;
        let (action, cause) = if !self.subject.is_filtered(self.documents) {
            (FirewallAction::Accept, Cause::Unfiltered)
        } else if let Some(what) = built_in {
            (FirewallAction::Accept, Cause::BuiltIn(what))
        } else if let Some(found) = self.subject.scopes().iter().find_map(|it| self.first_match(it))
        {
            found
        } else if let Some((action, scope)) = self.subject.fallback(self.documents, direction) {
            (action, Cause::Default(Some(scope)))
        } else {
            (FirewallAction::Accept, Cause::Default(None))
        };
        Explanation { action: self.subject.effect(action, direction), cause }
    }

    fn first_match(&self, scope: &FirewallScope) -> Option<(FirewallAction, Cause)> {
        let indexes = self.subject.rules(self.documents, scope, self.packet.direction);
        indexes.into_iter().find_map(|index| {
            let rule = &self.documents.rules(scope)[index];
            match (&rule.group, rule.action) {
                (Some(group), _) if !matches!(scope, FirewallScope::Group(_)) => {
                    self.first_match(&FirewallScope::Group(group.clone()))
                }
                (None, Some(action)) if self.is_match(rule) => {
                    Some((action, Cause::Rule(scope.clone(), index + 1)))
                }
                _ => None,
            }
        })
    }

    fn is_match(&self, rule: &FirewallRule) -> bool {
        let has_port = |ports: &[PortRange], port: u16| {
            ports.is_empty() || ports.iter().any(|range| range.contains(port))
        };
        let has_address = |peers: &[FirewallPeer], address: IpAddr| {
            peers.is_empty()
                || self.peers.resolve(self.documents, peers).iter().any(|it| it.contains(address))
        };
        let packet = self.packet;
        rule.protocol.is_none_or(|protocol| protocol == packet.protocol)
            && has_port(&rule.ports, packet.port)
            && has_port(&rule.source_ports, packet.source_port)
            && has_address(&rule.source, packet.source)
            && has_address(&rule.destination, packet.destination)
    }
}
