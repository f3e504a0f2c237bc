//! Watches this node's free space: keeps the store's reserve, tells the peers of replicated disks
//! of a shortage, and collects the warnings that heartbeats carry to the leader.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use cluster::{Consistency, Reserve};
use proto::documents::{PoolSpec, StorageDocument};
use proto::record::PoolKind;
use proto::{Name, keys};
use tokio::task::spawn_blocking;
use tokio::time::{Instant, sleep};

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

async fn keep_reserve(node: &Node) {
    let (mut refilled, mut failure) = (Instant::now(), LastFailure::default());
    loop {
        let reserve = Reserve::of(&node.config.data_dir);
        let refill = refilled.elapsed() >= REFILL_EVERY;
        if refill {
            refilled = Instant::now();
        }
        let pass = spawn_blocking(move || {
            let done =
                reserve.release().and_then(|()| if refill { reserve.refill() } else { Ok(()) });
            (done, reserve.is_disk_full())
        });
        let Ok((done, is_full)) = pass.await else { return };
        if let Err(error) = done
            && failure.note(&error)
        {
            tracing::warn!("cannot resize the store's reserve of disk space: {error}");
        }
        match (node.health.disk_full.swap(is_full, Ordering::Relaxed), is_full) {
            (false, true) => tracing::error!("the data directory's file system is full"),
            (true, false) => tracing::info!("the data directory's file system has room again"),
            _ => {}
        }
        sleep(POLL_EVERY).await;
    }
}

async fn publish_shortages(node: &Node) {
    let mut changes = StoreChanges::of(node.cluster(), &[keys::STORAGE_DOCUMENT]);
    loop {
        let pools = node.store.open_pools(Consistency::Stale).await.unwrap_or_default();
        let pools: Vec<_> =
            pools.blocks().filter(|it| it.spec.kind == PoolKind::Replicated).collect();
        let pause = if pools.is_empty() { MEASURE_EVERY } else { POLL_EVERY };
        for pool in pools {
            let publish = move || link::publish_shortage(&pool, space::own_shortage(&pool));
            if let Ok(Err(error)) = spawn_blocking(publish).await {
                tracing::debug!("the state of the pool's space is not published: {error}");
            }
        }
        changes.wait(Some(pause)).await;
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
