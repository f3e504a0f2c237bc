//! Documents that others rest on: storage and networks.

use std::collections::BTreeMap;

use proto::documents::{NetworksDocument, StorageDocument};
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

/// A pool that VMs use stays where and what it is. An unreadable one can be repaired, but not removed.
pub(super) fn storage(
    plan: &mut Plan,
    present: &Present,
    after: &Present,
) -> Result<(), Rejection> {
    let stored = present.text(keys::STORAGE_DOCUMENT).unwrap_or_default();
    let read = lenient::by_entry::<StorageDocument>(stored);
    let (old, new) = (&read.value, after.storage());
    let specs = after.specs();
    let mut removed = unreadable(&read, "pools");
    removed.retain(|name| !new.pools.contains_key(name));
    let changed = old.pools.keys().filter(|name| new.pools.get(*name) != old.pools.get(*name));
    for name in changed.chain(&removed) {
        if let Some(vm) = user_of_pool(specs, name) {
            let reason = format!(
                "pool `{name}` is used by VM `{vm}`: it can be neither changed nor removed"
            );
            return refuse(keys::STORAGE_DOCUMENT, reason);
        }
    }
    let made = new
        .records()
        .into_iter()
        .filter(|record| old.pools.get(&record.name) != new.pools.get(&record.name));
    plan.new_pools.extend(made.map(|record| (keys::STORAGE_DOCUMENT.to_owned(), record)));
    Ok(())
}

/// A network that VMs use stays what it is.
pub(super) fn networks(present: &Present, after: &Present) -> Result<(), Rejection> {
    let stored = present.text(keys::NETWORKS_DOCUMENT).unwrap_or_default();
    let read = lenient::by_entry::<NetworksDocument>(stored);
    let (old, new) = (&read.value.networks, after.networks().networks);
    let specs = after.specs();
    let mut removed = unreadable(&read, "networks");
    removed.retain(|name| !new.contains_key(name));
    let changed = old.keys().filter(|name| new.get(*name) != old.get(*name));
    for name in changed.chain(&removed) {
        let user = specs.iter().find(|(_, spec)| spec.nics.iter().any(|nic| nic.network == *name));
        if let Some((vm, _)) = user {
            let reason = format!(
                "network `{name}` is used by VM `{vm}`: it can be neither changed nor removed"
            );
            return refuse(keys::NETWORKS_DOCUMENT, reason);
        }
    }
    Ok(())
}
