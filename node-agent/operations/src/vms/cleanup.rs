//! Deletes the images of operations: new ones in an undo, and old ones after a commit.
//!
//! Never deletes an image that a VM uses, or another image that has taken the name.

use std::collections::BTreeSet;

use cluster::Consistency;
use proto::record::SnapshotRecord;
use proto::{Name, NodeId, Reason, VmId, keys, parse_image};

use super::Vms;
use super::copying::blocking;
use crate::access::Caller;
use crate::documents::{Documents, pools};
use crate::failure::Failure;
use crate::operation::{Cleaned, Cleanup, Resource};
use crate::storage::{Pools, StorageError};
use crate::store::Store;

/// The resource that deletes `image` as it is now. `None`: it does not exist.
pub(crate) async fn old(pools: &Pools, image: &str) -> Result<Option<Resource>, Failure> {
    let (pools, image) = (pools.clone(), image.to_owned());
    let identify = move || -> Result<Option<Resource>, StorageError> {
        let identity = match is_served_here(&pools, &parse_image(&image)?.0)? {
            true => pools.identity(&image)?,
            false => Some(String::new()),
        };
        Ok(identity.map(|identity| Resource::OldImage { image, identity }))
    };
    Ok(blocking(identify).await??)
}

pub async fn new_image(vms: &Vms, cleanup: &Cleanup, image: &str) -> Result<Cleaned, Failure> {
    let pool = pool_of(image)?;
    if let Some(user) = user_here(vms, image).await? {
        scratch(vms, cleanup, &pool).await?;
        return Ok(Cleaned::Kept(format!("VM `{user}` uses image `{image}`")));
    }
    let (name, id, task) = (image.to_owned(), cleanup.id.to_string(), cleanup.task.clone());
    in_pool(vms, pool, move |pools| {
        if pools.discard(&name, &id)? {
            task.log(format!("deleted the new image {name}"));
        }
        Ok(Cleaned::Done)
    })
    .await
}

pub async fn scratch(vms: &Vms, cleanup: &Cleanup, pool: &Name) -> Result<Cleaned, Failure> {
    let (name, id) = (pool.clone(), cleanup.id.to_string());
    in_pool(vms, pool.clone(), move |pools| {
        pools.discard_scratch(&name, &id).map(|()| Cleaned::Done)
    })
    .await
}

pub async fn clone_snapshot(vms: &Vms, cleanup: &Cleanup, image: &str) -> Result<Cleaned, Failure> {
    let (source, id) = (image.to_owned(), cleanup.id.to_string());
    in_pool(vms, pool_of(image)?, move |pools| {
        pools.discard_clone_snapshot(&source, &id).map(|()| Cleaned::Done)
    })
    .await
}

/// An empty `identity` stands for an image in a pool that the operation's node does not serve.
pub async fn old_image(
    vms: &Vms,
    documents: &Documents,
    cleanup: &Cleanup,
    image: &str,
    identity: &str,
) -> Result<Cleaned, Failure> {
    if let Some(user) = user_here(vms, image).await? {
        return Ok(Cleaned::Kept(format!("VM `{user}` uses image `{image}`")));
    }
    if identity.is_empty() {
        return delete_elsewhere(vms, documents, cleanup, image).await;
    }
    let (name, identity, task) = (image.to_owned(), identity.to_owned(), cleanup.task.clone());
    in_pool(vms, pool_of(image)?, move |pools| {
        if pools.delete_identified(&name, &identity)? {
            task.log(format!("image {name} is deleted"));
        } else if pools.identity(&name)?.is_some() {
            return Ok(Cleaned::Kept(format!("image `{name}` was changed or replaced meanwhile")));
        }
        Ok(Cleaned::Done)
    })
    .await
}

/// Another node deletes by name, which is safe only right after the commit.
async fn delete_elsewhere(
    vms: &Vms,
    documents: &Documents,
    cleanup: &Cleanup,
    image: &str,
) -> Result<Cleaned, Failure> {
    let (pool, name) = parse_image(image).map_err(StorageError::from)?;
    let block = vms.store.open_pools(Consistency::Stale).await?.block(&pool);
    let host: Option<NodeId> = match block.filter(|_| !cleanup.recovering) {
        Some(block) => pools::other_host(documents, &pools::message(&pool, &block.spec)).await?,
        None => None,
    };
    let Some(host) = host else {
        return Ok(Cleaned::Kept(format!("image `{image}` may have been replaced meanwhile")));
    };
    match vms.peers.delete_image(host, &Caller::local(&cleanup.user), pool.as_str(), name).await {
        Err(failure) if failure.reason() != Reason::ImageNotFound => Err(failure),
        _ => Ok(Cleaned::Done),
    }
}

/// Deletes an image by name, unless a VM uses it.
pub(crate) async fn delete_unused(
    store: &Store,
    pools: &Pools,
    image: &str,
) -> Result<(), Failure> {
    if let Some(user) = user_of(store, image).await? {
        return Err(Failure::new(Reason::InUse, format!("VM `{user}` uses it")));
    }
    let (pool, name) = parse_image(image).map_err(StorageError::from)?;
    let (pools, name) = (pools.clone(), name.to_owned());
    Ok(blocking(move || pools.open(&pool)?.delete(&name)).await??)
}

/// A VM that uses the image, or whose unreadable document may.
pub(crate) async fn user_of(store: &Store, image: &str) -> Result<Option<Name>, Failure> {
    let accesses = BTreeSet::from([(image.to_owned(), false), (image.to_owned(), true)]);
    match store.image_users(&accesses, Consistency::Linearizable).await?.pop_first() {
        Some(user) => Ok(Some(user)),
        None => Ok(store.unreadable_user(image).await?),
    }
}

/// The VM and the name of a snapshot that needs the image. Each snapshot of a volume does. That of a
/// file is a copy, and counts only if it belongs to the VM `of`.
pub(crate) async fn snapshot_needing(
    store: &Store,
    image: &str,
    of: Option<VmId>,
) -> Result<Option<(String, String)>, Failure> {
    let all = store.cluster().range(keys::SNAPSHOTS, "", 0, Consistency::Linearizable).await?;
    let pools = store.open_pools(Consistency::Stale).await?;
    let is_volume = pools.block(&pool_of(image)?).is_some();
    let needs = |record: SnapshotRecord| {
        // A record without a UUID may be that VM's.
        let is_own = of.is_some() && record.vm_id.or(of) == of;
        (is_volume || is_own) && record.disks.iter().any(|disk| disk.image == image)
    };
    let found = all.kvs.iter().find(|kv| serde_json::from_slice(&kv.value).is_ok_and(needs));
    let names = found.and_then(|kv| kv.key[keys::SNAPSHOTS.len()..].split_once('/'));
    Ok(names.map(|(vm, snapshot)| (vm.to_owned(), snapshot.to_owned())))
}

/// As [`user_of`], but a VM that writes a local image on another node has its own of that name.
async fn user_here(vms: &Vms, image: &str) -> Result<Option<Name>, Failure> {
    let store = &vms.store;
    let Some(user) = user_of(store, image).await? else { return Ok(None) };
    let is_shared = store.open_pools(Consistency::Stale).await?.is_shared(image).unwrap_or(true);
    let written = BTreeSet::from([(image.to_owned(), true)]);
    // An image that one VM writes has no other user.
    if is_shared || !store.image_users(&written, Consistency::Stale).await?.contains(&user) {
        return Ok(Some(user));
    }
    let owner = store.placement(&user).await?.map(|placement| placement.value.owner);
    let is_elsewhere = owner != Some(vms.node_id)
        && store.cluster().members().iter().any(|member| Some(member.node_id) == owner);
    Ok((!is_elsewhere).then_some(user))
}

fn pool_of(image: &str) -> Result<Name, StorageError> {
    Ok(parse_image(image)?.0)
}

/// False for a shared block pool whose nodes exclude this one. Blocks.
fn is_served_here(pools: &Pools, pool: &Name) -> Result<bool, StorageError> {
    let shared = pools.block(pool).filter(|block| block.spec.kind.is_shared());
    shared.map_or(Ok(true), |block| block.is_served_here())
}

async fn in_pool(
    vms: &Vms,
    pool: Name,
    clean: impl FnOnce(&Pools) -> Result<Cleaned, StorageError> + Send + 'static,
) -> Result<Cleaned, Failure> {
    let pools = vms.store.open_pools(Consistency::Linearizable).await?;
    let work = move || -> Result<Cleaned, Failure> {
        if !pools.records().any(|record| record.name == pool) {
            return Ok(Cleaned::Kept(format!("pool `{pool}` no longer exists")));
        }
        if !is_served_here(&pools, &pool)? {
            let cause = format!("this node does not serve pool `{pool}`");
            return Err(Failure::new(Reason::StorageUnavailable, cause));
        }
        Ok(clean(&pools)?)
    };
    blocking(work).await?
}
