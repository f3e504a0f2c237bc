//! The numeric ID of a VM whose document is written. A new VM gets the one that its document asks
//! for, or the lowest free one. It keeps that ID until its document asks for another.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use cluster::{Consistency, FileChange};
use proto::documents::DocumentPath;
use proto::record::{Placement, VmidRecord};
use proto::{Name, Reason, VmSpec, keys};

use super::plan::{Plan, Present, extend};
use super::{Rejection, paths};
use crate::store::{RecordError, Reservation, Store, taking_vmid};

/// The IDs that some changes may assign.
#[derive(Debug, Clone, Default)]
pub(super) struct Candidates {
    /// The VMs that have the IDs that the documents ask for.
    holders: BTreeMap<u32, Name>,
    /// One for each new VM that asks for none. Empty at feature level 0.
    free: Arc<Reservation>,
}

/// `present` already has the level, the files and the placements.
pub(super) async fn read(
    store: &Store,
    changes: &[FileChange],
    present: &Present,
) -> Result<Candidates, RecordError> {
    let mut candidates = Candidates::default();
    if present.level.is_first_release() {
        return Ok(candidates);
    }
    let (mut asked, mut needed) = (BTreeSet::new(), 0);
    for change in changes {
        let Some(DocumentPath::Vm(name)) = DocumentPath::of(&change.path) else { continue };
        let Some(content) = &change.content else { continue };
        let stored = present.files.get(&change.path).map(|file| &file.value);
        if content.len() > paths::FILE_MAX || stored == Some(content) {
            continue;
        }
        let Ok(spec) = VmSpec::parse(&String::from_utf8_lossy(content)) else { continue };
        needed += usize::from(spec.vmid.is_none() && !present.placements.contains_key(&name));
        asked.extend(spec.vmid);
    }
    for id in &asked {
        let record = store.record::<VmidRecord>(&keys::vmid(*id), Consistency::Stale).await?;
        candidates.holders.extend(record.map(|record| (*id, record.value.vm)));
    }
    if needed > 0 {
        candidates.free = Arc::new(store.reserve_vmids(needed, &asked).await?);
    }
    Ok(candidates)
}

/// The ID of a new VM.
pub(super) fn of_new(
    plan: &mut Plan,
    present: &Present,
    path: &str,
    spec: &VmSpec,
) -> Result<Option<u32>, Rejection> {
    let mut free = present.vmids.free.ids().iter().copied().skip(plan.vmids_assigned);
    let Some(id) = spec.vmid.or_else(|| free.next()) else { return Ok(None) };
    plan.vmids_assigned += usize::from(spec.vmid.is_none());
    take(plan, present, path, id, &spec.name)?;
    Ok(Some(id))
}

/// Gives an existing VM the ID that its document asks for.
pub(super) fn change(
    plan: &mut Plan,
    present: &Present,
    path: &str,
    spec: &VmSpec,
    placement: &mut Placement,
) -> Result<(), Rejection> {
    let Some(id) = spec.vmid.filter(|id| placement.vmid != Some(*id)) else { return Ok(()) };
    take(plan, present, path, id, &spec.name)?;
    release(plan, placement);
    placement.vmid = Some(id);
    Ok(())
}

/// Frees a VM's ID. The transaction must compare the placement.
pub(super) fn release(plan: &mut Plan, placement: &Placement) {
    if let Some(id) = placement.vmid {
        extend(plan, |txn| txn.delete(keys::vmid(id)));
    }
}

fn take(
    plan: &mut Plan,
    present: &Present,
    path: &str,
    id: u32,
    vm: &Name,
) -> Result<(), Rejection> {
    let problem = match present.vmids.holders.get(&id) {
        Some(holder) => format!("belongs to VM `{holder}`"),
        None if plan.txn.names(&keys::vmid(id)) => "is in two of the documents".to_owned(),
        None => {
            extend(plan, |txn| taking_vmid(txn, id, vm));
            return Ok(());
        }
    };
    let reason = format!("numeric ID {id} {problem}: choose another `vmid`, or omit it");
    Err(Rejection::new(path, Reason::VmExists, reason))
}
