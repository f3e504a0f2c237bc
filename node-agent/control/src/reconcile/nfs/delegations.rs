//! Makes the NFS server recall delegations on the files of HA VMs that run on another node.
//!
//! A delegation that a node holds when it dies blocks the failover for the server's lease time.
//! Holdfast's own opens decline delegations, but a node can still get one: Linux 6.12 servers grant
//! one when a client reclaims its open files after a server restart, and any other program on the
//! node can be given one. A client cannot be told to return a delegation on an open file. So the
//! next node opens and closes the file now and then, and the server recalls the delegation.
//!
//! Never reads, writes or locks the images themselves.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::path::Path;
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Duration;

use cluster::Consistency;
use proto::record::{Phase, PoolRecord};
use proto::{Name, NodeId, parse_image};
use vmm_core::virtio::{is_on_nfs, open_undelegated};

use crate::node::Node;
use crate::storage::{Pool, image_uses};
use crate::store::RecordError;

const RECALL_EVERY: Duration = Duration::from_secs(10);

/// Image names, each with whether its VM writes to it.
type Images = BTreeMap<String, bool>;

/// Recalls delegations for the agent's life, with at most one thread for each pool.
pub async fn recall(node: Arc<Node>) {
    let mut threads: BTreeMap<Name, JoinHandle<()>> = BTreeMap::new();
    loop {
        tokio::time::sleep(RECALL_EVERY).await;
        threads.retain(|_, thread| !thread.is_finished());
        let Ok(pools) = node.store.pools(Consistency::Stale).await else { continue };
        let Ok(mut images) = watched_images(&node).await else { continue };
        for pool in pools
            .into_iter()
            .filter(|pool| pool.kind.is_shared() && !pool.kind.capabilities().block)
        {
            let name = pool.name.clone();
            if let Some(images) = images.remove(&name).filter(|_| !threads.contains_key(&name)) {
                let thread = std::thread::Builder::new().name("nfs-recall".to_owned());
                if let Ok(thread) = thread.spawn(move || open_each(&pool, &images)) {
                    threads.insert(name, thread);
                }
            }
        }
    }
}

/// The images of the running HA VMs that this node is responsible for, by pool.
async fn watched_images(node: &Node) -> Result<BTreeMap<Name, Images>, RecordError> {
    let fenced = node.store.fenced(Consistency::Stale).await?;
    let mut nodes = node.store.nodes(Consistency::Stale).await?;
    nodes.retain(|id, record| {
        !record.value.witness && record.value.absence.is_none() && !fenced.contains_key(id)
    });
    let nodes: BTreeSet<NodeId> = nodes.into_keys().collect();
    let mut images: BTreeMap<Name, Images> = BTreeMap::new();
    let placements = node.board.view().placements;
    for (vm, placement) in placements.iter() {
        let placement = &placement.value;
        let runs = placement.ha && placement.phase == Phase::Started;
        if !runs || successor(&nodes, placement.owner) != Some(node.id) {
            continue;
        }
        let document = node.store.document(vm, Consistency::Stale).await?;
        let Some(spec) = document.and_then(|it| crate::store::lenient::vm_spec(&it.value).ok())
        else {
            continue;
        };
        for used in image_uses(&spec) {
            if let Ok((pool, name)) = parse_image(&used.image) {
                images.entry(pool).or_default().insert(name.to_owned(), used.written);
            }
        }
    }
    Ok(images)
}

/// The node after `owner`, in a ring ordered by id.
fn successor(nodes: &BTreeSet<NodeId>, owner: NodeId) -> Option<NodeId> {
    nodes.range(owner..).chain(nodes).copied().find(|node| *node != owner)
}

fn open_each(record: &PoolRecord, images: &Images) {
    if !is_on_nfs(Path::new(&record.path)).unwrap_or(false) {
        return;
    }
    let Ok(pool) = Pool::open(record) else { return };
    for (name, written) in images {
        let Ok(path) = pool.existing(name) else { continue };
        // A failover reads the image's record too.
        let _ = pool.digest(name);
        // The same access as a failover needs: only an open for writing recalls a read delegation.
        if let Err(error) = open_undelegated(File::options().read(true).write(*written), &path) {
            tracing::debug!(path = %path.display(), "cannot recall delegations: {error}");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn another_node_recalls_the_nfs_delegations_of_each_owner() {
        let nodes = BTreeSet::from([1, 2, 5].map(NodeId));
        let successors = [1, 2, 3, 5].map(|owner| successor(&nodes, NodeId(owner)));
        assert_eq!(successors, [2, 5, 5, 1].map(|node| Some(NodeId(node))));
        assert_eq!(successor(&BTreeSet::from([NodeId(1)]), NodeId(1)), None);
    }
}
