//! The control loop of this node's copies of replicated disks.

use std::sync::Arc;
use std::time::{Duration, Instant};

use cluster::Consistency;
use proto::keys;
use proto::record::PoolKind;

use super::polling::repeat;
use super::store_changes::StoreChanges;
use crate::node::Node;
use crate::storage::block::Context;
use crate::storage::replicated::{self, Dispatcher};

/// A VM whose peer has died stalls this much longer, at most.
const POLL_EVERY: Duration = Duration::from_millis(150);
const READ_EVERY: Duration = Duration::from_secs(5);
const SHUTDOWN_LIMIT: Duration = Duration::from_secs(15);

/// Runs for the agent's life. Without a replicated pool it only waits for one.
pub async fn follow(node: Arc<Node>) {
    let watch = || StoreChanges::of(node.cluster(), &[keys::STORAGE_DOCUMENT, keys::VOLUMES]);
    let (mut dispatcher, mut changes) = (Dispatcher::default(), watch());
    loop {
        let mut pools = replicated_pools(&node).await;
        if dispatcher.is_empty() && pools.as_ref().is_some_and(Vec::is_empty) {
            changes.wait(None).await;
            continue;
        }
        let (read_at, mut has_run) = (pools.is_some().then(Instant::now), false);
        let pass = move |(dispatcher, changes): &mut (Dispatcher, StoreChanges)| {
            if has_run && (changes.take() || read_at.is_none_or(|at| at.elapsed() >= READ_EVERY)) {
                return false;
            }
            if let Some(pools) = pools.take() {
                dispatcher.update(pools);
            }
            dispatcher.poll();
            has_run = true;
            true
        };
        (dispatcher, changes) = match repeat((dispatcher, changes), POLL_EVERY, pass).await {
            Some(state) => state,
            None => {
                tokio::time::sleep(POLL_EVERY).await;
                (Dispatcher::default(), watch())
            }
        };
    }
}

async fn replicated_pools(node: &Node) -> Option<Vec<Context>> {
    let pools = node.store.open_pools(Consistency::Stale).await.ok()?;
    Some(pools.blocks().filter(|pool| pool.spec.kind == PoolKind::Replicated).collect())
}

/// Takes this node's copies down, after its VMs and before the machine.
pub async fn shut_down() {
    let (done, ended) = tokio::sync::oneshot::channel::<()>();
    // Not one of the runtime's threads: it waits for those when the agent stops.
    let thread = std::thread::Builder::new().name("replication".to_owned()).spawn(move || {
        replicated::shut_down();
        drop(done);
    });
    if thread.is_err() || tokio::time::timeout(SHUTDOWN_LIMIT, ended).await.is_err() {
        tracing::warn!("some replicated disks stay up while the machine goes down");
    }
}
