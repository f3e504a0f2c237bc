//! The handles of image imports. Entry points build them from the node.

use std::sync::Arc;

use cluster::Consistency;
use proto::documents::StorageDocument;
use proto::{Name, NodeId, keys};

use crate::documents::{Documents, pools};
use crate::failure::Failure;
use crate::node::Node;
use crate::storage::block::VolumeTarget;
use crate::storage::{Pool, Pools};
use crate::store::Store;

/// Finds the pool of an import. Cheap to clone.
#[derive(Debug, Clone)]
pub struct Images {
    store: Store,
    documents: Documents,
}

/// An open pool on this node that receives images.
#[derive(Debug, Clone)]
pub struct Destination {
    pub pools: Pools,
    pub pool: Pool,
    pub(crate) cluster_store: Store,
    /// The volume that the image becomes. `None`: it becomes a file.
    pub(super) volume: Option<VolumeTarget>,
}

impl Destination {
    /// The same pool, where new images carry the ID of `operation`. Blocks.
    pub(crate) fn making(&self, operation: &str) -> Result<Self, Failure> {
        let pools = self.pools.making(operation);
        let volume = self.volume.clone().map(|volume| volume.created_by(pools.creator()));
        let (pool, cluster_store) = (pools.open(self.pool.name())?, self.cluster_store.clone());
        Ok(Self { pools, pool, cluster_store, volume })
    }

    /// The destination of the disk `name`, which `vm` will write. `wanted_bytes` is the size in its
    /// document, or 0. Blocks.
    pub(crate) fn for_disk(
        &self,
        name: &str,
        vm: &Name,
        wanted_bytes: u64,
    ) -> Result<Self, Failure> {
        let block = self.pools.block(self.pool.name());
        let volume = block.map(|context| VolumeTarget::new(&context, name, vm, wanted_bytes));
        let volume = volume.transpose()?.map(|volume| volume.created_by(self.pools.creator()));
        Ok(Self { volume, ..self.clone() })
    }
}

impl Images {
    pub fn of(node: &Arc<Node>) -> Self {
        Self { store: node.store.clone(), documents: Documents::of(node) }
    }

    /// The node that must handle the import, if `pool` is a shared block pool that this node does
    /// not use.
    pub async fn other_host(&self, pool: &Name) -> Result<Option<NodeId>, Failure> {
        let document = self.document().await?;
        let Some(spec) = document.pools.get(pool) else { return Ok(None) };
        if !(spec.kind.capabilities().block && spec.kind.is_shared()) {
            return Ok(None);
        }
        pools::other_host(&self.documents, &pools::message(pool, spec)).await
    }

    pub async fn destination(&self, pool: &Name) -> Result<Destination, Failure> {
        let document = self.document().await?;
        let pools = Pools::of(&document, self.store.cluster());
        let (name, cluster_store) = (pool.clone(), self.store.clone());
        let open = move || {
            pools.open(&name).map(|pool| Destination { pools, pool, cluster_store, volume: None })
        };
        Ok(tokio::task::spawn_blocking(open).await??)
    }

    /// An import into a directory needs no quorum.
    async fn document(&self) -> Result<StorageDocument, Failure> {
        let read = |at| self.store.entries::<StorageDocument>(keys::STORAGE_DOCUMENT, at);
        match read(Consistency::Linearizable).await {
            Ok(read) => Ok(read.value),
            Err(_) => Ok(read(Consistency::Stale).await?.value),
        }
    }
}
