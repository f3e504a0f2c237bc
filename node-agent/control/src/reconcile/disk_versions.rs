//! Carries the disks' backup versions from a clean stop to the next start, through the store.
//!
//! Losing them only costs a full read. Using them twice would lose data, so a start deletes them before its process runs.

use cluster::Txn;
use ha_manager::transition::may_have_process;
use proto::record::Placement;
use proto::{Generation, Name, keys};
use vm_process::SavedVersions;

use crate::store::{RecordError, SavedDisks, Store};
use crate::supervisor::{Launch, Supervisor};

/// Saves the versions that the VM's process left, if it stopped cleanly. Call it before the placement records the stop.
pub async fn save(store: &Store, supervisor: &Supervisor, vm: &Name) {
    let Some((saved, launch)) = supervisor.take_versions(vm) else { return };
    if let Err(error) = put(store, vm, saved, &launch).await {
        tracing::warn!(%vm, %error, "cannot save the disks' versions; the next backup reads everything");
    }
}

async fn put(
    store: &Store,
    vm: &Name,
    saved: SavedVersions,
    launch: &Launch,
) -> Result<(), RecordError> {
    let Some(placement) = store.placement(vm).await? else { return Ok(()) };
    let now = &placement.value;
    // In the other phases the VM's document may have been changed.
    if now.vm_id != saved.vm_id
        || now.generation != saved.generation
        || !may_have_process(now.phase)
    {
        return Ok(());
    }
    let mut disks = SavedDisks::new();
    for (path, disk) in saved.disks {
        // The launch may still list an unplugged disk, whose device name was reused.
        let files: Vec<_> = launch.disks.iter().filter(|file| file.path == path).collect();
        if let [file] = files.as_slice() {
            disks.insert(file.image.clone(), disk);
        }
    }
    store.put_disk_versions(vm, &placement, disks).await
}

/// Takes the saved versions out of the store, and leaves those that apply for the process of `launch`.
///
/// # Errors
/// They may still be in the store, so the VM must not be started.
pub(super) async fn hand_to_start(
    store: &Store,
    supervisor: &Supervisor,
    launch: &Launch,
    placement: &Placement,
) -> Result<(), RecordError> {
    let (vm, vm_id) = (&launch.name, placement.vm_id);
    let generation = Generation(placement.generation.0.saturating_sub(1));
    let Some(mut saved) = store.disk_versions(placement, generation).await? else { return Ok(()) };
    store.cluster().txn(Txn::new().delete(keys::disk_versions(vm_id))).await?;
    let writable = launch.disks.iter().filter(|file| !file.readonly);
    let disks = writable.filter_map(|file| Some((file.path.clone(), saved.remove(&file.image)?)));
    let saved = SavedVersions { vm_id, generation, disks: disks.collect() };
    if let Err(error) = supervisor.give_versions(vm, &saved) {
        tracing::warn!(%vm, %error, "cannot pass on the disks' versions; the next backup reads everything");
    }
    Ok(())
}
