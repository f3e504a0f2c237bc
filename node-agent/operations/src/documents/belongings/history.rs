//! The history of a VM's document, under each name that the VM has had.

use cluster::{Consistency, History, KeyValue, ReadAtError, StoreError};
use proto::record::Placement;
use proto::{Level, Name, Revision, VmId, VmSpec, keys};

use crate::failure::Failure;
use crate::store::Store;

/// One page of changes before a revision (0: up to now), newest first.
pub async fn history(
    store: &Store,
    vm: &Name,
    before: Revision,
    limit: usize,
) -> Result<History, Failure> {
    let cluster = store.cluster();
    let (found, now) = cluster.get(&keys::placement(vm), store.freshest()).await?;
    let mut next = Some(found.ok_or_else(|| Failure::vm_not_found(vm))?);
    let mut before = if before.0 == 0 { Revision(now.0 + 1) } else { before };
    let limit = if limit == 0 { 100 } else { limit };
    let mut all = History { changes: Vec::new(), next_before: None, compacted: Revision(0) };
    while let Some(placement) = next {
        let bytes: usize = all.changes.iter().flat_map(|it| &it.content).map(Vec::len).sum();
        if all.changes.len() >= limit || bytes > 256 << 10 {
            all.next_before = Some(before);
            break;
        }
        let since = placement.create_revision;
        if before > since {
            let path = format!("{}{}.toml", keys::VMS, &placement.key[keys::PLACEMENTS.len()..]);
            let page = cluster.history(&path, true, before, limit - all.changes.len()).await?;
            all.changes.extend(page.changes.into_iter().filter(|it| it.revision >= since));
            all.compacted = page.compacted;
            all.next_before = page.next_before.filter(|next| *next > since);
            if all.next_before.is_some() {
                break;
            }
            before = since;
        }
        next = before_rename(store, &placement).await?;
    }
    Ok(all)
}

/// Whether a recent version of the VM's document had this UEFI or TPM image.
pub(super) async fn had_state(store: &Store, vm: &Name, image: &str) -> Result<bool, Failure> {
    let page = history(store, vm, Revision(0), 1000).await?;
    Ok(page.changes.iter().filter_map(|it| it.content.as_deref()).any(|content| {
        VmSpec::parse(&String::from_utf8_lossy(content))
            .is_ok_and(|spec| spec.state_images().iter().any(|it| it == image))
    }))
}

fn vm_id(placement: &KeyValue) -> Option<VmId> {
    serde_json::from_slice::<Placement>(&placement.value).ok().map(|it| it.vm_id)
}

/// The VM's placement under its previous name, if the store still has it.
async fn before_rename(
    store: &Store,
    placement: &KeyValue,
) -> Result<Option<KeyValue>, StoreError> {
    let (cluster, at) = (store.cluster(), placement.create_revision);
    let page = cluster.history(keys::PLACEMENTS, false, Revision(at.0 + 1), 1).await?;
    let removed = page.changes.iter().find(|it| it.revision == at && it.content.is_none());
    let Some(removed) = removed else { return Ok(None) };
    match cluster.get_at(&removed.path, Revision(at.0.saturating_sub(1))).await {
        Ok(earlier) => Ok(earlier.filter(|earlier| vm_id(earlier) == vm_id(placement))),
        Err(ReadAtError::Store(error)) => Err(error),
        Err(ReadAtError::Compacted(_) | ReadAtError::Future { .. }) => Ok(None),
    }
}

/// Whether a file already referred to a free name when the last VM gave it up, and so means that VM.
pub(super) async fn predates_deletion(
    store: &Store,
    name: &Name,
    file: &KeyValue,
    refers: fn(&str, &Name) -> bool,
) -> Result<bool, StoreError> {
    let page = store.cluster().history(&keys::vm_document(name), true, Revision(0), 1).await?;
    let Some(last) = page.changes.first().filter(|it| it.content.is_none()) else {
        return Ok(false);
    };
    referred_at(store, name, file, last.revision, refers).await
}

/// Whether a file's reference to a free name may mean a VM that the history has forgotten: it is
/// older than `compacted`, and older than level 2, at which every deletion removes its references.
pub(super) async fn predates_history(
    store: &Store,
    name: &Name,
    file: &KeyValue,
    (level, compacted): (Level, Revision),
    refers: fn(&str, &Name) -> bool,
) -> Result<bool, StoreError> {
    let (record, _) = store.cluster().get(keys::LEVEL, Consistency::Stale).await?;
    let raised = record.filter(|_| level >= Level::TWO);
    let at = raised.map_or(compacted, |raised| raised.mod_revision.min(compacted));
    referred_at(store, name, file, at, refers).await
}

async fn referred_at(
    store: &Store,
    name: &Name,
    file: &KeyValue,
    at: Revision,
    refers: fn(&str, &Name) -> bool,
) -> Result<bool, StoreError> {
    match store.cluster().get_at(&file.key, at).await {
        Ok(then) => Ok(then.is_some_and(|it| refers(&String::from_utf8_lossy(&it.value), name))),
        Err(ReadAtError::Store(error)) => Err(error),
        Err(ReadAtError::Compacted(_) | ReadAtError::Future { .. }) => Ok(file.mod_revision <= at),
    }
}
