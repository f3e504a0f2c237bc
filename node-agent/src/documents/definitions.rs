//! Creates and deletes pools and networks, which are entries of `storage.toml` and `networks.toml`.

use std::time::Duration;

use proto::record::{PoolKind, PoolRecord};
use proto::{Name, Reason, keys, v1};

use super::entry::Change;
use super::{Documents, Entry, Wanted};
use crate::access::Caller;
use crate::failure::Failure;
use crate::storage;

/// Returns the pool, with the default path if it was given none.
pub(crate) async fn create_pool(
    documents: &Documents,
    caller: &Caller,
    mut pool: v1::Pool,
    make_folders: bool,
) -> Result<v1::Pool, Failure> {
    let kind = match pool.kind.as_str() {
        "local-dir" => PoolKind::LocalDir,
        "shared-dir" => PoolKind::SharedDir,
        "nfs" => PoolKind::Nfs,
        other => {
            return Err(Failure::new(
                Reason::InvalidArgument,
                format!("`{other}` is not a kind of pool"),
            )
            .with_remedy("use local-dir, shared-dir or nfs"));
        }
    };
    let name = pool.name.parse::<Name>();
    let name = name.map_err(|error| Failure::new(Reason::InvalidArgument, error))?;
    let managed_mount = kind.capabilities().managed_mount;
    if managed_mount && pool.path.is_empty() {
        pool.path = format!("{}/{name}", storage::nfs::MOUNT_ROOT);
    }
    let record = PoolRecord { name, kind, path: pool.path.clone() };
    let wanted = Wanted { make_folders, ..Wanted::default() };
    let fields = [
        ("kind", kind.word()),
        ("path", record.path.as_str()),
        ("server", pool.server.as_str()),
        ("export", pool.export.as_str()),
        ("nfs_version", pool.nfs_version.as_str()),
    ];
    pool_entry(&record.name).change(documents, caller, &Change::Add(&fields), &wanted).await?;
    tracing::info!(pool = %record.name, path = %record.path, user = %caller.user, "pool created");
    if managed_mount && !documents.config.node.witness {
        await_mount(&record).await;
    }
    Ok(pool)
}

/// Waits a moment for this node's mount of a new pool, so that the next command can use it.
async fn await_mount(record: &PoolRecord) {
    let mounted = async {
        while storage::usage(record).await.is_err() {
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    };
    drop(tokio::time::timeout(Duration::from_secs(5), mounted).await);
}

pub(crate) async fn delete_pool(
    documents: &Documents,
    caller: &Caller,
    name: &Name,
) -> Result<(), Failure> {
    pool_entry(name).change(documents, caller, &Change::Remove, &Wanted::default()).await
}

pub(crate) async fn create_network(
    documents: &Documents,
    caller: &Caller,
    name: &Name,
    network: &v1::Network,
) -> Result<(), Failure> {
    let fields = [("bridge", network.bridge.as_str()), ("uplink", network.uplink.as_str())];
    network_entry(name)
        .change(documents, caller, &Change::Add(&fields), &Wanted::default())
        .await?;
    tracing::info!(network = %name, bridge = %network.bridge, user = %caller.user, "network created");
    Ok(())
}

pub(crate) async fn delete_network(
    documents: &Documents,
    caller: &Caller,
    name: &Name,
) -> Result<(), Failure> {
    network_entry(name).change(documents, caller, &Change::Remove, &Wanted::default()).await
}

fn pool_entry(name: &Name) -> Entry<'_> {
    Entry { document: keys::STORAGE_DOCUMENT, section: "pools", noun: "pool", name }
}

fn network_entry(name: &Name) -> Entry<'_> {
    Entry { document: keys::NETWORKS_DOCUMENT, section: "networks", noun: "network", name }
}
