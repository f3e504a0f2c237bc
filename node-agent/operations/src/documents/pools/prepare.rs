//! What a write of `storage.toml` checks and does outside the documents.

use cluster::Consistency;
use proto::record::{PoolKind, PoolRecord};
use proto::{Name, Reason, keys};
use zeroize::Zeroizing;

use crate::documents::Documents;
use crate::failure::Failure;
use crate::storage::block::{Context, catalog};
use crate::storage::mounted::{self, Share};
use crate::storage::{Pools, check_pool_path};

/// How many images a refusal names.
const NAMED: usize = 3;

/// Claims the storage of a new pool and activates it here, so that a pool that cannot work is never
/// committed. `pools` already has the pool.
pub(in crate::documents) async fn prepare(
    documents: &Documents,
    pools: &Pools,
    context: Context,
) -> Result<(), Failure> {
    let name = context.name.clone();
    if let Some(secret) = &context.spec.secret {
        check_secret(documents, &name, secret).await?;
    }
    let here = documents.peers.own_name();
    let is_included = here.parse::<Name>().is_ok_and(|here| context.spec.includes(&here));
    if documents.config.node.witness || !is_included {
        if context.spec.kind == PoolKind::Replicated {
            // Nothing is shared: each node sets up its own part.
            return Ok(());
        }
        let cause = format!("node {here} is a witness, and cannot set up pool `{name}`");
        let remedy = "use `clusterctl storage create`, or write storage.toml alone on another node";
        return Err(Failure::new(Reason::WrongState, cause).with_remedy(remedy));
    }
    let pools = pools.clone();
    let set_up = move || {
        pools.initialise(&name)?;
        context.driver().activate()
    };
    Ok(tokio::task::spawn_blocking(set_up).await??)
}

/// Mounts the share of a new pool once, to check and mark it.
pub(in crate::documents) async fn prepare_share(
    documents: &Documents,
    pool: PoolRecord,
    share: Share,
) -> Result<(), Failure> {
    let secret = match share.secret() {
        None => Zeroizing::new(Vec::new()),
        Some(name) => {
            check_secret(documents, &pool.name, name).await?;
            let value = documents.store.cluster().secret(name).await;
            value.map_err(|error| Failure::new(Reason::FailedPrecondition, error))?
        }
    };
    Ok(mounted::create_pool(pool, share, secret).await?)
}

/// Refuses a new pool in the agent's own directories.
pub(in crate::documents) async fn check_path(
    documents: &Documents,
    pool: &PoolRecord,
) -> Result<(), Failure> {
    // A mount point has its own check, which does not wait for an old mount there.
    if pool.kind.capabilities().managed_mount {
        return Ok(());
    }
    let (pool, config) = (pool.clone(), documents.config.clone());
    Ok(tokio::task::spawn_blocking(move || {
        check_pool_path(&pool, &config.data_dir, &config.run_dir)
    })
    .await??)
}

/// Refuses a pool's secret that does not exist.
pub(in crate::documents) async fn check_secret(
    documents: &Documents,
    pool: &Name,
    secret: &Name,
) -> Result<(), Failure> {
    if documents.store.cluster().secret_revision(secret).await?.is_some() {
        return Ok(());
    }
    let cause = format!("pool `{pool}` names the secret `{secret}`, which does not exist");
    let remedy = format!("run `clusterctl node secret set {secret}` first");
    Err(Failure::new(Reason::SecretNotFound, cause).with_remedy(remedy))
}

/// Refuses to give up a replicated pool that has disks or images: only its table says where they are.
/// `context` is `None` if that table is unreadable.
pub(in crate::documents) async fn check_empty(
    documents: &Documents,
    pool: &Name,
    context: Option<Context>,
) -> Result<(), Failure> {
    let prefix = format!("{}{pool}/", keys::VOLUMES);
    let volumes = documents.store.cluster().range(&prefix, "", 0, Consistency::Stale).await?;
    let mut images: Vec<String> =
        volumes.kvs.iter().map(|kv| kv.key[prefix.len()..].to_owned()).collect();
    if let Some(context) = context {
        let files = tokio::task::spawn_blocking(move || catalog::list(&context)).await??;
        // `image delete` cannot name hidden files, such as those of snapshots.
        images.extend(files.into_iter().map(|(file, _)| file).filter(|it| !it.starts_with('.')));
    }
    images.sort();
    images.dedup();
    if images.is_empty() {
        return Ok(());
    }
    let mut named = images[..images.len().min(NAMED)].join(", ");
    if images.len() > NAMED {
        named = format!("{named} and {} more", images.len() - NAMED);
    }
    let cause = format!("pool `{pool}` still has {named}, so it cannot be removed or redefined");
    Err(Failure::new(Reason::PoolNotEmpty, cause)
        .with_remedy(format!("delete each with `clusterctl image delete {pool}/NAME`")))
}
