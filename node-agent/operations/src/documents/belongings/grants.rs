//! The grants of users and groups that name a VM.

use std::collections::BTreeSet;

use cluster::{KeyValue, StoreError};
use proto::documents::DocumentPath;
use proto::{Name, Reason, Revision, keys};
use toml_edit::{DocumentMut, Item, TableLike};

use super::edits::Edits;
use super::history::{predates_deletion, predates_history};
use super::references::replace;
use crate::documents::overlays::tables_mut;
use crate::failure::Failure;

/// The documents with a grant on one of these VMs.
pub(super) async fn holders(
    edits: &Edits<'_>,
    vms: &BTreeSet<Name>,
) -> Result<Vec<KeyValue>, StoreError> {
    if edits.level.is_first_release() {
        return Ok(Vec::new());
    }
    let mut found = edits.range(keys::ACCESS).await?;
    found.retain(|kv| {
        let text = String::from_utf8_lossy(&kv.value);
        matches!(DocumentPath::of(&kv.key), Some(DocumentPath::User(_) | DocumentPath::Group(_)))
            && !edits.given.contains(&kv.key)
            // Most documents need no parsing. A name can be written with escapes.
            && (text.contains('\\') || vms.iter().any(|vm| text.contains(vm.as_str())))
            && without(&text, vms).is_some()
    });
    Ok(found)
}

pub(super) async fn remove(edits: &mut Edits<'_>, vms: &BTreeSet<Name>) -> Result<(), StoreError> {
    let holders = holders(edits, vms).await?;
    for holder in &holders {
        edits.rewrite(&holder.key, &mut |text| without(text, vms)).await?;
    }
    if !holders.is_empty() {
        edits.mark(keys::LOGINS_CHANGED);
        edits.effects.push("The grants on the deleted VMs are removed.".to_owned());
    }
    Ok(())
}

/// Removes the grants that an earlier release left on these free names. Returns the names that have
/// other grants, which are for a VM that is yet to be created.
///
/// A grant that could be of either kind stays only if its holder is the VM's `creator`.
pub(super) async fn take_names(
    edits: &mut Edits<'_>,
    names: &BTreeSet<Name>,
    creator: Option<&Name>,
) -> Result<BTreeSet<Name>, StoreError> {
    let mut awaited = BTreeSet::new();
    for holder in holders(edits, names).await? {
        let mut granted = named(&String::from_utf8_lossy(&holder.value));
        granted.retain(|name| names.contains(name));
        let is_creator = creator.is_some_and(|user| keys::user_document(user) == holder.key);
        for name in &granted {
            let warning = if predates_deletion(edits.store, name, &holder, has_grant).await? {
                format!("a grant on an earlier VM `{name}` is removed")
            } else if !is_creator && is_unattributed(edits, name, &holder).await? {
                format!(
                    "an unattributed grant on the name `{name}` is removed, because it may be for \
                     an earlier VM: see `clusterctl config history access/`"
                )
            } else {
                awaited.insert(name.clone());
                continue;
            };
            let stale = BTreeSet::from([name.clone()]);
            edits.compare(&holder.key, holder.mod_revision);
            edits.rewrite(&holder.key, &mut |text| without(text, &stale)).await?;
            edits.mark(keys::LOGINS_CHANGED);
            edits.warnings.push(warning);
        }
    }
    Ok(awaited)
}

async fn is_unattributed(
    edits: &Edits<'_>,
    name: &Name,
    holder: &KeyValue,
) -> Result<bool, StoreError> {
    let page =
        edits.store.cluster().history(&keys::vm_document(name), true, Revision(0), 1).await?;
    if !page.changes.is_empty() {
        return Ok(false);
    }
    predates_history(edits.store, name, holder, (edits.level, page.compacted), has_grant).await
}

pub(super) fn has_grant(text: &str, vm: &Name) -> bool {
    named(text).contains(vm)
}

pub(super) async fn rename(edits: &mut Edits<'_>, old: &Name, new: &Name) -> Result<(), Failure> {
    edits.pin(keys::LOGINS_CHANGED).await?;
    if !take_names(edits, &BTreeSet::from([new.clone()]), None).await?.is_empty() {
        let cause =
            format!("a grant on the name `{new}` would give its holder access to VM `{old}`");
        return Err(Failure::new(Reason::InUse, cause)
            .with_remedy("choose another name, or have an administrator remove that grant"));
    }
    for holder in holders(edits, &BTreeSet::from([old.clone()])).await? {
        edits.rewrite(&holder.key, &mut |text| renamed(text, old, new)).await?;
        edits.mark(keys::LOGINS_CHANGED);
    }
    Ok(())
}

fn vm_of(grant: &dyn TableLike) -> Option<Name> {
    grant.get("vm")?.as_str()?.parse().ok()
}

fn named(text: &str) -> BTreeSet<Name> {
    let mut document: DocumentMut = text.parse().unwrap_or_default();
    let grants = document.as_table_mut().get_mut("grants").map(tables_mut).unwrap_or_default();
    grants.into_iter().filter_map(|grant| vm_of(grant)).collect()
}

/// Removes whole grants, so that none is left without a subject.
fn without(text: &str, vms: &BTreeSet<Name>) -> Option<String> {
    let mut document: DocumentMut = text.parse().ok()?;
    let mut is_changed = false;
    let mut stays = |vm: Option<Name>| {
        let goes = vm.is_some_and(|vm| vms.contains(&vm));
        is_changed |= goes;
        !goes
    };
    let grants = document.as_table_mut().get_mut("grants")?;
    if let Some(tables) = grants.as_array_of_tables_mut() {
        tables.retain(|grant| stays(vm_of(grant)));
    } else {
        grants.as_array_mut()?.retain(|it| stays(it.as_inline_table().and_then(|it| vm_of(it))));
    }
    is_changed.then(|| document.to_string())
}

fn renamed(text: &str, old: &Name, new: &Name) -> Option<String> {
    let mut document: DocumentMut = text.parse().ok()?;
    for grant in tables_mut(document.as_table_mut().get_mut("grants")?) {
        if vm_of(grant).as_ref() == Some(old) {
            replace(grant.get_mut("vm").and_then(Item::as_value_mut)?, new);
        }
    }
    Some(document.to_string())
}
