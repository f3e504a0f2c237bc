//! Redundant cluster links. A node keeps one cluster address, and its document lists further ones.
//! Agents probe each other on every link. When a link fails, a host route sends the traffic for the
//! peer's address on it through another link, so open connections survive.
//!
//! ```text
//!   node documents ─► topology ─► prober (own thread) ─► host routes
//!                                  │  probe: the packets
//!                                  │  paths: which link to use
//!                                  └► status ─► heartbeats
//! ```
//!
//! Needs no quorum. Routes outlive the agent, as VMs do. A node without links has no thread, socket
//! or route.

mod endpoint;
mod paths;
mod probe;
mod prober;
mod saved;
mod status;
mod topology;

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use cluster::{Consistency, StoreError};
use proto::keys;

use self::prober::Running;
use self::saved::Saved;
use self::topology::{Resolver, Topology};
use crate::network::links::routes;
use crate::node::Node;
use crate::reconcile::store_changes::StoreChanges;

/// No watch shows a change of the membership.
const READ_EVERY: Duration = Duration::from_secs(2);

/// Runs until the member fails. A removed member first deletes its routes.
pub async fn follow(node: Arc<Node>) {
    let cluster = node.cluster();
    let mut changes = StoreChanges::of(cluster, &[keys::NODE_DOCUMENTS]);
    let (mut resolver, mut prober) = (Resolver::default(), None);
    let mut saved = Saved::load(cluster).await;
    loop {
        let documents = node.store.node_documents(Consistency::Stale).await.ok();
        let topology = match &documents {
            Some(documents) => resolver.resolve(node.id, &cluster.members(), documents),
            None => saved.topology.clone(),
        };
        if let Some(topology) = &topology {
            if let Err(error) = configure(&node, &mut prober, topology) {
                withdraw(&node, prober.take()).await;
                let links = status::unusable(&topology.own, &format!("{error:#}"));
                node.health.links.send_replace(links);
            }
        } else if documents.is_some() {
            withdraw(&node, prober.take()).await;
            node.health.links.send_replace(Vec::new());
        }
        saved.set(topology).await;
        let is_unused = documents.is_some_and(|all| all.values().all(|it| it.links.is_empty()));
        let is_idle = is_unused && !marker(&node).exists();
        tokio::select! {
                    () = changes.wait((!is_idle).then_some(READ_EVERY)) => {}
                    error = cluster.failed() => {
                        if matches!(error, StoreError::Removed) {
                            withdraw(&node, prober.take()).await;
        saved.set(None).await;
                        }
                        return;
                    }
                }
    }
}

/// Exists while the kernel may hold routes, so that a later agent deletes them.
fn marker(node: &Node) -> PathBuf {
    node.config.run_dir.join("links-in-use")
}

fn configure(node: &Node, prober: &mut Option<Running>, topology: &Topology) -> anyhow::Result<()> {
    anyhow::ensure!(
        topology.own.main().is_some(),
        "the node's cluster address is a host name: set `advertise` in node-agent.toml to an IP \
         address, and restart the agent"
    );
    if !prober.as_ref().is_some_and(|it| it.update(topology.clone(), node.lease.is_fresh())) {
        let key = probe::key(&node.cluster().session_key().context("cannot sign probes")?);
        if let Err(error) = std::fs::write(marker(node), "") {
            tracing::warn!("cannot create {}: {error}", marker(node).display());
        }
        let started = Running::start(key, topology.clone(), node.health.links.clone());
        *prober = Some(started.context("cannot start the thread for probes")?);
    }
    Ok(())
}

/// Stops probing, and deletes all routes.
async fn withdraw(node: &Node, prober: Option<Running>) {
    match prober {
        Some(prober) => prober.stop().await,
        None if !marker(node).exists() => return,
        None => {}
    }
    match routes::apply(&BTreeSet::new(), &[]).await {
        Ok(()) => drop(std::fs::remove_file(marker(node))),
        Err(error) => tracing::warn!("{error}"),
    }
}
