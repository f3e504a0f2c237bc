//! The replicated disks' part in a migration's handover. [`ha_manager::replication`] has the rules.

use cluster::Txn;
use ha_manager::replication::open_handover;
use proto::NodeId;

use super::Disk;
use crate::storage::replicated::minors_in_sync;
use crate::storage::replicated::record::VolumeRecord;

/// Makes the opening of a handover to `target` hold only while both copies of each disk are current.
pub(crate) fn while_current(mut txn: Txn, disks: &[Disk], target: NodeId) -> Result<Txn, String> {
    for disk in disks {
        open_handover(&disk.record.copies(), target).map_err(|_| degraded(disk))?;
        txn = txn.if_revision(VolumeRecord::key(&disk.pool, &disk.name), disk.revision);
    }
    Ok(txn)
}

/// Why a handover from this node has to be revoked, if it has.
pub(crate) async fn obstacle(disks: &[Disk]) -> Option<String> {
    if disks.is_empty() {
        return None;
    }
    let in_sync = tokio::task::spawn_blocking(minors_in_sync).await.unwrap_or_default();
    disks.iter().find(|disk| !in_sync.contains(&disk.record.minor)).map(degraded)
}

fn degraded(disk: &Disk) -> String {
    format!(
        "the copies of `{}` are no longer in sync; try again when `clusterctl storage show {}` \
         shows `in-sync`",
        disk.image, disk.pool
    )
}
