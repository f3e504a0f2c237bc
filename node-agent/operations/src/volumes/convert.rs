//! `storage convert`. The task marks the disks' records and watches; the node that writes a disk
//! converts it, also if the task's node fails.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use cluster::Consistency;
use proto::record::PoolKind;
use proto::{Level, Name, NodeId, Reason};

use super::report::{self, Detail, Reports};
use super::{Disk, Replication};
use crate::access::Caller;
use crate::failure::Failure;
use crate::storage::replicated::successor;
use crate::storage::space;
use crate::task::{TaskContext, TaskError};

const POLL_EVERY: Duration = Duration::from_secs(1);
/// The task gives up when no copy in the pool has made progress for so long.
const STALL_LIMIT: Duration = Duration::from_secs(600);

/// Fails if the pool cannot be converted now. Changes nothing.
pub async fn check(handles: &Replication, pool: &Name) -> Result<(), Failure> {
    if handles.store.cluster().level() < Level::TWO {
        return Err(Failure::new(
            Reason::FeatureLevelTooLow,
            "converting a pool needs feature level 2",
        )
        .with_remedy("upgrade all nodes, then run `clusterctl cluster upgrade finish`"));
    }
    let mut disks = disks_in(handles, pool).await?;
    disks.retain(|disk| !disk.record.thin);
    let spec = handles.pool(pool).await?;
    if spec.kind != PoolKind::Replicated {
        let cause = format!(
            "pool `{pool}` is of kind `{}`: only replicated pools are converted",
            spec.kind.word()
        );
        return Err(Failure::new(Reason::UnsupportedByPool, cause)
            .with_remedy("move its disks to a replicated pool with `clusterctl vm disk move`"));
    }
    let is_degraded =
        |disk: &&Disk| disk.record.restored || disk.record.current_nodes().count() < 2;
    if let Some(disk) = disks.iter().find(is_degraded) {
        let cause = format!("`{}` does not have two current copies", disk.image);
        return Err(Failure::new(Reason::DiskDegraded, cause).with_remedy(format!(
            "wait until `clusterctl storage show {pool}` lists it as in-sync"
        )));
    }
    let mut members = handles.store.cluster().members();
    members.retain(|it| !it.witness && it.name.parse().is_ok_and(|name| spec.includes(&name)));
    let wanted = members.iter().map(|member| (pool.clone(), member.node_id)).collect();
    let reports = report::collect(handles, wanted, Detail::CopiesAndSpace).await;
    members.iter().try_for_each(|it| check_node(pool, (it.node_id, &it.name), &disks, &reports))
}

fn check_node(
    pool: &Name,
    (node, name): (NodeId, &str),
    disks: &[Disk],
    reports: &Reports,
) -> Result<(), Failure> {
    let refused = |reason: Reason, why: &str| {
        Failure::new(reason, format!("cannot convert pool `{pool}` on node {name}: {why}"))
    };
    let report = reports.of(pool, node).map_err(|why| {
        refused(Reason::NodeUnreachable, &why)
            .with_remedy_after("; ", "try again when it is online")
    })?;
    if !report.thin_problem.is_empty() {
        return Err(refused(Reason::StorageMisconfigured, &report.thin_problem));
    }
    let found = report.space.clone().unwrap_or_default();
    let (Some(free), Some(capacity)) = (found.free_bytes, found.capacity_bytes) else {
        return Err(refused(Reason::StorageUnavailable, &found.unavailable));
    };
    let free = free.saturating_sub(space::watermark_bytes(capacity));
    // A disk that an earlier task has marked may already occupy its room.
    let waiting = disks.iter().filter(|disk| !successor::is_conversion_wanted(&disk.record));
    for disk in waiting.filter(|disk| disk.record.copy_on(node).is_some()) {
        let needed = reports.copy(disk, node).allocated_bytes.unwrap_or(disk.record.size_bytes);
        if needed > free {
            let (image, needed, free) = (&disk.image, needed.div_ceil(1 << 20), free >> 20);
            let why =
                format!("`{image}` needs {needed} MiB while it is copied, and {free} MiB are free");
            return Err(refused(Reason::StorageFull, &why)
                .with_remedy_after("; ", "free some space, or move the disk to another pool"));
        }
    }
    Ok(())
}

/// Starts the task for a pool that says `thin = true`, and returns its ID.
pub fn start(handles: &Replication, caller: &Caller, pool: &Name) -> Result<String, Failure> {
    let (owned, pool_) = (handles.clone(), pool.clone());
    handles.tasks.start("storage.convert", pool.as_str(), &caller.user, move |task| async move {
        let asked = ask(&owned, &pool_, true).await?;
        task.log(format!("disks to convert in pool {pool_}: {}", asked.len()));
        let converted = watch(&owned, &task, &pool_, asked).await;
        if matches!(converted, Err(TaskError::Cancelled)) {
            ask(&owned, &pool_, false).await?;
        }
        Ok(Some(serde_json::json!({ "converted": converted? })))
    })
}

async fn disks_in(handles: &Replication, pool: &Name) -> Result<Vec<Disk>, Failure> {
    let mut disks = handles.disks(&format!("{pool}/"), Consistency::Linearizable).await?;
    disks.retain(|disk| !successor::is_auxiliary(&disk.name));
    Ok(disks)
}

/// Sets or withdraws the request of each disk that is not thin. Returns those disks.
async fn ask(
    handles: &Replication,
    pool: &Name,
    wanted: bool,
) -> Result<BTreeSet<String>, Failure> {
    let mut asked = BTreeSet::new();
    for disk in disks_in(handles, pool).await? {
        if disk.record.thin {
            continue;
        }
        let update = handles.update(&disk.image, |record| {
            successor::want_conversion(record, wanted);
            Ok(())
        });
        match update.await {
            Ok(()) => _ = asked.insert(disk.image),
            Err(failure) if failure.reason() == Reason::ImageNotFound => {}
            Err(failure) => return Err(failure),
        }
    }
    Ok(asked)
}

/// Reports progress until no disk is marked. Returns how many of those `left` became thin.
async fn watch(
    handles: &Replication,
    task: &TaskContext,
    pool: &Name,
    mut left: BTreeSet<String>,
) -> Result<usize, TaskError> {
    let (total, mut last, mut since) = (left.len(), None, Instant::now());
    loop {
        // The nodes go on after a change of the leader, and so does the task.
        if let Ok(disks) = disks_in(handles, pool).await {
            for disk in disks.iter().filter(|disk| disk.record.thin && left.remove(&disk.image)) {
                task.log(format!("converted {}", disk.image));
            }
            let done = total - left.len();
            if !disks.iter().any(|disk| successor::is_conversion_wanted(&disk.record)) {
                check_all_thin(pool, &disks)?;
                return Ok(done);
            }
            let (work, bytes) = activity(&disks, &report::about(handles, &disks).await);
            task.progress(format!("{done} of {total} disks{work}"), done as u64, total as u64);
            if last.replace((done, bytes)) != Some((done, bytes)) {
                since = Instant::now();
            }
        }
        if since.elapsed() > STALL_LIMIT {
            let (seconds, left) = (STALL_LIMIT.as_secs(), Vec::from_iter(left).join(", "));
            let cause = format!("no progress for {seconds} s with {left}");
            let remedy = format!(
                "A disk is converted once its copies are in sync and no other task uses it: see \
                 `clusterctl storage show {pool}` and `clusterctl task list`"
            );
            return Err(Failure::new(Reason::DiskDegraded, cause)
                .with_remedy_after(". ", remedy)
                .into());
        }
        tokio::select! {
            () = tokio::time::sleep(POLL_EVERY) => {}
            () = task.cancel().cancelled() => return Err(TaskError::Cancelled),
        }
    }
}

/// What the nodes do in the pool, and a number that changes with their progress.
fn activity(disks: &[Disk], reports: &Reports) -> (String, u64) {
    let (mut text, mut bytes) = (String::new(), 0_u64);
    for disk in disks {
        for copy in disk.record.copies.iter().map(|copy| reports.copy(disk, copy.node)) {
            let unsent = if copy.connected { copy.out_of_sync_bytes } else { 0 };
            bytes = bytes.wrapping_add(copy.activity_done_bytes).wrapping_sub(unsent);
            if copy.activity_total_bytes > 0 {
                let percent = space::percent(copy.activity_done_bytes, copy.activity_total_bytes);
                text.push_str(&format!(
                    "; {}: {} {} %",
                    disk.image,
                    copy.activity,
                    percent.min(99)
                ));
            }
        }
    }
    (text, bytes)
}

fn check_all_thin(pool: &Name, disks: &[Disk]) -> Result<(), Failure> {
    let line = |disk: &Disk| {
        let why = successor::problem(&disk.record)
            .unwrap_or("it is new, or its conversion was cancelled");
        format!("`{}` was not converted: {why}", disk.image)
    };
    let lines: Vec<String> = disks.iter().filter(|disk| !disk.record.thin).map(line).collect();
    if lines.is_empty() {
        return Ok(());
    }
    let remedy =
        format!("These disks work as before. Run `clusterctl storage convert {pool}` again");
    Err(Failure::new(Reason::CopyFailed, lines.join(". ")).with_remedy_after(". ", remedy))
}
