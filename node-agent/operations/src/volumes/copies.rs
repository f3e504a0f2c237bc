//! Moving and comparing the copies of a replicated disk. A request is a field of the disk's record;
//! the task sets it and watches the nodes carry it out.

use cluster::{Consistency, Txn};
use proto::v1::ReplicatedDisk;
use proto::{Name, NodeId, Reason};

use super::describe::IN_SYNC;
use super::watch::watch;
use super::{Disk, Replication, report, status};
use crate::access::Caller;
use crate::failure::Failure;
use crate::storage::replicated::record::VolumeRecord;
use crate::storage::replicated::{TOO_BUSY, link, place, successor};
use crate::task::{TaskContext, TaskError, TaskResult};

/// `storage copy move`. Returns the task's ID.
pub async fn move_copy(
    handles: &Replication,
    caller: &Caller,
    image: &str,
    node: &str,
) -> Result<String, Failure> {
    let to = handles.peers.find(node).ok_or_else(|| Failure::node_not_found(node))?;
    let disk = handles.disk(image).await?;
    let vm = handles.vm_of(&disk, Consistency::Linearizable).await?;
    let placement = match &vm {
        Some(vm) => handles.store.placement(vm).await?,
        None => None,
    };
    let first = disk.record.current_nodes().next();
    let owner = placement.map(|it| it.value.owner).filter(|it| disk.record.is_current_on(*it));
    // Copies that differ are repaired by making the idle one again.
    let rebuilds = disk.record.differing_bytes > 0 && owner.or(first) != Some(to);
    if disk.record.copy_on(to).is_some() && !rebuilds {
        let cause = format!("node `{node}` already has a copy of `{image}`");
        return Err(Failure::new(Reason::AlreadyExists, cause));
    }
    check_destination(handles, &disk, to).await?;
    // The VM can fail over only to a node with all its disks, so they move together.
    let mut images = vec![image.to_owned()];
    if let Some(vm) = vm
        && keeps_old_copy(handles, disk, to).await?
    {
        for other in handles.disks_of(&vm).await? {
            if other.image != image
                && other.record.vm.as_ref() == Some(&vm)
                && keeps_old_copy(handles, other.clone(), to).await?
                && check_destination(handles, &other, to).await.is_ok()
            {
                images.push(other.image);
            }
        }
    }
    let owned = handles.clone();
    handles.tasks.start("storage.copy-move", image, &caller.user, move |task| async move {
        move_and_wait(&owned, &task, &images, to).await?;
        Ok(None)
    })
}

/// Fails if a copy of the disk cannot be made on `to` now.
pub(crate) async fn check_destination(
    handles: &Replication,
    disk: &Disk,
    to: NodeId,
) -> Result<(), Failure> {
    let (image, pool, name) = (&disk.image, &disk.pool, handles.node_name(to));
    let refuse = |reason: Reason, why: String| {
        Err(Failure::new(reason, format!("cannot make a copy of `{image}` on {name}: {why}"))
            .with_remedy_after("; ", format!("see `clusterctl storage show {pool}`")))
    };
    if disk.record.restored {
        return refuse(Reason::StaleCopy, "no copy has been chosen since the restore".to_owned());
    }
    let pools = handles.store.open_pools(Consistency::Stale).await?;
    let Some(context) = pools.block(pool) else {
        return refuse(Reason::PoolNotFound, "the pool is not defined".to_owned());
    };
    let asked = context.clone();
    let read = tokio::task::spawn_blocking(move || (asked.nodes(), link::members(&asked)));
    let (nodes, members) = read.await?;
    if !nodes?.iter().any(|node| node.node_id == to) {
        return refuse(Reason::NoPlacement, "it is not one of the pool's nodes".to_owned());
    }
    if handles.store.fenced(Consistency::Stale).await?.contains_key(&to) {
        return refuse(Reason::NodeUnreachable, "the node is fenced".to_owned());
    }
    let becomes_thin = context.spec.is_thin() && keeps_old_copy(handles, disk.clone(), to).await?;
    match members?.get(&to).and_then(|member| member.free_bytes) {
        None => refuse(Reason::StorageUnavailable, "the pool is not usable there".to_owned()),
        Some(_) if disk.record.thin || becomes_thin => {
            let bytes = allocated_bytes(handles, disk).await.unwrap_or(0);
            let Disk { name, record, .. } = disk.clone();
            let check = move || place::reserve(&context, &name, &record, to, bytes).map(drop);
            Ok(tokio::task::spawn_blocking(check).await??)
        }
        Some(free) if free < disk.record.size_bytes && disk.record.copy_on(to).is_none() => {
            let needed_mib = disk.record.size_bytes.div_ceil(1 << 20);
            let why = format!("{needed_mib} MiB are needed, {} MiB are free", free >> 20);
            refuse(Reason::StorageFull, why)
        }
        Some(_) => Ok(()),
    }
}

/// Gives `to` a current copy of each replicated disk of the VM, so that the VM can migrate there.
/// Returns whether it had to wait.
pub(crate) async fn bring_to(
    handles: &Replication,
    task: &TaskContext,
    vm: &Name,
    to: NodeId,
) -> Result<bool, TaskError> {
    let mut waited = false;
    // A copy may fall behind, or follow another, while a later one synchronizes.
    for _ in 0..3 {
        let (mut moving, mut behind) = (Vec::new(), Vec::new());
        for disk in handles.disks_of(vm).await? {
            let disk = handles.disk(&disk.image).await?;
            if disk.record.copy_on(to).is_none() {
                check_destination(handles, &disk, to).await?;
                moving.push(disk.image);
            } else if disk.record.current_nodes().count() < 2 {
                task.log(format!("waiting until the copies of {} are in sync", disk.image));
                behind.push(disk.image);
            }
        }
        if moving.is_empty() && behind.is_empty() {
            return Ok(waited);
        }
        move_and_wait(handles, task, &moving, to).await?;
        wait_in_sync(handles, task, &behind, to).await?;
        waited = true;
    }
    let cause = format!("the replicated disks of VM `{vm}` do not stay in sync");
    Err(Failure::new(Reason::DiskDegraded, cause)
        .with_remedy(format!("see `clusterctl vm show {vm}`"))
        .into())
}

/// Whether the old copy stays until the new one on `to` is whole.
pub(crate) async fn keeps_old_copy(
    handles: &Replication,
    disk: Disk,
    to: NodeId,
) -> Result<bool, Failure> {
    let context = handles.store.open_pools(Consistency::Stale).await?.block(&disk.pool);
    let Some(context) = context.filter(|_| disk.record.copy_on(to).is_none()) else {
        return Ok(false);
    };
    if disk.record.thin {
        return Ok(true);
    }
    let bytes = allocated_bytes(handles, &disk).await;
    let ask = move || {
        successor::is_possible(&context, &disk.name, &disk.record, to, bytes).unwrap_or(false)
    };
    Ok(tokio::task::spawn_blocking(ask).await?)
}

async fn allocated_bytes(handles: &Replication, disk: &Disk) -> Option<u64> {
    let reports = report::about(handles, std::slice::from_ref(disk)).await;
    status::of(handles, disk, &reports).allocated_bytes
}

async fn move_and_wait(
    handles: &Replication,
    task: &TaskContext,
    images: &[String],
    to: NodeId,
) -> Result<(), TaskError> {
    let name = handles.node_name(to);
    for image in images {
        task.log(match keeps_old_copy(handles, handles.disk(image).await?, to).await? {
            true => format!("moving a copy of {image} to {name}; the old one stays until then"),
            false => format!(
                "warning: moving a copy of {image} to {name}; the disk has one copy until the new one is in sync"
            ),
        });
    }
    let ask = handles.update_all(images, |record| {
        // The copy may just have followed another disk of its VM.
        if record.copy_on(to).is_none() || record.differing_bytes > 0 {
            record.move_to = Some(to);
        }
        Ok(())
    });
    ask.await?;
    let moved = wait_in_sync(handles, task, images, to).await;
    let finish = handles.update_all(images, |record| {
        record.move_to = record.move_to.filter(|node| *node != to);
        if moved.is_ok() {
            record.differing_bytes = 0;
        }
        Ok(())
    });
    let finished = finish.await;
    moved?;
    for image in images {
        task.log(format!("the copy of {image} on {name} is in sync"));
    }
    Ok(finished?)
}

async fn wait_in_sync(
    handles: &Replication,
    task: &TaskContext,
    images: &[String],
    on: NodeId,
) -> Result<(), TaskError> {
    let is_done = |disk: &Disk, now: &ReplicatedDisk| -> Result<bool, Failure> {
        let Disk { image, record, .. } = disk;
        let failed =
            |why| Failure::new(Reason::CopyFailed, format!("cannot move `{image}`: {why}"));
        if now.copies.iter().any(|copy| copy.problem == TOO_BUSY) {
            return Err(failed(TOO_BUSY));
        }
        if record.move_to == Some(on) {
            return Ok(false);
        }
        if record.copy_on(on).is_none() {
            let cause = format!("the copy of `{image}` went to another node meanwhile");
            return Err(
                successor::problem(record).map_or(Failure::new(Reason::Conflict, cause), failed)
            );
        }
        Ok(now.state == IN_SYNC)
    };
    watch(handles, task, images, is_done).await
}

/// Makes the commit of a migration hold only while the copies on `to` are current. A copy can become
/// unconfirmed without a change of the placement, and the target, which is already primary, does not
/// check again before the VM runs.
pub(crate) async fn while_current_on(
    handles: &Replication,
    mut txn: Txn,
    vm: &Name,
    to: NodeId,
) -> Result<Txn, Failure> {
    for disk in handles.disks_of(vm).await? {
        if !disk.record.is_current_on(to) {
            let (image, node) = (&disk.image, handles.node_name(to));
            let cause = format!("the copy of `{image}` on {node} is no longer current");
            return Err(Failure::new(Reason::StaleCopy, cause));
        }
        txn = txn.if_revision(VolumeRecord::key(&disk.pool, &disk.name), disk.revision);
    }
    Ok(txn)
}

/// `storage copy verify`. Returns the task's ID.
pub async fn verify(
    handles: &Replication,
    caller: &Caller,
    image: &str,
) -> Result<String, Failure> {
    let disks = [handles.disk(image).await?];
    let reports = report::about(handles, &disks).await;
    let now = status::of(handles, &disks[0], &reports);
    if now.state != IN_SYNC {
        let cause = format!("cannot compare the copies of `{image}`: the disk is {}", now.state);
        let remedy = format!("see `clusterctl storage show {}`", disks[0].pool);
        return Err(Failure::new(Reason::DiskDegraded, cause).with_remedy_after("; ", remedy));
    }
    let (owned, image_) = (handles.clone(), image.to_owned());
    handles.tasks.start("storage.copy-verify", image, &caller.user, move |task| async move {
        compare(&owned, &task, &image_).await
    })
}

/// If the task ends early, the nodes still finish the comparison and record its result.
async fn compare(handles: &Replication, task: &TaskContext, image: &str) -> TaskResult {
    let before_unix_ms = handles.disk(image).await?.record.verified_unix_ms;
    let ask = handles.update(image, |record| {
        record.verify_wanted = true;
        Ok(())
    });
    ask.await?;
    task.log(format!("comparing the copies of {image}"));
    let is_done = |disk: &Disk, _: &ReplicatedDisk| -> Result<bool, Failure> {
        if disk.record.current_nodes().count() < 2 && disk.record.verify_wanted {
            let cause = format!("`{image}` lost a copy during the comparison");
            return Err(Failure::new(Reason::DiskDegraded, cause));
        }
        Ok(!disk.record.verify_wanted && disk.record.verified_unix_ms != before_unix_ms)
    };
    watch(handles, task, &[image.to_owned()], is_done).await?;
    let differing_bytes = handles.disk(image).await?.record.differing_bytes;
    if differing_bytes > 0 {
        let cause = format!("the copies of `{image}` differ in {differing_bytes} bytes");
        let remedy = format!(
            "These blocks are now copied from the VM's node. Check both nodes' disks and the file \
             systems in the guest, then run `clusterctl storage copy verify {image}` again"
        );
        return Err(Failure::new(Reason::CopiesDiffer, cause)
            .with_remedy_after(". ", remedy)
            .into());
    }
    task.log(format!("the copies of {image} are identical"));
    Ok(Some(serde_json::json!({ "differing_bytes": 0 })))
}
