//! Used and promised space of a pool on one node, and the warnings about it.
//!
//! A disk is created at its VM's first start, so the VMs' documents count besides the pool's images.

use std::collections::{BTreeMap, HashMap};
use std::time::Duration;

use cluster::StoreError;
use proto::documents::PoolSpec;
use proto::record::{PoolKind, PoolRecord};
use proto::v1::PoolNode;
use proto::{Name, NodeId};

use crate::storage::space::{self, Promise, percent};
use crate::storage::{Pools, StorageError, usage_of};
use crate::store::Store;
use crate::store::declared::Declared;

const WARN_PERCENT: u32 = 80;
/// A slower pool is shown without its promised space,
const LIST_LIMIT: Duration = Duration::from_secs(2);
/// unless its limit depends on that figure.
const LIMITED_LIST_LIMIT: Duration = Duration::from_secs(10);

/// The full sizes of a pool's images, as in `PoolReport`.
pub type Images = HashMap<String, u64>;

/// One pool on one node.
#[derive(Debug, Clone, Copy)]
pub struct PoolSpace<'a> {
    pub store: &'a Store,
    pub name: &'a Name,
    pub spec: &'a PoolSpec,
    pub node: NodeId,
}

impl<'a> PoolSpace<'a> {
    pub fn here(store: &'a Store, name: &'a Name, spec: &'a PoolSpec) -> Self {
        Self { store, name, spec, node: store.cluster().node_id() }
    }

    /// Only for this node. Leaves `node` and `unavailable` empty.
    pub async fn measure(self, pools: &Pools) -> Result<(PoolNode, Images), StorageError> {
        let Self { name, spec, .. } = self;
        let record = PoolRecord { name: name.clone(), kind: spec.kind, path: spec.path.clone() };
        let usage = usage_of(pools, &record).await?;
        let mut space = PoolNode {
            capacity_bytes: Some(usage.capacity_bytes),
            free_bytes: Some(usage.free_bytes),
            ..PoolNode::default()
        };
        let mut images = Images::new();
        let limit = if spec.overcommit_limit.is_some() { LIMITED_LIST_LIMIT } else { LIST_LIMIT };
        if let Some(inventory) = space::inventory(pools, (name, spec), limit).await {
            images.extend(inventory.image_bytes);
            space.metadata_used_percent = inventory.metadata_used_percent;
            space.promised_bytes =
                self.declared(&images, &[]).await.ok().map(|it| self.promised(&images, &it));
        }
        space.space_warnings = self.warnings(&space).into_values().collect();
        Ok((space, images))
    }

    /// The warnings, for a periodic check. Leaves a local directory alone that this node has not
    /// used yet: opening the pool would create it, perhaps before its file system is mounted.
    pub async fn watch(self, pools: &Pools) -> BTreeMap<String, String> {
        if self.spec.kind == PoolKind::LocalDir {
            let inventory = space::inventory(pools, (self.name, self.spec), LIST_LIMIT).await;
            if inventory.is_none_or(|it| it.image_bytes.is_empty()) {
                return BTreeMap::new();
            }
        }
        self.measure(pools).await.map(|(space, _)| self.warnings(&space)).unwrap_or_default()
    }

    /// Lists the disks in `images` and `more` by name, and sums up the rest.
    pub async fn declared(self, images: &Images, more: &[&str]) -> Result<Declared, StoreError> {
        let names = images.keys().map(String::as_str).chain(more.iter().copied()).collect();
        self.store.declared_disks(self.name, &names).await
    }

    pub fn promised(self, images: &Images, declared: &Declared) -> u64 {
        let members = self.store.cluster().members().into_iter().filter(|it| !it.witness);
        let nodes = members.filter(|it| it.name.parse().is_ok_and(|it| self.spec.includes(&it)));
        promised((self.spec.kind, nodes.count() as u64), self.node, images, declared)
    }

    /// Names the pool, and the node if each node has space of its own.
    pub fn place(self) -> String {
        let is_common = self.spec.kind.is_shared() && self.spec.kind != PoolKind::Replicated;
        let mut members = self.store.cluster().members().into_iter();
        match members.find(|it| it.node_id == self.node && !is_common) {
            Some(member) => format!("pool `{}` on node {}", self.name, member.name),
            None => format!("pool `{}`", self.name),
        }
    }

    /// Overcommit within the pool's limit is intended.
    pub fn overcommit_warning(self, promise: Promise) -> Option<String> {
        let limit = self.spec.overcommit_limit.unwrap_or(100);
        promise.exceeds(limit).then(|| {
            // Rounded down, a small excess would read as the limit itself.
            let promised = percent(promise.promised_bytes, promise.capacity_bytes);
            format!(
                "{} is overcommitted: its disks may grow to {} % of its capacity; add space, \
                 delete disks, or allow this with the pool's `overcommit_limit`",
                self.place(),
                promised.max(limit.saturating_add(1))
            )
        })
    }

    /// By a key that is the same on all nodes that see the same problem.
    fn warnings(self, space: &PoolNode) -> BTreeMap<String, String> {
        let (place, capacity_bytes) = (self.place(), space.capacity_bytes());
        let full = |part: &str, used: u32| {
            (used >= WARN_PERCENT).then(|| {
                format!("{part}{place} is {used} % full: add space, or delete disks or snapshots")
            })
        };
        let used = percent(capacity_bytes.saturating_sub(space.free_bytes()), capacity_bytes);
        let promise = Promise { promised_bytes: space.promised_bytes(), capacity_bytes };
        let all = [
            ("data", full("", used)),
            ("metadata", full("the thin metadata of ", space.metadata_used_percent())),
            ("promised", self.overcommit_warning(promise)),
        ];
        all.into_iter().filter_map(|(key, text)| Some((format!("{place} {key}"), text?))).collect()
    }
}

fn promised(
    (kind, nodes): (PoolKind, u64),
    node: NodeId,
    images: &Images,
    declared: &Declared,
) -> u64 {
    let named = declared.named.iter().map(|(name, disk)| (images.get(name), disk));
    let all = named.chain(declared.others.iter().map(|sum| (None, sum)));
    let more = all.map(|(present, &(size_bytes, owner))| match present {
        Some(0) => 0,
        _ if owner != node && !kind.is_shared() => 0,
        Some(present_bytes) => size_bytes.saturating_sub(*present_bytes),
        // Any of the other nodes may get the second copy.
        None if owner != node && kind == PoolKind::Replicated => size_bytes / (nodes.max(2) - 1),
        None => size_bytes,
    });
    images.values().copied().chain(more).fold(0, u64::saturating_add)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_disk_counts_once_on_the_nodes_that_have_it_or_will() {
        let (me, other) = (NodeId(1), NodeId(2));
        let images = [("unused", 1), ("growing", 10), ("elsewhere", 0)];
        let images: Images = images.map(|(name, bytes)| (name.to_owned(), bytes)).into();
        let declared = [("growing", 20, me), ("elsewhere", 7, other), ("new", 300, me)];
        let named = declared.map(|(name, bytes, owner)| (name.to_owned(), (bytes, owner))).into();
        let declared = Declared { named, others: vec![(4000, other)] };
        let kinds = [PoolKind::LocalDir, PoolKind::Replicated, PoolKind::Nfs];
        assert_eq!(
            kinds.map(|kind| promised((kind, 3), me, &images, &declared)),
            [321, 2321, 4321]
        );
    }
}
