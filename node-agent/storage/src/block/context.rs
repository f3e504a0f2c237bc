//! What a block driver knows: its pool's definition, and blocking access to the cluster's store.

use std::future::Future;
use std::sync::Arc;

use cluster::{Cluster, Consistency, StoreError, Txn};
use proto_types::documents::PoolSpec;
use proto_types::record::{NodeRecord, Placement, PoolKind, PoolRecord};
use proto_types::{Name, NodeId, Revision, keys};
use serde::de::DeserializeOwned;
use tokio::runtime::Handle;
use zeroize::Zeroizing;

use super::BlockDriver;
use crate::{StorageError, lvm, rbd, replicated, zfs};

type Result<T> = std::result::Result<T, StorageError>;

/// One block pool, as this node sees it. Methods that read or write the store block, and must not be
/// called from async code.
#[derive(Debug, Clone)]
pub struct Context {
    pub name: Name,
    pub spec: PoolSpec,
    pub cluster: Cluster,
    runtime: Handle,
    #[cfg(test)]
    pub(super) test_driver: Option<Arc<dyn BlockDriver>>,
}

impl Context {
    /// Must be called inside the agent's runtime.
    pub fn new(name: Name, spec: PoolSpec, cluster: Cluster) -> Self {
        Self {
            name,
            spec,
            cluster,
            runtime: Handle::current(),
            #[cfg(test)]
            test_driver: None,
        }
    }

    pub fn me(&self) -> NodeId {
        self.cluster.node_id()
    }

    /// Runs a future on the agent's runtime.
    pub fn wait<F: Future>(&self, future: F) -> F::Output {
        self.runtime.block_on(future)
    }

    /// `pool/name`.
    pub fn reference(&self, volume: &str) -> String {
        format!("{}/{volume}", self.name)
    }

    pub fn record(&self) -> PoolRecord {
        PoolRecord { name: self.name.clone(), kind: self.spec.kind, path: self.spec.path.clone() }
    }

    /// An error that may pass, so that a VM's start waits.
    pub fn unavailable(&self, reason: impl Into<String>) -> StorageError {
        StorageError::unavailable(self.name.clone(), reason.into())
    }

    fn store_error(&self, error: &StoreError) -> StorageError {
        self.unavailable(error.to_string())
    }

    /// One JSON record with the revision of its last write.
    pub fn get<T: DeserializeOwned>(
        &self,
        key: &str,
        consistency: Consistency,
    ) -> Result<Option<(T, Revision)>> {
        let read = self.wait(self.cluster.get(key, consistency));
        let (Some(kv), _) = read.map_err(|error| self.store_error(&error))? else {
            return Ok(None);
        };
        let value = serde_json::from_slice(&kv.value).map_err(|error| {
            self.unavailable(format!(
                "the record `{key}` cannot be read: {error}; a newer version may have written it: upgrade this node"
            ))
        })?;
        Ok(Some((value, kv.mod_revision)))
    }

    /// The readable records below `prefix`, each with the rest of its key.
    pub fn list<T: DeserializeOwned>(
        &self,
        prefix: &str,
        consistency: Consistency,
    ) -> Result<Vec<(String, T, Revision)>> {
        let read = self.wait(self.cluster.range(prefix, "", 0, consistency));
        let range = read.map_err(|error| self.store_error(&error))?;
        let readable = range.kvs.iter().filter_map(|kv| {
            let value = serde_json::from_slice(&kv.value).ok()?;
            Some((kv.key.strip_prefix(prefix)?.to_owned(), value, kv.mod_revision))
        });
        Ok(readable.collect())
    }

    /// Returns false on a conflict. After an error the transaction may still take effect.
    pub fn commit(&self, txn: Txn) -> Result<bool> {
        let outcome = self.wait(self.cluster.txn(txn));
        Ok(outcome.map_err(|error| self.store_error(&error))?.committed())
    }

    /// The value of the cluster secret that the pool names, if it names one.
    pub fn secret(&self) -> Result<Option<Zeroizing<Vec<u8>>>> {
        let Some(name) = &self.spec.secret else { return Ok(None) };
        let value = self.wait(self.cluster.secret(name));
        value.map(Some).map_err(|error| self.unavailable(format!("secret `{name}`: {error}")))
    }

    /// A VM's placement, confirmed with a quorum.
    pub fn placement(&self, vm: &Name) -> Result<Option<(Placement, Revision)>> {
        self.get(&keys::placement(vm), Consistency::Linearizable)
    }

    /// The nodes that may use the pool, as far as this node knows.
    pub fn nodes(&self) -> Result<Vec<NodeRecord>> {
        let all = self.list::<NodeRecord>(keys::NODES, Consistency::Stale)?;
        let all = all.into_iter().map(|(_, node, _)| node);
        Ok(all.filter(|node| !node.witness && self.includes(&node.name)).collect())
    }

    /// Whether this node is one of [`Self::nodes`].
    pub fn is_served_here(&self) -> Result<bool> {
        Ok(self.nodes()?.iter().any(|node| node.node_id == self.me()))
    }

    /// Whether the pool's `nodes` allow this node. Does no I/O, and does not exclude witnesses.
    pub fn includes(&self, node: &Name) -> bool {
        self.spec.includes(node)
    }

    /// The pool's driver. Does no I/O.
    pub fn driver(&self) -> Arc<dyn BlockDriver> {
        #[cfg(test)]
        if let Some(driver) = &self.test_driver {
            return Arc::clone(driver);
        }
        let context = self.clone();
        match self.spec.kind {
            PoolKind::Replicated => replicated::driver(context),
            PoolKind::Rbd => rbd::driver(context),
            PoolKind::Lvm => lvm::shared_driver(context),
            PoolKind::LvmThin => lvm::thin_driver(context),
            PoolKind::Zfs => zfs::driver(context),
            PoolKind::LocalDir
            | PoolKind::SharedDir
            | PoolKind::Nfs
            | PoolKind::Smb
            | PoolKind::Cephfs => {
                unreachable!("a context is made only for a block pool")
            }
        }
    }
}
