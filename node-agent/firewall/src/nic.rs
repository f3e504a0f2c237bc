//! A VM's NIC as the firewall sees it, and how its tracked connections are recognized.

use std::net::IpAddr;

use proto_types::{Name, format_mac};

use crate::hash;
use crate::table::{interface, is_plain};

/// One NIC of a VM.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Nic {
    /// Its tap on this node. `explain_vm` does not use it.
    pub tap: String,
    /// The bridge of its network. `explain_vm` does not use it.
    pub bridge: String,
    /// Its VM.
    pub vm: Name,
    /// The VM's tags.
    pub tags: Vec<String>,
    /// Its network.
    pub network: Name,
    /// Its MAC address.
    pub mac: [u8; 6],
    /// The addresses that its overlay network assigned to it.
    pub addresses: Vec<IpAddr>,
    /// The gateway addresses of its overlay network. Empty on a bridge network.
    pub gateways: Vec<IpAddr>,
    /// Whether its document leaves the guards on. They apply only on an overlay network.
    pub guarded: bool,
}

impl Nic {
    pub(crate) fn is_on_overlay(&self) -> bool {
        !self.gateways.is_empty()
    }

    pub(crate) fn has_guards(&self) -> bool {
        self.guarded && self.is_on_overlay()
    }

    /// A set element that begins with the tap.
    pub(crate) fn element(&self, rest: impl std::fmt::Display) -> String {
        format!("{} . {rest}", interface(&self.tap))
    }

    /// The tap, source and destination of the frames that a migration's source writes back to the
    /// tap (`vmm-core/src/virtio/net/forward.rs`).
    pub(crate) fn forwarded_frames(&self) -> String {
        let mut source = self.mac;
        source[0] = (source[0] ^ 0x04) | 0x02;
        self.element(format!("{} . {}", format_mac(source), format_mac(self.mac)))
    }
}

/// The conntrack zone of the frames that a bridge network switches, the same on every node.
///
/// Frames to and from the node itself are in zone 0. So are overlay networks: their subnets are
/// disjoint, and NAT has to find the same entries.
#[must_use]
pub fn zone(bridge: &str) -> u16 {
    if is_plain(bridge) { nonzero(bridge.as_bytes()) } else { 0 }
}

/// What a filtered NIC writes into the mark of its connections: into the high half when it sends in
/// the original direction, and into the low half when it replies. Never 0. Two NICs can have the same.
#[must_use]
pub fn nic_mark(mac: [u8; 6]) -> u16 {
    nonzero(&mac)
}

fn nonzero(bytes: &[u8]) -> u16 {
    u16::try_from(hash(bytes) % 0xffff + 1).unwrap_or(u16::MAX)
}
