//! The stateful table for VMs. A verdict map finds a tap's chain, so a packet costs the same with any
//! number of NICs.
//!
//! What a VM sends is checked as it enters the bridge, and what it receives as it leaves. Between two
//! VMs on one node, both checks see the same conntrack entry, which exists only once both have passed.

use std::collections::BTreeSet;

use proto_types::documents::{FirewallDirection, FirewallDocuments, FirewallProtocol};

use crate::chains::Chains;
use crate::rules::Subject;
use crate::table::{Table, interface};
use crate::{Nic, Packet, Peers, is_filtered, nic_mark, zone};

/// The family and name of the table.
pub const VMS_TABLE: &str = "bridge holdfast_vms";

/// Connection tracking has the priority -200, and `br_netfilter` 0.
///
/// ARP, RARP, neighbor discovery and multicast listener messages always pass, except for a VM's own
/// router advertisements (type 134). The kernel has removed one VLAN tag; a second one would hide the
/// packet from the rules.
///
/// The error that a `reject` sends belongs to no tracked connection. `refusals` labels it, so that
/// `always_in` does not drop it as invalid.
const CHAINS: &str = "\
chain choose_zone {
type filter hook prerouting priority -250; policy accept;
meta pkttype != host ct zone set meta ibrname map @zones
}
chain from_taps {
type filter hook prerouting priority -150; policy accept;
iifname vmap @senders
}
chain refusals {
type filter hook output priority -150; policy accept;
ct state invalid tcp flags & rst == rst notrack
ct state invalid icmp type 3 notrack
ct state invalid icmpv6 type 1 notrack
}
chain to_taps {
type filter hook postrouting priority -150; policy accept;
oifname vmap @receivers
}
chain always_out {
ct state established,related accept
meta protocol { 0x0806, 0x8035 } accept
iifname . ether saddr . ether daddr @forwarded accept
meta protocol ip6 meta l4proto 58 icmpv6 type { 130, 131, 132, 133, 135, 136, 143 } accept
meta protocol ip meta l4proto 17 th sport 68 th dport 67 accept
meta protocol ip6 meta l4proto 17 th sport 546 th dport 547 accept
iifname . ip daddr @dns4 meta l4proto { 6, 17 } th dport 53 accept
iifname . ip6 daddr @dns6 meta l4proto { 6, 17 } th dport 53 accept
meta protocol { 0x8100, 0x88a8 } drop
ct state invalid drop
}
chain always_in {
ct state established,related accept
meta protocol { 0x0806, 0x8035 } accept
meta protocol ip6 meta l4proto 58 icmpv6 type { 130, 131, 132, 133, 134, 135, 136, 143 } accept
meta protocol ip meta l4proto 17 th sport 67 th dport 68 accept
meta protocol ip6 meta l4proto 17 th sport 547 th dport 546 accept
ct state untracked tcp flags & rst == rst accept
ct state untracked icmp type 3 accept
ct state untracked icmpv6 type 1 accept
meta protocol { 0x8100, 0x88a8 } drop
ct state invalid drop
}
";

/// The table, or `None` if no NIC is filtered.
#[must_use]
pub fn vms_table(documents: &FirewallDocuments, peers: &Peers, nics: &[Nic]) -> Option<String> {
    let nics: Vec<&Nic> = nics.iter().filter(|nic| is_filtered(documents, nic)).collect();
    if nics.is_empty() {
        return None;
    }
    let mut chains = Chains::new(Table::default(), documents, peers, "rules");
    let (mut senders, mut receivers) = (Vec::new(), Vec::new());
    for (index, nic) in nics.iter().enumerate() {
        let incoming = chains.policy(Subject::Nic(nic), FirewallDirection::In);
        let outgoing = chains.policy(Subject::Nic(nic), FirewallDirection::Out);
        let mark = nic_mark(nic.mac);
        let lines = [
            format!("ct direction original ct mark set ct mark and 0x0000ffff or 0x{mark:04x}0000"),
            format!("ct direction reply ct mark set ct mark and 0xffff0000 or 0x0000{mark:04x}"),
            format!("goto {outgoing}"),
        ];
        chains.table.chain(&format!("nic_{index}"), &lines);
        senders.push(format!("{} : goto nic_{index}", interface(&nic.tap)));
        receivers.push(format!("{} : goto {incoming}", interface(&nic.tap)));
    }
    let mut table = chains.table;
    table.set("map senders", "type ifname : verdict", senders);
    table.set("map receivers", "type ifname : verdict", receivers);
    add_lookups(&mut table, &nics);
    table.fixed(CHAINS);
    Some(table.finish(VMS_TABLE))
}

/// The other sets that `CHAINS` uses.
fn add_lookups(table: &mut Table, nics: &[&Nic]) {
    let mut zones = BTreeSet::new();
    let (mut dns4, mut dns6) = (Vec::new(), Vec::new());
    for nic in nics {
        let zone = zone(&nic.bridge);
        if !nic.is_on_overlay() && zone != 0 {
            zones.insert(format!("{} : {zone}", interface(&nic.bridge)));
        }
        for gateway in &nic.gateways {
            let set = if gateway.is_ipv4() { &mut dns4 } else { &mut dns6 };
            set.push(nic.element(gateway));
        }
    }
    table.set("map zones", "typeof iifname : ct zone", zones);
    table.set("set dns4", "type ifname . ipv4_addr", dns4);
    table.set("set dns6", "type ifname . ipv6_addr", dns6);
    let forwarded = nics.iter().map(|nic| nic.forwarded_frames());
    table.set("set forwarded", "type ifname . ether_addr . ether_addr", forwarded);
}

/// What the packet is, if `always_in` or `always_out` accepts it.
pub(crate) fn built_in(nic: &Nic, packet: &Packet) -> Option<&'static str> {
    let is_dns = packet.direction == FirewallDirection::Out
        && matches!(packet.protocol, FirewallProtocol::Tcp | FirewallProtocol::Udp)
        && packet.port == 53
        && nic.gateways.contains(&packet.destination);
    if is_dns { Some("DNS at the gateway") } else { packet.is_dhcp_client().then_some("DHCP") }
}
