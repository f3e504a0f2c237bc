//! `vm snapshot`: a VM's disks and hardware settings at one moment, optionally with its memory.
//!
//! | Operation | Its commit | After a crash |
//! | --- | --- | --- |
//! | `create.rs` | Writes the record | Before the commit, the copies are deleted |
//! | `delete.rs` | Marks the record incomplete | After it, the copies and the record are deleted |
//! | `rollback.rs` | Restores the settings, locks the placement | After it, the disks are overwritten |
//!
//! Invariant: every copy is named by a snapshot's record or by an unfinished operation.

mod create;
mod delete;
mod hardware;
mod overwrite;
mod retention;
mod rollback;
pub mod schedule;
mod tree;

use cluster::Consistency;
use proto::record::SnapshotRecord;
use proto::v1::{self, VmSnapshot};
use proto::{Name, NodeId, Reason, VmSpec, keys};

pub use self::create::create_snapshot;
pub use self::delete::{clean, delete_snapshot};
use self::hardware::Restored;
pub use self::overwrite::finish_rollback;
pub use self::rollback::restore_snapshot;
use super::Vms;
use crate::access::Caller;
use crate::documents::belongings::{self, Owner};
use crate::failure::Failure;
use crate::operation::Resource;
use crate::store::{RecordError, Store};

/// A snapshot's copies and record, for an operation that may have to delete them.
pub fn resource(name: &Name, record: &SnapshotRecord) -> Resource {
    let (tag, memory) = (record.tag.clone(), record.memory.is_some());
    Resource::Snapshot { name: name.clone(), tag, images: images(record), memory }
}

fn images(record: &SnapshotRecord) -> Vec<String> {
    record.disks.iter().map(|disk| disk.image.clone()).collect()
}

fn not_found(vm: &Name, snapshot: &Name) -> Failure {
    Failure::new(Reason::SnapshotNotFound, format!("VM `{vm}` has no snapshot `{snapshot}`"))
        .with_remedy(format!("see `clusterctl vm snapshot list {vm}`"))
}

async fn record(vms: &Vms, vm: &Name, snapshot: &Name) -> Result<Option<SnapshotRecord>, Failure> {
    let key = keys::snapshot(vm, snapshot);
    Ok(vms.store.record(&key, Consistency::Linearizable).await?.map(|record| record.value))
}

/// A grant on a VM covers only the snapshots that are known to be that VM's.
async fn visible(
    vms: &Vms,
    caller: &Caller,
    vm: &Name,
    snapshot: &Name,
) -> Result<(SnapshotRecord, Owner), Failure> {
    let all = belongings::snapshots(&vms.store, vm).await?;
    let found = all.into_iter().find(|(name, _, owner)| {
        name == snapshot && (*owner == Owner::This || caller.scope().is_none())
    });
    found.map(|(_, record, owner)| (record, owner)).ok_or_else(|| not_found(vm, snapshot))
}

/// Whether a failed cleanup can succeed later without anybody's help.
fn is_transient(failure: &Failure) -> bool {
    failure.reason().code() == Reason::Unavailable.code()
        || matches!(failure.reason(), Reason::OutcomeUnknown | Reason::Conflict)
}

/// The node that has a snapshot's copies, if any of them is in a local pool.
pub async fn snapshot_holder(
    vms: &Vms,
    vm: &Name,
    snapshot: &Name,
) -> Result<Option<NodeId>, Failure> {
    let record = record(vms, vm, snapshot).await?.ok_or_else(|| not_found(vm, snapshot))?;
    let pools = vms.store.open_pools(Consistency::Stale).await?;
    Ok(delete::holder(&pools, &record))
}

/// Refuses to delete an image that a snapshot could not be restored without.
pub async fn check_not_needed(store: &Store, image: &str) -> Result<(), Failure> {
    let all = tree::read(store, keys::SNAPSHOTS).await?;
    let found = all.iter().find(|it| {
        it.record.disks.iter().any(|disk| disk.image == image)
            || hardware::boots_from(&it.record, image)
    });
    let Some(tree::Entry { vm, name, .. }) = found else { return Ok(()) };
    let cause = format!("image `{image}` is part of snapshot `{name}` of VM `{vm}`");
    Err(Failure::new(Reason::InUse, cause)
        .with_remedy(format!("run `clusterctl vm snapshot delete {vm} {name}` first")))
}

/// The snapshots that the caller may see. A deleted VM is found as long as it has any.
pub async fn list_for(vms: &Vms, caller: &Caller, vm: &Name) -> Result<Vec<VmSnapshot>, Failure> {
    let mut snapshots = list_snapshots(vms, vm).await?;
    snapshots.retain(|it| !it.unattributed || caller.scope().is_none());
    if snapshots.is_empty() && vms.store.document(vm, Consistency::Stale).await?.is_none() {
        return Err(Failure::vm_not_found(vm));
    }
    Ok(snapshots)
}

/// The snapshots under a VM's name, oldest first.
pub async fn list_snapshots(vms: &Vms, vm: &Name) -> Result<Vec<VmSnapshot>, RecordError> {
    let mut found = belongings::snapshots(&vms.store, vm).await?;
    found.sort_by_key(|(_, record, _)| record.taken_unix_ms);
    let document = vms.store.document(vm, Consistency::Stale).await?;
    let spec = document.and_then(|it| VmSpec::parse(&it.value).ok());
    let shown = |(name, record, owner): (Name, SnapshotRecord, Owner)| {
        let restored = spec.as_ref().and_then(|spec| Restored::of(spec, &record).ok());
        let (restores, leaves) = restored.map(|it| (it.changed, it.left)).unwrap_or_default();
        VmSnapshot {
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
            parent: record.parent.map(|it| it.to_string()).unwrap_or_default(),
            current: record.current,
            scheduled: record.scheduled,
            hardware: record.hardware,
            unattributed: owner != Owner::This,
            restores,
            leaves,
        }
    };
    Ok(found.into_iter().map(shown).collect())
}
