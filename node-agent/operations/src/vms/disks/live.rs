//! Has a running VM's process copy disks, and watches it.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use cluster::Consistency;
use proto::v1::{DiskMoveRanges, MoveDisksRequest};
use proto::{Name, Reason};

use crate::failure::Failure;
use crate::storage::Pools;
use crate::task::TaskError;
use crate::task::vm_lock::Job;
use crate::vms::Vms;
use crate::vms::copying::blocking;

const BEGIN_POLL: Duration = Duration::from_millis(20);
const PROGRESS_EVERY: Duration = Duration::from_millis(250);
/// How long a VM stays paused while another task has its job. A shutdown has it until the guest is off.
const JOB_LIMIT: Duration = Duration::from_secs(10);
/// So many fit into one message.
const MOST_RANGES: usize = 200_000;

/// Is told the copied and the total bytes, and may block. Its error ends the copy.
pub(super) type Watcher = Arc<dyn Fn(u64, u64) -> Result<(), TaskError> + Send + Sync>;

/// Returns the VM's job once the VM is paused and the copies are complete. After an error the VM may
/// be paused too.
pub(super) async fn copy(
    vms: &Vms,
    vm: &Name,
    request: &MoveDisksRequest,
    watcher: Watcher,
) -> Result<Job, TaskError> {
    // Until the process has taken the files: a hot-plug would send others by the same socket.
    let job = vms.jobs.begin(vm).await;
    tokio::select! {
        moved = vms.supervisor.move_disks(vm, request) => moved?,
        watched = watch(vms, vm, request, job, watcher) => watched?,
    }
    // Only a commit needs the job. A migration that has ended the copy has it for long.
    let job = tokio::time::timeout(JOB_LIMIT, vms.jobs.begin(vm)).await.map_err(|_| {
        let cause = format!("VM `{vm}` is being shut down, or is busy with another task");
        Failure::new(Reason::VmBusy, cause).with_remedy("try again")
    })?;
    if !vms.supervisor.disk_move(vm).await?.is_some_and(|now| now.awaits_commit) {
        let cause = format!("VM `{vm}` was restarted meanwhile");
        return Err(Failure::new(Reason::Conflict, cause).with_remedy("try again").into());
    }
    Ok(job)
}

/// Returns only with an error.
async fn watch(
    vms: &Vms,
    vm: &Name,
    request: &MoveDisksRequest,
    job: Job,
    watcher: Watcher,
) -> Result<(), TaskError> {
    let (mut job, mut done, mut total) = (Some(job), 0, 0);
    let mut unsent = request.images.iter();
    loop {
        tokio::time::sleep(if job.is_some() { BEGIN_POLL } else { PROGRESS_EVERY }).await;
        if let Ok(Some(now)) = vms.supervisor.disk_move(vm).await
            && now.request.is_some_and(|asked| asked.id == request.id)
        {
            drop(job.take());
            (done, total) = (now.copied_bytes, now.total_bytes);
            // A process of release 0.2 never asks, and reads the whole device.
            if now.awaits_ranges
                && let Some(disk) = unsent.next()
            {
                let pools = vms.store.open_pools(Consistency::Stale).await?;
                let image = disk.from_image.clone();
                let bounds = blocking(move || data_bounds(&pools, &image)).await?;
                let ranges = DiskMoveRanges { id: request.id.clone(), bounds, migrated_disk: None };
                vms.supervisor.set_disk_move_ranges(vm, ranges).await?;
            }
        }
        let watcher = Arc::clone(&watcher);
        blocking(move || watcher(done, total)).await??;
    }
}

/// The starts and ends of the ranges in which an image may have data. Blocks.
pub(in crate::vms) fn data_bounds(pools: &Pools, image: &str) -> Vec<u64> {
    let ranges = pools.data_ranges(image).unwrap_or_else(|error| {
        tracing::warn!(image, "cannot find the disk's data, so all of it is read: {error}");
        None
    });
    ranges.map_or_else(|| vec![0, u64::MAX], |ranges| bounds_of(&ranges, MOST_RANGES))
}

/// Closes the smallest gaps until at most `most` ranges are left.
fn bounds_of(ranges: &[Range<u64>], most: usize) -> Vec<u64> {
    let mut gaps: Vec<u64> =
        ranges.windows(2).map(|it| it[1].start.saturating_sub(it[0].end)).collect();
    gaps.sort_unstable();
    let closed = gaps.len().checked_sub(most).map_or(0, |index| gaps[index]);
    let mut bounds: Vec<u64> = Vec::new();
    for range in ranges {
        match bounds.last_mut() {
            Some(end) if range.start.saturating_sub(*end) <= closed => *end = range.end,
            _ => bounds.extend([range.start, range.end]),
        }
    }
    bounds
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn too_many_ranges_are_joined_across_their_smallest_gaps() {
        let ranges = [0..1, 9..10, 12..13, 50..51];
        assert_eq!(bounds_of(&ranges, 4), [0, 1, 9, 10, 12, 13, 50, 51]);
        assert_eq!(bounds_of(&ranges, 3), [0, 1, 9, 13, 50, 51]);
        assert_eq!(bounds_of(&ranges, 1), [0, 51]);
        assert!(bounds_of(&[], 1).is_empty());
    }
}
