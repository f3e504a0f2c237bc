//! Reads that the [`Index`] answers. Each first brings the index up to date from the store's history,
//! so it is as fresh as a direct read, and costs only the changes since the last one.
//!
//! An index belongs to one [`Cluster`] handle. A restore, a recovery or joining another cluster opens
//! a new handle, and so starts with an empty index.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use cluster::{Cluster, Consistency, StoreError, WatchError, WatchEvent};
use futures::{FutureExt as _, StreamExt as _};
use ha_manager::Timing;
use proto::v1::HaUnreadable;
use proto::{Name, Revision, ValidatedVmSpec, keys};
use tokio::sync::MutexGuard;
use tokio::task::coop::consume_budget;

use super::addresses::GuestAddress;
use super::declared::Declared;
use super::index::{ImageAccess, Index};
use super::{RecordError, Reservation, Snapshot, Store};

/// The prefixes of all keys that the index needs.
const PREFIXES: [&str; 8] = [
    keys::STORAGE_DOCUMENT,
    keys::NETWORKS_DOCUMENT,
    keys::MAPPINGS_DOCUMENT,
    keys::CLUSTER_DOCUMENT,
    keys::RULES_DOCUMENT,
    keys::NODE_DOCUMENTS,
    keys::VMS,
    keys::STATUS,
];
/// An index that lags by more revisions than this, plus one for each VM, is faster to load again.
const REPLAY_MAX: u64 = 2_000;
const CATCH_UP_EVERY: Duration = Duration::from_secs(1);

/// An index and its position in the store's history.
#[derive(Debug, Default)]
pub(super) struct Replica {
    index: Index,
    /// The index has every change up to this revision. 0: it was not loaded.
    revision: Revision,
    /// The revision at which the records were loaded, after the documents. Earlier changes of records
    /// are not replayed, so all records are always those of one revision.
    records_revision: Revision,
}

impl Replica {
    async fn load(cluster: &Cluster, consistency: Consistency) -> Result<Self, StoreError> {
        let mut replica = Self::default();
        for (position, prefix) in PREFIXES.into_iter().enumerate() {
            let range = cluster.range(prefix, "", 0, consistency).await?;
            if position == 0 {
                replica.revision = range.revision;
            }
            replica.records_revision = range.revision;
            for kv in &range.kvs {
                replica.index.set(&kv.key, Some(kv));
                consume_budget().await;
            }
        }
        // Documents may have changed between the reads. They are fresh enough even if this fails.
        if let Err(error) = replica.replay(cluster, replica.records_revision).await {
            tracing::debug!("cannot replay the changes made while the index was loaded: {error}");
        }
        Ok(replica)
    }

    fn can_replay_to(&self, target: Revision) -> bool {
        let limit = REPLAY_MAX + self.index.vm_count() as u64;
        self.revision.0 > 0 && target.0.checked_sub(self.revision.0).is_some_and(|lag| lag <= limit)
    }

    /// Applies whole revisions, so the caller may be cancelled at any point.
    async fn replay(&mut self, cluster: &Cluster, target: Revision) -> Result<(), WatchError> {
        if self.revision >= target {
            return Ok(());
        }
        let mut watch = cluster.watch("", Revision(self.revision.0 + 1))?;
        while self.revision < target {
            // A watch yields every applied revision without waiting. If it would wait, the rest up to
            // `target` changed only private keys, or is still being applied and no read has waited for it.
            let Some(Some(batch)) = watch.next().now_or_never() else { break };
            let batch = batch?;
            for event in &batch.events {
                let (key, kv) = match event {
                    WatchEvent::Put(kv) => (&kv.key, Some(kv)),
                    WatchEvent::Deleted { key } => (key, None),
                };
                if batch.revision > self.records_revision || !key.starts_with(keys::STATUS) {
                    self.index.set(key, kv);
                }
            }
            self.revision = batch.revision;
            consume_budget().await;
        }
        Ok(())
    }
}

impl Store {
    /// The configuration as the decisions see it, confirmed with a quorum. Drop it soon: a change that
    /// arrives while it is held costs a copy of all VMs.
    pub async fn observe(&self, timing: Timing) -> Result<Arc<Snapshot>, RecordError> {
        self.observe_at(timing, Consistency::Linearizable).await
    }

    /// As [`Store::observe`], at any consistency.
    pub async fn observe_at(
        &self,
        timing: Timing,
        consistency: Consistency,
    ) -> Result<Arc<Snapshot>, RecordError> {
        let mut replica = self.catch_up(consistency).await?;
        Ok(replica.index.snapshot(self.member_names(), timing))
    }

    /// The documents and records that [`Store::observe`] cannot read, as far as this node has applied.
    pub async fn unreadable(&self, timing: Timing) -> Result<Vec<HaUnreadable>, StoreError> {
        let mut replica = self.catch_up(Consistency::Stale).await?;
        Ok(replica.index.unreadable(self.member_names(), timing))
    }

    /// The VMs whose documents have one of these accesses to an image.
    pub async fn image_users(
        &self,
        accesses: &BTreeSet<ImageAccess>,
        consistency: Consistency,
    ) -> Result<BTreeSet<Name>, StoreError> {
        Ok(self.catch_up(consistency).await?.index.users(accesses))
    }

    /// The disks that VMs declare in a pool, as far as this node has applied.
    pub async fn declared_disks(
        &self,
        pool: &Name,
        names: &BTreeSet<&str>,
    ) -> Result<Declared, StoreError> {
        Ok(self.catch_up(Consistency::Stale).await?.index.declared.select(pool, names))
    }

    /// Reads the usable VM documents without parsing them again. `read` blocks other readers.
    pub async fn with_specs<T>(
        &self,
        consistency: Consistency,
        read: impl FnOnce(&BTreeMap<Name, ValidatedVmSpec>) -> T,
    ) -> Result<T, StoreError> {
        Ok(read(self.catch_up(consistency).await?.index.specs()))
    }

    /// The VMs whose name and tags are `wanted`, as far as this node has applied, each with the
    /// revision at which it got its name. Also returns the next revision.
    pub async fn named_since(
        &self,
        wanted: impl Fn(&str, &[String]) -> bool,
    ) -> Result<(BTreeMap<String, Revision>, Revision), StoreError> {
        let replica = self.catch_up(Consistency::Stale).await?;
        let mut found = BTreeMap::new();
        for (vm, created) in &replica.index.created {
            let tags = replica.index.specs().get(vm).map(|spec| spec.tags.as_slice());
            if wanted(vm.as_str(), tags.unwrap_or_default()) {
                found.insert(vm.to_string(), *created);
            }
        }
        Ok((found, Revision(replica.revision.0 + 1)))
    }

    /// The `count` lowest free numeric IDs that are not in `avoid`, as far as this node has applied.
    pub async fn reserve_vmids(
        &self,
        count: usize,
        avoid: &BTreeSet<u32>,
    ) -> Result<Reservation, StoreError> {
        'again: loop {
            let free = self.catch_up(Consistency::Stale).await?.index.vmids.reserve(count, avoid);
            // Another request may have committed an ID, and ended its reservation, during the catch-up.
            for id in free.ids() {
                if self.cluster().get(&keys::vmid(*id), Consistency::Stale).await?.0.is_some() {
                    continue 'again;
                }
            }
            return Ok(free);
        }
    }

    /// The VMs that have each of these addresses, as the quorum confirms.
    pub async fn address_users(
        &self,
        addresses: BTreeSet<GuestAddress>,
    ) -> Result<BTreeMap<GuestAddress, BTreeSet<Name>>, StoreError> {
        let replica = self.catch_up(Consistency::Linearizable).await?;
        Ok(addresses.into_iter().map(|it| (it.clone(), replica.index.address_users(&it))).collect())
    }

    /// Reads the VMs' addresses as far as this node has applied them. `read` blocks other readers.
    pub async fn with_addresses<T>(
        &self,
        read: impl FnOnce(&super::Addresses) -> T,
    ) -> Result<T, StoreError> {
        Ok(read(&self.catch_up(Consistency::Stale).await?.index.addresses))
    }

    /// Keeps the index nearly current, so that no operation has to load it. Never returns.
    pub async fn keep_index_warm(self) {
        loop {
            if let Err(error) = self.catch_up(Consistency::Stale).await.map(drop) {
                tracing::debug!("cannot update the index: {error}");
            }
            tokio::time::sleep(CATCH_UP_EVERY).await;
        }
    }

    /// Frees the index. The next read loads it again.
    pub async fn drop_index(&self) {
        *self.replica.lock().await = Replica::default();
    }

    async fn catch_up(
        &self,
        consistency: Consistency,
    ) -> Result<MutexGuard<'_, Replica>, StoreError> {
        let cluster = self.cluster();
        // Waits, outside the lock, until this node has applied all that the read must see.
        cluster.get(keys::HA_LEADER, consistency).await?;
        let mut replica = self.replica.lock().await;
        let Ok((_, target)) = cluster.get(keys::HA_LEADER, Consistency::Stale).await else {
            // A member that is recovering from a crash answers neither stale reads nor watches.
            *replica = Replica::load(cluster, consistency).await?;
            return Ok(replica);
        };
        // A replay fails if the history was compacted.
        if !replica.can_replay_to(target) || replica.replay(cluster, target).await.is_err() {
            *replica = Replica::load(cluster, Consistency::Stale).await?;
        }
        Ok(replica)
    }
}
