//! Refuses a MAC address or a static IP address that another NIC on the network has.

use std::collections::{BTreeMap, BTreeSet};

use cluster::{FileChange, StoreError};
use proto::documents::DocumentPath;
use proto::{Name, Reason, VmSpec, keys};
use tokio::sync::{Mutex, MutexGuard};

use super::{Edit, Review, edits, last_stored};
use crate::documents::plan::Present;
use crate::store::{GuestAddress, Store, lenient};

/// Only the leader writes VM documents, and no key exists that a transaction could compare for an
/// address. So the writes that add an address take turns from the review to the commit.
static ADDING: Mutex<()> = Mutex::const_new(());

/// A VM whose document changes.
struct Changed<'a> {
    edit: Edit<'a>,
    stated: Vec<(Vec<String>, GuestAddress)>,
    before: Vec<GuestAddress>,
    after: Vec<GuestAddress>,
}

impl Changed<'_> {
    fn adds(&self, address: &GuestAddress) -> bool {
        count(&self.after, address) > count(&self.before, address)
    }
}

fn count(all: &[GuestAddress], address: &GuestAddress) -> usize {
    all.iter().filter(|it| *it == address).count()
}

/// Reviews the addresses of the changed VMs. The caller holds the guard until it has committed.
pub(in crate::documents) async fn addresses(
    store: &Store,
    present: &Present,
    changes: &[FileChange],
) -> Result<(Review, Option<MutexGuard<'static, ()>>), StoreError> {
    let changed = changed(present, changes);
    let adds = changed.values().any(|vm| vm.stated.iter().any(|(_, address)| vm.adds(address)));
    let guard = if adds { Some(ADDING.lock().await) } else { None };
    let wanted: BTreeSet<GuestAddress> =
        changed.values().flat_map(|vm| &vm.stated).map(|(_, address)| address.clone()).collect();
    let mut review = Review::default();
    if wanted.is_empty() {
        return Ok((review, guard));
    }
    let mut users = store.address_users(wanted).await?;
    // The index has the VMs as they are before this commit.
    let removed = changes.iter().filter(|change| change.content.is_none());
    let removed: BTreeSet<Name> = removed.filter_map(|change| vm_of(&change.path)).collect();
    for names in users.values_mut() {
        names.retain(|name| !changed.contains_key(name) && !removed.contains(name));
    }
    for (name, vm) in &changed {
        for address in &vm.after {
            if let Some(names) = users.get_mut(address) {
                names.insert(name.clone());
            }
        }
    }
    for (name, vm) in &changed {
        for (place, address) in &vm.stated {
            let twice = count(&vm.after, address) > 1;
            let Some(names) = users.get(address) else { continue };
            let Some(other) = names.iter().find(|other| *other != name || twice) else { continue };
            let reason = match other == name {
                true => format!("VM `{name}` has {address} twice: {}", remedy(address)),
                false => format!("VM `{other}` also has {address}: {}", remedy(address)),
            };
            let mut is_old = !vm.adds(address) || had_too(store, vm.edit, other, address).await?;
            if !is_old && let Some(theirs) = changed.get(other) {
                is_old = had_too(store, theirs.edit, name, address).await?;
            }
            match is_old {
                true => review.warn(vm.edit, &reason),
                false => review.refuse(vm.edit, place, Reason::InUse, &reason),
            }
        }
    }
    Ok((review, guard))
}

fn remedy(address: &GuestAddress) -> &'static str {
    match address {
        GuestAddress::Mac { .. } => "choose another, or remove `mac` to get a generated one",
        GuestAddress::Ip { .. } => "choose another address",
    }
}

fn vm_of(path: &str) -> Option<Name> {
    match DocumentPath::of(path)? {
        DocumentPath::Vm(name) => Some(name),
        _ => None,
    }
}

fn changed<'a>(present: &Present, changes: &'a [FileChange]) -> BTreeMap<Name, Changed<'a>> {
    let vm = |edit: Edit<'a>| {
        let name = vm_of(edit.path)?;
        let spec = VmSpec::parse(edit.text).ok()?;
        let vm_id = present.placements.get(&name).map(|placement| placement.value.vm_id);
        let before = present.spec(&name).map(|old| GuestAddress::all(&old, vm_id));
        let (stated, after) = (GuestAddress::stated(&spec), GuestAddress::all(&spec, vm_id));
        Some((name, Changed { edit, stated, before: before.unwrap_or_default(), after }))
    };
    edits(present, changes).into_iter().filter_map(vm).collect()
}

/// Whether the edit restores an earlier version, beside which `other` had the address too.
async fn had_too(
    store: &Store,
    edit: Edit<'_>,
    other: &Name,
    address: &GuestAddress,
) -> Result<bool, StoreError> {
    let Some(revision) = last_stored(store, edit).await? else { return Ok(false) };
    let file = store.cluster().get_at(&keys::vm_document(other), revision).await.ok().flatten();
    let spec = file.and_then(|kv| lenient::vm_spec(&String::from_utf8_lossy(&kv.value)).ok());
    Ok(spec.is_some_and(|spec| GuestAddress::all(&spec, None).contains(address)))
}
