//! Moving and comparing the copies of a replicated disk. A request is a field of the disk's record;
//! the task sets it and watches the nodes carry it out.

use std::time::{Duration, Instant};

use cluster::{Consistency, Txn};
use proto::v1::ReplicatedDisk;
use proto::{Name, NodeId, Reason};

use super::describe::IN_SYNC;
use super::{Disk, Replication, report, status};
use crate::access::Caller;
use crate::failure::Failure;
use crate::storage::replicated::link;
use crate::storage::replicated::record::VolumeRecord;
use crate::task::{TaskContext, TaskError, TaskResult};

const POLL_EVERY: Duration = Duration::from_millis(500);
/// A task gives up when the copies' state has not changed for so long.
const STALL_LIMIT: Duration = Duration::from_secs(120);

/// `storage copy move`. Returns the task's ID.
pub(crate) async fn move_copy(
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
    let (owned, image_) = (handles.clone(), image.to_owned());
    handles.tasks.start("storage.copy-move", image, &caller.user, move |task| async move {
        move_and_wait(&owned, &task, &image_, to).await?;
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
    let read = tokio::task::spawn_blocking(move || (context.nodes(), link::members(&context)));
    let (nodes, members) = read.await?;
    if !nodes?.iter().any(|node| node.node_id == to) {
        return refuse(Reason::NoPlacement, "it is not one of the pool's nodes".to_owned());
    }
    if handles.store.fenced(Consistency::Stale).await?.contains_key(&to) {
        return refuse(Reason::NodeUnreachable, "the node is fenced".to_owned());
    }
    match members?.get(&to).and_then(|member| member.free_bytes) {
        None => refuse(Reason::StorageUnavailable, "the pool is not usable there".to_owned()),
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
        let disks = handles.disks_of(vm).await?;
        let mut is_ready = true;
        for disk in &disks {
            let disk = handles.disk(&disk.image).await?;
            if disk.record.copy_on(to).is_none() {
                check_destination(handles, &disk, to).await?;
                move_and_wait(handles, task, &disk.image, to).await?;
            } else if disk.record.current_nodes().count() < 2 {
                task.log(format!("waiting until the copies of {} are in sync", disk.image));
                wait_in_sync(handles, task, &disk.image, to).await?;
            } else {
                continue;
            }
            (is_ready, waited) = (false, true);
        }
        if is_ready {
            return Ok(waited);
        }
    }
    let cause = format!("the replicated disks of VM `{vm}` do not stay in sync");
    Err(Failure::new(Reason::DiskDegraded, cause)
        .with_remedy(format!("see `clusterctl vm show {vm}`"))
        .into())
}

async fn move_and_wait(
    handles: &Replication,
    task: &TaskContext,
    image: &str,
    to: NodeId,
) -> Result<(), TaskError> {
    let name = handles.node_name(to);
    task.log(format!(
        "warning: moving a copy of {image} to {name}; the disk has one copy until the new one is in sync"
    ));
    let ask = handles.update(image, |record| {
        // The copy may just have followed another disk of its VM.
        if record.copy_on(to).is_none() || record.differing_bytes > 0 {
            record.move_to = Some(to);
        }
        Ok(())
    });
    ask.await?;
    let moved = wait_in_sync(handles, task, image, to).await;
    let finish = handles.update(image, |record| {
        record.move_to = record.move_to.filter(|node| *node != to);
        if moved.is_ok() {
            record.differing_bytes = 0;
        }
        Ok(())
    });
    let finished = finish.await;
    moved?;
    task.log(format!("the copy of {image} on {name} is in sync"));
    Ok(finished?)
}

async fn wait_in_sync(
    handles: &Replication,
    task: &TaskContext,
    image: &str,
    on: NodeId,
) -> Result<(), TaskError> {
    let is_done = |disk: &Disk| -> Result<bool, Failure> {
        let record = &disk.record;
        if record.move_to == Some(on) {
            return Ok(false);
        }
        if record.copy_on(on).is_none() {
            let cause = format!("the copy of `{image}` went to another node meanwhile");
            return Err(Failure::new(Reason::Conflict, cause));
        }
        Ok(record.current_nodes().count() == 2)
    };
    watch(handles, task, image, is_done).await.map(drop)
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
pub(crate) async fn verify(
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
    let is_done = |disk: &Disk| -> Result<bool, Failure> {
        if disk.record.current_nodes().count() < 2 && disk.record.verify_wanted {
            let cause = format!("`{image}` lost a copy during the comparison");
            return Err(Failure::new(Reason::DiskDegraded, cause));
        }
        Ok(!disk.record.verify_wanted && disk.record.verified_unix_ms != before_unix_ms)
    };
    let differing_bytes = watch(handles, task, image, is_done).await?.record.differing_bytes;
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

/// Reports the copies' progress until `is_done`.
async fn watch(
    handles: &Replication,
    task: &TaskContext,
    image: &str,
    is_done: impl Fn(&Disk) -> Result<bool, Failure>,
) -> Result<Disk, TaskError> {
    let (mut last, mut since) = (String::new(), Instant::now());
    loop {
        let disk = handles.disk(image).await?;
        if is_done(&disk)? {
            return Ok(disk);
        }
        let reports = report::about(handles, std::slice::from_ref(&disk)).await;
        let now = status::of(handles, &disk, &reports);
        let line = progress_line(&now);
        let percent = now.copies.iter().filter_map(|copy| copy.progress_percent).max();
        task.progress(line.clone(), percent.unwrap_or(0).into(), 100);
        if line != last {
            (last, since) = (line, Instant::now());
        }
        // One percent of a comparison can take long, and nothing else shows its progress.
        let is_verifying = now.copies.iter().all(|copy| copy.state == "verifying");
        if since.elapsed() > STALL_LIMIT && !is_verifying {
            let cause = format!("no progress for {} s: {last}", STALL_LIMIT.as_secs());
            let remedy = format!("see `clusterctl storage show {}`", disk.pool);
            let failure = Failure::new(Reason::DiskDegraded, cause);
            return Err(failure.with_remedy_after("; ", remedy).into());
        }
        tokio::select! {
            () = tokio::time::sleep(POLL_EVERY) => {}
            () = task.cancel().cancelled() => return Err(TaskError::Cancelled),
        }
    }
}

fn progress_line(disk: &ReplicatedDisk) -> String {
    let mut parts = Vec::new();
    for copy in &disk.copies {
        let mut part = format!("{} {}", copy.node, copy.state);
        if let Some(percent) = copy.progress_percent {
            part.push_str(&format!(" {percent} %"));
        }
        if copy.connected && copy.out_of_sync_bytes > 0 {
            part.push_str(&format!(", {} MiB to go", copy.out_of_sync_bytes.div_ceil(1 << 20)));
        }
        if !copy.problem.is_empty() {
            part.push_str(&format!(" ({})", copy.problem));
        }
        parts.push(part);
    }
    format!("{}: {}", disk.image, parts.join("; "))
}
