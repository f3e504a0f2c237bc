//! The nftables tables that limit one guest's share of the node's connection table and DHCP service.
//!
//! They need the modules `nft_limit` and `nft_connlimit`. They are separate from the gateway's
//! tables, so that overlays work on a kernel without these.

use super::gateway::{block, chain, quoted, set};
use super::nft::TableName;
use super::taps;
use super::view::View;

pub(super) const CONNECTIONS: TableName = "inet holdfast_connections";
pub(super) const BRIDGED: TableName = "bridge holdfast_connections";
pub(super) const REQUESTS: TableName = "bridge holdfast_requests";

/// A smaller connection table counts as this size, so that the limits allow ordinary work.
const SMALLEST_TABLE: u32 = 65_536;
/// `ct count` also lists the connections that it refuses, and frees only a few on each timer tick.
const HIGHEST_RATE: u32 = 2000;

/// Limits the connections that a NIC opens to and through the gateway. `table_size` is
/// `nf_conntrack_max`.
///
/// The text names no NIC, so a VM's start does not replace the table and reset the counts. The key
/// is the MAC address, because the guards let a guest choose its link-local addresses.
pub(super) fn connections_table(view: &View, table_size: u32) -> Option<String> {
    let bridges = set(view.overlays.iter().map(|overlay| quoted(&overlay.bridge)))?;
    // With br_netfilter, frames within a bridge pass the forward hook too.
    let pairs = set(view.overlays.iter().map(|it| format!("\"{0}\" . \"{0}\"", it.bridge)))?;
    let first = format!("ct state new ct status & confirmed == 0 iifname {bridges}");
    let routed = format!("{first} iifname . oifname != {pairs}");
    let parts = [
        limiter(table_size, "iifname . ether saddr", "ifname . ether_addr"),
        // After the gateway's chains: a packet that they drop leaves no entry.
        chain("input", "filter", "-5", [format!("{first} goto opened")]),
        chain("forward", "filter", "-5", [format!("{routed} goto opened")]),
    ];
    Some(format!("table {CONNECTIONS} {{\n{}}}\n", parts.concat()))
}

/// Limits the connections that a NIC opens within its network, which the kernel tracks on every bridge
/// while the table of VM rules exists. The key is the tap, because a bridged guest can change its MAC
/// address. Routers are exempt.
pub(super) fn bridged_table(view: &View, table_size: u32) -> String {
    let routers = set(view.nics.iter().filter(|nic| !nic.guarded).map(|nic| quoted(&nic.tap)));
    let exempt = routers.map(|routers| format!("iifname {routers} accept"));
    let first = format!(
        "ct state new ct status & confirmed == 0 iifname \"{}*\" goto opened",
        taps::PREFIX
    );
    // After the rules for what VMs send.
    let hook = chain("prerouting", "filter", "-140", exempt.into_iter().chain([first]));
    format!("table {BRIDGED} {{\n{}{hook}}}\n", limiter(table_size, "iifname", "ifname"))
}

/// The chain `opened` and its sets. It drops a new connection beyond the limits of the key `nic`.
fn limiter(table_size: u32, nic: &str, key_type: &str) -> String {
    let table_size = table_size.max(SMALLEST_TABLE);
    // `ct count` ignores closed TCP connections, which stay for 120 s. At this rate they fill less
    // than half of the table.
    let (count, rate) = (table_size / 16, (table_size / 256).min(HIGHEST_RATE));
    let of_nics = format!("type {key_type}; size 65535;");
    let too_fast = format!("limit rate over {rate}/second burst {count} packets");
    let opened = [
        format!("update @rates {{ {nic} {too_fast} }} counter drop"),
        format!("add @counts {{ {nic} ct count over {count} }} counter drop"),
    ];
    let parts = [
        block("set rates", [format!("{of_nics} flags dynamic, timeout; timeout 1m;")]),
        block("set counts", [format!("{of_nics} flags dynamic;")]),
        block("chain opened", opened),
    ];
    parts.concat()
}

/// Limits each NIC's DHCP requests and router solicitations, before they reach the socket that all
/// guests of the network share.
pub(super) fn requests_table(view: &View) -> Option<String> {
    let nics = view.nics.iter().filter(|nic| view.overlay(&nic.network).is_some());
    let limit = "limit rate over 20/second burst 200 packets counter drop";
    let limits: Vec<String> = nics.map(|nic| format!("iifname \"{}\" {limit}", nic.tap)).collect();
    if limits.is_empty() {
        return None;
    }
    // The bytes that the socket filters of `guest-services` read. `udp dport` would miss the
    // fragments and malformed packets that those accept. The second match is UDP with IP options.
    let requests = [
        "ip @nh,72,8 17 @nh,176,16 67",
        "ip @nh,72,8 17 @nh,0,8 != 0x45",
        "ip6 @nh,48,8 17 @nh,336,16 547",
        "ip6 @nh,48,8 58 @nh,320,8 133",
    ];
    let requests = requests.map(|request| format!("meta protocol {request} goto requests"));
    let parts = [block("chain requests", limits), chain("input", "filter", "-250", requests)];
    Some(format!("table {REQUESTS} {{\n{}}}\n", parts.concat()))
}

#[cfg(test)]
mod tests {
    use super::super::test_view::example;
    use super::*;

    #[test]
    fn the_limits_follow_the_size_of_the_connection_table() {
        for (size, count, rate) in
            [(0, 4096, 256), (262_144, 16_384, 1024), (1 << 20, 65_536, 2000)]
        {
            let text = connections_table(&example(), size).unwrap();
            assert!(text.contains(&format!("ct count over {count} ")), "{text}");
            assert!(text.contains(&format!("rate over {rate}/second")), "{text}");
        }
        assert_eq!(connections_table(&View::default(), 0), None);
        assert_eq!(requests_table(&example()), None);
    }
}
