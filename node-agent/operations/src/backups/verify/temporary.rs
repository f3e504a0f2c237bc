//! Removes the VM of a verification.

use std::time::{Duration, Instant};

use cluster::{Consistency, FileChange};
use ha_manager::transition;
use proto::record::{Phase, Placement};
use proto::{Name, Reason, VmId, keys};
use serde::Deserialize;
use uuid::Uuid;

use crate::access::Caller;
use crate::backups::handles::Restores;
use crate::backups::restore::is_stopped;
use crate::documents::apply_to_stopped;
use crate::failure::Failure;
use crate::operation::Cleaned;
use crate::vms::cleanup::delete_unused;

const STOP_LIMIT: Duration = Duration::from_secs(60);
const POLL: Duration = Duration::from_millis(100);
const RETRY_AFTER: Duration = Duration::from_secs(10);

/// Stops and deletes the VM and its images, as far as they exist. The VM's name is random and part of
/// each image's name, so no other image has such a name.
pub async fn remove_temporary(
    handles: &Restores,
    vm: &Name,
    id: VmId,
    images: &[String],
) -> Result<Cleaned, Failure> {
    delete_vm(handles, vm, id).await?;
    let store = &handles.backups.store;
    let (pools, mut cleaned) = (store.open_pools(Consistency::Stale).await?, Cleaned::Done);
    for image in images {
        let Err(failure) = delete_unused(store, &pools, image).await else { continue };
        match failure.reason() {
            Reason::ImageNotFound | Reason::PoolNotFound => {}
            // Somebody has renamed the VM, or given its disk to another.
            Reason::InUse => cleaned = Cleaned::Kept(format!("image `{image}`: {failure}")),
            _ => return Err(failure),
        }
    }
    Ok(cleaned)
}

async fn delete_vm(handles: &Restores, vm: &Name, id: VmId) -> Result<(), Failure> {
    let (backups, until) = (&handles.backups, Instant::now() + STOP_LIMIT);
    let can_stop = |placement: &Placement| {
        !matches!(placement.phase, Phase::Stopping | Phase::Migrating { .. })
    };
    while let Some(placement) = backups.store.placement(vm).await? {
        let placement = placement.value;
        if placement.vm_id != id {
            break;
        }
        if is_stopped(&placement) {
            let removal = FileChange::remove(keys::vm_document(vm));
            let caller = Caller::local("backup-verify");
            return apply_to_stopped(&backups.documents, &caller, removal, false).await;
        }
        if Instant::now() > until {
            let cause = format!("VM `{vm}` is still {}", placement.phase.word());
            return Err(Failure::new(Reason::WrongState, cause));
        }
        if can_stop(&placement) {
            // The owner's reconciler ends the process.
            let stop = |placement: &mut Placement| -> Result<(), String> {
                if can_stop(placement) {
                    transition::begin_stop(placement);
                }
                Ok(())
            };
            backups.store.update_placement(vm, stop).await?;
        }
        tokio::time::sleep(POLL).await;
    }
    Ok(())
}

/// The file in which release 0.2.0 named a verification's VM.
#[derive(Deserialize)]
struct Journal {
    name: Name,
    id: Uuid,
    images: Vec<String>,
}

/// Removes the VMs of the verifications that an agent of release 0.2.0 did not finish, then ends.
pub async fn remove_interrupted(handles: Restores) {
    let directory = handles.backups.store.cluster().data_dir().join("verifications");
    let Ok(mut entries) = tokio::fs::read_dir(directory).await else { return };
    while let Ok(Some(entry)) = entries.next_entry().await {
        let Ok(text) = tokio::fs::read(entry.path()).await else { continue };
        // A file that was cut short was written before anything else.
        if let Ok(Journal { name, id, images }) = serde_json::from_slice::<Journal>(&text) {
            while let Err(failure) = remove_temporary(&handles, &name, VmId(id), &images).await {
                tracing::warn!(vm = %name, "cannot remove a verification yet: {failure}");
                tokio::time::sleep(RETRY_AFTER).await;
            }
        }
        drop(tokio::fs::remove_file(entry.path()).await);
    }
}
