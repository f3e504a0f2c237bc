//! The networks that VMs are plugged into.

use std::collections::{BTreeMap, BTreeSet};

use super::overlay::{ForwardSpec, NetworkKind, VNI_MAX, is_domain};
use super::parse::{Document, Faults};
use crate::record::NetworkRecord;
use crate::schema::table;
use crate::{Name, Subnet, VLAN_IDS};

table! {
    /// Networks that VM NICs attach to.
    #[derive(Default)]
    pub struct NetworksDocument {
        /// One table per network, for example `[networks.lan]`.
        #[serde(default)]
        networks: BTreeMap<Name, NetworkSpec>, otherwise "none",
            where "at most 1000 networks" => |networks| networks.len() <= 1000;
    }

    /// A network. Changes to a bridged network take effect when a VM starts.
    pub struct NetworkSpec {
        /// `bridge`: a bridge with the same name on every node. `overlay`: a VXLAN network across
        /// all nodes, with addresses, DHCP, DNS and a gateway.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        kind: Option<NetworkKind>, otherwise "`bridge`";
        /// Name of the Linux bridge on every node. The bridge is created if it does not exist.
        #[serde(default, skip_serializing_if = "String::is_empty")]
        bridge: String, otherwise "none: a bridged network needs it, and an overlay names its own",
            where "an interface name: 1 to 15 letters, digits, -, _ and ." => |name| {
                name.is_empty() || is_interface(name)
            };
        /// Host interface that is added to the bridge on every node, to connect VMs to the network
        /// outside the node. Its IP addresses stop working, so an interface with the node's own
        /// address is refused.
        #[serde(default, skip_serializing_if = "String::is_empty")]
        uplink: String, default "\"\"",
            where "an interface name: 1 to 15 letters, digits, -, _ and ." => |name| {
                name.is_empty() || is_interface(name)
            };
        /// The uplink on nodes where it differs from `uplink`, for example `{ node2 = "enp3s0" }`.
        /// An empty name means that the node has no uplink.
        #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
        uplinks: BTreeMap<Name, String>, otherwise "`uplink` on every node",
            where "interface names: 1 to 15 letters, digits, -, _ and ." => |uplinks| {
                uplinks.values().all(|name| name.is_empty() || is_interface(name))
            };
        /// VLAN of the NICs that do not set their own. Networks with different VLANs can share a
        /// bridge and an uplink.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        vlan: Option<u16>, otherwise "untagged",
            where "1 to 4094" => |vlan| vlan.is_none_or(|id| VLAN_IDS.contains(&id));
        /// MTU that is announced to guests. The MTUs of the bridge and the uplink are raised to it.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        mtu: Option<u16>, otherwise "the bridge's MTU, up to 1500; on an overlay 1450, or 1350 with `encrypt`",
            where "576 to 65520" => |mtu| mtu.is_none_or(|mtu| (576..=65520).contains(&mtu));
        /// Limits the network to users who have an operator grant on one of these tags. Operators of
        /// the whole cluster can always use it, and VMs keep the NICs that they have.
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        grant_tags: Vec<String>, otherwise "open to all grants",
            where "at most 256 tags of 1 to 64 letters, digits and _-+." => |tags| {
                tags.len() <= 256 && tags.iter().all(|tag| super::is_tag(tag))
            };
        /// IPv4 subnet of an overlay, for example "10.10.0.0/24". Its first address is the gateway.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        subnet: Option<Subnet>, otherwise "no IPv4",
            where "an IPv4 subnet from /8 to /30" => |subnet| {
                subnet.is_none_or(|it| it.address().is_ipv4() && (8..=30).contains(&it.prefix()))
            };
        /// IPv6 subnet of an overlay, for example "fd10::/64". Its first address is the gateway.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        subnet6: Option<Subnet>, otherwise "no IPv6",
            where "an IPv6 subnet from /48 to /120" => |subnet| {
                subnet.is_none_or(|it| it.address().is_ipv6() && (48..=120).contains(&it.prefix()))
            };
        /// VXLAN network identifier of an overlay.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        vni: Option<u32>, otherwise "derived from the network's name",
            where "1 to 16777215" => |vni| vni.is_none_or(|vni| (1..=VNI_MAX).contains(&vni));
        /// Let the VMs of an overlay reach the outside with the address of their node.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        nat: Option<bool>, otherwise "true on an overlay";
        /// Let the VMs of an overlay reach the nodes' NFS, SMB, Ceph and iSCSI servers through NAT.
        /// A server that checks only the client's address then gives them the disks of all VMs.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        reach_storage: bool, default "false";
        /// Send an overlay's traffic between nodes over their WireGuard links.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        encrypt: bool, default "false";
        /// DNS domain of an overlay: VM `web` is `web.DOMAIN`.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        domain: Option<String>, otherwise "NAME.internal",
            where "a domain name of at most 189 characters, without a final dot" => |domain| {
                domain.as_deref().is_none_or(is_domain)
            };
        /// Ports of the nodes that are forwarded to VMs on an overlay.
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        forwards: Vec<ForwardSpec>, default "[]",
            where "at most 1000 forwards" => |forwards| forwards.len() <= 1000;
    }
}

impl NetworkSpec {
    /// The uplink on a node. Empty: none.
    #[must_use]
    pub fn uplink_on(&self, node: &str) -> &str {
        let own = node.parse::<Name>().ok().and_then(|node| self.uplinks.get(&node));
        own.unwrap_or(&self.uplink)
    }
}

impl NetworksDocument {
    /// The networks in the form that the rest of the system reads.
    #[must_use]
    pub fn records(&self) -> Vec<NetworkRecord> {
        let record = |(name, network): (&Name, &NetworkSpec)| NetworkRecord {
            name: name.clone(),
            bridge: network.bridge_name(name),
            uplink: network.uplink.clone(),
            vlan: network.vlan,
            mtu: network.overlay(name).map(|overlay| overlay.mtu).or(network.mtu),
            overlay: network.is_overlay(),
            node_address: String::new(),
        };
        self.networks.iter().map(record).collect()
    }

    /// The networks as one node has them. `address` is the `host:port` of its API.
    #[must_use]
    pub fn records_on(&self, node: &str, address: &str) -> Vec<NetworkRecord> {
        let mut records = self.records();
        for (record, network) in records.iter_mut().zip(self.networks.values()) {
            network.uplink_on(node).clone_into(&mut record.uplink);
            if !record.uplink.is_empty() {
                address.clone_into(&mut record.node_address);
            }
        }
        records
    }

    /// An interface can be in only one bridge, also on the nodes that have their own uplinks.
    fn check_node_uplinks(&self, faults: &mut Faults) {
        let nodes: BTreeSet<&Name> =
            self.networks.values().flat_map(|network| network.uplinks.keys()).collect();
        for node in nodes {
            let mut taken = BTreeMap::new();
            for (name, network) in &self.networks {
                let uplink = network.uplinks.get(node).unwrap_or(&network.uplink);
                let (other, bridge) = *taken.entry(uplink).or_insert((name, &network.bridge));
                if uplink.is_empty() || *bridge == network.bridge {
                    continue;
                }
                let fault = format!(
                    "on {node}, uplink `{uplink}` already belongs to the bridge of network \
                     `{other}`: an interface can be in only one bridge"
                );
                faults.within("networks", |faults| {
                    faults.within(name, |faults| faults.add(fault.as_str()));
                });
            }
        }
    }
}

impl Document for NetworksDocument {
    fn check_whole(&self, faults: &mut Faults) {
        self.check_overlays(faults);
        self.check_node_uplinks(faults);
        for (name, network) in &self.networks {
            let other =
                self.networks.iter().take_while(|(other, _)| *other < name).find(|(_, other)| {
                    !network.uplink.is_empty()
                        && other.uplink == network.uplink
                        && other.bridge != network.bridge
                });
            let Some((other, _)) = other else { continue };
            faults.within("networks", |faults| {
                faults.within(name, |faults| {
                    faults.within("uplink", |faults| {
                        faults.add(format!(
                            "uplink `{}` already belongs to the bridge of network `{other}`: an \
                             interface can be in only one bridge",
                            network.uplink
                        ));
                    });
                });
            });
        }
    }
}

fn is_interface(text: &str) -> bool {
    let plain = |c: char| c.is_ascii_alphanumeric() || matches!(c, '-' | '_' | '.');
    (1..=15).contains(&text.len()) && text.chars().all(plain) && text != "." && text != ".."
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::document::parse;

    const LAN: &str = "[networks.lan]\nbridge = 'br0'\nuplink = 'e0'\nvlan = 10\n\
                       uplinks = { n2 = 'e1', n3 = '' }\n";

    #[test]
    fn each_node_gets_its_own_uplink() {
        let document = parse::<NetworksDocument>(LAN).unwrap();
        for (node, uplink) in [("n1", "e0"), ("n2", "e1"), ("n3", "")] {
            let record = document.records_on(node, "a:1").remove(0);
            assert_eq!((record.uplink.as_str(), record.vlan), (uplink, Some(10)), "{node}");
        }
    }

    #[test]
    fn vlans_share_an_uplink_but_bridges_do_not() {
        let with = |rest: &str| parse::<NetworksDocument>(&format!("{LAN}[networks.wan]\n{rest}"));
        with("bridge = 'br0'\nuplink = 'e1'\nvlan = 20\n").unwrap();
        with("bridge = 'br1'\nuplink = 'e1'\nuplinks.n2 = 'e0'\n").unwrap();
        let error = with("bridge = 'br1'\nuplink = 'e1'\n").unwrap_err().to_string();
        assert!(error.contains("on n2, uplink `e1` already belongs"), "{error}");
        for bad in ["vlan = 0", "vlan = 4095", "mtu = 100", "uplinks.n2 = 'a b'"] {
            assert!(with(&format!("bridge = 'br1'\n{bad}\n")).is_err(), "{bad}");
        }
    }
}
