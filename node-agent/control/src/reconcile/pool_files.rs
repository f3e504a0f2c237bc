//! The control loop that gives this node a copy of every file in the shared block pools.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use cluster::Consistency;
use proto::{Name, keys};

use super::store_changes::StoreChanges;
use crate::node::Node;
use crate::storage::block::Context;
use crate::storage::block::catalog::{self, Copier};

/// Retries failed copies, and finds copies that were deleted by hand.
const POLL_EVERY: Duration = Duration::from_secs(3);

/// Runs for the agent's life. Without a shared block pool it only waits for one.
pub async fn follow(node: Arc<Node>) {
    let mut changes = StoreChanges::of(node.cluster(), &[keys::STORAGE_DOCUMENT, catalog::PREFIX]);
    let mut copiers = BTreeMap::<Name, Copier>::new();
    loop {
        let Ok(pools) = node.store.open_pools(Consistency::Stale).await else {
            changes.wait(Some(POLL_EVERY)).await;
            continue;
        };
        let shared: Vec<Context> =
            pools.blocks().filter(|pool| pool.spec.kind.capabilities().shared).collect();
        copiers.retain(|name, _| shared.iter().any(|pool| pool.name == *name));
        let limit = (!shared.is_empty()).then_some(POLL_EVERY);
        let mut has_more = false;
        for pool in shared {
            let name = pool.name.clone();
            let mut copier = copiers.remove(&name).unwrap_or_else(|| Copier::new(node.id));
            let pass = move || (copier.pass(&pool, Instant::now()), copier);
            let Ok((passed, copier)) = tokio::task::spawn_blocking(pass).await else { continue };
            match passed {
                Ok(more) => has_more |= more,
                Err(error) => tracing::debug!(pool = %name, "files are not in sync: {error}"),
            }
            copiers.insert(name, copier);
        }
        changes.wait(if has_more { Some(Duration::ZERO) } else { limit }).await;
    }
}
