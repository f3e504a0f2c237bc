//! Pools and networks as entries of `storage.toml` and `networks.toml`. `pools/` creates pools.

use proto::documents::NetworkSpec;
use proto::{Name, keys, v1};
use toml_edit::{InlineTable, Table, value};

use super::entry::Change;
use super::{Documents, Entry, Wanted, uplinks};
use crate::access::Caller;
use crate::failure::Failure;

pub(crate) async fn delete_pool(
    documents: &Documents,
    caller: &Caller,
    name: &Name,
) -> Result<(), Failure> {
    pool_entry(name).change(documents, caller, &Change::Remove, &Wanted::default()).await
}

pub(crate) async fn create_network(
    documents: &Documents,
    caller: &Caller,
    name: &Name,
    network: &v1::Network,
    force: bool,
) -> Result<(), Failure> {
    if !force {
        uplinks::check_unforced(documents.store.cluster(), network).await?;
    }
    let change = Change::Insert(network_table(network));
    network_entry(name).change(documents, caller, &change, &Wanted::default()).await?;
    tracing::info!(network = %name, bridge = %network.bridge, user = %caller.user, "network created");
    Ok(())
}

fn network_table(network: &v1::Network) -> Table {
    let mut table = Table::new();
    for (key, text) in [("bridge", &network.bridge), ("uplink", &network.uplink)] {
        if !text.is_empty() {
            table.insert(key, value(text.as_str()));
        }
    }
    if !network.uplinks.is_empty() {
        let uplinks = network.uplinks.iter().map(|(node, name)| (node.as_str(), name.as_str()));
        let mut uplinks: InlineTable = uplinks.collect();
        uplinks.sort_values();
        table.insert("uplinks", value(uplinks));
    }
    for (key, number) in [("vlan", network.vlan), ("mtu", network.mtu)] {
        if let Some(number) = number {
            table.insert(key, value(i64::from(number)));
        }
    }
    table
}

/// A network as the API shows it.
pub(crate) fn network_message(name: &Name, spec: &NetworkSpec) -> v1::Network {
    let uplinks = spec.uplinks.iter().map(|(node, name)| (node.to_string(), name.clone()));
    v1::Network {
        name: name.to_string(),
        bridge: spec.bridge.clone(),
        uplink: spec.uplink.clone(),
        uplinks: uplinks.collect(),
        vlan: spec.vlan.map(u32::from),
        mtu: spec.mtu.map(u32::from),
    }
}

pub(crate) async fn delete_network(
    documents: &Documents,
    caller: &Caller,
    name: &Name,
) -> Result<(), Failure> {
    network_entry(name).change(documents, caller, &Change::Remove, &Wanted::default()).await
}

pub(super) fn pool_entry(name: &Name) -> Entry<'_> {
    Entry { document: keys::STORAGE_DOCUMENT, section: "pools", noun: "pool", name }
}

fn network_entry(name: &Name) -> Entry<'_> {
    Entry { document: keys::NETWORKS_DOCUMENT, section: "networks", noun: "network", name }
}
