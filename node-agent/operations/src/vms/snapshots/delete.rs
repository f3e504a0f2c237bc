//! Deletes a snapshot: its copies first, then its record.

use cluster::{Consistency, StoreError, Txn};
use proto::record::SnapshotRecord;
use proto::{Name, NodeId, Reason, VmId};

use super::tree::{self, Entry};
use super::{is_transient, not_found, resource, visible};
use crate::access::Caller;
use crate::failure::Failure;
use crate::failure::vm::restore_in_progress;
use crate::operation::{Begin, Cleaned, Cleanup, Kind, Operation};
use crate::storage::Pools;
use crate::vms::copying::blocking;
use crate::vms::{Vms, snapshot_moves};

/// Starts the deletion on a node that reaches the copies, and returns the task's ID.
pub async fn delete_snapshot(
    vms: &Vms,
    caller: &Caller,
    vm: &Name,
    snapshot: &Name,
) -> Result<String, Failure> {
    let (record, _) = visible(vms, caller, vm, snapshot).await?;
    let begin = Begin::new(Kind::SnapshotDelete, vm, &caller.user);
    let begin = match check_unused(vms, vm, snapshot).await? {
        Some(vm_id) => begin.of(vm_id),
        None => begin.unlocked(),
    };
    let begin = begin.afterwards(vec![resource(snapshot, &record)]);
    let (handles, vm, snapshot) = (vms.clone(), vm.clone(), snapshot.clone());
    let work = move |op: Operation| async move {
        // Again, under the lock.
        check_unused(&handles, &vm, &snapshot).await?;
        commit(&handles, &op, &vm, &snapshot, &record.tag).await?;
        Ok(None)
    };
    vms.operations.start(begin, work).await
}

/// Refuses a snapshot that its VM depends on. Returns the VM's ID, unless the VM is deleted.
async fn check_unused(vms: &Vms, vm: &Name, snapshot: &Name) -> Result<Option<VmId>, Failure> {
    let Some(placement) = vms.store.placement(vm).await? else { return Ok(None) };
    if placement.value.restoring() == Some(snapshot.as_str()) {
        return Err(restore_in_progress(vm, snapshot.as_str()));
    }
    if placement.value.resume.as_ref().is_some_and(|resume| resume.snapshot == *snapshot) {
        let cause =
            format!("VM `{vm}` needs the memory of snapshot `{snapshot}` for its next start");
        return Err(Failure::new(Reason::WrongState, cause).with_remedy("start it first"));
    }
    Ok(Some(placement.value.vm_id))
}

/// Marks the snapshot incomplete, so that it is never restored with some copies missing.
async fn commit(
    vms: &Vms,
    op: &Operation,
    vm: &Name,
    snapshot: &Name,
    tag: &str,
) -> Result<(), Failure> {
    cluster::retry_cas!(Failure::contended(format!("snapshot `{snapshot}`")), {
        let found = tree::find(&vms.store, vm, tag).await?;
        let (entry, _) = found.ok_or_else(|| not_found(vm, snapshot))?;
        let txn = entry.update(Txn::new(), |record| record.complete = false);
        match op.commit(txn).await {
            Ok(false) => {}
            // Deleting the data may be the only way to free space.
            Err(failure) if failure.reason() == Reason::StoreFull => return Ok(()),
            committed => return committed.map(drop),
        }
    })
}

pub(super) fn holder(pools: &Pools, record: &SnapshotRecord) -> Option<NodeId> {
    let shared = record.disks.iter().all(|disk| pools.is_shared(&disk.image).unwrap_or(true));
    (!shared).then_some(record.node)
}

/// Deletes the copies with this tag, and their record if they have one.
pub async fn clean(
    vms: &Vms,
    cleanup: &Cleanup,
    tag: &str,
    images: &[String],
    memory: bool,
) -> Result<Cleaned, Failure> {
    let found = tree::find(&vms.store, &cleanup.vm, tag).await?;
    let pools = vms.store.open_pools(Consistency::Stale).await?;
    let Some((Entry { vm, name, record, .. }, _)) = found else {
        return match delete_copies(&pools, tag, images, memory).await {
            Err(it) if !matches!(it.reason(), Reason::ImageNotFound | Reason::PoolNotFound) => {
                Err(it)
            }
            _ => Ok(Cleaned::Done),
        };
    };
    if !cleanup.committed {
        return Ok(Cleaned::Kept(format!("snapshot `{name}` was completed")));
    }
    let command = format!("`clusterctl vm snapshot delete {vm} {name}`");
    if let Some(node) = holder(&pools, &record).filter(|node| *node != vms.node_id) {
        let node = vms.peers.name_of(node);
        return Ok(Cleaned::Kept(format!("snapshot `{name}` is on node {node}: run {command}")));
    }
    let deleted = async {
        delete_copies(&pools, tag, images, memory).await?;
        cleanup.point("copies-deleted");
        delete_record(vms, cleanup, &name, tag).await
    };
    match deleted.await {
        Ok(()) => {}
        Err(failure) if cleanup.recovering || is_transient(&failure) => return Err(failure),
        Err(failure) => {
            let remedy = format!("Fix that, then run {command}");
            let failure = Failure::new(failure.reason(), &failure);
            return Ok(Cleaned::Failed(failure.with_remedy_after(". ", remedy)));
        }
    }
    cleanup.task.log(format!("{vm}: snapshot {name} is deleted"));
    snapshot_moves::discard_elsewhere(vms.clone(), &pools, vm, name, record);
    Ok(Cleaned::Done)
}

async fn delete_copies(
    pools: &Pools,
    tag: &str,
    images: &[String],
    memory: bool,
) -> Result<(), Failure> {
    let (pools, tag, images) = (pools.clone(), tag.to_owned(), images.to_vec());
    let delete = move || {
        if let Some(first) = images.first().filter(|_| memory) {
            pools.delete_memory(first, &tag)?;
        }
        images.iter().try_for_each(|image| pools.delete_copy(image, &tag))
    };
    Ok(blocking(delete).await??)
}

async fn delete_record(
    vms: &Vms,
    cleanup: &Cleanup,
    snapshot: &Name,
    tag: &str,
) -> Result<(), Failure> {
    cluster::retry_cas!(Failure::contended(format!("snapshot `{snapshot}`")), {
        let Some((entry, entries)) = tree::find(&vms.store, &cleanup.vm, tag).await? else {
            return Ok(());
        };
        let outcome = vms.store.cluster().txn(cleanup.guard(tree::remove(&entries, &entry))).await;
        if outcome.map_err(|error| still_listed(snapshot, error))?.committed() {
            return Ok(());
        }
    })
}

fn still_listed(snapshot: &Name, error: StoreError) -> Failure {
    let why = match &error {
        StoreError::DiskFull { path, .. } => format!("the disk under {} is full", path.display()),
        other => other.to_string(),
    };
    let cause = format!("the data of snapshot `{snapshot}` is deleted, but not its record: {why}");
    Failure::new(Failure::from(error).reason(), cause)
}
