//! The numeric ID of a VM whose document is written. A new VM gets the one that its document asks
//! for, the one that its name spells, or the lowest free one. It keeps that ID until its document
//! asks for another. No change makes one VM's name the ID of another.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use cluster::{Consistency, FileChange};
use proto::documents::DocumentPath;
use proto::record::Placement;
use proto::{Name, Reason, VmSpec, keys};

use super::plan::{Plan, Present, extend};
use super::{Rejection, paths};
use crate::store::{RecordError, Reservation, Store, taking_vmid, vmid_in};

/// The IDs that some changes may assign.
#[derive(Debug, Clone, Default)]
pub(super) struct Candidates {
    /// The VMs that have the IDs that the documents ask for.
    holders: BTreeMap<u32, Name>,
    /// The IDs among those that are names of existing VMs.
    names: BTreeSet<u32>,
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
        if !present.placements.contains_key(&name) {
            needed += usize::from(spec.vmid.is_none() && vmid_in(&name).is_none());
            asked.extend(vmid_in(&name));
        }
        asked.extend(spec.vmid);
    }
    for id in &asked {
        candidates.holders.extend(store.vmid_holder(*id).await?.map(|vm| (*id, vm)));
        let key = format!("{}{id}", keys::PLACEMENTS);
        if store.cluster().get(&key, Consistency::Stale).await?.0.is_some() {
            candidates.names.insert(*id);
        }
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
    let spelled = vmid_in(&spec.name).filter(|_| !present.level.is_first_release());
    if let Some(id) = spelled {
        let holder = match present.vmids.holders.get(&id) {
            Some(holder) => Some(format!("VM `{holder}`")),
            None => plan.txn.names(&keys::vmid(id)).then(|| "another of the VMs".to_owned()),
        };
        if let Some(holder) = holder {
            let reason =
                format!("the name `{id}` is the numeric ID of {holder}: choose another name");
            return Err(Rejection::new(path, Reason::VmExists, reason));
        }
    }
    let wanted = spec.vmid.or(spelled);
    let Some(id) = wanted.or_else(|| free.next()) else { return Ok(None) };
    plan.vmids_assigned += usize::from(wanted.is_none());
    take(plan, present, path, id, &spec.name)?;
    if let Some(other) = spelled.filter(|spelled| *spelled != id) {
        extend(plan, |txn| txn.if_absent(keys::vmid(other)));
    }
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
        None if present.vmids.names.contains(&id) && vmid_in(vm) != Some(id) => {
            "is the name of another VM".to_owned()
        }
        None if plan.txn.names(&keys::vmid(id)) => "is in two of the documents".to_owned(),
        None => {
            extend(plan, |txn| taking_vmid(txn, id, vm));
            return Ok(());
        }
    };
    let reason = format!("numeric ID {id} {problem}: choose another `vmid`, or omit it");
    Err(Rejection::new(path, Reason::VmExists, reason))
}
