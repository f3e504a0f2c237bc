//! Creates a pool: fills in defaults, stores its secret, and adds its table to `storage.toml`.

use std::time::Duration;

use cluster::{Consistency, SECRET_MAX, SecretError};
use proto::documents::StorageDocument;
use proto::record::{PoolKind, PoolRecord};
use proto::v1::storage_client::StorageClient;
use proto::{Level, Name, Reason, keys, v1};
use zeroize::Zeroizing;

use super::{fields, hosts};
use crate::access::Caller;
use crate::documents::definitions::pool_entry;
use crate::documents::entry::Change;
use crate::documents::{Documents, Wanted};
use crate::failure::Failure;
use crate::storage;

/// Returns the pool with its defaults. A block pool is created on a node that will use it.
pub async fn create(
    documents: Documents,
    caller: Caller,
    pool: v1::Pool,
    create_folder: bool,
) -> Result<v1::Pool, Failure> {
    let name = parse_name(&pool.name)?;
    let kind = parse_kind(&pool.kind)?;
    let wanted = Wanted { make_folders: create_folder, ..Wanted::default() };
    let mut pool = with_defaults(&documents, pool, kind);
    let is_block = kind.capabilities().block;
    if !is_block && !kind.capabilities().managed_mount {
        add(&documents, &caller, &name, &pool, &wanted).await?;
        pool.secret_value.clear();
        return Ok(pool);
    }
    // Before the secret is stored, or a node of an older release is asked.
    let dry_run = Wanted { dry_run: true, ..Wanted::default() };
    add(&documents, &caller, &name, &pool, &dry_run).await?;
    if is_block && let Some(host) = hosts::other_host(&documents, &pool).await? {
        let request = caller.request(v1::CreatePoolRequest { pool: Some(pool), create_folder })?;
        let answer = StorageClient::new(documents.peers.channel(host)?).create_pool(request).await;
        return Ok(answer
            .map_err(|status| documents.peers.unreachable(host, &status))?
            .into_inner());
    }
    // In a task, so that a client that goes away leaves no secret behind.
    let creating = tokio::spawn(async move {
        let value = Zeroizing::new(std::mem::take(&mut pool.secret_value));
        let stored = store_secret(&documents, &caller, &pool.secret, &value).await?;
        if let Err(failure) = add(&documents, &caller, &name, &pool, &wanted).await {
            if let Some(secret) = stored.filter(|_| failure.reason() != Reason::OutcomeUnknown) {
                discard_secret(&documents, &caller, &secret).await;
            }
            return Err(failure);
        }
        if is_block {
            pool.warnings = hosts::await_usable(&documents, &name, &pool).await;
        } else if !documents.config.node.witness {
            await_mount(&PoolRecord { name, kind, path: pool.path.clone() }).await;
        }
        Ok::<v1::Pool, Failure>(pool)
    });
    creating.await?
}

/// Refuses a pool that [`create`] would refuse for its keys. Touches no storage.
pub(crate) async fn check_new(
    documents: &Documents,
    caller: &Caller,
    pool: v1::Pool,
) -> Result<(), Failure> {
    let (name, kind) = (parse_name(&pool.name)?, parse_kind(&pool.kind)?);
    let pool = with_defaults(documents, pool, kind);
    let dry_run = Wanted { dry_run: true, ..Wanted::default() };
    add(documents, caller, &name, &pool, &dry_run).await
}

fn parse_name(text: &str) -> Result<Name, Failure> {
    text.parse::<Name>().map_err(|error| Failure::new(Reason::InvalidArgument, error))
}

fn parse_kind(word: &str) -> Result<PoolKind, Failure> {
    PoolKind::EVERY.iter().copied().find(|kind| kind.word() == word).ok_or_else(|| {
        let words: Vec<&str> = PoolKind::EVERY.iter().copied().map(PoolKind::word).collect();
        Failure::new(Reason::InvalidArgument, format!("`{word}` is not a kind of pool"))
            .with_remedy(format!("use one of {}", words.join(", ")))
    })
}

fn with_defaults(documents: &Documents, mut pool: v1::Pool, kind: PoolKind) -> v1::Pool {
    if pool.path.is_empty() && kind.capabilities().managed_mount {
        pool.path = format!("{}/{}", storage::mounted::MOUNT_ROOT, pool.name);
    } else if pool.path.is_empty() && kind.capabilities().block {
        let path = documents.config.data_dir.join(storage::POOLS).join(&pool.name);
        pool.path = path.display().to_string();
    }
    if kind == PoolKind::Replicated {
        pool.thin = match documents.store.cluster().level() >= Level::TWO {
            true => pool.thin.or(Some(true)),
            // The previous release does not know the key, and without it no disk is thin.
            false => pool.thin.filter(|thin| *thin),
        };
    }
    if pool.secret.is_empty() && !pool.secret_value.is_empty() {
        pool.secret = format!("pool-{}", pool.name);
    }
    pool
}

async fn add(
    documents: &Documents,
    caller: &Caller,
    name: &Name,
    pool: &v1::Pool,
    wanted: &Wanted,
) -> Result<(), Failure> {
    pool_entry(name)
        .change(documents, caller, &Change::Insert(fields::table(pool)), wanted)
        .await?;
    if !wanted.dry_run {
        tracing::info!(pool = %name, path = %pool.path, user = %caller.user, "pool created");
    }
    Ok(())
}

/// Returns the secret's name if this call created it. Never replaces a secret: others may use it.
async fn store_secret(
    documents: &Documents,
    caller: &Caller,
    name: &str,
    value: &[u8],
) -> Result<Option<Name>, Failure> {
    if value.is_empty() {
        return Ok(None);
    }
    if value.len() > SECRET_MAX {
        let cause =
            format!("a key or password has at most {SECRET_MAX} bytes, not {}", value.len());
        return Err(Failure::new(Reason::InvalidArgument, cause));
    }
    let (name, cluster) = (parse_name(name)?, documents.store.cluster());
    match cluster.secret(&name).await {
        Ok(present) if present.as_slice() == value => Ok(None),
        Ok(_) | Err(SecretError::Sealed(..)) => {
            let cause = format!("secret `{name}` already exists with another value");
            Err(Failure::new(Reason::AlreadyExists, cause).with_remedy(format!(
                "choose another name with --secret, or run `clusterctl node secret delete {name}`"
            )))
        }
        Err(SecretError::Store(error)) => Err(error.into()),
        Err(SecretError::Unknown(_)) => {
            cluster.set_secret(&name, value, &caller.user).await?;
            Ok(Some(name))
        }
    }
}

/// Deletes the secret of a pool that was not created, unless a pool that was created meanwhile names it.
async fn discard_secret(documents: &Documents, caller: &Caller, secret: &Name) {
    let store = &documents.store;
    let read = store.entries::<StorageDocument>(keys::STORAGE_DOCUMENT, Consistency::Linearizable);
    let Ok(read) = read.await else {
        tracing::warn!(%secret, "the secret of a pool that was not created remains");
        return;
    };
    if read.value.pools.values().all(|pool| pool.secret.as_ref() != Some(secret))
        && let Err(error) = store.cluster().delete_secret(secret, &caller.user).await
    {
        tracing::warn!(%secret, %error, "the secret of a pool that was not created remains");
    }
}

/// Waits for this node's mount of a new pool, so that the next command can use it. A CephFS mount may take 10 s.
async fn await_mount(record: &PoolRecord) {
    let mounted = async {
        while storage::usage(record).await.is_err() {
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    };
    drop(tokio::time::timeout(Duration::from_secs(20), mounted).await);
}
