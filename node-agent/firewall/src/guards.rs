//! The guards against spoofing: a NIC on an overlay network sends only from its own addresses, and is
//! neither a DHCP server nor a router.
//!
//! The table is stateless and has the same rules for any number of NICs, which are elements of hash sets.

use std::net::{IpAddr, Ipv6Addr};

use proto_types::documents::FirewallProtocol;
use proto_types::format_mac;

use crate::table::{Table, interface};
use crate::{Nic, Packet};

/// The family and name of the table.
pub const GUARDS_TABLE: &str = "bridge holdfast_guards";

/// The link-local address of every overlay's gateway. Guests choose any other one for themselves.
const ROUTER: Ipv6Addr = Ipv6Addr::new(0xfe80, 0, 0, 0, 0, 0, 0, 1);

/// - `guard`: EtherType 0x8035 with operation 3 is the RARP request that announces a migrated VM.
/// - `other_mac`: a migration's source returns the frames that were addressed to the paused guest.
/// - `from_arp`: the first 48 bits say Ethernet and IPv4.
/// - `from_ipv6`: neighbor discovery has the hop limit 255, and could hide its type in a later fragment.
///   ICMPv6 types: 131 and 143 report multicast listeners, 133 solicits and 134 advertises a router,
///   135 solicits and 136 advertises a neighbor, 137 redirects.
/// - `claim`: `@th,64,128` is the target address, which older versions of nft have no name for.
const CHAINS: &str = "\
chain from_taps {
type filter hook prerouting priority -300; policy accept;
iifname @taps goto guard
}
chain guard {
iifname . ether saddr != @macs goto other_mac
ether type vmap { 0x0800 : goto from_ipv4, 0x86dd : goto from_ipv6, 0x0806 : goto from_arp }
ether type 0x8035 @nh,48,16 3 accept
counter drop
}
chain other_mac {
iifname . ether saddr . ether daddr != @forwarded counter drop
iifname . ip daddr @ipv4 accept
iifname . ip6 daddr @ipv6 accept
counter drop
}
chain from_arp {
@nh,0,48 != 0x000108000604 counter drop
iifname . arp saddr ether != @macs counter drop
iifname . arp saddr ip @ipv4 accept
arp saddr ip 0.0.0.0 accept
counter drop
}
chain from_ipv4 {
ip frag-off & 0x1fff == 0 udp sport 67 counter drop
ip frag-off & 0x1fff == 0 udp dport 68 counter drop
iifname . ip saddr @ipv4 accept
ip saddr 0.0.0.0 udp sport 68 udp dport 67 accept
counter drop
}
chain from_ipv6 {
exthdr frag exists ip6 hoplimit 255 counter drop
frag frag-off != 0 goto source_ipv6
icmpv6 type { 134, 137 } counter drop
udp sport 547 counter drop
udp dport 546 counter drop
icmpv6 type 136 jump claim
ip6 saddr :: icmpv6 type 135 jump claim
ip6 saddr :: icmpv6 type { 131, 133, 135, 143 } accept
goto source_ipv6
}
chain source_ipv6 {
iifname . ip6 saddr @ipv6 accept
ip6 saddr fe80::/10 ip6 saddr != fe80::1 accept
counter drop
}
chain claim {
iifname . @th,64,128 @targets return
@th,64,16 0xfe80 @th,64,128 != 0xfe800000000000000000000000000001 return
counter drop
}
";

/// The table, or `None` if no NIC is guarded.
#[must_use]
pub fn guards_table(nics: &[Nic]) -> Option<String> {
    let nics: Vec<&Nic> = nics.iter().filter(|nic| nic.has_guards()).collect();
    if nics.is_empty() {
        return None;
    }
    let (mut ipv4, mut ipv6, mut targets) = (Vec::new(), Vec::new(), Vec::new());
    for nic in &nics {
        for address in &nic.addresses {
            match address {
                IpAddr::V4(address) => ipv4.push(nic.element(address)),
                IpAddr::V6(address) => {
                    ipv6.push(nic.element(address));
                    targets.push(nic.element(format!("0x{:032x}", address.to_bits())));
                }
            }
        }
    }
    let mut table = Table::default();
    table.set("set taps", "type ifname", nics.iter().map(|nic| interface(&nic.tap)));
    let macs = nics.iter().map(|nic| nic.element(format_mac(nic.mac)));
    table.set("set macs", "type ifname . ether_addr", macs);
    let forwarded = nics.iter().map(|nic| nic.forwarded_frames());
    table.set("set forwarded", "type ifname . ether_addr . ether_addr", forwarded);
    table.set("set ipv4", "type ifname . ipv4_addr", ipv4);
    table.set("set ipv6", "type ifname . ipv6_addr", ipv6);
    table.set("set targets", "typeof iifname . @th,64,128", targets);
    table.fixed(CHAINS);
    Some(table.finish(GUARDS_TABLE))
}

/// Why the guards drop a packet that the NIC sends, if they do.
pub(crate) fn objection(nic: &Nic, packet: &Packet) -> Option<&'static str> {
    if !nic.has_guards() {
        return None;
    }
    let (client, server) = packet.dhcp_ports();
    let is_udp = packet.protocol == FirewallProtocol::Udp;
    if is_udp && (packet.source_port == server || packet.port == client) {
        return Some("a VM cannot act as a DHCP server");
    }
    let is_free = match packet.source {
        IpAddr::V4(source) => source.is_unspecified() && packet.is_udp(client, server),
        IpAddr::V6(source) => source.is_unicast_link_local() && source != ROUTER,
    };
    let is_spoofed = !is_free && !nic.addresses.contains(&packet.source);
    is_spoofed.then_some("the source is not an address of the NIC")
}
