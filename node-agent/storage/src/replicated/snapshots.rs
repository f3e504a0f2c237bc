//! Snapshots of thin volumes. The disk's record lists them, and the nodes that have each.
//!
//! Invariant: thin volumes with the same snapshot id have the same content on every node.

use std::collections::BTreeSet;

use cluster::{Consistency, Txn};
use ha_manager::replication::Denied;
use proto_internal::Reason;

use super::backing::Backing;
use super::call::{Command, Remote};
use super::device::{Device, DiskState};
use super::record::{SnapshotRecord, VolumeRecord, snapshot_volume};
use super::resource::Session;
use super::turn::{Seen, Turn};
use super::{Result, node_name, sweep, volumes};
use crate::StorageError;
use crate::block::Context;
use crate::thin::ThinPool;

const ATTEMPTS: usize = 4;

/// The caller has the volume attached and flushed, and nothing writes to it.
pub(super) fn take(context: &Context, name: &str, tag: &str) -> Result<()> {
    let (record, _) = volumes::require(context, name, Consistency::Stale)?;
    let mut turn = Turn::take(context, name, record.minor);
    cluster::retry_cas!(ATTEMPTS, turn.denied(Denied::Superseded), {
        let seen = turn.read()?.ok_or_else(|| turn.denied(Denied::NoCopy))?;
        let snapshot = take_on_both(context, name, &seen, tag)?;
        let mut record = seen.record.next_epoch();
        record.snapshots.retain(|other| other.tag != tag);
        record.snapshots.push(snapshot);
        if turn.commit(&seen, &record, Txn::new())? {
            return Ok(());
        }
    })
}

fn is_mirrored(device: &Device) -> bool {
    device.is_in_sync() && device.out_of_sync_bytes == 0
}

fn take_on_both(context: &Context, name: &str, seen: &Seen, tag: &str) -> Result<SnapshotRecord> {
    let Seen { record, own, peer, .. } = seen;
    let check = |device: Device| {
        if device.is_primary && device.disk == DiskState::UpToDate {
            return Ok(device);
        }
        let message = format!(
            "cannot take a snapshot of `{}`: the copy on the VM's node has failed or is catching up; \
             see `clusterctl storage show {}`",
            context.reference(name),
            context.name
        );
        Err(StorageError::refused(Reason::DiskDegraded, message))
    };
    let asks_peer = is_mirrored(&check(seen.device)?);
    let (pool, mut id) = (ThinPool::of(context), record.new_snapshot_id());
    let volume = snapshot_volume(&record.id, &id);
    let (minor, incarnation) = (record.minor, peer.incarnation);
    let command = Command::Snapshot { minor, incarnation, snapshot: id.clone() };
    let (here, there) = std::thread::scope(|scope| {
        let call = || Remote::new(context, peer.node, name, &record.id)?.call::<()>(command);
        let there = asks_peer.then(|| std::thread::Builder::new().spawn_scoped(scope, call));
        let here = pool.snapshot(&seen.backing.volume(), &volume);
        (here, there.and_then(|thread| thread.ok()?.join().ok()))
    });
    here?;
    let mut nodes = BTreeSet::from([own.node]);
    if is_mirrored(&check(Device::read(minor)?)?) && matches!(there, Some(Ok(()))) {
        nodes.insert(peer.node);
    } else if asks_peer {
        tracing::warn!(disk = context.reference(name), ?there, "a snapshot has one copy for now");
        // The other node may still take its snapshot, of a later state.
        id = record.new_snapshot_id();
        pool.snapshot(&volume, &snapshot_volume(&record.id, &id))?;
    }
    Ok(SnapshotRecord { tag: tag.to_owned(), id, size_bytes: record.size_bytes, nodes })
}

pub(super) fn take_as_peer(context: &Context, minor: u32, copy: &Backing, id: &str) -> Result<()> {
    ThinPool::of(context).snapshot(&copy.volume(), &snapshot_volume(&copy.id, id))?;
    if Session::read(minor).is_some_and(|it| it.is_for(copy)) && Device::read(minor)?.is_in_sync() {
        return Ok(());
    }
    Err(StorageError::refused(Reason::DiskDegraded, Denied::NotInSync.to_string()))
}

/// The snapshot, if this node has it.
pub(super) fn require<'a>(
    context: &Context,
    name: &str,
    record: &'a VolumeRecord,
    tag: &str,
) -> Result<&'a SnapshotRecord> {
    let image = context.reference(name);
    let Some(snapshot) = record.snapshots.iter().find(|snapshot| snapshot.tag == tag) else {
        let message = format!("`{image}` has no snapshot `{tag}`");
        return Err(StorageError::refused(Reason::ImageNotFound, message));
    };
    if ThinPool::of(context).has(&snapshot_volume(&record.id, &snapshot.id))? {
        return Ok(snapshot);
    }
    let holder = record.peer_of(context.me()).filter(|peer| snapshot.nodes.contains(peer));
    let message = match holder.map(|peer| node_name(context, peer)) {
        Some(peer) => format!(
            "this snapshot of `{image}` is only on {peer} so far: wait until that node has copied it \
             (`clusterctl storage show {}`)",
            context.name
        ),
        None => format!("this snapshot of `{image}` was lost with its only copy: use another"),
    };
    Err(StorageError::refused(Reason::DiskDegraded, message))
}

/// The other node removes its volume when it sees the record.
pub(super) fn delete(context: &Context, name: &str, tag: &str) -> Result<()> {
    volumes::update(context, name, |record| record.snapshots.retain(|it| it.tag != tag))?;
    sweep::run(context);
    Ok(())
}
