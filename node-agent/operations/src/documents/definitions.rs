//! Pools and networks as entries of `storage.toml` and `networks.toml`. `pools/` creates pools.

use proto::documents::{ForwardSpec, NetworkSpec};
use proto::{Name, keys, v1};
use toml_edit::{Array, InlineTable, Table, value};

use super::entry::Change;
use super::overlays::{forwards, underlay};
use super::{Documents, Entry, Wanted, uplinks};
use crate::access::Caller;
use crate::failure::Failure;

pub async fn delete_pool(
    documents: &Documents,
    caller: &Caller,
    name: &Name,
) -> Result<(), Failure> {
    pool_entry(name).change(documents, caller, &Change::Remove, &Wanted::default()).await
}

pub async fn create_network(
    documents: &Documents,
    caller: &Caller,
    name: &Name,
    network: &v1::Network,
    force: bool,
) -> Result<(), Failure> {
    if !force {
        uplinks::check_unforced(documents.store.cluster(), network).await?;
    }
    let mut table = network_table(network);
    if is_overlay(network)
        && network.mtu.is_none()
        && !network.encrypt
        && let Some(mtu) = underlay::mtu_over_ipv6(documents.store.cluster()).await
    {
        table.insert("mtu", value(i64::from(mtu)));
    }
    let change = Change::Insert(table);
    network_entry(name).change(documents, caller, &change, &Wanted::default()).await?;
    tracing::info!(network = %name, bridge = %network.bridge, user = %caller.user, "network created");
    Ok(())
}

fn is_overlay(network: &v1::Network) -> bool {
    let has_subnet = !(network.subnet.is_empty() && network.subnet6.is_empty());
    network.kind == "overlay" || network.kind.is_empty() && has_subnet
}

fn network_table(network: &v1::Network) -> Table {
    let mut table = Table::new();
    let kind = match network.kind.as_str() {
        _ if is_overlay(network) => "overlay",
        // The first release cannot read the key.
        "bridge" => "",
        other => other,
    };
    // A listed overlay has the name of its bridge, and must be accepted as it was listed.
    let is_derived = network.vni.is_some_and(|vni| network.bridge == format!("hfo{vni}"));
    for (key, text) in [
        ("kind", kind),
        ("bridge", if is_derived { "" } else { network.bridge.as_str() }),
        ("uplink", network.uplink.as_str()),
        ("subnet", network.subnet.as_str()),
        ("subnet6", network.subnet6.as_str()),
        ("domain", network.domain.as_str()),
    ] {
        if !text.is_empty() {
            table.insert(key, value(text));
        }
    }
    for (key, flag) in [
        ("nat", network.nat),
        ("encrypt", network.encrypt.then_some(true)),
        ("reach_storage", network.reach_storage.then_some(true)),
    ] {
        if let Some(flag) = flag {
            table.insert(key, value(flag));
        }
    }
    if !network.grant_tags.is_empty() {
        let tags: Array = network.grant_tags.iter().map(String::as_str).collect();
        table.insert("grant_tags", value(tags));
    }
    for forward in &network.forwards {
        forwards::add(&mut table, forward);
    }
    if !network.uplinks.is_empty() {
        let uplinks = network.uplinks.iter().map(|(node, name)| (node.as_str(), name.as_str()));
        let mut uplinks: InlineTable = uplinks.collect();
        uplinks.sort_values();
        table.insert("uplinks", value(uplinks));
    }
    for (key, number) in [("vlan", network.vlan), ("mtu", network.mtu), ("vni", network.vni)] {
        if let Some(number) = number {
            table.insert(key, value(i64::from(number)));
        }
    }
    table
}

/// A network as the API shows it.
pub fn network_message(name: &Name, spec: &NetworkSpec) -> v1::Network {
    let uplinks = spec.uplinks.iter().map(|(node, name)| (node.to_string(), name.clone()));
    let bridged = v1::Network {
        name: name.to_string(),
        kind: "bridge".to_owned(),
        bridge: spec.bridge_name(name),
        uplink: spec.uplink.clone(),
        uplinks: uplinks.collect(),
        vlan: spec.vlan.map(u32::from),
        mtu: spec.mtu.map(u32::from),
        grant_tags: spec.grant_tags.clone(),
        ..v1::Network::default()
    };
    let Some(overlay) = spec.overlay(name) else { return bridged };
    let forward = |forward: &ForwardSpec| v1::PortForward {
        protocol: forward.protocol().word().to_owned(),
        port: forward.port.into(),
        vm: forward.vm.to_string(),
        to_port: forward.to_port().into(),
    };
    v1::Network {
        kind: "overlay".to_owned(),
        mtu: Some(overlay.mtu.into()),
        subnet: overlay.subnet.map(|it| it.to_string()).unwrap_or_default(),
        subnet6: overlay.subnet6.map(|it| it.to_string()).unwrap_or_default(),
        vni: Some(overlay.vni),
        nat: Some(overlay.nat),
        reach_storage: spec.reach_storage,
        encrypt: overlay.encrypt,
        domain: overlay.domain.clone(),
        forwards: overlay.forwards.iter().map(forward).collect(),
        gateway: overlay.gateway().map(|it| it.to_string()).unwrap_or_default(),
        gateway6: overlay.gateway6().map(|it| it.to_string()).unwrap_or_default(),
        ..bridged
    }
}

pub async fn delete_network(
    documents: &Documents,
    caller: &Caller,
    name: &Name,
) -> Result<(), Failure> {
    network_entry(name).change(documents, caller, &Change::Remove, &Wanted::default()).await
}

pub(super) fn pool_entry(name: &Name) -> Entry<'_> {
    Entry { document: keys::STORAGE_DOCUMENT, section: "pools", noun: "pool", name }
}

pub(super) fn network_entry(name: &Name) -> Entry<'_> {
    Entry { document: keys::NETWORKS_DOCUMENT, section: "networks", noun: "network", name }
}
