//! Overlay networks: their port forwards, their settings with the defaults applied, and their rules.

use core::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::collections::{BTreeMap, BTreeSet};

use super::networks::{NetworkSpec, NetworksDocument};
use super::parse::Faults;
use super::vm::NicSpec;
use crate::schema::{table, words};
use crate::{MIGRATION_PORTS, Name, Subnet};

/// The network that is created when a VM names it and it does not exist.
pub const DEFAULT_NETWORK: &str = "default";
/// The highest VXLAN network identifier.
pub const VNI_MAX: u32 = 0x00ff_ffff;
/// The smallest MTU that IPv6 allows (RFC 8200, section 5).
const IPV6_MTU_MIN: u16 = 1280;
/// Ranges in which a guest cannot have an ordinary unicast address.
const RESERVED: [&str; 7] =
    ["0.0.0.0/8", "127.0.0.0/8", "169.254.0.0/16", "224.0.0.0/3", "::/8", "fe80::/10", "ff00::/8"];

words! {
    /// How a network connects its VMs.
    pub enum NetworkKind {
        /// A Linux bridge on each node. The nodes' uplinks connect the bridges.
        Bridge = "bridge",
        /// A VXLAN network across all nodes, with addresses, DHCP, DNS and a gateway.
        Overlay = "overlay",
    }

    /// The protocol of a port forward.
    pub enum ForwardProtocol {
        /// TCP.
        Tcp = "tcp",
        /// UDP.
        Udp = "udp",
    }
}

table! {
    /// Forwards a port of every node to a VM on this network.
    pub struct ForwardSpec {
        /// Protocol of the port.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        protocol: Option<ForwardProtocol>, otherwise "`tcp`";
        /// Port on the nodes.
        port: u16, required, where "1 to 65535" => |port| *port != 0;
        /// VM that receives the connections, at the addresses of its first NIC on this network.
        vm: Name, required;
        /// Port of the VM.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        to_port: Option<u16>, otherwise "`port`", where "1 to 65535" => |port| *port != Some(0);
    }
}

impl ForwardSpec {
    /// The protocol, or its default.
    #[must_use]
    pub fn protocol(&self) -> ForwardProtocol {
        self.protocol.unwrap_or(ForwardProtocol::Tcp)
    }

    /// The VM's port, or its default.
    #[must_use]
    pub fn to_port(&self) -> u16 {
        self.to_port.unwrap_or(self.port)
    }

    /// What the cluster itself uses the port for, at its default settings.
    fn reserved_for(&self) -> Option<&'static str> {
        match (self.protocol(), self.port) {
            (ForwardProtocol::Tcp, 22) => Some("SSH to the nodes"),
            (ForwardProtocol::Udp, 7799) => Some("WireGuard"),
            (ForwardProtocol::Tcp, 7400 | 7401) => Some("the cluster's API"),
            (ForwardProtocol::Tcp, port) if MIGRATION_PORTS.contains(&port) => Some("migration"),
            (ForwardProtocol::Udp, 4789) => Some("VXLAN"),
            _ => None,
        }
    }
}

/// An overlay network with the defaults applied. It is the same on every node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Overlay {
    /// The network's name.
    pub name: Name,
    /// The VXLAN network identifier, from 1 to [`VNI_MAX`].
    pub vni: u32,
    /// The IPv4 subnet.
    pub subnet: Option<Subnet>,
    /// The IPv6 subnet.
    pub subnet6: Option<Subnet>,
    /// Whether traffic to the outside gets the node's address.
    pub nat: bool,
    /// Whether traffic between nodes uses their WireGuard links.
    pub encrypt: bool,
    /// The DNS domain of the VMs' names, in lower case.
    pub domain: String,
    /// The guests' MTU.
    pub mtu: u16,
    /// The port forwards.
    pub forwards: Vec<ForwardSpec>,
}

impl Overlay {
    /// The default MTU: 1500 less the VXLAN headers over IPv4.
    pub const MTU: u16 = 1450;
    /// The default MTU with encryption: WireGuard takes up to 80 bytes, and VXLAN within it 70.
    pub const ENCRYPTED_MTU: u16 = 1350;

    /// The name of the network's bridge on every node.
    #[must_use]
    pub fn bridge(&self) -> String {
        format!("hfo{}", self.vni)
    }

    /// The gateway's MAC address on every node.
    #[must_use]
    pub fn gateway_mac(&self) -> [u8; 6] {
        Self::gateway_mac_of(self.vni)
    }

    /// The gateway's MAC address in the overlay with this VNI.
    #[must_use]
    pub fn gateway_mac_of(vni: u32) -> [u8; 6] {
        let [_, high, middle, low] = vni.to_be_bytes();
        [0x02, 0x68, 0x66, high, middle, low]
    }

    /// The gateway's IPv4 address, which is also the DHCP and DNS server's.
    #[must_use]
    pub fn gateway(&self) -> Option<Ipv4Addr> {
        match self.subnet?.gateway() {
            IpAddr::V4(address) => Some(address),
            IpAddr::V6(_) => None,
        }
    }

    /// The gateway's IPv6 address, which is also the DNS server's.
    #[must_use]
    pub fn gateway6(&self) -> Option<Ipv6Addr> {
        match self.subnet6?.gateway() {
            IpAddr::V6(address) => Some(address),
            IpAddr::V4(_) => None,
        }
    }

    /// The subnets, IPv4 first.
    pub fn subnets(&self) -> impl Iterator<Item = Subnet> + use<> {
        self.subnet.into_iter().chain(self.subnet6)
    }
}

impl NicSpec {
    /// The NIC's addresses on its overlay network, IPv4 first.
    pub fn addresses(&self) -> impl Iterator<Item = IpAddr> + use<> {
        self.ip.map(IpAddr::V4).into_iter().chain(self.ip6.map(IpAddr::V6))
    }
}

impl NetworkSpec {
    /// Whether this is an overlay network.
    #[must_use]
    pub fn is_overlay(&self) -> bool {
        self.kind == Some(NetworkKind::Overlay)
    }

    /// The settings of an overlay network with this name. `None` for a bridged network.
    #[must_use]
    pub fn overlay(&self, name: &Name) -> Option<Overlay> {
        let mtu = if self.encrypt { Overlay::ENCRYPTED_MTU } else { Overlay::MTU };
        self.is_overlay().then(|| Overlay {
            name: name.clone(),
            vni: self.vni.unwrap_or_else(|| default_vni(name)),
            subnet: self.subnet,
            subnet6: self.subnet6,
            nat: self.nat.unwrap_or(true),
            encrypt: self.encrypt,
            domain: match &self.domain {
                Some(domain) => domain.to_ascii_lowercase(),
                None => format!("{name}.internal"),
            },
            mtu: self.mtu.unwrap_or(mtu),
            forwards: self.forwards.clone(),
        })
    }

    /// The name of the bridge of a network of any kind.
    #[must_use]
    pub fn bridge_name(&self, name: &Name) -> String {
        self.overlay(name).map_or_else(|| self.bridge.clone(), |overlay| overlay.bridge())
    }

    /// Checks that the keys fit the kind.
    fn check_kind(&self, faults: &mut Faults) {
        let of_bridges = [
            ("bridge", !self.bridge.is_empty()),
            ("uplink", !self.uplink.is_empty()),
            ("uplinks", !self.uplinks.is_empty()),
            ("vlan", self.vlan.is_some()),
        ];
        let of_overlays = [
            ("subnet", self.subnet.is_some()),
            ("subnet6", self.subnet6.is_some()),
            ("vni", self.vni.is_some()),
            ("nat", self.nat.is_some()),
            ("reach_storage", self.reach_storage),
            ("encrypt", self.encrypt),
            ("domain", self.domain.is_some()),
            ("forwards", !self.forwards.is_empty()),
        ];
        let (foreign, rule) = match self.is_overlay() {
            true => (&of_bridges[..], "does not apply to an overlay network: remove it"),
            false => (&of_overlays[..], "needs `kind = \"overlay\"`"),
        };
        for (key, _) in foreign.iter().filter(|(_, is_given)| *is_given) {
            add(faults, key, format!("`{key}` {rule}"));
        }
        if !self.is_overlay() {
            if self.bridge.is_empty() {
                faults.add("missing field `bridge`: name a bridge, or set `kind = \"overlay\"`");
            }
        } else if self.subnet.is_none() && self.subnet6.is_none() {
            faults.add("an overlay network needs `subnet` or `subnet6`, such as \"10.10.0.0/24\"");
        } else if let Some(mtu) = self.mtu
            && mtu < IPV6_MTU_MIN
            && self.subnet6.is_some()
        {
            let reason = format!("MTU {mtu} is too small: IPv6 needs at least {IPV6_MTU_MIN}");
            add(faults, "mtu", reason);
        }
    }
}

impl NetworksDocument {
    /// The overlay networks, by name.
    #[must_use]
    pub fn overlays(&self) -> Vec<Overlay> {
        self.networks.iter().filter_map(|(name, network)| network.overlay(name)).collect()
    }

    /// The overlay network with this name.
    #[must_use]
    pub fn overlay(&self, name: &Name) -> Option<Overlay> {
        self.networks.get(name)?.overlay(name)
    }

    pub(super) fn check_overlays(&self, faults: &mut Faults) {
        let overlays = self.overlays();
        let bridges: BTreeSet<String> = overlays.iter().map(Overlay::bridge).collect();
        let mut ports = BTreeMap::new();
        faults.within("networks", |faults| {
            for (name, network) in &self.networks {
                faults.within(name, |faults| {
                    network.check_kind(faults);
                    if bridges.contains(&network.bridge) {
                        let reason = "this bridge belongs to an overlay network: choose another";
                        add(faults, "bridge", reason.to_owned());
                    }
                });
            }
            for (index, overlay) in overlays.iter().enumerate() {
                faults.within(&overlay.name, |faults| {
                    check_conflicts(overlay, &overlays[..index], faults);
                    check_ports(overlay, &mut ports, faults);
                });
            }
        });
    }
}

fn check_conflicts(overlay: &Overlay, others: &[Overlay], faults: &mut Faults) {
    let name = &overlay.name;
    for subnet in overlay.subnets() {
        let key = if subnet.address().is_ipv4() { "subnet" } else { "subnet6" };
        let mut reserved = RESERVED.iter().filter_map(|range| range.parse::<Subnet>().ok());
        if let Some(range) = reserved.find(|range| range.overlaps(subnet)) {
            let reason =
                format!("subnet {subnet} overlaps the reserved range {range}: choose another");
            add(faults, key, reason);
        }
        for other in others {
            if let Some(theirs) = other.subnets().find(|theirs| theirs.overlaps(subnet)) {
                let reason = format!(
                    "subnet {subnet} of network `{name}` overlaps {theirs} of network `{}`: choose \
                     another subnet",
                    other.name
                );
                add(faults, key, reason);
            }
        }
    }
    if let Some(other) = others.iter().find(|other| other.vni == overlay.vni) {
        faults.add(format!(
            "networks `{}` and `{name}` both have VNI {}: set another `vni` for the new one",
            other.name, overlay.vni
        ));
    }
}

/// `taken` has the network of each forwarded port so far.
fn check_ports(
    overlay: &Overlay,
    taken: &mut BTreeMap<(&'static str, u16), Name>,
    faults: &mut Faults,
) {
    for (index, forward) in overlay.forwards.iter().enumerate() {
        let (protocol, port) = (forward.protocol().word(), forward.port);
        let earlier = taken.insert((protocol, port), overlay.name.clone());
        let problem = match (forward.reserved_for(), earlier) {
            (Some(purpose), _) => format!("is reserved for {purpose}"),
            (None, Some(other)) => format!("is already forwarded on network `{other}`"),
            (None, None) => continue,
        };
        let reason = format!("port {port}/{protocol} {problem}: choose another port");
        faults.within("forwards", |faults| add(faults, index, reason));
    }
}

fn add(faults: &mut Faults, key: impl ToString, reason: String) {
    faults.within(key, |faults| faults.add(reason));
}

/// Stored documents depend on this function, so it must never change.
fn default_vni(name: &Name) -> u32 {
    crc32fast::hash(name.as_str().as_bytes()) % VNI_MAX + 1
}

pub(super) fn is_domain(text: &str) -> bool {
    text.len() <= 189 && text.to_ascii_lowercase().split('.').all(|it| it.parse::<Name>().is_ok())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::document::parse;

    const LAB: &str = "[networks.lab]\nkind = 'overlay'\nsubnet = '10.10.0.0/24'\n\
                       forwards = [{ port = 80, vm = 'web' }]\n";

    #[test]
    fn an_overlay_needs_only_a_subnet() {
        let document = parse::<NetworksDocument>(LAB).unwrap();
        let lab = document.overlays().remove(0);
        assert_eq!((lab.vni, lab.nat, lab.mtu), (14_070_310, true, 1450));
        assert_eq!(lab.domain, "lab.internal");
        assert_eq!(lab.gateway(), Some(Ipv4Addr::new(10, 10, 0, 1)));
        let record = document.records().remove(0);
        assert_eq!((record.bridge, record.mtu), (lab.bridge(), Some(1450)));
    }

    #[test]
    fn conflicts_are_named() {
        for (keys, expected) in [
            ("subnet = '10.0.0.0/8'", "overlaps 10.10.0.0/24 of network `lab`"),
            ("subnet = '127.1.0.0/16'", "reserved range"),
            ("subnet = 'fd00::/64'", "`subnet` is refused"),
            ("subnet = '10.1.0.0/31'", "`subnet` is refused"),
            ("subnet6 = 'fd00::/64'\nmtu = 1200", "IPv6 needs at least 1280"),
            ("subnet6 = 'fd00::/64'\nvni = 14070310", "both have VNI"),
            ("subnet6 = 'fd00::/64'\nuplink = 'e0'", "does not apply"),
            ("subnet6 = 'fd00::/64'\ndomain = 'a b'", "`domain` is refused"),
            ("subnet6 = 'fd00::/64'\nforwards = [{ port = 80, vm = 'a' }]", "already forwarded"),
            ("subnet6 = 'fd00::/64'\nforwards = [{ port = 7400, vm = 'a' }]", "reserved for"),
            ("", "needs `subnet`"),
        ] {
            let text = format!("{LAB}[networks.new]\nkind = 'overlay'\n{keys}\n");
            let error = parse::<NetworksDocument>(&text).unwrap_err().to_string();
            assert!(error.contains(expected), "{keys}: {error}");
        }
    }
}
