//! What this node's kernel is to match. `reconcile/networks/` builds it from the node's own copy of
//! the configuration and from the taps that exist.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::sync::Arc;

use proto::{Name, NodeId};

/// The link-local address of every overlay's gateway, on every node.
pub(crate) const GATEWAY_LINK_LOCAL: Ipv6Addr = Ipv6Addr::new(0xfe80, 0, 0, 0, 0, 0, 0, 1);

/// The networks, members and NICs as one node sees them.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct View {
    /// Empty on a witness.
    pub(crate) overlays: Vec<Overlay>,
    /// All members, including this node and witnesses.
    pub(crate) members: Vec<Member>,
    /// The NICs that have a tap here, including those of starts and incoming migrations.
    pub(crate) nics: Vec<LocalNic>,
    /// Every VM of the cluster that has a tag or an address.
    pub(crate) vms: Arc<BTreeMap<Name, Vm>>,
    /// Empty unless an overlay has NAT.
    pub(crate) protected: Protected,
}

/// The first and the last port of a range.
pub(crate) type Ports = (u16, u16);

/// The destinations at which a guest behind NAT would pass for its node.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Protected {
    /// The addresses of the members' interfaces.
    pub(crate) nodes: BTreeSet<IpAddr>,
    /// The TCP and UDP ports of storage servers.
    pub(crate) storage: BTreeMap<IpAddr, BTreeSet<Ports>>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Overlay {
    pub(crate) name: Name,
    pub(crate) bridge: String,
    pub(crate) vni: u32,
    /// The MTU of the guests.
    pub(crate) mtu: u16,
    /// The gateway's address and the subnet's prefix length.
    pub(crate) gateway4: Option<(Ipv4Addr, u8)>,
    pub(crate) gateway6: Option<(Ipv6Addr, u8)>,
    pub(crate) nat: bool,
    /// Its guests may reach [`Protected::storage`].
    pub(crate) reach_storage: bool,
    pub(crate) encrypt: bool,
    /// The DNS domain of its VMs.
    pub(crate) domain: String,
    pub(crate) forwards: Vec<Forward>,
}

impl Overlay {
    /// The same on every node, so that a migrated guest's neighbor cache stays valid.
    pub(crate) fn gateway_mac(&self) -> [u8; 6] {
        proto::documents::Overlay::gateway_mac_of(self.vni)
    }

    /// The gateway's addresses in the subnets, with the prefix lengths.
    pub(crate) fn gateways(&self) -> impl Iterator<Item = (IpAddr, u8)> + use<> {
        let v4 = self.gateway4.map(|(address, bits)| (IpAddr::V4(address), bits));
        v4.into_iter().chain(self.gateway6.map(|(address, bits)| (IpAddr::V6(address), bits)))
    }

    /// The VXLAN interface.
    pub(crate) fn tunnel(&self) -> String {
        format!("hfvx{}", self.vni)
    }
}

/// Where this node sends the connections to one of its ports, for one address family.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Forward {
    pub(crate) is_udp: bool,
    pub(crate) port: u16,
    /// The VM if it runs here, otherwise the same port of the node that runs it.
    pub(crate) to: (IpAddr, u16),
    /// Nodes that may connect to the same port to replicate a disk without encryption.
    pub(crate) replicating: Vec<IpAddr>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Member {
    pub(crate) id: NodeId,
    pub(crate) name: String,
    pub(crate) is_self: bool,
    pub(crate) witness: bool,
    /// What its advertised address resolves to, in ascending order. Empty: it never resolved.
    pub(crate) addresses: Vec<IpAddr>,
    /// Its address inside the WireGuard tunnel.
    pub(crate) tunnel_address: Ipv6Addr,
    pub(crate) api_port: u16,
    pub(crate) enrol_port: u16,
}

impl Member {
    /// Its first address in the family of `other`.
    pub(crate) fn address_like(&self, other: IpAddr) -> Option<IpAddr> {
        self.addresses.iter().copied().find(|address| address.is_ipv4() == other.is_ipv4())
    }
}

/// A NIC whose tap exists on this node. The tap may still be down.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct LocalNic {
    pub(crate) tap: String,
    pub(crate) vm: Name,
    pub(crate) network: Name,
    pub(crate) bridge: String,
    pub(crate) mac: [u8; 6],
    /// From the VM's current document.
    pub(crate) addresses: Vec<IpAddr>,
    /// Whether the document leaves the guards against spoofing on. They apply only on overlays.
    pub(crate) guarded: bool,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Vm {
    pub(crate) tags: Vec<String>,
    /// The addresses of its NICs in their order, each with its network.
    pub(crate) addresses: Vec<(Name, IpAddr)>,
}

impl View {
    pub(crate) fn overlay(&self, network: &Name) -> Option<&Overlay> {
        self.overlays.iter().find(|overlay| overlay.name == *network)
    }

    pub(crate) fn own_member(&self) -> Option<&Member> {
        self.members.iter().find(|member| member.is_self)
    }
}

/// The overlay `lab`, as node 1 of two nodes and a witness sees it.
#[cfg(test)]
pub(crate) fn example() -> View {
    let member = |number: u8| Member {
        id: NodeId(number.into()),
        name: format!("n{number}"),
        is_self: number == 1,
        witness: number == 3,
        addresses: vec![IpAddr::from([192, 0, 2, number])],
        tunnel_address: Ipv6Addr::new(0xfd00, 0, 0, 0, 0, 0, 0, number.into()),
        api_port: 7400,
        enrol_port: 7401,
    };
    let lab = Overlay {
        name: "lab".parse().unwrap(),
        bridge: "hfo7".to_owned(),
        vni: 7,
        mtu: 1450,
        gateway4: Some((Ipv4Addr::new(10, 10, 0, 1), 24)),
        gateway6: None,
        nat: true,
        reach_storage: false,
        encrypt: false,
        domain: "lab.internal".to_owned(),
        forwards: Vec::new(),
    };
    View { overlays: vec![lab], members: (1..=3).map(member).collect(), ..View::default() }
}
