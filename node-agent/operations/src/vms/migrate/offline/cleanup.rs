//! Deletes the copy of a VM's local files on the node that does not own the VM.

use cluster::Consistency;
use proto::record::SnapshotRecord;
use proto::{NodeId, Reason, keys};
use tokio::task::spawn_blocking;

use crate::failure::Failure;
use crate::operation::{Cleaned, Cleanup, Resource};
use crate::storage::{Pools, StorageError};
use crate::store::json;
use crate::vms::Vms;
use crate::vms::cleanup::user_of;

/// Undoes the copy of a disk.
pub async fn arrived(vms: &Vms, cleanup: &Cleanup, image: &str) -> Result<Cleaned, Failure> {
    if cleanup.is_restored() || is_used_here(vms, image).await? {
        return Ok(Cleaned::Kept(format!("image `{image}` may be the only copy of a VM's disk")));
    }
    let (name, id) = (image.to_owned(), cleanup.id.to_string());
    in_local_pool(vms, image, move |pools| pools.discard(&name, &id).map(drop)).await?;
    Ok(Cleaned::Done)
}

/// Runs [`discard`] on `node`.
pub async fn discard_on(
    vms: &Vms,
    cleanup: &Cleanup,
    node: NodeId,
    resource: &Resource,
) -> Result<Cleaned, Failure> {
    if cleanup.is_restored() {
        return Ok(Cleaned::Kept(
            "the files of a migration from before the restore are kept".to_owned(),
        ));
    }
    if node == vms.node_id {
        discard(vms, resource).await?;
    } else if vms.store.cluster().members().iter().any(|member| member.node_id == node) {
        vms.peers.discard_migrated(node, json(resource)).await?;
    } else {
        return Ok(Cleaned::Kept("the VM's previous node has left the cluster".to_owned()));
    }
    Ok(Cleaned::Done)
}

/// Deletes files on this node, unless a quorum says that they are in use here.
pub async fn discard(vms: &Vms, resource: &Resource) -> Result<(), Failure> {
    match resource {
        Resource::DepartedImage { image, identity, .. } => {
            if is_used_here(vms, image).await? {
                return Ok(());
            }
            let (name, identity) = (image.clone(), identity.clone());
            in_local_pool(vms, image, move |pools| {
                pools.delete_identified(&name, &identity).map(drop)
            })
            .await
        }
        Resource::SnapshotFiles { images, tags, .. } => {
            snapshot_files(vms, images, tags.clone()).await
        }
        _ => Err(Failure::new(Reason::InvalidArgument, "a migration leaves no such resource")),
    }
}

async fn is_used_here(vms: &Vms, image: &str) -> Result<bool, Failure> {
    let Some(vm) = user_of(&vms.store, image).await? else { return Ok(false) };
    Ok(vms.store.placement(&vm).await?.is_some_and(|it| it.value.owner == vms.node_id))
}

/// Finds the records by their tags, because the VM may have been renamed.
async fn snapshot_files(
    vms: &Vms,
    images: &[String],
    mut tags: Vec<String>,
) -> Result<(), Failure> {
    let all = vms.store.cluster().range(keys::SNAPSHOTS, "", 0, Consistency::Linearizable).await?;
    for kv in all.kvs {
        if let Ok(record) = serde_json::from_slice::<SnapshotRecord>(&kv.value)
            && record.node == vms.node_id
        {
            tags.retain(|tag| *tag != record.tag);
        }
    }
    for image in images {
        let (name, tags) = (image.clone(), tags.clone());
        let delete = move |pools: &Pools| {
            tags.iter().try_for_each(|tag| {
                pools.delete_copy(&name, tag).and_then(|()| pools.delete_memory(&name, tag))
            })
        };
        in_local_pool(vms, image, delete).await?;
    }
    Ok(())
}

/// Does nothing if the image's pool is shared or gone.
async fn in_local_pool(
    vms: &Vms,
    image: &str,
    delete: impl FnOnce(&Pools) -> Result<(), StorageError> + Send + 'static,
) -> Result<(), Failure> {
    let pools = vms.store.open_pools(Consistency::Linearizable).await?;
    if !pools.is_shared(image).unwrap_or(true) {
        spawn_blocking(move || delete(&pools)).await??;
    }
    Ok(())
}
