//! Watches this node's free space: keeps the store's reserve, tells the peers of replicated disks
//! of a shortage, and collects the warnings that heartbeats carry to the leader.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};
use std::time::Duration;

use cluster::{Consistency, Reserve};
use proto::documents::{PoolSpec, StorageDocument};
use proto::record::PoolKind;
use proto::{Name, keys};
use tokio::time::{Instant, sleep};

use super::polling::repeat;
use super::store_changes::StoreChanges;
use crate::health::pool_space::PoolSpace;
use crate::host::telemetry::LastFailure;
use crate::node::Node;
use crate::storage::replicated::link;
use crate::storage::{Pools, space};

const POLL_EVERY: Duration = Duration::from_millis(250);
const REFILL_EVERY: Duration = Duration::from_secs(5);
const MEASURE_EVERY: Duration = Duration::from_secs(10);
/// For a pool that is measured by a program or a server.
const MEASURE_SLOW_EVERY: Duration = Duration::from_secs(120);

/// Runs for the agent's life.
pub async fn follow(node: Arc<Node>) {
    if node.config.node.witness {
        return keep_reserve(&node).await;
    }
    tokio::join!(keep_reserve(&node), publish_shortages(&node), watch_pools(&node));
}

async fn keep_reserve(node: &Arc<Node>) {
    let (mut refilled, mut failure) = (Instant::now(), LastFailure::default());
    let reserve = Reserve::of(&node.config.data_dir);
    // Weak, because a pass hangs with the disk.
    let pass = move |node: &mut Weak<Node>| {
        let refill = refilled.elapsed() >= REFILL_EVERY;
        if refill {
            refilled = Instant::now();
        }
        let done = reserve.release().and_then(|()| if refill { reserve.refill() } else { Ok(()) });
        let is_full = reserve.is_disk_full();
        if let Err(error) = done
            && failure.note(&error)
        {
            tracing::warn!("cannot resize the store's reserve of disk space: {error}");
        }
        let Some(node) = node.upgrade() else { return false };
        match (node.health.disk_full.swap(is_full, Ordering::Relaxed), is_full) {
            (false, true) => tracing::error!("the data directory's file system is full"),
            (true, false) => tracing::info!("the data directory's file system has room again"),
            _ => {}
        }
        true
    };
    repeat(Arc::downgrade(node), POLL_EVERY, pass).await;
}

async fn publish_shortages(node: &Node) {
    let watch = || StoreChanges::of(node.cluster(), &[keys::STORAGE_DOCUMENT]);
    let mut changes = watch();
    loop {
        let pools = node.store.open_pools(Consistency::Stale).await.unwrap_or_default();
        let pools: Vec<_> =
            pools.blocks().filter(|it| it.spec.kind == PoolKind::Replicated).collect();
        if pools.is_empty() {
            changes.wait(Some(MEASURE_EVERY)).await;
            continue;
        }
        let pass = move |changes: &mut StoreChanges| {
            for pool in &pools {
                if let Err(error) = link::publish_shortage(pool, space::own_shortage(pool)) {
                    tracing::debug!("the state of the pool's space is not published: {error}");
                }
            }
            !changes.take()
        };
        changes = repeat(changes, POLL_EVERY, pass).await.unwrap_or_else(watch);
        sleep(POLL_EVERY).await;
    }
}

struct Measured {
    spec: PoolSpec,
    at: Instant,
    warnings: BTreeMap<String, String>,
}

async fn watch_pools(node: &Node) {
    let mut measured = BTreeMap::<Name, Measured>::new();
    loop {
        sleep(MEASURE_EVERY).await;
        let read =
            node.store.entries::<StorageDocument>(keys::STORAGE_DOCUMENT, Consistency::Stale);
        let Ok(read) = read.await else { continue };
        let pools = Pools::of(&read.value, node.cluster());
        measured.retain(|name, last| read.value.pools.get(name) == Some(&last.spec));
        for (name, spec) in &read.value.pools {
            let is_slow = spec.vg.is_some()
                || spec.dataset.is_some()
                || spec.kind == PoolKind::Rbd
                || spec.kind.capabilities().managed_mount;
            let is_recent =
                measured.get(name).is_some_and(|it| it.at.elapsed() < MEASURE_SLOW_EVERY);
            if is_slow && is_recent || !spec.includes(&node.name()) {
                continue;
            }
            let pool = PoolSpace::here(&node.store, name, spec);
            let warnings = pool.watch(&pools).await;
            measured.insert(
                name.clone(),
                Measured { spec: spec.clone(), at: Instant::now(), warnings },
            );
        }
        let warnings = measured.values().flat_map(|it| it.warnings.clone()).collect();
        node.health.pool_warnings.send_replace(warnings);
    }
}
