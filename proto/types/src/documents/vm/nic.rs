//! A NIC of a VM.

use core::net::{Ipv4Addr, Ipv6Addr};

use crate::documents::pc::NicModel;
use crate::schema::table;
use crate::{ByteSize, Name, VLAN_IDS, VlanRange, parse_mac};

/// Most pairs of queues of a network card.
pub const NIC_QUEUES_MAX: u32 = 8;

table! {
    /// A network interface (NIC).
    pub struct NicSpec {
        /// Network to attach the NIC to.
        network: Name, required;
        /// MAC address of the NIC. Must be unique on its network. The spellings
        /// `52-54-00-12-34-56`, `5254.0012.3456` and `525400123456` are also read.
        #[serde(default, deserialize_with = "crate::values::mac::deserialize", skip_serializing_if = "Option::is_none")]
        mac: Option<String>, otherwise "derived from the VM ID",
            where "a unicast MAC address: six octets, for example 52:54:00:12:34:56" => |mac| {
                mac.as_deref().is_none_or(|mac| parse_mac(mac).is_some())
            };
        /// IPv4 address of the NIC on an overlay network. The cluster writes it when it is missing.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        ip: Option<Ipv4Addr>, otherwise "the address that the NIC has, or a free one";
        /// IPv6 address of the NIC on an overlay network. The cluster writes it when it is missing.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        ip6: Option<Ipv6Addr>, otherwise "the address that the NIC has, or a free one";
        /// On an overlay network, drop frames with a MAC or IP address that is not the NIC's, and
        /// DHCP replies and router advertisements. Set it to false for a VM that is a router.
        /// On any network, false also lifts the limit on connections within the network.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        guard: Option<bool>, otherwise "true on an overlay network";
        /// Model of the NIC. `e1000` needs a Q35 machine, and has one queue.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        model: Option<NicModel>, otherwise "`e1000` if `os` is `windows`, `bsd` or `other`, else `virtio`";
        /// Number of receive/transmit queue pairs, which is how many vCPUs can process packets in
        /// parallel. Hot-plugging vCPUs does not change the number of queues.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        queues: Option<u32>, otherwise "the number of vCPUs at start, at most 8",
            where "1 to 8" => |queues| queues.is_none_or(|it| (1..=NIC_QUEUES_MAX).contains(&it));
        /// Throughput limit in bytes per second, applied separately to sending and receiving.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        bandwidth: Option<ByteSize>, otherwise "no limit",
            where "at least 128KiB" => |bandwidth| bandwidth.is_none_or(|it| it.0 >= 128 << 10);
        /// VLAN that the guest's untagged frames belong to.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        vlan: Option<u16>, otherwise "the network's VLAN",
            where "1 to 4094" => |vlan| vlan.is_none_or(|id| VLAN_IDS.contains(&id));
        /// VLANs that the guest can send and receive with their tags, for example `[10, "20-29"]`.
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        trunks: Vec<VlanRange>, default "[]",
            where "at most 256 IDs or ranges" => |trunks| trunks.len() <= 256;
        /// Disconnect the NIC. The guest sees no carrier, and no frame passes in either direction.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        link_down: bool, default "false";
        /// Name of the NIC in the Proxmox-compatible API. It does not affect the VM.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        slot: Option<String>, otherwise "the first free one of net0, net1 and so on",
            where "at most 16 bytes" => |slot| slot.as_ref().is_none_or(|slot| slot.len() <= 16);
    }
}

impl NicSpec {
    /// A NIC with the default of every optional key.
    #[must_use]
    pub fn new(network: Name) -> Self {
        Self {
            network,
            mac: None,
            ip: None,
            ip6: None,
            guard: None,
            model: None,
            queues: None,
            bandwidth: None,
            vlan: None,
            trunks: Vec::new(),
            link_down: false,
            slot: None,
        }
    }
}
