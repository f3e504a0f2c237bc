//! The control loop of the network that replicated pools use. It sets up the tunnel from this node's
//! own copy of the configuration, so it needs no quorum for that.

use std::sync::Arc;
use std::time::Duration;

use cluster::Consistency;
use proto::keys;
use proto::record::PoolKind;
use tokio::task::{JoinHandle, spawn_blocking};

use super::store_changes::StoreChanges;
use crate::node::Node;
use crate::storage::block::Context;
use crate::storage::replicated::link::{self, Publisher, Tunnel};

const POLL_EVERY: Duration = Duration::from_secs(2);

/// Runs for the agent's life. Without a replicated pool it only waits for one.
pub(crate) async fn follow(node: Arc<Node>) {
    let mut changes = StoreChanges::of(node.cluster(), &[keys::STORAGE_DOCUMENT, link::PREFIX]);
    let mut volumes = StoreChanges::of(node.cluster(), &[keys::VOLUMES]);
    let new_tunnel = || Tunnel::new(node.config.data_dir.join("wireguard.key"));
    let mut tunnel = new_tunnel();
    // In the background: a hung disk or a lost quorum must not hold up the tunnel.
    let mut publishing: Option<JoinHandle<Publisher>> = None;
    loop {
        let Ok(pools) = node.store.open_pools(Consistency::Stale).await else {
            changes.wait(Some(POLL_EVERY)).await;
            continue;
        };
        let pools: Vec<Context> =
            pools.blocks().filter(|pool| pool.spec.kind == PoolKind::Replicated).collect();
        if pools.is_empty() {
            // A document that this release cannot read also lists no pool.
            let disks = node.cluster().range(keys::VOLUMES, "", 1, Consistency::Stale).await;
            if disks.is_ok_and(|disks| disks.kvs.is_empty()) {
                tunnel.remove().await;
            }
            changes.wait(None).await;
            continue;
        }
        let all = pools.clone();
        let pass = move || {
            tunnel.pass(&all);
            tunnel
        };
        tunnel = spawn_blocking(pass).await.unwrap_or_else(|_| new_tunnel());
        if publishing.as_ref().is_none_or(JoinHandle::is_finished) {
            let mut publisher = match publishing.take() {
                Some(finished) => finished.await.unwrap_or_default(),
                None => Publisher::default(),
            };
            let (key, disks_changed) = (tunnel.public_key(), volumes.take());
            publishing = Some(spawn_blocking(move || {
                if let Err(error) = publisher.pass(&pools, &key, disks_changed) {
                    tracing::debug!("the replication address is not published: {error}");
                }
                publisher
            }));
        }
        changes.wait(Some(POLL_EVERY)).await;
    }
}
