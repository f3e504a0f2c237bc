//! Both ends of the copy of a stopped VM's image. Holes and zeros are not sent.

use std::io;
use std::time::{Duration, Instant};

use cluster::Consistency;
use futures::StreamExt as _;
use futures::stream::BoxStream;
use proto::v1::{SnapshotFileChunk, VmImage, VmImageRequest};
use proto::{Name, NodeId, Reason, parse_image};
use tokio::sync::mpsc;
use tokio::task::spawn_blocking;
use tokio_stream::wrappers::ReceiverStream;

use super::plan::Disk;
use super::{is_stopped, started_meanwhile};
use crate::failure::Failure;
use crate::images::io_failure;
use crate::operation::Operation;
use crate::storage::block::{Role, User, VolumeTarget};
use crate::storage::{Pools, Staged, StorageError};
use crate::vms::Vms;
use crate::vms::snapshot_moves::Report;

/// Chunks between the disk and the network.
const QUEUE: usize = 4;
/// How often a copy that receives nothing checks whether it is still wanted.
const IDLE_CHECK: Duration = Duration::from_secs(1);

/// The source's pools, if it still owns the stopped VM.
async fn pools_of(vms: &Vms, vm: &Name, request: &VmImageRequest) -> Result<Pools, Failure> {
    let placement = vms.store.placement(vm).await?.ok_or_else(|| Failure::vm_not_found(vm))?.value;
    let generation = placement.generation;
    if (placement.owner, generation.0) != (vms.node_id, request.generation)
        || !is_stopped(&placement)
        || vms.supervisor.is_busy(vm)
    {
        return Err(started_meanwhile(vm));
    }
    let user = User { vm: vm.clone(), generation, role: Role::Owner };
    Ok(vms.store.open_pools(Consistency::Stale).await?.for_user(user))
}

pub async fn describe(vms: &Vms, vm: &Name, request: VmImageRequest) -> Result<VmImage, Failure> {
    let pools = pools_of(vms, vm, &request).await?;
    let describe = move || -> Result<VmImage, Failure> {
        let identity = pools.identity(&request.image)?;
        if identity.is_none() {
            return Ok(VmImage::default());
        }
        let image = pools.open_image(&request.image)?;
        Ok(VmImage { identity, size_bytes: image.size_bytes(), used_bytes: image.used_bytes() })
    };
    spawn_blocking(describe).await?
}

pub async fn send(
    vms: &Vms,
    vm: &Name,
    request: VmImageRequest,
) -> Result<BoxStream<'static, Result<SnapshotFileChunk, Failure>>, Failure> {
    let pools = pools_of(vms, vm, &request).await?;
    let (sender, receiver) = mpsc::channel(QUEUE);
    spawn_blocking(move || {
        let read = || -> Result<SnapshotFileChunk, Failure> {
            pools.open_image(&request.image)?.read_data(&mut |offset, data| {
                let chunk = SnapshotFileChunk { offset, data, ..SnapshotFileChunk::default() };
                sender.blocking_send(Ok(chunk)).map_err(|_| io::ErrorKind::BrokenPipe.into())
            })?;
            Ok(SnapshotFileChunk { last: true, ..SnapshotFileChunk::default() })
        };
        drop(sender.blocking_send(read()));
    });
    Ok(ReceiverStream::new(receiver).boxed())
}

/// Creates the disk on this node, and returns the bytes received. A limit of 0 is none.
pub(super) async fn receive(
    vms: &Vms,
    op: &Operation,
    (from, vm): (NodeId, &Name),
    disk: &Disk,
    limit_mib_s: u32,
    report: Report<'_>,
) -> Result<u64, Failure> {
    let pools = vms.store.open_pools(Consistency::Stale).await?.making(&op.id().to_string());
    let mut chunks = vms.peers.read_vm_image(from, disk.request.clone()).await?;
    let (sender, receiver) = mpsc::channel(QUEUE);
    let (vm, stored) = (vm.clone(), disk.clone());
    let writer = spawn_blocking(move || store(&pools, &vm, &stored, receiver));
    let relay = async move {
        let (began, mut done) = (Instant::now(), 0_u64);
        loop {
            report(done, disk.found.used_bytes.max(done))?;
            let Ok(chunk) = tokio::time::timeout(IDLE_CHECK, chunks.receive()).await else {
                continue;
            };
            let chunk = chunk?;
            done += chunk.data.len() as u64;
            let is_last = chunk.last;
            if sender.send(chunk).await.is_err() || is_last {
                return Ok::<_, Failure>(done);
            }
            if let Some(due_ms) =
                done.saturating_mul(1000).checked_div(u64::from(limit_mib_s) << 20)
            {
                tokio::time::sleep(Duration::from_millis(due_ms).saturating_sub(began.elapsed()))
                    .await;
            }
        }
    };
    // The writer must have ended before an undo begins.
    let received = relay.await;
    let written = writer.await?;
    let bytes = received?;
    written.map(|()| bytes)
}

/// The image gets its name only after the last chunk.
fn store(
    pools: &Pools,
    vm: &Name,
    disk: &Disk,
    mut chunks: mpsc::Receiver<SnapshotFileChunk>,
) -> Result<(), Failure> {
    let mut fill = |staged: Staged| -> Result<Staged, Failure> {
        while let Some(chunk) = chunks.blocking_recv() {
            if chunk.last {
                return Ok(staged);
            }
            staged.write_at(&chunk.data, chunk.offset).map_err(io_failure)?;
        }
        Err(Failure::new(Reason::CopyFailed, "the copy of a disk ended early"))
    };
    let (pool, name) = parse_image(&disk.request.image).map_err(StorageError::from)?;
    let VmImage { size_bytes, used_bytes, .. } = disk.found;
    if let Some(context) = pools.block(&pool) {
        let volume = VolumeTarget::new(&context, name, vm, 0)?.created_by(pools.creator());
        return Ok(volume.commit(fill(volume.stage_disk(size_bytes, Some(used_bytes))?)?)?);
    }
    let pool = pools.open(&pool)?;
    let staged = pool.stage()?;
    staged
        .check_file_room(used_bytes)
        .and_then(|()| staged.set_len(size_bytes))
        .map_err(io_failure)?;
    let staged = fill(staged)?;
    let mut import = pool.import(name, None)?;
    import.of_vm = true;
    import.commit_staged(staged, disk.kind.word(), String::new())?;
    Ok(())
}
