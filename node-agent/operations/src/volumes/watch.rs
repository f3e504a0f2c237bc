//! A task's view of work that the nodes do on replicated disks.

use std::time::{Duration, Instant};

use proto::Reason;
use proto::v1::{DiskCopyStatus, ReplicatedDisk};

use super::{Disk, Replication, report, status};
use crate::failure::Failure;
use crate::storage::replicated::queue;
use crate::task::{TaskContext, TaskError};

const POLL_EVERY: Duration = Duration::from_millis(500);
/// A task gives up when the copies' state has not changed for so long.
const STALL_LIMIT: Duration = Duration::from_secs(120);
/// Work that fails again and again makes no progress, even if it moves some data in between.
const TROUBLE_LASTS: Duration = Duration::from_secs(10);

/// Reports the copies' progress until `is_done` holds for each disk.
pub(super) async fn watch(
    handles: &Replication,
    task: &TaskContext,
    images: &[String],
    is_done: impl Fn(&Disk, &ReplicatedDisk) -> Result<bool, Failure>,
) -> Result<(), TaskError> {
    let (mut last, mut since, mut calm_from) = (String::new(), Instant::now(), Instant::now());
    loop {
        let (mut disks, mut pending) = (Vec::new(), Vec::new());
        for image in images {
            disks.push(read(handles, task, image).await?);
        }
        let reports = report::about(handles, &disks).await;
        for disk in &disks {
            let now = status::of(handles, disk, &reports);
            if !is_done(disk, &now)? {
                pending.push(now);
            }
        }
        if pending.is_empty() {
            return Ok(());
        }
        let line = pending.iter().map(progress_line).collect::<Vec<_>>().join(". ");
        let copies: Vec<_> = pending.iter().flat_map(|disk| &disk.copies).collect();
        task.progress(line.clone(), percent(&copies), 100);
        if copies
            .iter()
            .any(|it| it.state == "up-to-date" && !it.problem.is_empty() && it.activity.is_empty())
        {
            calm_from = Instant::now() + TROUBLE_LASTS;
        }
        // One percent of DRBD's comparison can take long, and nothing else shows its progress.
        let is_busy = copies.iter().all(|copy| copy.state == "verifying")
            || copies.iter().any(|copy| [queue::QUEUED, "preparing"].contains(&&*copy.activity));
        if (line != last || is_busy) && Instant::now() >= calm_from {
            since = Instant::now();
        }
        last = line;
        if since.elapsed() > STALL_LIMIT {
            let cause = format!("no progress for {} s: {last}", STALL_LIMIT.as_secs());
            let remedy = format!("see `clusterctl storage show {}`", disks[0].pool);
            let failure = Failure::new(Reason::DiskDegraded, cause);
            return Err(failure.with_remedy_after("; ", remedy).into());
        }
        pause(task).await?;
    }
}

/// The nodes go on after a change of the leader, and so does the task.
async fn read(handles: &Replication, task: &TaskContext, image: &str) -> Result<Disk, TaskError> {
    let began = Instant::now();
    loop {
        match handles.disk(image).await {
            Err(failure) if is_passing(failure.reason()) && began.elapsed() < STALL_LIMIT => {}
            read => return Ok(read?),
        }
        pause(task).await?;
    }
}

fn is_passing(reason: Reason) -> bool {
    matches!(
        reason,
        Reason::NoQuorum | Reason::LeaderChanging | Reason::OutcomeUnknown | Reason::Unavailable
    )
}

async fn pause(task: &TaskContext) -> Result<(), TaskError> {
    tokio::select! {
        () = tokio::time::sleep(POLL_EVERY) => Ok(()),
        () = task.cancel().cancelled() => Err(TaskError::Cancelled),
    }
}

fn percent(copies: &[&DiskCopyStatus]) -> u64 {
    let done: u64 = copies.iter().map(|copy| copy.activity_done_bytes).sum();
    let total: u64 = copies.iter().map(|copy| copy.activity_total_bytes).sum();
    let of_drbd = copies.iter().filter_map(|copy| copy.progress_percent).max();
    (done * 100).checked_div(total).or(of_drbd.map(u64::from)).unwrap_or(0)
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
        if !copy.activity.is_empty() {
            part.push_str(&format!(", {}", copy.activity));
        }
        if copy.activity_total_bytes > 0 {
            let [done, total] =
                [copy.activity_done_bytes, copy.activity_total_bytes].map(|it| it >> 20);
            part.push_str(&format!(", {done} of {total} MiB"));
        }
        if !copy.problem.is_empty() {
            part.push_str(&format!(" ({})", copy.problem));
        }
        parts.push(part);
    }
    format!("{}: {}", disk.image, parts.join("; "))
}
