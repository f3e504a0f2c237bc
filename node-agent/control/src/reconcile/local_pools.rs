//! The control loop that adopts the local pools on this node, and warns of pools in the agent's own
//! directories.

use std::sync::Arc;
use std::time::Duration;

use cluster::Consistency;
use proto::documents::StorageDocument;
use proto::keys;

use super::store_changes::StoreChanges;
use crate::node::Node;
use crate::storage::{LocalPools, check_pool_path};
use crate::store::lenient;

const RETRY_AFTER: Duration = Duration::from_secs(1);

/// Runs for the agent's life, and does work only when `storage.toml` has changed.
pub async fn follow(node: Arc<Node>) {
    let mut changes = StoreChanges::of(node.cluster(), &[keys::STORAGE_DOCUMENT]);
    loop {
        let Ok(file) = node.store.text(keys::STORAGE_DOCUMENT, Consistency::Stale).await else {
            changes.wait(Some(RETRY_AFTER)).await;
            continue;
        };
        // No pool is forgotten because a database is being rebuilt, or an entry is unreadable.
        let read = file.map(|file| lenient::by_entry::<StorageDocument>(&file.value));
        if let Some(read) = read.filter(|read| read.skipped.is_empty()) {
            let (pools, config) = (read.value.records(), node.config.clone());
            let sync = move || {
                LocalPools::of(&config.data_dir).sync(&pools);
                // The path of a shared pool may hang, and that would keep the agent from stopping.
                for pool in pools.iter().filter(|pool| !pool.kind.capabilities().shared) {
                    if let Err(error) = check_pool_path(pool, &config.data_dir, &config.run_dir) {
                        tracing::warn!("{error}");
                    }
                }
            };
            drop(tokio::task::spawn_blocking(sync).await);
        }
        changes.wait(None).await;
    }
}
