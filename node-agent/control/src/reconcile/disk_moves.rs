//! Ends the disk moves whose task is gone: the agent restarted, or the outcome of the commit was unknown.
//!
//! Such a VM is paused, and its old and new images are equal. The commit compares and rewrites the placement. So
//! either the claims show that it happened, or a rewrite of the placement makes sure that it never will. The move to
//! a replicated disk's successor keeps the disk's name, and the disk's record decides in the same way.

use std::sync::Arc;
use std::time::Duration;

use cluster::Consistency;
use proto::record::DiskClaim;
use proto::v1::{MoveDisksRequest, MovedImage};
use proto::{Name, Reason, VmId, keys, parse_image};
use serde::{Deserialize, Serialize};

use crate::failure::Failure;
use crate::node::Node;
use crate::operation::{Cleaned, Cleanup};
use crate::storage::StorageError;
use crate::storage::replicated::successor;
use crate::store::events::stamped;
use crate::store::{Board, Store};
use crate::supervisor::Supervisor;

const EVERY: Duration = Duration::from_secs(1);

/// Runs for the agent's life.
pub async fn follow(node: Arc<Node>) {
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

/// Ends an operation's copy in the VM's process, so that the process closes the image that it no longer needs.
pub async fn end_live_copy(node: &Node, cleanup: &Cleanup) -> Result<Cleaned, Failure> {
    let (vm, id) = (&cleanup.vm, cleanup.id.to_string());
    if node.supervisor.get(vm).is_none() {
        return Ok(Cleaned::Done);
    }
    let present = node.supervisor.disk_move(vm).await?.and_then(|present| present.request);
    let Some(request) = present.filter(|request| request.id == id) else {
        return Ok(Cleaned::Done);
    };
    let busy = || Failure::new(Reason::VmBusy, format!("VM `{vm}` is busy with another task"));
    let _job = node.jobs.try_begin(vm).ok_or_else(busy)?;
    end(node, vm, &request).await.map(|()| Cleaned::Done)
}

async fn settle(node: &Node, vm: &Name) -> Result<(), Failure> {
    let present = node.supervisor.disk_move(vm).await?.filter(|present| present.awaits_commit);
    let Some(request) = present.and_then(|present| present.request) else { return Ok(()) };
    end(node, vm, &request).await
}

async fn end(node: &Node, vm: &Name, request: &MoveDisksRequest) -> Result<(), Failure> {
    let Some(disk) = request.images.first() else { return Ok(()) };
    let committed = outcome(&node.store, vm, disk).await?;
    tracing::info!(%vm, committed, to = %disk.to_image, "ending an interrupted disk move");
    resolve(&node.supervisor, &node.board, vm, request, committed).await
}

/// A disk claim that says whether a move wrote it. Others read it as a [`DiskClaim`].
#[derive(Debug, Serialize, Deserialize)]
pub struct MoveClaim {
    pub vm_id: VmId,
    pub vm: Name,
    /// The original. Absent in a claim that an edit of the document wrote.
    pub moved_from: Option<String>,
    /// The disk's images before `moved_from`, newest first. From feature level 2.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub earlier: Vec<String>,
}

/// The images from which moves have brought a VM's disk to `image`, newest first.
pub async fn former_images(store: &Store, image: &str) -> Result<Vec<String>, Failure> {
    let key = keys::disk_claim(image);
    let claim = store.record_if_readable::<MoveClaim>(&key, Consistency::Stale).await?;
    let Some(claim) = claim.and_then(|it| it.value) else { return Ok(Vec::new()) };
    Ok(claim.moved_from.into_iter().chain(claim.earlier).collect())
}

/// Whether the copy has replaced the original. Call it after a linearizable read.
pub async fn is_committed(store: &Store, vm: &Name, disk: &MovedImage) -> Result<bool, Failure> {
    let (to, from) = (keys::disk_claim(&disk.to_image), keys::disk_claim(&disk.from_image));
    let copy = store.record::<MoveClaim>(&to, Consistency::Stale).await?;
    let Some(copy) = copy.filter(|claim| claim.value.vm == *vm) else { return Ok(false) };
    let original = store.record::<DiskClaim>(&from, Consistency::Stale).await?;
    let has_original = original.is_some_and(|claim| claim.value.vm == *vm);
    Ok(copy.value.replaces(&disk.from_image, has_original))
}

impl MoveClaim {
    /// An edit of the document can give the VM both images, before or after the commit.
    fn replaces(&self, original: &str, has_original: bool) -> bool {
        !has_original || self.moved_from.as_deref() == Some(original)
    }
}

/// Whether a move was committed. After `false`, no transaction that was sent before can commit it.
pub async fn outcome(store: &Store, vm: &Name, disk: &MovedImage) -> Result<bool, Failure> {
    if disk.from_image == disk.to_image {
        return is_replaced(store, disk.clone()).await;
    }
    cluster::retry_cas!(Failure::contended(format!("VM `{vm}`")), {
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
    })
}

async fn is_replaced(store: &Store, disk: MovedImage) -> Result<bool, Failure> {
    let pools = store.open_pools(Consistency::Stale).await?;
    let settle = move || {
        let (pool, name) = parse_image(&disk.to_image)?;
        let context = pools.block(&pool).ok_or(StorageError::UnknownPool(pool))?;
        successor::settle(&context, name, disk.to_path.as_ref())
    };
    Ok(tokio::task::spawn_blocking(settle).await??)
}

/// Tells the VM's process the outcome. One that has ended needs none, and one of an earlier generation stays paused
/// until it is killed. With `committed`, the caller holds the VM's job.
pub async fn resolve(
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::store::json;

    #[test]
    fn with_both_images_claimed_only_a_claim_by_the_move_shows_the_commit() {
        let (vm_id, vm) = (VmId(uuid::Uuid::new_v4()), "web".parse::<Name>().unwrap());
        let plain = DiskClaim { vm_id, vm: vm.clone() };
        let by_move = json(&MoveClaim {
            vm_id,
            vm,
            moved_from: Some("a/disk".to_owned()),
            earlier: Vec::new(),
        });
        assert_eq!(serde_json::from_slice::<DiskClaim>(&by_move).unwrap(), plain);
        let read = |bytes: &[u8]| serde_json::from_slice::<MoveClaim>(bytes).unwrap();
        assert!(read(&by_move).replaces("a/disk", true));
        assert!(!read(&by_move).replaces("a/other", true));
        assert!(!read(&json(&plain)).replaces("a/disk", true));
        assert!(read(&json(&plain)).replaces("a/disk", false));
    }
}
