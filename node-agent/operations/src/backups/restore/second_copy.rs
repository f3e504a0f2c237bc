//! Waits until a restored disk of a replicated pool is as safe as the disk that it replaces.

use std::time::{Duration, Instant};

use cluster::Consistency;
use proto::record::PoolKind;
use proto::{NodeId, Reason, keys, parse_image};
use serde::de::IgnoredAny;

use super::cancelled;
use crate::failure::Failure;
use crate::storage::block::Context;
use crate::storage::replicated::copy_states;
use crate::storage::replicated::record::VolumeRecord;
use crate::storage::{Pools, StorageError};
use crate::task::TaskContext;

const POLL: Duration = Duration::from_millis(500);
const STALL: Duration = Duration::from_secs(300);

/// Returns at once for any other image, and if the node of the second copy is away. Blocks.
pub(super) fn wait(pools: &Pools, task: &TaskContext, image: &str) -> Result<(), Failure> {
    let (pool, name) = parse_image(image).map_err(StorageError::from)?;
    let Some(context) = pools.block(&pool).filter(|it| it.spec.kind == PoolKind::Replicated) else {
        return Ok(());
    };
    let (key, mut consistency) = (VolumeRecord::key(&pool, name), Consistency::Linearizable);
    let (mut furthest, mut moved) = ((0, u64::MAX), Instant::now());
    while let Some((record, _)) = context.get::<VolumeRecord>(&key, consistency)? {
        let Some(missing) = record.copies.iter().find(|copy| !copy.is_current()) else { break };
        if is_away(&context, missing.node)? {
            task.log(format!("warning: {image} has one copy, because its other node is away"));
            break;
        }
        let status = copy_states(&context).remove(name).unwrap_or_default();
        let unsynced =
            Some(status.out_of_sync_bytes).filter(|bytes| *bytes > 0).unwrap_or(u64::MAX);
        let reached = (status.activity_done_bytes.max(furthest.0), unsynced.min(furthest.1));
        if std::mem::replace(&mut furthest, reached) != reached || status.activity == "queued" {
            moved = Instant::now();
        }
        if moved.elapsed() > STALL {
            let cause = format!(
                "the second copy of {image} makes no progress; see `clusterctl storage show {pool}`"
            );
            return Err(Failure::new(Reason::CopyFailed, cause));
        }
        if task.cancel().is_cancelled() {
            return Err(cancelled());
        }
        task.progress(
            "waiting for the second copy",
            status.activity_done_bytes,
            status.activity_total_bytes,
        );
        consistency = Consistency::Stale;
        std::thread::sleep(POLL);
    }
    Ok(())
}

/// Fails where [`wait`] would wait. Blocks.
pub(super) fn check(pools: &Pools, image: &str) -> Result<(), Failure> {
    let (pool, name) = parse_image(image).map_err(StorageError::from)?;
    let Some(context) = pools.block(&pool).filter(|it| it.spec.kind == PoolKind::Replicated) else {
        return Ok(());
    };
    let key = VolumeRecord::key(&pool, name);
    if let Some((record, _)) = context.get::<VolumeRecord>(&key, Consistency::Linearizable)?
        && let Some(missing) = record.copies.iter().find(|copy| !copy.is_current())
        && !is_away(&context, missing.node)?
    {
        return Err(Failure::new(
            Reason::DiskDegraded,
            format!("`{image}` has no second copy yet"),
        ));
    }
    Ok(())
}

fn is_away(context: &Context, node: NodeId) -> Result<bool, StorageError> {
    let is_present = context.nodes()?.iter().any(|it| it.node_id == node && it.absence.is_none());
    Ok(!is_present || context.get::<IgnoredAny>(&keys::fenced(node), Consistency::Stale)?.is_some())
}
