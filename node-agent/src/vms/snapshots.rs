//! `vm snapshot`: a VM's disks as they were at one moment, its memory too if that is wanted, and back to them.
//!
//! The record of a snapshot is there before the first copy and goes after the last: files that no record
//! names do not exist. A VM whose disks are being put back is locked in its placement: until that has been
//! done as a whole it is not started, moved, changed or deleted. Whoever starts it next takes the memory out of the
//! placement first (`node-agent/src/reconcile/resume.rs`): it belongs to the disks as they were then, and to no others.

use std::sync::Arc;

use cluster::{Consistency, Txn};
use ha_manager::transition;
use proto::record::{Phase, Placement, Resume, SnapshotDisk, SnapshotMemory, SnapshotRecord};
use proto::v1::{self, VmSnapshot};
use proto::{Name, NodeId, keys};
use tonic::Status;

use super::copying::{Source, blocking, busy, parse};
use super::{image_uses, no_task, stop_first, unknown_vm};
use crate::access::Caller;
use crate::host::clock::unix_ms;
use crate::migration::Manifest;
use crate::node::Node;
use crate::storage::Pools;
use crate::store::events::stamped;
use crate::store::{RecordError, json};
use crate::task::{TaskContext, TaskFailure};

type TaskResult = Result<Option<serde_json::Value>, TaskFailure>;

/// Why nothing else is done with a VM whose disks are being replaced.
pub(crate) fn being_restored(vm: &Name, snapshot: &str) -> String {
    format!(
        "the disks of VM `{vm}` are being replaced by those of snapshot `{snapshot}`: wait for that task; if it was \
         cut off, do it again: `clusterctl vm snapshot restore {vm} {snapshot}`"
    )
}

/// Begins to copy a VM's disks, and its memory if that is wanted; gives the task's id. For the owner.
///
/// # Errors
/// `NOT_FOUND`, `ALREADY_EXISTS`, `FAILED_PRECONDITION`: nothing was changed.
pub async fn create_snapshot(
    node: &Arc<Node>,
    caller: &Caller,
    vm: &Name,
    snapshot: &Name,
    with_memory: bool,
) -> Result<String, Status> {
    let source = Source::find(node, vm).await?;
    if with_memory && !source.running {
        return Err(Status::failed_precondition(format!(
            "VM `{vm}` does not run, and has no memory to copy: take a snapshot without `--memory`"
        )));
    }
    let spec = parse(vm, &source.document.value)?;
    let memory = SnapshotMemory { size_bytes: spec.memory.0, machine: String::new() };
    if record(node, vm, snapshot).await?.is_some() {
        return Err(Status::already_exists(format!(
            "VM `{vm}` has a snapshot `{snapshot}`: choose another name, or delete it first"
        )));
    }
    let disk = |(_, image): &(u32, String)| SnapshotDisk { image: image.clone(), size_bytes: 0 };
    let record = SnapshotRecord {
        taken_unix_ms: unix_ms(),
        by: caller.user.clone(),
        running: source.running,
        frozen: false,
        tag: format!("{snapshot}-{:08x}", uuid::Uuid::new_v4().as_fields().0),
        complete: false,
        node: node.id,
        document_revision: source.document.revision,
        disks: source.disks.iter().map(disk).collect(),
        memory: with_memory.then_some(memory),
    };
    let (node_, snapshot_) = (node.clone(), snapshot.clone());
    node.tasks
        .spawn("vm.snapshot", vm.as_str(), &caller.user, move |task| async move {
            take(&node_, task, &source, &snapshot_, record).await
        })
        .map_err(no_task)
}

async fn record(
    node: &Node,
    vm: &Name,
    snapshot: &Name,
) -> Result<Option<SnapshotRecord>, RecordError> {
    let key = keys::snapshot(vm, snapshot);
    Ok(node.store.record(&key, Consistency::Linearizable).await?.map(|record| record.value))
}

async fn take(
    node: &Arc<Node>,
    task: TaskContext,
    source: &Source,
    snapshot: &Name,
    mut record: SnapshotRecord,
) -> TaskResult {
    let task = Arc::new(task);
    let pools = Pools::new(node.store.pools(Consistency::Stale).await.map_err(Status::from)?);
    let vm = &source.vm;
    let key = keys::snapshot(vm, snapshot);
    // Whoever else wants the name finds it taken from here on.
    let claim = Txn::new().if_absent(key.clone()).put(key.clone(), json(&record));
    let claimed = node.cluster().txn(claim).await.map_err(Status::from)?;
    if !claimed.committed() {
        return Err(TaskFailure::Failed("another snapshot of that name is being taken".into()));
    }
    let taken = copy(node, &task, source, &pools, &mut record).await;
    record.complete = taken.is_ok();
    // It may be deleted while it is taken.
    let ours = Txn::new().if_revision(key.clone(), claimed.revision());
    let end = match &taken {
        Ok(()) => ours.put(key, json(&record)),
        Err(_) => ours.delete(key),
    };
    if taken.is_err() {
        delete_copies(&pools, vm, snapshot, &record).await?;
    }
    let ended = node.cluster().txn(end).await.map_err(Status::from);
    taken?;
    if !ended?.committed() {
        delete_copies(&pools, vm, snapshot, &record).await?;
        return Err(TaskFailure::Failed("the snapshot was deleted while it was taken".into()));
    }
    task.log(format!("{vm}: snapshot {snapshot} is taken"));
    Ok(None)
}

async fn copy(
    node: &Arc<Node>,
    task: &Arc<TaskContext>,
    source: &Source,
    pools: &Pools,
    record: &mut SnapshotRecord,
) -> Result<(), TaskFailure> {
    let memory = match record.memory.as_ref().zip(record.disks.first()) {
        Some((memory, first)) => {
            let (pools, tag) = (pools.clone(), record.tag.clone());
            let (image, bytes) = (first.image.clone(), memory.size_bytes);
            let begun = blocking(move || pools.begin_memory(&image, &tag, bytes)).await?;
            Some(begun.map_err(Status::from)?)
        }
        None => None,
    };
    let (pools, tag) = (pools.clone(), record.tag.clone());
    let begin = move |image: &str| pools.begin_copy(image, &tag);
    let copy = source.copy(node, task, begin, memory).await?;
    (record.taken_unix_ms, record.frozen) = (copy.moment.at_unix_ms, copy.moment.frozen);
    record.memory.clone_from(&copy.moment.memory);
    for (disk, copied) in record.disks.iter_mut().zip(&copy.disks) {
        disk.size_bytes = copied.size_bytes;
    }
    copy.commit().await
}

/// The node that alone has a snapshot's copies, if one has: of disks in local pools.
///
/// # Errors
/// `NOT_FOUND`.
pub async fn snapshot_holder(
    node: &Node,
    vm: &Name,
    snapshot: &Name,
) -> Result<Option<NodeId>, Status> {
    let record = existing(node, vm, snapshot).await?;
    let pools = Pools::new(node.store.pools(Consistency::Stale).await?);
    let shared = record.disks.iter().all(|disk| pools.is_shared(&disk.image).unwrap_or(true));
    Ok((!shared).then_some(record.node))
}

/// A VM's snapshots, oldest first.
///
/// # Errors
/// [`RecordError`].
pub async fn list_snapshots(node: &Node, vm: &Name) -> Result<Vec<VmSnapshot>, RecordError> {
    let mut found = node.store.snapshots(vm).await?;
    found.sort_by_key(|(_, record)| record.taken_unix_ms);
    let shown = |(name, record): (Name, SnapshotRecord)| VmSnapshot {
        name: name.to_string(),
        taken_unix_ms: record.taken_unix_ms,
        by: record.by,
        running: record.running,
        frozen: record.frozen,
        complete: record.complete,
        node: node.name_of(record.node),
        document_revision: record.document_revision.0,
        memory_bytes: record.memory.map_or(0, |memory| memory.size_bytes),
        disks: record
            .disks
            .into_iter()
            .map(|disk| v1::SnapshotDisk { image: disk.image, size_bytes: disk.size_bytes })
            .collect(),
    };
    Ok(found.into_iter().map(shown).collect())
}

async fn existing(node: &Node, vm: &Name, snapshot: &Name) -> Result<SnapshotRecord, Status> {
    record(node, vm, snapshot).await?.ok_or_else(|| {
        Status::not_found(format!(
            "VM `{vm}` has no snapshot `{snapshot}`: see `clusterctl vm snapshot list {vm}`"
        ))
    })
}

/// Puts a snapshot's copies on the disks of a stopped VM, which goes on from its memory when it is started next, if it has
/// some and that is wanted; gives the task's id. For the owner.
///
/// # Errors
/// `NOT_FOUND`, `FAILED_PRECONDITION`: nothing was changed.
pub async fn restore_snapshot(
    node: &Arc<Node>,
    caller: &Caller,
    vm: &Name,
    snapshot: &Name,
    with_memory: bool,
) -> Result<String, Status> {
    let record = existing(node, vm, snapshot).await?;
    if !record.complete {
        return Err(Status::failed_precondition(format!(
            "snapshot `{snapshot}` of VM `{vm}` is not complete: it is being taken, or that was cut off"
        )));
    }
    let document = node.store.document(vm, Consistency::Linearizable).await?;
    let document = document.ok_or_else(|| unknown_vm(vm))?;
    let spec = parse(vm, &document.value)?;
    let own = |image: &str| image_uses(&spec).any(|used| used.written && used.image == image);
    if let Some(lost) = record.disks.iter().find(|disk| !own(&disk.image)) {
        return Err(Status::failed_precondition(format!(
            "disk `{}` is not the VM's any more: first give it back by its document (as it was: \
             `clusterctl config rollback vms/{vm} --to {}`)",
            lost.image, record.document_revision
        )));
    }
    let memory = record.memory.as_ref().filter(|_| with_memory);
    if let Some(memory) = memory
        && !serde_json::from_str(&memory.machine).is_ok_and(|then: Manifest| then.is_of(&spec))
    {
        return Err(Status::failed_precondition(format!(
            "with its memory VM `{vm}` goes on as the machine that it was, and its document says another one by now: first \
             put that back (`clusterctl config rollback vms/{vm} --to {}`), or restore its disks alone (`--disks-only`)",
            record.document_revision
        )));
    }
    let resume =
        memory.map(|_| Resume { snapshot: snapshot.clone(), document_revision: document.revision });
    let placement = node.store.placement(vm).await?.ok_or_else(|| unknown_vm(vm))?.value;
    stopped(node, vm, &placement).map_err(Status::failed_precondition)?;
    let (node_, vm_, snapshot_, user) =
        (node.clone(), vm.clone(), snapshot.clone(), caller.user.clone());
    node.tasks
        .spawn("vm.snapshot-restore", vm.as_str(), &caller.user, move |task| async move {
            restore(&node_, task, &vm_, &snapshot_, record, resume, &user).await
        })
        .map_err(no_task)
}

fn stopped(node: &Node, vm: &Name, placement: &Placement) -> Result<(), String> {
    if placement.owner != node.id {
        return Err(format!("VM `{vm}` belongs to another node by now: try again"));
    }
    match placement.phase {
        Phase::Stopped | Phase::Error | Phase::Unplaceable => Ok(()),
        phase => Err(stop_first(vm, phase)),
    }
}

async fn restore(
    node: &Arc<Node>,
    task: TaskContext,
    vm: &Name,
    snapshot: &Name,
    record: SnapshotRecord,
    resume: Option<Resume>,
    user: &str,
) -> TaskResult {
    let _job = node.jobs.begin(vm).await;
    let _copying = node.copies.try_begin(vm).ok_or_else(|| busy(vm))?;
    let pools = Pools::new(node.store.pools(Consistency::Stale).await.map_err(Status::from)?);
    let (disks, tag) = (record.disks.clone(), record.tag.clone());
    // All copies are there, and no VM has a disk: held until the VM is free again.
    let has_memory = resume.is_some();
    let begin = move || {
        if let Some(first) = disks.first().filter(|_| has_memory) {
            pools.memory_files(&first.image, &tag)?;
        }
        let begun = disks.iter().map(|disk| pools.begin_restore(&disk.image, &tag));
        begun.collect::<Result<Vec<_>, _>>()
    };
    let restores = Arc::new(blocking(begin).await?.map_err(Status::from)?);
    let lock = format!("{}{snapshot}", Placement::RESTORE);
    node.store
        .update_placement(vm, |placement| {
            stopped(node, vm, placement)?;
            transition::begin_restore(placement, &lock);
            placement.note(stamped(&format!("back to snapshot {snapshot}, asked by {user}")));
            Ok(())
        })
        .await?;
    let task = Arc::new(task);
    let total: u64 = record.disks.iter().map(|disk| disk.size_bytes).sum();
    let work = {
        let (task, restores) = (task.clone(), restores.clone());
        move || {
            let mut done = 0;
            restores.iter().try_for_each(|restore| {
                restore.run(&mut |bytes| {
                    done += bytes;
                    task.progress("copying back", done, total.max(done));
                    Ok(())
                })
            })
        }
    };
    blocking(work).await?.map_err(|error| {
        TaskFailure::Failed(format!(
            "{error}. VM `{vm}` does not start before one of its snapshots is restored as a whole"
        ))
    })?;
    node.store
        .update_placement(vm, |placement| {
            transition::finish_restore(placement, &lock, resume.as_ref());
            Ok(())
        })
        .await?;
    drop(restores);
    task.log(format!("{vm}: its disks are those of snapshot {snapshot}"));
    if has_memory {
        task.log(format!(
            "{vm}: it goes on where it was when it is started: `clusterctl vm start {vm}`"
        ));
    }
    Ok(None)
}

/// Deletes a snapshot; gives the task's id. For the owner.
///
/// # Errors
/// `NOT_FOUND`: nothing was changed.
pub async fn delete_snapshot(
    node: &Arc<Node>,
    caller: &Caller,
    vm: &Name,
    snapshot: &Name,
) -> Result<String, Status> {
    let record = existing(node, vm, snapshot).await?;
    let placement = node.store.placement(vm).await?;
    if let Some(restoring) = placement.as_ref().and_then(|placement| placement.value.restoring())
        && restoring == snapshot.as_str()
    {
        return Err(Status::failed_precondition(being_restored(vm, restoring)));
    }
    let resumes = |resume: &Resume| resume.snapshot == *snapshot;
    if placement.is_some_and(|placement| placement.value.resume.as_ref().is_some_and(resumes)) {
        return Err(Status::failed_precondition(format!(
            "VM `{vm}` goes on from the memory of snapshot `{snapshot}` when it is started: start it first"
        )));
    }
    let (node_, vm_, snapshot_) = (node.clone(), vm.clone(), snapshot.clone());
    node.tasks
        .spawn("vm.snapshot-delete", vm.as_str(), &caller.user, move |task| async move {
            let _copying = node_.copies.try_begin(&vm_).ok_or_else(|| busy(&vm_))?;
            let pools = node_.store.pools(Consistency::Stale).await.map_err(Status::from)?;
            delete_copies(&Pools::new(pools), &vm_, &snapshot_, &record).await?;
            let forget = Txn::new().delete(keys::snapshot(&vm_, &snapshot_));
            node_.cluster().txn(forget).await.map_err(Status::from)?;
            task.log(format!("{vm_}: snapshot {snapshot_} is deleted"));
            Ok(None)
        })
        .map_err(no_task)
}

async fn delete_copies(
    pools: &Pools,
    vm: &Name,
    snapshot: &Name,
    record: &SnapshotRecord,
) -> Result<(), TaskFailure> {
    let (pools, record) = (pools.clone(), record.clone());
    let delete = move || {
        if let Some(first) = record.disks.first().filter(|_| record.memory.is_some()) {
            pools.delete_memory(&first.image, &record.tag)?;
        }
        record.disks.iter().try_for_each(|disk| pools.delete_copy(&disk.image, &record.tag))
    };
    blocking(delete).await?.map_err(|error| {
        TaskFailure::Failed(format!(
            "{error}. What is left of snapshot `{snapshot}` goes with `clusterctl vm snapshot delete {vm} \
             {snapshot}`"
        ))
    })
}
