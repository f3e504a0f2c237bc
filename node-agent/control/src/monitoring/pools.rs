//! The space in this node's pools, for a scrape that must not wait for slow storage.

use std::sync::Arc;
use std::time::Duration;

use cluster::Consistency;
use proto::documents::StorageDocument;
use proto::v1::PoolMeasurement;
use proto::{Name, keys};
use tokio::sync::{Mutex, watch};

use crate::health::pool_space::PoolSpace;
use crate::node::Node;
use crate::storage::Pools;
use crate::store::{RecordError, Store};

/// After this the previous measurement is used, and the new one finishes in the background.
const WAIT: Duration = Duration::from_millis(100);

#[derive(Debug, Default)]
pub(super) struct Gauge {
    last: watch::Sender<Vec<PoolMeasurement>>,
    running: Arc<Mutex<()>>,
}

pub(super) async fn measure(node: &Node, gauge: &Gauge) -> Vec<PoolMeasurement> {
    if node.config.node.witness {
        return Vec::new();
    }
    let mut latest = gauge.last.subscribe();
    if let Ok(turn) = Arc::clone(&gauge.running).try_lock_owned() {
        let (store, name, last) = (node.store.clone(), node.name(), gauge.last.clone());
        tokio::spawn(async move {
            let pools = measure_now(&store, &name).await.unwrap_or_default();
            last.send_replace(pools);
            drop(turn);
        });
    }
    let _ = tokio::time::timeout(WAIT, latest.changed()).await;
    latest.borrow().clone()
}

async fn measure_now(store: &Store, node: &Name) -> Result<Vec<PoolMeasurement>, RecordError> {
    let read = store.entries::<StorageDocument>(keys::STORAGE_DOCUMENT, Consistency::Stale).await?;
    let all = &Pools::of(&read.value, store.cluster());
    let mut pools = Vec::new();
    for (name, spec) in &read.value.pools {
        if spec.includes(node) {
            pools.push(async move {
                let measured = PoolSpace::here(store, name, spec).measure(all).await;
                let (available, (space, _)) = (measured.is_ok(), measured.unwrap_or_default());
                PoolMeasurement {
                    name: name.to_string(),
                    kind: spec.kind.word().to_owned(),
                    available,
                    capacity_bytes: space.capacity_bytes(),
                    free_bytes: space.free_bytes(),
                    promised_bytes: space.promised_bytes,
                    metadata_used_percent: space.metadata_used_percent,
                    overcommit_limit: spec.overcommit_limit,
                }
            });
        }
    }
    Ok(futures::future::join_all(pools).await)
}
