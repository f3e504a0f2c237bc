//! Documents that others rest on: storage and networks.

use std::collections::BTreeMap;

use proto::documents::{NetworksDocument, PoolKind, PoolSpec, StorageDocument};
use proto::{Name, Reason, ValidatedVmSpec, keys, parse_image};

use super::Rejection;
use super::plan::{Plan, Present};
use crate::storage::image_uses;
use crate::store::lenient::{self, Partial};

fn refuse(path: &str, reason: String) -> Result<(), Rejection> {
    Err(Rejection::new(path, Reason::InUse, reason))
}

/// The VM that uses a pool, if there is one.
fn user_of_pool<'a>(specs: &'a BTreeMap<Name, ValidatedVmSpec>, pool: &Name) -> Option<&'a Name> {
    let uses = |spec: &ValidatedVmSpec| {
        image_uses(spec).any(|used| parse_image(&used.image).is_ok_and(|(name, _)| name == *pool))
    };
    specs.iter().find(|(_, spec)| uses(spec)).map(|(vm, _)| vm)
}

/// The names of the entries that cannot be read, such as the pools of section `pools`.
fn unreadable<T>(read: &Partial<T>, section: &str) -> Vec<Name> {
    let parts = read.skipped.iter().map(|it| &it.part).filter(|part| part.section == section);
    parts.filter_map(|part| part.entry.as_ref()?.parse().ok()).collect()
}

/// The keys that say where a pool's data is and how it is reached. The others may change at any time.
fn definition(pool: &PoolSpec) -> PoolSpec {
    PoolSpec {
        encrypt: Some(pool.encrypts()),
        nodes: None,
        resync_rate: None,
        replace_after: None,
        verify_every: None,
        thin: None,
        overcommit_limit: None,
        grant_tags: Vec::new(),
        monitors: None,
        user: None,
        domain: None,
        secret: None,
        ..pool.clone()
    }
}

/// A pool that VMs use stays where and what it is. An unreadable one can be repaired, but not removed.
pub(super) fn storage(
    plan: &mut Plan,
    present: &Present,
    after: &Present,
) -> Result<(), Rejection> {
    let stored = present.text(keys::STORAGE_DOCUMENT).unwrap_or_default();
    let read = lenient::by_entry::<StorageDocument>(stored);
    let (old, new) = (&read.value, after.storage());
    let differs =
        |name: &Name| old.pools.get(name).map(definition) != new.pools.get(name).map(definition);
    let specs = after.specs();
    let broken = unreadable(&read, "pools");
    let removed = broken.iter().filter(|name| !new.pools.contains_key(*name));
    for name in old.pools.keys().filter(|name| differs(name)).chain(removed) {
        if let Some(vm) = user_of_pool(specs, name) {
            let reason = format!(
                "pool `{name}` is used by VM `{vm}`: it can be neither changed nor removed"
            );
            return refuse(keys::STORAGE_DOCUMENT, reason);
        }
    }
    for (name, pool) in &new.pools {
        replicating_nodes(present, name, old.pools.get(name), pool)?;
    }
    let is_replicated = |pool: &PoolSpec| pool.kind == PoolKind::Replicated;
    let redefined = old.pools.iter().filter(|(name, pool)| is_replicated(pool) && differs(name));
    plan.retired_pools.extend(redefined.map(|(name, _)| name.clone()));
    let lost = broken.into_iter().filter(|name| !new.pools.get(name).is_some_and(is_replicated));
    plan.retired_pools.extend(lost);
    let made = new.records().into_iter().filter(|record| differs(&record.name));
    plan.new_pools.extend(made.map(|record| (keys::STORAGE_DOCUMENT.to_owned(), record)));
    Ok(())
}

/// A replicated pool needs two nodes. A name that it already has may stay after its node has left.
fn replicating_nodes(
    present: &Present,
    name: &Name,
    old: Option<&PoolSpec>,
    new: &PoolSpec,
) -> Result<(), Rejection> {
    let old = old.filter(|old| old.kind == new.kind);
    if new.kind != PoolKind::Replicated || old.is_some_and(|old| old.nodes == new.nodes) {
        return Ok(());
    }
    let had = old.and_then(|old| old.nodes.as_deref()).unwrap_or_default();
    let is_unknown = |node: &&Name| !present.nodes.contains(*node) && !had.contains(*node);
    if let Some(node) = new.nodes.iter().flatten().find(is_unknown) {
        let reason = format!(
            "pool `{name}` names `{node}`, which is a witness or not a node of this cluster: see \
             `clusterctl node list`"
        );
        return Err(Rejection::new(keys::STORAGE_DOCUMENT, Reason::NodeNotFound, reason));
    }
    if present.nodes.iter().filter(|node| new.includes(node)).count() < 2 {
        let reason = format!(
            "pool `{name}` keeps two copies of each disk, so it needs two nodes that are not \
             witnesses: join another node first"
        );
        return Err(Rejection::new(keys::STORAGE_DOCUMENT, Reason::NoPlacement, reason));
    }
    Ok(())
}

/// A network that VMs use keeps its kind, its bridge, its uplink and its VLAN.
pub(super) fn networks(present: &Present, after: &Present) -> Result<(), Rejection> {
    let stored = present.text(keys::NETWORKS_DOCUMENT).unwrap_or_default();
    let read = lenient::by_entry::<NetworksDocument>(stored);
    let document = after.networks();
    let (old, new) = (&read.value.networks, &document.networks);
    let specs = after.specs();
    let mut removed = unreadable(&read, "networks");
    removed.retain(|name| !new.contains_key(name));
    let segment = |(name, network): (&Name, &proto::documents::NetworkSpec)| {
        (network.is_overlay(), network.bridge_name(name), network.uplink.clone(), network.vlan)
    };
    let changed = old.keys().filter(|name| {
        new.get_key_value(*name).map(segment) != old.get_key_value(*name).map(segment)
    });
    for name in changed.chain(&removed) {
        let user = specs.iter().find(|(_, spec)| spec.nics.iter().any(|nic| nic.network == *name));
        if let Some((vm, _)) = user {
            let remedy = if new.contains_key(name) {
                "its kind, bridge, VNI, uplink and VLAN cannot be changed"
            } else {
                "remove the VM's NIC or the VM first"
            };
            let reason = format!("network `{name}` is used by VM `{vm}`: {remedy}");
            return refuse(keys::NETWORKS_DOCUMENT, reason);
        }
    }
    super::overlays::checks::networks(&read.value, &document, after)
}
