//! Ends the disk moves whose task is gone: the agent restarted, or the outcome of the commit was unknown.
//!
//! Such a VM is paused, and its old and new images are equal. The commit compares and rewrites the placement. So
//! either the claims show that it happened, or a rewrite of the placement makes sure that it never will.

use std::sync::Arc;
use std::time::Duration;

use cluster::Consistency;
use proto::record::DiskClaim;
use proto::v1::{MoveDisksRequest, MovedImage};
use proto::{Name, Reason, keys};

use crate::failure::Failure;
use crate::node::Node;
use crate::store::events::stamped;
use crate::store::{Board, Store};
use crate::supervisor::Supervisor;

const EVERY: Duration = Duration::from_secs(1);
/// How often a placement is read again when others change it.
const TRIES: usize = 8;

/// Runs for the agent's life.
pub(crate) async fn follow(node: Arc<Node>) {
    loop {
        tokio::time::sleep(EVERY).await;
        for vm in node.supervisor.awaiting_disk_moves() {
            // A move's task holds the first.
            let Some(_copying) = node.copies.try_begin(&vm) else { continue };
            let Some(_job) = node.jobs.try_begin(&vm) else { continue };
            if let Err(failure) = settle(&node, &vm).await {
                tracing::warn!(%vm, "it stays paused until its disk move is settled: {failure}");
            }
        }
    }
}

async fn settle(node: &Node, vm: &Name) -> Result<(), Failure> {
    let present = node.supervisor.disk_move(vm).await?.filter(|present| present.awaits_commit);
    let Some(request) = present.and_then(|present| present.request) else { return Ok(()) };
    let Some(disk) = request.images.first() else { return Ok(()) };
    let committed = outcome(&node.store, vm, disk).await?;
    tracing::info!(%vm, committed, to = %disk.to_image, "ending an interrupted disk move");
    resolve(&node.supervisor, &node.board, vm, &request, committed).await
}

/// Whether the VM has the claim on the copy instead of that on the original. Call it after a linearizable read.
pub(crate) async fn is_committed(
    store: &Store,
    vm: &Name,
    disk: &MovedImage,
) -> Result<bool, Failure> {
    Ok(claims(store, vm, &disk.to_image).await? && !claims(store, vm, &disk.from_image).await?)
}

async fn claims(store: &Store, vm: &Name, image: &str) -> Result<bool, Failure> {
    let claim = store.record::<DiskClaim>(&keys::disk_claim(image), Consistency::Stale).await?;
    Ok(claim.is_some_and(|claim| claim.value.vm == *vm))
}

/// Whether a move was committed. After `false`, no transaction that was sent before can commit it.
pub(crate) async fn outcome(store: &Store, vm: &Name, disk: &MovedImage) -> Result<bool, Failure> {
    for _ in 0..TRIES {
        let Some(mut placement) = store.placement(vm).await? else { return Ok(false) };
        if is_committed(store, vm, disk).await? {
            return Ok(true);
        }
        let (from, to) = (&disk.from_image, &disk.to_image);
        let event = format!("the move of {from} to {to} was interrupted; the VM keeps {from}");
        placement.value.note(stamped(&event));
        if store.put_placement_at(vm, placement.revision, &placement.value).await? {
            return Ok(false);
        }
    }
    Err(Failure::new(Reason::Conflict, format!("the placement of VM `{vm}` keeps changing")))
}

/// Tells the VM's process the outcome. One that has ended needs none, and one of an earlier generation stays paused
/// until it is killed. With `committed`, the caller holds the VM's job.
pub(crate) async fn resolve(
    supervisor: &Supervisor,
    board: &Board,
    vm: &Name,
    request: &MoveDisksRequest,
    committed: bool,
) -> Result<(), Failure> {
    let Some(process) = supervisor.get(vm) else { return Ok(()) };
    if board.get(vm).is_some_and(|placement| placement.value.generation > process.generation) {
        return Ok(());
    }
    Ok(supervisor.resolve_disk_move(vm, request, committed).await?)
}
