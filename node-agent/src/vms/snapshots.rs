//! `vm snapshot`: a VM's disks as they were at one moment, its memory too if that is wanted, and back to them.
//!
//! The record of a snapshot is there before the first copy and goes after the last: files that no record
//! names do not exist. A VM whose disks are being put back is locked in its placement: until that has been
//! done as a whole it is not started, moved, changed or deleted. Whoever starts it next takes the memory out of the
//! placement first (`node-agent/src/reconcile/resume.rs`): it belongs to the disks as they were then, and to no others.

use std::sync::Arc;

use cluster::{Consistency, StoreError, Txn};
use ha_manager::transition;
use proto::record::{Phase, Placement, Resume, SnapshotDisk, SnapshotMemory, SnapshotRecord};
use proto::v1::{self, VmSnapshot};
use proto::{DiskSpec, Name, NodeId, Reason, keys};

use super::copying::{Source, blocking, busy, parse};
use super::{Vms, image_uses, not_stopped, update_placement};
use crate::access::Caller;
use crate::failure::Failure;
use crate::failure::vm::restore_in_progress;
use crate::host::clock::unix_ms;
use crate::migration::Manifest;
use crate::storage::Pools;
use crate::storage::block::{Role, User};
use crate::store::events::stamped;
use crate::store::{RecordError, json};
use crate::task::{TaskContext, TaskError, TaskResult};

/// Begins to copy a VM's disks, and its memory if that is wanted; gives the task's id. For the owner.
///
/// # Errors
/// `NOT_FOUND`, `ALREADY_EXISTS`, `FAILED_PRECONDITION`: nothing was changed.
pub(crate) async fn create_snapshot(
    vms: &Vms,
    caller: &Caller,
    vm: &Name,
    snapshot: &Name,
    request: &v1::SnapshotRequest,
) -> Result<String, Failure> {
    check_labels(vms, request)?;
    let with_memory = request.memory;
    let source = Source::find(vms, vm).await?;
    if with_memory && !source.running {
        let cause = format!("VM `{vm}` is not running, so it has no memory to copy");
        return Err(Failure::new(Reason::WrongState, cause)
            .with_remedy("take a snapshot without `--memory`"));
    }
    let spec = parse(vm, &source.document.value)?;
    if with_memory && !(spec.pci.is_empty() && spec.usb.is_empty()) {
        let cause = format!("VM `{vm}` has a passthrough device, whose state cannot be saved");
        return Err(Failure::new(Reason::NotMigratable, cause)
            .with_remedy("take a snapshot without `--memory`"));
    }
    let memory = SnapshotMemory {
        size_bytes: spec.memory.0,
        machine: String::new(),
        unknown: Default::default(),
    };
    if record(vms, vm, snapshot).await?.is_some() {
        let cause = format!("VM `{vm}` already has a snapshot `{snapshot}`");
        return Err(Failure::new(Reason::SnapshotExists, cause)
            .with_remedy("choose another name, or delete that snapshot first"));
    }
    let disk = |(_, image): &(u32, String)| SnapshotDisk {
        image: image.clone(),
        size_bytes: 0,
        unknown: Default::default(),
    };
    let record = SnapshotRecord {
        unknown: Default::default(),
        taken_unix_ms: unix_ms(),
        by: caller.user.clone(),
        running: source.running,
        frozen: false,
        tag: format!("{snapshot}-{:08x}", uuid::Uuid::new_v4().as_fields().0),
        complete: false,
        node: vms.node_id,
        document_revision: source.document.revision,
        disks: source.disks.iter().map(disk).collect(),
        memory: with_memory.then_some(memory),
        description: request.description.clone(),
        alias: request.alias.clone(),
    };
    let (vms_, snapshot_) = (vms.clone(), snapshot.clone());
    vms.tasks.start("vm.snapshot", vm.as_str(), &caller.user, move |task| async move {
        take(&vms_, task, &source, &snapshot_, record).await
    })
}

fn check_labels(vms: &Vms, request: &v1::SnapshotRequest) -> Result<(), Failure> {
    let v1::SnapshotRequest { description, alias, .. } = request;
    if description.len() > 8 << 10 || alias.len() > 63 {
        let cause = "a snapshot's description has at most 8 KiB, and its alias 63 bytes";
        return Err(Failure::new(Reason::InvalidArgument, cause));
    }
    let has_labels = !description.is_empty() || !alias.is_empty();
    if has_labels && vms.store.cluster().level().is_first_release() {
        let cause = "a snapshot's description needs feature level 1";
        return Err(Failure::new(Reason::FeatureLevelTooLow, cause)
            .with_remedy("upgrade all nodes, then run `clusterctl cluster upgrade finish`"));
    }
    Ok(())
}

async fn record(
    vms: &Vms,
    vm: &Name,
    snapshot: &Name,
) -> Result<Option<SnapshotRecord>, RecordError> {
    let key = keys::snapshot(vm, snapshot);
    Ok(vms.store.record(&key, Consistency::Linearizable).await?.map(|record| record.value))
}

async fn take(
    vms: &Vms,
    task: TaskContext,
    source: &Source,
    snapshot: &Name,
    mut record: SnapshotRecord,
) -> TaskResult {
    let task = Arc::new(task);
    let pools = source.pools(vms).await?;
    let vm = &source.vm;
    let key = keys::snapshot(vm, snapshot);
    // Whoever else wants the name finds it taken from here on.
    let claim = Txn::new().if_absent(key.clone()).put(key.clone(), json(&record));
    let claimed = vms.store.cluster().txn(claim).await?;
    if !claimed.committed() {
        let cause = "another snapshot of that name is being taken";
        return Err(Failure::new(Reason::SnapshotExists, cause).into());
    }
    let taken = copy(vms, &task, source, &pools, &mut record).await;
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
    let ended = vms.store.cluster().txn(end).await;
    taken?;
    if !ended?.committed() {
        delete_copies(&pools, vm, snapshot, &record).await?;
        let cause = "the snapshot was deleted while it was being taken";
        return Err(Failure::new(Reason::Conflict, cause).into());
    }
    task.log(format!("{vm}: snapshot {snapshot} is taken"));
    Ok(None)
}

async fn copy(
    vms: &Vms,
    task: &Arc<TaskContext>,
    source: &Source,
    pools: &Pools,
    record: &mut SnapshotRecord,
) -> Result<(), TaskError> {
    let memory = match record.memory.as_ref().zip(record.disks.first()) {
        Some((memory, first)) => {
            let (pools, tag) = (pools.clone(), record.tag.clone());
            let (image, bytes) = (first.image.clone(), memory.size_bytes);
            let begun = blocking(move || pools.begin_memory(&image, &tag, bytes)).await?;
            Some(begun?)
        }
        None => None,
    };
    let (pools, tag) = (pools.clone(), record.tag.clone());
    let begin = move |image: &str| pools.begin_copy(image, &tag);
    let copy = source.copy(vms, task, begin, memory).await?;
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
pub(crate) async fn snapshot_holder(
    vms: &Vms,
    vm: &Name,
    snapshot: &Name,
) -> Result<Option<NodeId>, Failure> {
    let record = existing(vms, vm, snapshot).await?;
    let pools = vms.store.open_pools(Consistency::Stale).await?;
    let shared = record.disks.iter().all(|disk| pools.is_shared(&disk.image).unwrap_or(true));
    Ok((!shared).then_some(record.node))
}

/// A VM's snapshots, oldest first.
///
/// # Errors
/// [`RecordError`].
pub(crate) async fn list_snapshots(vms: &Vms, vm: &Name) -> Result<Vec<VmSnapshot>, RecordError> {
    let mut found = vms.store.snapshots(vm).await?;
    found.sort_by_key(|(_, record)| record.taken_unix_ms);
    let shown = |(name, record): (Name, SnapshotRecord)| VmSnapshot {
        name: name.to_string(),
        taken_unix_ms: record.taken_unix_ms,
        by: record.by,
        description: record.description,
        alias: record.alias,
        running: record.running,
        frozen: record.frozen,
        complete: record.complete,
        node: vms.peers.name_of(record.node),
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

async fn existing(vms: &Vms, vm: &Name, snapshot: &Name) -> Result<SnapshotRecord, Failure> {
    record(vms, vm, snapshot).await?.ok_or_else(|| {
        Failure::new(Reason::SnapshotNotFound, format!("VM `{vm}` has no snapshot `{snapshot}`"))
            .with_remedy(format!("see `clusterctl vm snapshot list {vm}`"))
    })
}

/// Puts a snapshot's copies on the disks of a stopped VM, which goes on from its memory when it is started next, if it has
/// some and that is wanted; gives the task's id. For the owner.
///
/// # Errors
/// `NOT_FOUND`, `FAILED_PRECONDITION`: nothing was changed.
pub(crate) async fn restore_snapshot(
    vms: &Vms,
    caller: &Caller,
    vm: &Name,
    snapshot: &Name,
    with_memory: bool,
) -> Result<String, Failure> {
    let record = existing(vms, vm, snapshot).await?;
    super::template::refuse(&vms.store, vm, "be restored").await?;
    if !record.complete {
        let cause = format!(
            "snapshot `{snapshot}` of VM `{vm}` is not complete: it is still being taken or \
             deleted, or that was interrupted"
        );
        return Err(Failure::new(Reason::SnapshotUnusable, cause));
    }
    let document = vms.store.document(vm, Consistency::Linearizable).await?;
    let document = document.ok_or_else(|| Failure::vm_not_found(vm))?;
    let spec = parse(vm, &document.value)?;
    let own = |image: &str| image_uses(&spec).any(|used| used.written && used.image == image);
    if let Some(lost) = record.disks.iter().find(|disk| !own(&disk.image)) {
        let cause = format!("disk `{}` is no longer attached to VM `{vm}`", lost.image);
        return Err(Failure::new(Reason::SnapshotUnusable, cause).with_remedy(format!(
            "add it to the VM's document first, or restore the snapshot's document with \
             `clusterctl config rollback vms/{vm} --to {}`",
            record.document_revision
        )));
    }
    let memory = record.memory.as_ref().filter(|_| with_memory);
    if let Some(memory) = memory
        && !serde_json::from_str(&memory.machine).is_ok_and(|then: Manifest| then.is_of(&spec))
    {
        let cause = format!(
            "cannot restore the memory of VM `{vm}`, because its hardware has changed since the \
             snapshot"
        );
        return Err(Failure::new(Reason::SnapshotUnusable, cause).with_remedy(format!(
            "restore its document first (`clusterctl config rollback vms/{vm} --to {}`), or \
             restore only the disks (`--disks-only`)",
            record.document_revision
        )));
    }
    let resume = memory.map(|_| Resume {
        snapshot: snapshot.clone(),
        document_revision: document.revision,
        unknown: Default::default(),
    });
    let placement = vms.store.placement(vm).await?.ok_or_else(|| Failure::vm_not_found(vm))?.value;
    stopped(vms, vm, &placement)?;
    let mut later: Vec<String> =
        image_uses(&spec).filter(|used| used.written).map(|used| used.image.into_owned()).collect();
    later.retain(|image| record.disks.iter().all(|disk| disk.image != *image));
    let (vms_, vm_, snapshot_, user) =
        (vms.clone(), vm.clone(), snapshot.clone(), caller.user.clone());
    vms.tasks.start("vm.snapshot-restore", vm.as_str(), &caller.user, move |task| async move {
        for image in later {
            task.log(format!(
                "warning: {image} is not in snapshot {snapshot_}, so it stays attached with its \
                 present content"
            ));
        }
        restore(&vms_, task, &vm_, &snapshot_, record, resume, &user).await
    })
}

fn stopped(vms: &Vms, vm: &Name, placement: &Placement) -> Result<(), Failure> {
    if placement.owner != vms.node_id {
        let cause = format!("VM `{vm}` has moved to another node");
        return Err(Failure::new(Reason::WrongState, cause).with_remedy("try again"));
    }
    match placement.phase {
        Phase::Stopped | Phase::Error | Phase::Unplaceable => Ok(()),
        phase => Err(not_stopped(vm, phase)),
    }
}

/// The snapshot's disks, with the sizes that the VM's document gives them, and whether the VM is a PC.
async fn sizes_in_document(
    vms: &Vms,
    vm: &Name,
    record: &SnapshotRecord,
) -> Result<(Vec<DiskSpec>, bool), Failure> {
    let document = vms.store.document(vm, Consistency::Linearizable).await?;
    let spec = parse(vm, &document.ok_or_else(|| Failure::vm_not_found(vm))?.value)?;
    let is_restored = |disk: &DiskSpec| record.disks.iter().any(|it| it.image == disk.image);
    let is_pc = spec.is_pc();
    Ok((spec.disks.into_iter().filter(is_restored).collect(), is_pc))
}

async fn restore(
    vms: &Vms,
    task: TaskContext,
    vm: &Name,
    snapshot: &Name,
    record: SnapshotRecord,
    resume: Option<Resume>,
    user: &str,
) -> TaskResult {
    let _job = vms.jobs.begin(vm).await;
    let _copying = vms.copies.try_begin(vm).ok_or_else(|| busy(vm))?;
    super::snapshot_moves::fetch_to_restore(vms, &task, vm, snapshot).await?;
    let placement = vms.store.placement(vm).await?.ok_or_else(|| Failure::vm_not_found(vm))?.value;
    // Again, under the job: attaching a volume as its owner fences every other writer.
    stopped(vms, vm, &placement)?;
    let owner = User { vm: vm.clone(), generation: placement.generation, role: Role::Owner };
    let every_pool = vms.store.open_pools(Consistency::Stale).await?;
    let pools = every_pool.for_user(owner);
    let (sizes, is_pc) = sizes_in_document(vms, vm, &record).await?;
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
    let restores = Arc::new(blocking(begin).await??);
    let lock = format!("{}{snapshot}", Placement::RESTORE);
    let begin_restore = |placement: &mut Placement| -> Result<(), Failure> {
        stopped(vms, vm, placement)?;
        transition::begin_restore(placement, &lock);
        placement.generation_id = is_pc.then(uuid::Uuid::new_v4);
        placement.note(stamped(&format!("restore of snapshot {snapshot} asked by {user}")));
        Ok(())
    };
    let locked = update_placement(&vms.store, vm, begin_restore, Txn::new).await?;
    let owner = User { vm: vm.clone(), generation: locked.value.generation, role: Role::Owner };
    let pools = every_pool.for_user(owner);
    let task = Arc::new(task);
    let total: u64 = record.disks.iter().map(|disk| disk.size_bytes).sum();
    let work = {
        let (task, restores) = (task.clone(), restores.clone());
        let disks = record.disks.clone();
        move || {
            // The generation has risen, and a replicated disk writes on alone only for the present one.
            disks.iter().try_for_each(|disk| pools.existing(&disk.image).map(drop))?;
            let mut done = 0;
            restores.iter().try_for_each(|restore| {
                restore.run(&mut |bytes| {
                    done += bytes;
                    task.progress("restoring", done, total.max(done));
                    Ok(())
                })
            })?;
            // A disk may have been resized since the snapshot.
            sizes.iter().try_for_each(|disk| pools.regrow(disk))
        }
    };
    blocking(work).await?.map_err(|error| {
        let remedy =
            format!("The disks of VM `{vm}` may be partly overwritten. It cannot start until a snapshot restore succeeds");
        Failure::from(error).with_remedy_after(". ", remedy)
    })?;
    vms.store
        .update_placement(vm, |placement| {
            transition::finish_restore(placement, &lock, resume.as_ref());
            Ok(())
        })
        .await?;
    drop(restores);
    task.log(format!("{vm}: disks restored from snapshot {snapshot}"));
    if has_memory {
        task.log(format!(
            "{vm}: the next start resumes from the snapshot's memory: `clusterctl vm start {vm}`"
        ));
    }
    Ok(None)
}

/// Deletes a snapshot; gives the task's id. For the owner.
///
/// # Errors
/// `NOT_FOUND`: nothing was changed.
pub(crate) async fn delete_snapshot(
    vms: &Vms,
    caller: &Caller,
    vm: &Name,
    snapshot: &Name,
) -> Result<String, Failure> {
    let record = existing(vms, vm, snapshot).await?;
    let placement = vms.store.placement(vm).await?;
    if let Some(restoring) = placement.as_ref().and_then(|placement| placement.value.restoring())
        && restoring == snapshot.as_str()
    {
        return Err(restore_in_progress(vm, restoring));
    }
    let resumes = |resume: &Resume| resume.snapshot == *snapshot;
    if placement.is_some_and(|placement| placement.value.resume.as_ref().is_some_and(resumes)) {
        let cause =
            format!("VM `{vm}` needs the memory of snapshot `{snapshot}` for its next start");
        return Err(Failure::new(Reason::WrongState, cause).with_remedy("start it first"));
    }
    let (vms_, vm_, snapshot_) = (vms.clone(), vm.clone(), snapshot.clone());
    vms.tasks.start("vm.snapshot-delete", vm.as_str(), &caller.user, move |task| async move {
        let _copying = vms_.copies.try_begin(&vm_).ok_or_else(|| busy(&vm_))?;
        let pools = vms_.store.open_pools(Consistency::Stale).await?;
        mark_incomplete(&vms_, &vm_, &snapshot_).await?;
        delete_copies(&pools, &vm_, &snapshot_, &record).await?;
        let forget = Txn::new().delete(keys::snapshot(&vm_, &snapshot_));
        vms_.store
            .cluster()
            .txn(forget)
            .await
            .map_err(|error| still_listed(&vm_, &snapshot_, error))?;
        task.log(format!("{vm_}: snapshot {snapshot_} is deleted"));
        super::snapshot_moves::discard_elsewhere(vms_.clone(), &pools, vm_, snapshot_, record);
        Ok(None)
    })
}

/// Keeps a snapshot whose deletion fails halfway from being listed as usable.
async fn mark_incomplete(vms: &Vms, vm: &Name, snapshot: &Name) -> Result<(), Failure> {
    let key = keys::snapshot(vm, snapshot);
    let stored = vms.store.record::<SnapshotRecord>(&key, Consistency::Stale).await?;
    let Some(mut stored) = stored.filter(|stored| stored.value.complete) else { return Ok(()) };
    stored.value.complete = false;
    let mark = Txn::new().if_revision(key.clone(), stored.revision).put(key, json(&stored.value));
    match vms.store.cluster().txn(mark).await {
        // Deleting the data may be the only way to free space.
        Ok(_) | Err(StoreError::DiskFull { .. } | StoreError::NoSpace { .. }) => Ok(()),
        Err(error) => Err(error.into()),
    }
}

fn still_listed(vm: &Name, snapshot: &Name, error: StoreError) -> Failure {
    let why = match &error {
        StoreError::DiskFull { path, .. } => format!("the disk under {} is full", path.display()),
        other => other.to_string(),
    };
    let cause = format!("the data of snapshot `{snapshot}` is deleted, but not its record: {why}");
    Failure::new(Failure::from(error).reason(), cause).with_remedy(format!(
        "fix that, then run `clusterctl vm snapshot delete {vm} {snapshot}` again"
    ))
}

async fn delete_copies(
    pools: &Pools,
    vm: &Name,
    snapshot: &Name,
    record: &SnapshotRecord,
) -> Result<(), TaskError> {
    let (pools, record) = (pools.clone(), record.clone());
    let delete = move || {
        if let Some(first) = record.disks.first().filter(|_| record.memory.is_some()) {
            pools.delete_memory(&first.image, &record.tag)?;
        }
        record.disks.iter().try_for_each(|disk| pools.delete_copy(&disk.image, &record.tag))
    };
    blocking(delete).await?.map_err(|error| {
        let remedy = format!(
            "Delete the rest of snapshot `{snapshot}` with `clusterctl vm snapshot delete {vm} \
             {snapshot}`"
        );
        Failure::from(error).with_remedy_after(". ", remedy).into()
    })
}
