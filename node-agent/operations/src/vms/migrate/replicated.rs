//! What must be copied of a VM's replicated disks before it can migrate.

use cluster::Consistency;
use proto::v1::ReplicatedDisk;
use proto::{Name, NodeId, parse_image};

use crate::failure::Failure;
use crate::storage::StorageError;
use crate::storage::block::Context;
use crate::store::Store;
use crate::vms::Vms;
use crate::volumes::{Disk, copies, status};

/// The replicated disks' part of a dry run.
#[derive(Debug, Default)]
pub(super) struct Estimate {
    /// One for each disk.
    pub(super) lines: Vec<String>,
    pub(super) bytes: u64,
    /// The lowest `resync_rate` of the pools in which something is copied.
    pub(super) limit_bytes_s: Option<u64>,
}

/// Checks that the target can get the copies that it lacks.
pub(super) async fn check(vms: &Vms, vm: &Name, target: NodeId) -> Result<(), Failure> {
    let handles = vms.replication();
    for disk in handles.disks_of(vm).await? {
        if disk.record.copy_on(target).is_none() {
            copies::check_destination(&handles, &disk, target).await?;
        }
    }
    Ok(())
}

pub(super) async fn estimate(vms: &Vms, vm: &Name, target: NodeId) -> Result<Estimate, Failure> {
    let (handles, mut estimate) = (vms.replication(), Estimate::default());
    let reports = status::list_or_empty(&handles, Some(vm)).await;
    for disk in handles.disks_of(vm).await? {
        let (image, record) = (&disk.image, &disk.record);
        let report = reports.iter().find(|report| report.image == *image);
        let (bytes, line) = if record.copy_on(target).is_none() {
            let keeps_two = copies::keeps_old_copy(&handles, disk.clone(), target).await?;
            moving(image, record.size_bytes, report.and_then(|it| it.allocated_bytes), keeps_two)
        } else if record.current_nodes().count() < 2 {
            let line = format!("the migration waits until the copies of {image} are in sync");
            (report.map_or(record.size_bytes, bytes_behind), line)
        } else {
            (0, format!("the target has a current copy of {image}"))
        };
        estimate.lines.push(line);
        if bytes > 0 {
            let rate = pool_of(&vms.store, &disk).await?.spec.resync_bytes_per_second();
            estimate.limit_bytes_s = Some(estimate.limit_bytes_s.map_or(rate, |it| it.min(rate)));
            estimate.bytes = estimate.bytes.saturating_add(bytes);
        }
    }
    Ok(estimate)
}

async fn pool_of(store: &Store, disk: &Disk) -> Result<Context, Failure> {
    let (pool, _) = parse_image(&disk.image).map_err(StorageError::from)?;
    let context = store.open_pools(Consistency::Stale).await?.block(&pool);
    context.ok_or_else(|| StorageError::UnknownPool(pool).into())
}

/// The bytes that a move copies, and its line. A move with one copy is a full resync, in which holes
/// count against the rate.
fn moving(image: &str, size: u64, allocated: Option<u64>, keeps_two: bool) -> (u64, String) {
    let bytes = allocated.filter(|_| keeps_two).unwrap_or(size);
    let risk = if keeps_two { "" } else { "; the disk has one copy meanwhile" };
    let mib = bytes.div_ceil(1 << 20);
    (bytes, format!("a copy of {image} ({mib} MiB) moves to the target first{risk}"))
}

/// A thin copy that is far behind is made again from the data.
fn bytes_behind(disk: &ReplicatedDisk) -> u64 {
    let behind = disk.copies.iter().map(|copy| {
        let unsent = copy.activity_total_bytes.saturating_sub(copy.activity_done_bytes);
        copy.out_of_sync_bytes.max(unsent)
    });
    behind.max().unwrap_or(0).min(disk.allocated_bytes.filter(|_| disk.thin).unwrap_or(u64::MAX))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_move_counts_the_data_unless_it_is_a_full_resync() {
        let of = |allocated, keeps_two| {
            let (bytes, line) = moving("data/web.raw", 32 << 30, allocated, keeps_two);
            (bytes, line.contains("one copy"))
        };
        assert_eq!(of(Some(1 << 20), true), (1 << 20, false));
        assert_eq!(of(None, true), (32 << 30, false));
        assert_eq!(of(Some(1 << 20), false), (32 << 30, true));
    }
}
