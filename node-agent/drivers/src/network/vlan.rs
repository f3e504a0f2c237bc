//! VLANs on a bridge, by the kernel's VLAN filtering (Documentation/networking/bridge.rst).
//!
//! A tap is a member of its NIC's VLANs only. The ports that lead out of the node gain those VLANs,
//! tagged, and never lose one: another VM or the host may use it.

use std::collections::BTreeSet;

use futures::TryStreamExt as _;
use proto::VLAN_IDS;
use rtnetlink::packet_route::AddressFamily;
use rtnetlink::packet_route::link::{
    AfSpecBridge, BridgeVlanInfoFlags as Flags, LinkAttribute, LinkExtentMask, LinkMessage,
};
use rtnetlink::{Handle, LinkBridge, LinkBridgeVlan};
use vm_process::Port;

use super::NetworkError;
use super::bridge::{host_address_on, index_of, interface, number};

const ENABLING: &str = "turning on VLAN filtering for bridge";

/// Whether the bridge filters VLANs. If not, the agent may turn that on. A missing bridge passes.
pub(super) fn is_filtering(bridge: &str) -> Result<bool, NetworkError> {
    if !interface(bridge).exists() {
        return Ok(false);
    }
    let filtering = number(bridge, "bridge/vlan_filtering");
    if filtering == Some(1) {
        return Ok(true);
    }
    let refused = |why: String| Err(NetworkError::refused(ENABLING, bridge, why));
    match (filtering, host_address_on(bridge)) {
        (None, _) => refused(
            "this node's kernel lacks CONFIG_BRIDGE_VLAN_FILTERING; boot a kernel that has it, such \
             as Debian's linux-image-amd64"
                .to_owned(),
        ),
        (Some(_), Some(address)) => refused(format!(
            "the node has the address {address} on it, and could become unreachable; make the \
             bridge VLAN-aware in the host's network configuration (`bridge-vlan-aware yes`, or \
             `ip link set {bridge} type bridge vlan_filtering 1`)"
        )),
        (Some(_), None) => Ok(false),
    }
}

/// Makes the bridge filter VLANs, and lets the port's VLANs pass through `outside`.
pub(super) async fn ensure(
    handle: &Handle,
    bridge: &str,
    outside: &[String],
    port: &Port,
) -> Result<(), NetworkError> {
    if !is_filtering(bridge)? {
        let message = LinkBridge::new(bridge).vlan_filtering(true).build();
        let changed = handle.link().change(message).execute().await;
        changed.map_err(NetworkError::netlink(ENABLING, bridge))?;
    }
    let mut wanted = tagged(port);
    wanted.extend(port.vlan);
    for name in outside {
        let index = index_of(name)?;
        // Adding a VLAN again would reset its flags, and so end the port's untagged traffic.
        let missing = &wanted - &vlans_of(handle, name, index).await?;
        if !missing.is_empty() {
            let added = handle.link().set(message(index, &missing, None)).execute().await;
            added.map_err(NetworkError::netlink("adding VLANs to", name))?;
        }
    }
    Ok(())
}

/// Gives a tap that is still down the port's VLANs, and no others.
pub(super) async fn configure_tap(
    handle: &Handle,
    bridge: &str,
    tap: &str,
    port: &Port,
) -> Result<(), NetworkError> {
    let index = index_of(tap)?;
    // A new port is an untagged member of the bridge's default VLAN; 0: the bridge has none.
    let default = number(bridge, "bridge/default_pvid").and_then(|id| u16::try_from(id).ok());
    let default = default.filter(|id| *id != 0);
    let untagged = port.vlan.or(default);
    if let Some(default) = default.filter(|id| untagged != Some(*id)) {
        let message = message(index, &BTreeSet::from([default]), None);
        let removed = handle.link().del_with_message(message).execute().await;
        removed.map_err(NetworkError::netlink("removing the default VLAN from", tap))?;
    }
    let mut tagged = tagged(port);
    tagged.retain(|id| untagged != Some(*id));
    let added = handle.link().set(message(index, &tagged, untagged)).execute().await;
    added.map_err(NetworkError::netlink("adding VLANs to", tap))
}

fn tagged(port: &Port) -> BTreeSet<u16> {
    port.trunks.iter().flat_map(|range| range.ids()).collect()
}

/// Names a port's VLANs, with consecutive IDs as ranges.
fn message(index: u32, tagged: &BTreeSet<u16>, untagged: Option<u16>) -> LinkMessage {
    let mut message = LinkBridgeVlan::new(index);
    if let Some(id) = untagged {
        message = message.vlan(id, Flags::Pvid | Flags::Untagged);
    }
    let mut ids = tagged.iter().copied().peekable();
    while let Some(first) = ids.next() {
        let mut last = first;
        while let Some(next) = ids.next_if_eq(&(last + 1)) {
            last = next;
        }
        message = if first == last {
            message.vlan(first, Flags::empty())
        } else {
            message.vlan_range_start(first, Flags::empty()).vlan_range_end(last, Flags::empty())
        };
    }
    message.build()
}

async fn vlans_of(handle: &Handle, name: &str, index: u32) -> Result<BTreeSet<u16>, NetworkError> {
    const READING: &str = "reading the VLANs of";
    // The kernel reports VLANs only in a dump of all ports.
    let mask = vec![LinkExtentMask::BrvlanCompressed];
    let dump = handle.link().get().set_filter_mask(AddressFamily::Bridge, mask).execute();
    let mut links: Vec<LinkMessage> =
        dump.try_collect().await.map_err(NetworkError::netlink(READING, name))?;
    links.retain(|link| link.header.index == index);
    if links.is_empty() {
        return Err(NetworkError::refused(READING, name, "it is not a bridge port".to_owned()));
    }
    Ok(links.iter().flat_map(ids_in).collect())
}

fn ids_in(link: &LinkMessage) -> BTreeSet<u16> {
    let (mut ids, mut first) = (BTreeSet::new(), None);
    for attribute in &link.attributes {
        let LinkAttribute::AfSpecBridge(specs) = attribute else { continue };
        for spec in specs {
            let AfSpecBridge::VlanInfo(info) = spec else { continue };
            if info.flags.contains(Flags::RangeBegin) {
                first = Some(info.vid);
            } else {
                ids.extend(first.take().unwrap_or(info.vid)..=info.vid);
            }
        }
    }
    ids.retain(|id| VLAN_IDS.contains(id));
    ids
}

#[cfg(test)]
mod tests {
    use rtnetlink::packet_route::link::BridgeVlanInfo;

    use super::*;

    #[test]
    fn consecutive_vlans_are_one_range() {
        let tagged = BTreeSet::from([5, 20, 21, 22, 4094]);
        let link = message(7, &tagged, Some(10));
        let info = |vid, flags| AfSpecBridge::VlanInfo(BridgeVlanInfo { flags, vid });
        let expected = vec![
            info(10, Flags::Pvid | Flags::Untagged),
            info(5, Flags::empty()),
            info(20, Flags::RangeBegin),
            info(22, Flags::RangeEnd),
            info(4094, Flags::empty()),
        ];
        assert_eq!(link.attributes, [LinkAttribute::AfSpecBridge(expected)]);
        assert_eq!(ids_in(&link), BTreeSet::from([5, 10, 20, 21, 22, 4094]));
    }
}
