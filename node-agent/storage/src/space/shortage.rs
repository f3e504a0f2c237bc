//! Whether guests must be paused before a pool runs out of space.
//!
//! ENOSPC does not pass through DRBD, where it fails the whole copy. In a directory pool it does
//! reach the guest, but too late if the cluster's store is on the same file system.

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::{Mutex, PoisonError};

use cluster::Consistency;
use ha_manager::replication::Standing;
use proto_types::record::PoolKind;
use proto_types::{Name, NodeId, keys};
use serde::de::IgnoredAny;

use super::{reserve_bytes, watermark_bytes};
use crate::block::Context;
use crate::replicated::link::{self, Lack};
use crate::replicated::record::VolumeRecord;
use crate::thin::{ThinPool, lvm_pool_usage};

/// Guests may fill this much of the holes in a thin pool's file although its file system is short.
const HARMLESS_HOLES_BYTES: u64 = 32 << 20;

/// What is below its watermark on this node, by directory.
static SHORT: Mutex<BTreeSet<(String, Lack)>> = Mutex::new(BTreeSet::new());

/// A shortage ends a quarter above the mark at which it began.
fn is_short(path: &str, lack: Lack, free_bytes: u64, mark_bytes: u64) -> bool {
    let mut short = SHORT.lock().unwrap_or_else(PoisonError::into_inner);
    let key = (path.to_owned(), lack);
    let margin_bytes = if short.remove(&key) { mark_bytes / 4 } else { 0 };
    free_bytes < mark_bytes + margin_bytes && short.insert(key)
}

/// The mark lies inside the reserve, so a thin pool that has grown to its limit pauses no guest with
/// a sparse file beside it.
fn is_file_system_short(path: &str) -> bool {
    nix::sys::statvfs::statvfs(path).is_ok_and(|stats| {
        let bytes = |blocks: u64| blocks.saturating_mul(stats.fragment_size());
        let mark_bytes = reserve_bytes(bytes(stats.blocks())) / 3 * 2;
        is_short(path, Lack::FileSystem, bytes(stats.blocks_available()), mark_bytes)
    })
}

/// What a replicated pool lacks on this node.
pub fn own_shortage(context: &Context) -> BTreeSet<Lack> {
    let (path, thin) = (context.spec.path.as_str(), ThinPool::of(context));
    let mut lacks = BTreeSet::new();
    if context.spec.vg.is_none() && is_file_system_short(path) {
        lacks.insert(Lack::FileSystem);
        if thin.unallocated_bytes() > HARMLESS_HOLES_BYTES {
            lacks.insert(Lack::ThinData);
        }
    }
    if thin.exists()
        && let Ok(status) = thin.status()
    {
        let usage = status.usage();
        if is_short(path, Lack::ThinData, usage.free_bytes, watermark_bytes(usage.capacity_bytes)) {
            lacks.insert(Lack::ThinData);
        }
        // Metadata grows long before this, if it can.
        let free_bytes = status.metadata_bytes.saturating_sub(status.metadata_used_bytes);
        if is_short(path, Lack::ThinMetadata, free_bytes, status.metadata_bytes / 10) {
            lacks.insert(Lack::ThinMetadata);
        }
    }
    lacks
}

/// Cause and remedy, if a guest that writes this block volume must be paused now. Needs no quorum.
pub fn shortage(context: &Context, volume: &str) -> Option<String> {
    match context.spec.kind {
        PoolKind::Replicated => replicated_shortage(context, volume, || own_shortage(context)),
        PoolKind::LvmThin => lvm_thin_shortage(context),
        PoolKind::Zfs => zfs_shortage(context),
        _ => None,
    }
}

/// A full LVM thin pool holds writes for a minute before it fails them.
fn lvm_thin_shortage(context: &Context) -> Option<String> {
    let (pool, path) = (&context.name, &context.spec.path);
    let (vg, lv) = (context.spec.vg.as_ref()?, context.spec.thin_pool.as_ref()?);
    let [data, metadata] = lvm_pool_usage(vg, lv)?;
    if is_short(path, Lack::ThinData, data.free_bytes, watermark_bytes(data.capacity_bytes)) {
        return Some(format!(
            "pool `{pool}` is full: delete disks or snapshots, or run `lvextend --size +SIZE {vg}/{lv}`"
        ));
    }
    is_short(path, Lack::ThinMetadata, metadata.free_bytes, metadata.capacity_bytes / 50).then(|| {
        format!(
            "the thin metadata of pool `{pool}` is full: run `lvextend --poolmetadatasize +SIZE {vg}/{lv}`"
        )
    })
}

/// A zvol reports an exceeded quota as an I/O error, which would reach the guest.
fn zfs_shortage(context: &Context) -> Option<String> {
    let (pool, dataset) = (&context.name, context.spec.dataset.as_ref()?);
    let usage = crate::zfs::recent_usage(context)?;
    let mark_bytes = watermark_bytes(usage.capacity_bytes);
    is_short(&context.spec.path, Lack::ThinData, usage.free_bytes, mark_bytes).then(|| {
        format!(
            "pool `{pool}` is full: delete disks or snapshots, raise the quota of ZFS dataset `{dataset}`, or enlarge its zpool"
        )
    })
}

/// As [`shortage`], for a replicated pool. `own` gives its [`own_shortage`].
pub fn replicated_shortage(
    context: &Context,
    volume: &str,
    own: impl Fn() -> BTreeSet<Lack>,
) -> Option<String> {
    let key = VolumeRecord::key(&context.name, volume);
    let (record, _) = context.get::<VolumeRecord>(&key, Consistency::Stale).ok()??;
    let is_fenced = |node: NodeId| {
        matches!(context.get::<IgnoredAny>(&keys::fenced(node), Consistency::Stale), Ok(Some(_)))
    };
    record.copies.iter().filter(|copy| copy.standing != Standing::Stale).find_map(|copy| {
        let lacks = match copy.node == context.me() {
            true => own(),
            false => link::shortage_on(context, copy.node),
        };
        let lack = lacks.into_iter().find(|lack| (*lack != Lack::FileSystem) == record.thin)?;
        if copy.node != context.me() && is_fenced(copy.node) {
            return None;
        }
        let member = context.cluster.members().into_iter().find(|it| it.node_id == copy.node)?;
        let part = if lack == Lack::ThinMetadata { "the thin metadata of " } else { "" };
        let storage = match &context.spec.vg {
            Some(vg) => format!("volume group `{vg}`"),
            None => format!("the file system of {}", context.spec.path),
        };
        Some(format!(
            "{part}pool `{}` is full on node {}: delete disks or snapshots, or enlarge {storage}",
            context.name, member.name
        ))
    })
}

/// As [`shortage`], for a local directory. Only a pool on the file system of `data_dir` has a
/// watermark.
pub fn directory_shortage(pool: &Name, path: &Path, data_dir: &Path) -> Option<String> {
    use std::os::unix::fs::MetadataExt as _;
    let is_full = is_file_system_short(data_dir.to_str()?)
        && path.metadata().ok()?.dev() == data_dir.metadata().ok()?.dev();
    is_full.then(|| {
        format!(
            "pool `{pool}` is full, except for the space that the cluster's store needs: delete \
             disks or snapshots, or enlarge the file system of {}",
            path.display()
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_shortage_ends_only_clearly_above_its_mark() {
        let seen =
            [100, 99, 110, 124, 125, 110].map(|free| is_short("/a", Lack::ThinData, free, 100));
        assert_eq!(seen, [false, true, true, true, false, false]);
    }
}
