//! Snapshots in local pools follow their VM to another node.
//!
//! The VM's owner fetches a snapshot after a migration, or else before it restores it:
//!
//! ```text
//!   copy the files ─► commit this node into the record ─► the previous node discards its files
//! ```
//!
//! Invariant: the node in a complete snapshot's record has all of its local files. A node discards
//! files only after a quorum has confirmed that the record does not name it.

use std::sync::Arc;
use std::time::Duration;

use cluster::{Consistency, Txn};
use futures::StreamExt as _;
use futures::stream::{self, BoxStream};
use proto::record::SnapshotRecord;
use proto::v1::{
    DiscardSnapshotRequest, FetchSnapshotProgress, FetchSnapshotRequest, ReadSnapshotFileRequest,
    SnapshotFileChunk,
};
use proto::{Name, NodeId, Reason, keys};
use tokio::sync::mpsc;
use tokio::task::spawn_blocking;
use tokio::time::Instant;
use tokio_stream::wrappers::ReceiverStream;

use super::Vms;
use crate::failure::Failure;
use crate::storage::{Pools, SnapshotFile, SnapshotReader};
use crate::store::{Versioned, json};
use crate::task::TaskContext;

/// Told the bytes copied of one file, and their total. An error ends the copy.
pub(super) type Report<'a> = &'a (dyn Fn(u64, u64) -> Result<(), Failure> + Sync);

async fn read_record(
    vms: &Vms,
    vm: &Name,
    snapshot: &Name,
) -> Result<Option<Versioned<SnapshotRecord>>, Failure> {
    Ok(vms.store.record(&keys::snapshot(vm, snapshot), Consistency::Linearizable).await?)
}

pub(super) fn changed(vm: &Name, snapshot: &Name) -> Failure {
    let cause = format!("snapshot `{snapshot}` of VM `{vm}` was deleted or moved meanwhile");
    Failure::new(Reason::Conflict, cause)
}

fn cancelled() -> Failure {
    Failure::new(Reason::Cancelled, "the copy was cancelled")
}

/// On a migration's source, after the commit: has the target fetch each snapshot. One that it cannot
/// fetch stays where it is, and the task's log says so.
pub(super) async fn send_after(
    vms: &Vms,
    task: &TaskContext,
    vm: &Name,
    target: NodeId,
    bandwidth_limit_mib_s: u32,
) -> Result<(), Failure> {
    let pools = vms.store.open_pools(Consistency::Stale).await?;
    for (snapshot, record) in vms.store.snapshots(vm).await? {
        let is_due = record.complete && record.node != target;
        if !is_due || SnapshotFile::local(&pools, &record).is_empty() {
            continue;
        }
        let request = FetchSnapshotRequest {
            vm: vm.to_string(),
            snapshot: snapshot.to_string(),
            bandwidth_limit_mib_s,
        };
        let step = format!("moving snapshot {snapshot}");
        let report = |done_bytes: u64, total_bytes: u64| {
            task.progress(step.clone(), done_bytes, total_bytes);
        };
        let fetched = tokio::select! {
            biased;
            () = task.cancel().cancelled() => Err(cancelled()),
            fetched = vms.peers.fetch_snapshot(target, request, report) => fetched,
        };
        task.log(match fetched {
            Ok(()) => format!("snapshot {snapshot} moved to {}", vms.peers.name_of(target)),
            Err(failure) => format!(
                "warning: snapshot {snapshot} stays on {}: {}. The next migration or its restore \
                 fetches it from there",
                vms.peers.name_of(record.node),
                failure
            ),
        });
    }
    Ok(())
}

/// On a migration's target: fetches a snapshot. The copy ends when the stream is dropped.
pub fn serve_fetch(
    vms: Vms,
    vm: Name,
    snapshot: Name,
    bandwidth_limit_mib_s: u32,
) -> BoxStream<'static, Result<FetchSnapshotProgress, Failure>> {
    let (sender, receiver) = mpsc::channel(4);
    tokio::spawn(async move {
        let _copying = tokio::select! {
            job = vms.copies.begin(&vm) => job,
            () = sender.closed() => return,
        };
        let report = |done_bytes: u64, total_bytes: u64| {
            let now = FetchSnapshotProgress { done_bytes, total_bytes, finished: false };
            // A reader that is behind misses some progress.
            let _ = sender.try_send(Ok(now));
            if sender.is_closed() { Err(cancelled()) } else { Ok(()) }
        };
        let fetched = fetch(&vms, &vm, &snapshot, bandwidth_limit_mib_s, &report).await;
        let end = FetchSnapshotProgress { finished: true, ..FetchSnapshotProgress::default() };
        let _ = sender.send(fetched.map(|()| end)).await;
    });
    ReceiverStream::new(receiver).boxed()
}

/// Fetches a snapshot that has not followed its VM. The caller holds the VM's job in `Vms::copies`.
pub(super) async fn fetch_to_restore(
    vms: &Vms,
    task: &TaskContext,
    vm: &Name,
    snapshot: &Name,
) -> Result<(), Failure> {
    let report = |done_bytes: u64, total_bytes: u64| {
        task.progress("fetching the snapshot from its node", done_bytes, total_bytes);
        if task.cancel().is_cancelled() { Err(cancelled()) } else { Ok(()) }
    };
    fetch(vms, vm, snapshot, 0, &report).await
}

/// Brings a snapshot's local files to this node, if another has them. The caller holds the VM's
/// job in `Vms::copies`. A bandwidth limit of 0 is none.
async fn fetch(
    vms: &Vms,
    vm: &Name,
    snapshot: &Name,
    bandwidth_limit_mib_s: u32,
    report: Report<'_>,
) -> Result<(), Failure> {
    let stored = read_record(vms, vm, snapshot).await?.ok_or_else(|| changed(vm, snapshot))?;
    let (record, from) = (&stored.value, stored.value.node);
    let pools = vms.store.open_pools(Consistency::Stale).await?;
    let files = SnapshotFile::local(&pools, record);
    if from == vms.node_id || !record.complete || files.is_empty() {
        return Ok(());
    }
    let received = copy_files(vms, (vm, snapshot), record, bandwidth_limit_mib_s, report).await?;
    let key = keys::snapshot(vm, snapshot);
    let moved = SnapshotRecord { node: vms.node_id, ..record.clone() };
    let txn = Txn::new().if_revision(key.clone(), stored.revision).put(key, json(&moved));
    // If the outcome is unknown, both nodes keep their files.
    if !vms.store.cluster().txn(txn).await?.committed() {
        delete(&pools, received).await?;
        return Err(changed(vm, snapshot));
    }
    // A file that was here already may be the other node's own, in a directory that both mount.
    if received.len() == files.len()
        && let Err(error) = ask_to_discard(vms, from, vm, snapshot, record).await
    {
        let node = vms.peers.name_of(from);
        tracing::warn!(%vm, %snapshot, %node, %error, "the previous copy of a snapshot is kept");
    }
    Ok(())
}

/// Copies the local files of a snapshot that this node lacks, and returns them. The record stays as it is.
pub(super) async fn copy_files(
    vms: &Vms,
    (vm, snapshot): (&Name, &Name),
    record: &SnapshotRecord,
    bandwidth_limit_mib_s: u32,
    report: Report<'_>,
) -> Result<Vec<SnapshotFile>, Failure> {
    let pools = vms.store.open_pools(Consistency::Stale).await?;
    let files = SnapshotFile::local(&pools, record);
    let source = Source { vms, pools: &pools, node: record.node, bandwidth_limit_mib_s, report };
    let mut received = Vec::new();
    for (index, file) in (0..).zip(&files) {
        let (vm, snapshot, tag) = (vm.to_string(), snapshot.to_string(), record.tag.clone());
        match source.receive(file, ReadSnapshotFileRequest { vm, snapshot, tag, index }).await {
            Ok(true) => received.push(file.clone()),
            Ok(false) => {}
            Err(failure) => {
                delete(&pools, received).await?;
                return Err(failure);
            }
        }
    }
    Ok(received)
}

/// The node that a snapshot is fetched from.
struct Source<'a> {
    vms: &'a Vms,
    pools: &'a Pools,
    node: NodeId,
    bandwidth_limit_mib_s: u32,
    report: Report<'a>,
}

impl Source<'_> {
    /// Copies one file; `false`: this node has it already.
    async fn receive(
        &self,
        file: &SnapshotFile,
        request: ReadSnapshotFileRequest,
    ) -> Result<bool, Failure> {
        let (pools, file_) = (self.pools.clone(), file.clone());
        if spawn_blocking(move || file_.exists(&pools)).await?? {
            return Ok(false);
        }
        let mut chunks = self.vms.peers.read_snapshot_file(self.node, request).await?;
        let first = chunks.receive().await?;
        let (size_bytes, used_bytes) = (first.size_bytes, first.used_bytes);
        let (pools, file) = (self.pools.clone(), file.clone());
        let create = move || file.create(&pools, size_bytes, used_bytes);
        let writer = Arc::new(spawn_blocking(create).await??);
        let (begin, mut done) = (Instant::now(), 0_u64);
        loop {
            let chunk = chunks.receive().await?;
            let writer = writer.clone();
            if chunk.last {
                spawn_blocking(move || writer.commit()).await??;
                return Ok(true);
            }
            done += chunk.data.len() as u64;
            spawn_blocking(move || writer.write_at(&chunk.data, chunk.offset)).await??;
            (self.report)(done, used_bytes.max(done))?;
            let limit_bytes_s = u64::from(self.bandwidth_limit_mib_s) << 20;
            if let Some(due_ms) = done.saturating_mul(1000).checked_div(limit_bytes_s) {
                tokio::time::sleep_until(begin + Duration::from_millis(due_ms)).await;
            }
        }
    }
}

/// On the node that has a snapshot: one of its files, as a chunk with the sizes, the data, and a last chunk.
pub async fn read_file(
    vms: &Vms,
    vm: &Name,
    snapshot: &Name,
    request: &ReadSnapshotFileRequest,
) -> Result<BoxStream<'static, Result<SnapshotFileChunk, Failure>>, Failure> {
    let record = read_record(vms, vm, snapshot).await?.map(|stored| stored.value);
    let pools = vms.store.open_pools(Consistency::Stale).await?;
    let files =
        record.filter(|it| it.tag == request.tag).map(|it| SnapshotFile::local(&pools, &it));
    let file = files.and_then(|files| files.into_iter().nth(request.index as usize));
    let file = file.ok_or_else(|| changed(vm, snapshot))?;
    let reader = spawn_blocking(move || file.open(&pools)).await??;
    let (size_bytes, used_bytes) = (reader.size_bytes, reader.used_bytes);
    let first = SnapshotFileChunk { size_bytes, used_bytes, ..SnapshotFileChunk::default() };
    let last = SnapshotFileChunk { last: true, ..SnapshotFileChunk::default() };
    let data = stream::try_unfold(reader, next_chunk);
    let all = stream::iter([Ok::<_, Failure>(first)]).chain(data).chain(stream::iter([Ok(last)]));
    Ok(all.boxed())
}

async fn next_chunk(
    mut reader: SnapshotReader,
) -> Result<Option<(SnapshotFileChunk, SnapshotReader)>, Failure> {
    let (piece, reader) = spawn_blocking(move || (reader.read_piece(), reader)).await?;
    let Some((offset, data)) = piece? else { return Ok(None) };
    Ok(Some((SnapshotFileChunk { offset, data, ..SnapshotFileChunk::default() }, reader)))
}

async fn ask_to_discard(
    vms: &Vms,
    node: NodeId,
    vm: &Name,
    snapshot: &Name,
    record: &SnapshotRecord,
) -> Result<(), Failure> {
    let (vm, snapshot) = (vm.to_string(), snapshot.to_string());
    let request = DiscardSnapshotRequest { vm, snapshot, record: json(record) };
    vms.peers.discard_snapshot(node, request).await
}

/// After a snapshot's record is deleted: removes what an interrupted move has left on other nodes.
pub(super) fn discard_elsewhere(
    vms: Vms,
    pools: &Pools,
    vm: Name,
    snapshot: Name,
    record: SnapshotRecord,
) {
    if SnapshotFile::local(pools, &record).is_empty() {
        return;
    }
    tokio::spawn(async move {
        let mut others = vms.store.cluster().members();
        others.retain(|member| !member.witness && member.node_id != vms.node_id);
        let asked =
            others.iter().map(|it| ask_to_discard(&vms, it.node_id, &vm, &snapshot, &record));
        // Most nodes have nothing, so one that does not answer is not reported.
        futures::future::join_all(asked).await;
    });
}

/// Deletes this node's files of a snapshot, unless its present record names this node.
pub async fn discard(
    vms: &Vms,
    vm: &Name,
    snapshot: &Name,
    record: &SnapshotRecord,
) -> Result<(), Failure> {
    // Held until the files are gone, so that they are not fetched again meanwhile.
    // Only this node's lock: the operation that asks holds the cluster's.
    let busy = || Failure::new(Reason::VmBusy, format!("this node is copying disks of VM `{vm}`"));
    let copying = vms.copies.try_begin(vm).ok_or_else(busy)?;
    let present = read_record(vms, vm, snapshot).await?;
    if present.is_some_and(|it| it.value.tag == record.tag && it.value.node == vms.node_id) {
        return Ok(());
    }
    let pools = vms.store.open_pools(Consistency::Stale).await?;
    let files = SnapshotFile::local(&pools, record);
    let delete = move || {
        let _copying = copying;
        files.iter().try_for_each(|file| file.delete(&pools))
    };
    Ok(spawn_blocking(delete).await??)
}

async fn delete(pools: &Pools, files: Vec<SnapshotFile>) -> Result<(), Failure> {
    let pools = pools.clone();
    Ok(spawn_blocking(move || files.iter().try_for_each(|file| file.delete(&pools))).await??)
}
