//! One firewall rule.

use crate::documents::parse::Faults;
use crate::schema::{table, words};
use crate::{FirewallPeer, Name, PortRange, is_tag};

words! {
    /// What happens to a connection.
    pub enum FirewallAction {
        /// Let it pass.
        Accept = "accept",
        /// Discard its packets without an answer.
        Drop = "drop",
        /// Discard its packets and send an error. A connection to a VM is dropped instead.
        Reject = "reject",
    }

    /// Who opens a connection, seen from the VM or node.
    pub enum FirewallDirection {
        /// To the VM or node.
        In = "in",
        /// From the VM or node.
        Out = "out",
    }

    /// An IP protocol.
    pub enum FirewallProtocol {
        /// TCP.
        Tcp = "tcp",
        /// UDP.
        Udp = "udp",
        /// ICMP in IPv4, and ICMPv6 in IPv6.
        Icmp = "icmp",
        /// SCTP.
        Sctp = "sctp",
        /// GRE.
        Gre = "gre",
        /// IPsec ESP.
        Esp = "esp",
        /// IPsec AH.
        Ah = "ah",
        /// VRRP.
        Vrrp = "vrrp",
    }
}

impl FirewallProtocol {
    /// The protocol number in a packet of this family.
    #[must_use]
    pub fn number(self, ipv6: bool) -> u8 {
        match self {
            Self::Tcp => 6,
            Self::Udp => 17,
            Self::Icmp if ipv6 => 58,
            Self::Icmp => 1,
            Self::Sctp => 132,
            Self::Gre => 47,
            Self::Esp => 50,
            Self::Ah => 51,
            Self::Vrrp => 112,
        }
    }

    /// Whether its packets have ports.
    #[must_use]
    pub fn has_ports(self) -> bool {
        matches!(self, Self::Tcp | Self::Udp | Self::Sctp)
    }
}

table! {
    /// A firewall rule. It matches a connection that meets all of its conditions, in IPv4 and IPv6.
    /// It has either `action` or `group`.
    #[derive(Default)]
    pub struct FirewallRule {
        /// Whether the rule is for connections to the VM or node, or from it.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        direction: Option<FirewallDirection>, otherwise "\"in\"";
        /// What happens to a connection that matches. "reject" sends an error, except for a
        /// connection to a VM, where it acts as "drop".
        #[serde(default, skip_serializing_if = "Option::is_none")]
        action: Option<FirewallAction>, otherwise "none; the rule has `group`";
        /// Match the rules of this group here, in both directions. Only `tags`, `network`,
        /// `disabled` and `comment` can go with it.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        group: Option<Name>, otherwise "none";
        /// The IP protocol. "icmp" includes ICMPv6.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        protocol: Option<FirewallProtocol>, otherwise "any";
        /// Destination ports, for example `[22, "8000-8099"]`. They need TCP, UDP or SCTP.
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        ports: Vec<PortRange>, default "[]", where "at most 64 entries" => |ports| ports.len() <= 64;
        /// Source ports. They need TCP, UDP or SCTP.
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        source_ports: Vec<PortRange>, default "[]",
            where "at most 64 entries" => |ports| ports.len() <= 64;
        /// Source addresses, for example `["192.0.2.0/24", "set:office", "tag:web", "network:lab"]`.
        /// A tag stands for the overlay addresses of the VMs that have it. Empty: any address.
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        source: Vec<FirewallPeer>, default "[]",
            where "at most 64 entries; use a set for more" => |peers| peers.len() <= 64;
        /// Destination addresses, written like `source`. Empty: any address.
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        destination: Vec<FirewallPeer>, default "[]",
            where "at most 64 entries; use a set for more" => |peers| peers.len() <= 64;
        /// Apply the rule only to VMs with one of these tags. Only in the cluster's `vms.rules`.
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        tags: Vec<String>, default "[]",
            where "at most 64 tags, each 1 to 64 letters, digits, _, -, + and ." => |tags| {
                tags.len() <= 64 && tags.iter().all(|tag| is_tag(tag))
            };
        /// Apply the rule only to NICs on this network. Not in a group, and not for nodes.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        network: Option<Name>, otherwise "all NICs";
        /// Keep the rule, but do not apply it.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        disabled: bool, default "false";
        /// Free-form notes.
        #[serde(default, skip_serializing_if = "String::is_empty")]
        comment: String, default "\"\"", where "at most 256 bytes" => |text| text.len() <= 256;
    }
}

impl FirewallRule {
    /// The direction of a rule that has an action.
    #[must_use]
    pub fn applies_to(&self) -> FirewallDirection {
        self.direction.unwrap_or(FirewallDirection::In)
    }

    /// Whether `tags` selects a VM with these tags.
    #[must_use]
    pub fn selects(&self, tags: &[String]) -> bool {
        self.tags.is_empty() || self.tags.iter().any(|tag| tags.contains(tag))
    }

    /// Its sources and destinations.
    pub fn peers(&self) -> impl Iterator<Item = &FirewallPeer> {
        self.source.iter().chain(&self.destination)
    }

    fn fault(&self, place: Place) -> Option<&'static str> {
        let has_ports = !self.ports.is_empty() || !self.source_ports.is_empty();
        let has_conditions = has_ports
            || self.direction.is_some()
            || self.protocol.is_some()
            || self.peers().next().is_some();
        Some(if self.action.is_some() == self.group.is_some() {
            "a rule needs either `action` (accept, drop or reject) or `group`"
        } else if self.group.is_some() && place == Place::Group {
            "a group cannot use another group"
        } else if self.group.is_some() && has_conditions {
            "a rule with `group` cannot have a direction, protocol, ports or addresses: set them \
             in the group's rules"
        } else if has_ports && !self.protocol.is_some_and(FirewallProtocol::has_ports) {
            "ports need the protocol \"tcp\", \"udp\" or \"sctp\""
        } else if !self.tags.is_empty() && place != Place::AllVms {
            "`tags` is valid only in the cluster's rules for VMs; to match a peer by its tag, use \
             the source or destination \"tag:TAG\""
        } else if self.network.is_some() && matches!(place, Place::Group | Place::Node) {
            "`network` is valid only in rules for VMs; to match a network's addresses, use the \
             source or destination \"network:NAME\""
        } else if self.mixes_families() {
            "the source and the destination have no IP version in common, so the rule never matches"
        } else {
            return None;
        })
    }

    fn mixes_families(&self) -> bool {
        let only = |peers: &[FirewallPeer], ipv6: bool| {
            !peers.is_empty()
                && peers.iter().all(|peer| {
                    matches!(peer, FirewallPeer::Addresses(it) if it.first().is_ipv6() == ipv6)
                })
        };
        [false, true].into_iter().any(|v6| only(&self.source, v6) && only(&self.destination, !v6))
    }
}

/// The kind of list that a rule is in.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Place {
    AllVms,
    Vm,
    Node,
    Group,
}

pub(super) fn check(rules: &[FirewallRule], place: Place, faults: &mut Faults) {
    for (index, rule) in rules.iter().enumerate() {
        if let Some(fault) = rule.fault(place) {
            faults.within("rules", |faults| faults.within(index, |faults| faults.add(fault)));
        }
    }
}

#[cfg(test)]
mod tests {
    use crate::documents::{AnyDocument, DocumentKind};

    #[test]
    fn a_rule_that_cannot_work_is_refused_at_its_line() {
        for (kind, rule, cause) in [
            (DocumentKind::VmFirewall, "protocol = 'tcp'", "either `action`"),
            (DocumentKind::VmFirewall, "action = 'drop'\ngroup = 'a'", "either `action`"),
            (DocumentKind::VmFirewall, "group = 'a'\nprotocol = 'tcp'", "cannot have a direction"),
            (DocumentKind::VmFirewall, "action = 'drop'\nports = [22]", "ports need"),
            (DocumentKind::VmFirewall, "action = 'drop'\ntags = ['a']", "`tags` is valid only"),
            (DocumentKind::NodeFirewall, "action = 'drop'\nnetwork = 'a'", "`network` is valid"),
            (
                DocumentKind::NodeFirewall,
                "action = 'drop'\nsource = ['::1']\ndestination = ['10.0.0.1']",
                "no IP version in common",
            ),
        ] {
            let text = format!("[[rules]]\naction = 'accept'\n[[rules]]\n{rule}\n");
            let error = AnyDocument::parse(kind, &text).unwrap_err().to_string();
            assert!(error.starts_with("line 3,") && error.contains(cause), "{error}");
        }
        let nested = AnyDocument::parse(DocumentKind::Firewall, "[[groups.a.rules]]\ngroup = 'a'");
        assert!(nested.unwrap_err().to_string().contains("another group"));
    }
}
