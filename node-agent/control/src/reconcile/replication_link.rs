//! The control loop of the network that replicated pools and encrypted overlays use. It sets up the
//! tunnel from this node's own copy of the configuration, so it needs no quorum for that.

use std::sync::Arc;
use std::time::Duration;

use cluster::Consistency;
use proto::documents::NetworksDocument;
use proto::keys;
use proto::record::PoolKind;
use tokio::task::{JoinHandle, spawn_blocking};

use super::store_changes::StoreChanges;
use crate::node::Node;
use crate::storage::block::Context;
use crate::storage::replicated::link::{self, Publisher, Tunnel};

const POLL_EVERY: Duration = Duration::from_secs(2);

/// Runs for the agent's life. Without a replicated pool or an encrypted overlay it only waits for one.
pub async fn follow(node: Arc<Node>) {
    let mut changes = StoreChanges::of(
        node.cluster(),
        &[keys::STORAGE_DOCUMENT, keys::NETWORKS_DOCUMENT, link::PREFIX],
    );
    let mut volumes = StoreChanges::of(node.cluster(), &[keys::VOLUMES]);
    let new_tunnel = || Tunnel::new(node.config.data_dir.join("wireguard.key"));
    let mut tunnel = new_tunnel();
    // In the background: a hung disk or a lost quorum must not hold up the tunnel.
    let mut publishing: Option<JoinHandle<Publisher>> = None;
    let mut announcing: Option<JoinHandle<()>> = None;
    let mut for_overlays = false;
    loop {
        let Ok(pools) = node.store.open_pools(Consistency::Stale).await else {
            changes.wait(Some(POLL_EVERY)).await;
            continue;
        };
        let pools: Vec<Context> =
            pools.blocks().filter(|pool| pool.spec.kind == PoolKind::Replicated).collect();
        let networks =
            node.store.entries::<NetworksDocument>(keys::NETWORKS_DOCUMENT, Consistency::Stale);
        // Replication must not depend on whether the networks can be read.
        let networks = networks.await.ok();
        if let Some(networks) = &networks {
            for_overlays = networks.value.networks.values().any(|network| network.encrypt);
        }
        if pools.is_empty() && !for_overlays {
            // A document that this release cannot read also lists no pool.
            let disks = node.cluster().range(keys::VOLUMES, "", 1, Consistency::Stale).await;
            if disks.is_ok_and(|disks| disks.kvs.is_empty())
                && networks.is_some_and(|it| it.skipped.is_empty())
            {
                tunnel.remove().await;
            }
            changes.wait(None).await;
            continue;
        }
        let (cluster, all) = (node.cluster().clone(), pools.clone());
        let pass = move || {
            tunnel.pass(&cluster, &all, for_overlays);
            tunnel
        };
        tunnel = spawn_blocking(pass).await.unwrap_or_else(|_| new_tunnel());
        if for_overlays
            && announcing.as_ref().is_none_or(JoinHandle::is_finished)
            && let Ok(key) = tunnel.public_key()
        {
            announcing = Some(tokio::spawn(announce(node.clone(), key)));
        }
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

/// Tells the other nodes how to reach this one for encrypted overlays.
async fn announce(node: Arc<Node>, public_key: String) {
    let Some(address) = node.supervisor.networks().status().underlay else { return };
    if let Err(error) = link::publish_for_overlays(node.cluster(), public_key, address).await {
        tracing::debug!("the WireGuard key is not published: {error}");
    }
}
