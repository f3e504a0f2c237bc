//! What follows the commit of a restore, also after a crash.

use cluster::Consistency;
use proto::VmId;
use proto::record::Placement;
use uuid::Uuid;

use super::{Restores, is_stopped, second_copy};
use crate::failure::Failure;
use crate::operation::{Cleaned, Cleanup};
use crate::store::events::stamped;
use crate::vms::cleanup::{old_image, snapshot_needing};

/// A new generation ID tells the guest that it was restored.
pub(super) fn mark_restored(placement: &mut Placement, is_pc: bool, event: &str) {
    if is_stopped(placement) {
        placement.generation_id = is_pc.then(Uuid::new_v4);
    }
    placement.note(stamped(event));
}

/// Marks a VM that a restore has created.
pub async fn restored_vm(
    handles: &Restores,
    cleanup: &Cleanup,
    id: VmId,
    is_pc: bool,
    event: &str,
) -> Result<Cleaned, Failure> {
    let store = &handles.backups.store;
    let mark = |placement: &mut Placement| -> Result<(), String> {
        if placement.vm_id == id && placement.generation_id.is_none() {
            mark_restored(placement, is_pc, event);
        }
        Ok(())
    };
    if store.placement(&cleanup.vm).await?.is_some() {
        store.update_placement(&cleanup.vm, mark).await?;
    }
    Ok(Cleaned::Done)
}

/// Deletes a replaced image once the images `by` are as redundant as their pools make them.
pub async fn replaced_image(
    handles: &Restores,
    cleanup: &Cleanup,
    image: &str,
    identity: &str,
    by: &[String],
) -> Result<Cleaned, Failure> {
    let (pools, by) = (handles.backups.store.open_pools(Consistency::Stale).await?, by.to_vec());
    let check = move || by.iter().try_for_each(|image| second_copy::check(&pools, image));
    tokio::task::spawn_blocking(check).await??;
    // The VM is not locked between attempts.
    if let Some((vm, name)) = snapshot_needing(&handles.backups.store, image, cleanup.vm_id).await?
    {
        return Ok(Cleaned::Kept(format!("kept {image}: snapshot `{name}` of VM `{vm}` needs it")));
    }
    old_image(&handles.backups.vms, &handles.backups.documents, cleanup, image, identity).await
}
