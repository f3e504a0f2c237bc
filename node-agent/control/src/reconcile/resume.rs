//! A VM that goes on from the memory of a snapshot whose disks it has, in place of booting.

use cluster::Consistency;
use proto::record::{Placement, Resume, SnapshotRecord};
use proto::{Name, keys};

use super::launch::{LaunchError, in_time, may_run, owner, spec_of};
use crate::migration::Manifest;
use crate::node::Node;
use crate::storage::STORAGE_LIMIT;
use crate::supervisor::{Launch, Purpose, ResolveError, resolve};

/// As [`make_launch`](super::make_launch): the machine that the VM had then, with this node's files and bridges.
///
/// # Errors
/// [`LaunchError`]: what is missing, or has changed since.
pub(super) async fn make_launch(
    node: &Node,
    vm: &Name,
    placement: &Placement,
    resume: &Resume,
) -> Result<Launch, LaunchError> {
    may_run(node, placement).await?;
    let impossible = |reason: &str| LaunchError::Resume {
        snapshot: resume.snapshot.clone(),
        reason: reason.to_owned(),
    };
    let document = node.store.document(vm, Consistency::Stale).await?;
    let document = document.filter(|document| document.revision == resume.document_revision);
    let document = document.ok_or_else(|| {
        impossible("the VM's document was changed after the snapshot was restored")
    })?;
    // Of the same machine, as was seen when the snapshot was restored. What its devices may do may have changed since.
    let spec = spec_of(vm, &document.value)?;
    let key = keys::snapshot(vm, &resume.snapshot);
    let record = node.store.record::<SnapshotRecord>(&key, Consistency::Stale).await?;
    let record = record.ok_or_else(|| impossible("it was deleted"))?.value;
    let (Some(memory), Some(first)) = (record.memory, record.disks.into_iter().next()) else {
        return Err(impossible("it has none"));
    };
    let machine: Manifest = serde_json::from_str(&memory.machine)
        .map_err(|error| impossible(&format!("its machine cannot be read: {error}")))?;
    let pools = node.store.open_pools(Consistency::Stale).await?.for_user(owner(vm, placement));
    let networks = node.store.networks(Consistency::Stale).await?;
    let (vm_id, generation) = (placement.vm_id, placement.generation);
    let firmware = node.supervisor.firmware().clone();
    let resolved = move || {
        // Its disks are there: nothing of them is to be made.
        let purpose = Purpose::Receive { without: &[] };
        let mut launch = resolve(&spec, vm_id, generation, &pools, &networks, &firmware, purpose)?;
        machine.fit(&mut launch);
        launch.saved = pools.memory_files(&first.image, &record.tag)?;
        Ok::<_, ResolveError>(launch)
    };
    let mut launch = in_time(STORAGE_LIMIT, resolved).await??;
    launch.ha = placement.ha;
    launch.pc.generation_id = placement.generation_id.map(uuid::Uuid::into_bytes);
    Ok(launch)
}
