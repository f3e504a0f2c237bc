//! Pools and networks as entries of `storage.toml` and `networks.toml`. `pools/` creates pools.

use proto::{Name, keys, v1};

use super::entry::Change;
use super::{Documents, Entry, Wanted};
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
) -> Result<(), Failure> {
    let fields = [("bridge", network.bridge.as_str()), ("uplink", network.uplink.as_str())];
    network_entry(name)
        .change(documents, caller, &Change::Add(&fields), &Wanted::default())
        .await?;
    tracing::info!(network = %name, bridge = %network.bridge, user = %caller.user, "network created");
    Ok(())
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
