//! Typed reads, and the compare-and-put loop that every change of a placement goes through.

use std::collections::BTreeMap;
use std::sync::Arc;

use cluster::{Cluster, Consistency, KeyValue, StoreError, Txn, TxnOutcome};
use proto::documents::{ClusterDocument, NetworksDocument, StorageDocument};
use proto::record::{
    Disarm, DisarmedRecord, DiskClaim, FencedRecord, NetworkRecord, NodeRecord, Placement,
    PoolRecord, SnapshotRecord,
};
use proto::{Name, NodeId, Revision, keys};
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::sync::Mutex;

use super::catch_up::Replica;
use super::firewall::FirewallCache;
use super::parsed::Parsed;
use super::salvage::{self, UnreadablePlacement};
use super::{RecordError, UpdateError};
use crate::storage::Pools;

/// A record with the revision of its last write.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Versioned<T> {
    /// The record.
    pub value: T,
    /// Its `mod_revision`, for compares.
    pub revision: Revision,
}

type Placements = BTreeMap<Name, Versioned<Placement>>;

/// Typed access to the replicated configuration. Clones share one index.
#[derive(Debug, Clone)]
pub struct Store {
    cluster: Cluster,
    pub(super) replica: Arc<Mutex<Replica>>,
    pub(super) firewall_cache: FirewallCache,
    pub(super) parsed: Parsed,
}

/// A record as JSON bytes. Records are plain structs with text keys: they always serialize.
pub fn json<T: Serialize>(record: &T) -> Vec<u8> {
    serde_json::to_vec(record).unwrap_or_default()
}

/// Makes a transaction hold only while `node` may be given VMs: it is not fenced, does not go down, and
/// neither leaves nor has left the cluster. Every transaction that gives a VM to a node goes through here.
#[must_use]
pub fn giving_to(txn: Txn, node: NodeId) -> Txn {
    txn.if_absent(keys::fenced(node)).if_absent(keys::closed(node)).if_absent(keys::removal(node))
}

pub(super) fn decode<T: DeserializeOwned>(kv: &KeyValue) -> Result<Versioned<T>, RecordError> {
    let value = serde_json::from_slice(&kv.value)
        .map_err(|error| RecordError::Malformed { key: kv.key.clone(), why: error.to_string() })?;
    Ok(Versioned { value, revision: kv.mod_revision })
}

impl Store {
    /// Over a member's handle.
    #[must_use]
    pub fn new(cluster: Cluster) -> Self {
        Self {
            cluster,
            replica: Arc::default(),
            firewall_cache: FirewallCache::default(),
            parsed: Parsed::default(),
        }
    }

    /// The untyped store below.
    #[must_use]
    pub fn cluster(&self) -> &Cluster {
        &self.cluster
    }

    /// One record.
    ///
    /// # Errors
    /// [`RecordError`].
    pub async fn record<T: DeserializeOwned>(
        &self,
        key: &str,
        consistency: Consistency,
    ) -> Result<Option<Versioned<T>>, RecordError> {
        let (kv, _) = self.cluster.get(key, consistency).await?;
        kv.as_ref().map(decode).transpose()
    }

    /// One record, for a caller that can go on without its content. The value is `None` if the record
    /// exists but cannot be decoded.
    pub async fn record_if_readable<T: DeserializeOwned>(
        &self,
        key: &str,
        consistency: Consistency,
    ) -> Result<Option<Versioned<Option<T>>>, RecordError> {
        let (kv, _) = self.cluster.get(key, consistency).await?;
        Ok(kv.map(|kv| Versioned {
            value: serde_json::from_slice(&kv.value).ok(),
            revision: kv.mod_revision,
        }))
    }

    /// Each member's id and name.
    pub(super) fn member_names(&self) -> Vec<(NodeId, String)> {
        self.cluster.members().into_iter().map(|member| (member.node_id, member.name)).collect()
    }

    /// The readable fields of a member's unreadable record.
    fn salvage_node(&self, kv: &KeyValue) -> Option<Versioned<NodeRecord>> {
        let value = salvage::node_record(kv, &self.member_names())?;
        Some(Versioned { value, revision: kv.mod_revision })
    }

    async fn records<T: DeserializeOwned>(
        &self,
        prefix: &str,
        consistency: Consistency,
    ) -> Result<Vec<(String, Versioned<T>)>, RecordError> {
        let range = self.cluster.range(prefix, "", 0, consistency).await?;
        range.kvs.iter().map(|kv| Ok((kv.key[prefix.len()..].to_owned(), decode(kv)?))).collect()
    }

    /// A VM's placement, confirmed with a quorum.
    ///
    /// # Errors
    /// [`RecordError`].
    pub async fn placement(&self, vm: &Name) -> Result<Option<Versioned<Placement>>, RecordError> {
        self.record(&keys::placement(vm), Consistency::Linearizable).await
    }

    /// All placements by name. Fails if any is unreadable.
    ///
    /// # Errors
    /// [`RecordError`].
    pub async fn placements(
        &self,
        consistency: Consistency,
    ) -> Result<BTreeMap<Name, Versioned<Placement>>, RecordError> {
        let all = self.records(keys::PLACEMENTS, consistency).await?;
        Ok(all.into_iter().filter_map(|(key, value)| Some((key.parse().ok()?, value))).collect())
    }

    /// All placements by name: those that can be decoded, and the others.
    pub async fn readable_placements(
        &self,
        consistency: Consistency,
    ) -> Result<(Placements, BTreeMap<Name, UnreadablePlacement>), RecordError> {
        let range = self.cluster.range(keys::PLACEMENTS, "", 0, consistency).await?;
        let (mut readable, mut unreadable) = (BTreeMap::new(), BTreeMap::new());
        for kv in &range.kvs {
            let Ok(name) = kv.key[keys::PLACEMENTS.len()..].parse::<Name>() else { continue };
            let revision = kv.mod_revision;
            match serde_json::from_slice(&kv.value) {
                Ok(value) => drop(readable.insert(name, Versioned { value, revision })),
                Err(error) => drop(unreadable.insert(name, UnreadablePlacement::new(kv, &error))),
            }
        }
        Ok((readable, unreadable))
    }

    /// A VM's document.
    ///
    /// # Errors
    /// [`RecordError`].
    pub async fn document(
        &self,
        vm: &Name,
        consistency: Consistency,
    ) -> Result<Option<Versioned<String>>, RecordError> {
        self.text(&keys::vm_document(vm), consistency).await
    }

    /// A document's text.
    ///
    /// # Errors
    /// [`RecordError`].
    pub async fn text(
        &self,
        path: &str,
        consistency: Consistency,
    ) -> Result<Option<Versioned<String>>, RecordError> {
        let (kv, _) = self.cluster.get(path, consistency).await?;
        Ok(kv.map(|kv| Versioned {
            value: String::from_utf8_lossy(&kv.value).into_owned(),
            revision: kv.mod_revision,
        }))
    }

    /// The cluster's settings; the defaults for those that are missing or unreadable.
    ///
    /// # Errors
    /// [`RecordError`].
    pub async fn settings(&self, consistency: Consistency) -> Result<ClusterDocument, RecordError> {
        Ok(self.entries(keys::CLUSTER_DOCUMENT, consistency).await?.value)
    }

    /// Whether and how HA is disarmed, as far as this node knows.
    ///
    /// # Errors
    /// [`RecordError`].
    pub async fn disarmed(&self) -> Result<Option<Disarm>, RecordError> {
        let record =
            self.record_if_readable::<DisarmedRecord>(keys::HA_DISARMED, Consistency::Stale);
        Ok(record.await?.map(|record| record.value.unwrap_or_else(salvage::disarmed).mode))
    }

    /// Who may write which image, by `pool/name`.
    ///
    /// # Errors
    /// [`RecordError`].
    pub async fn claims(
        &self,
        consistency: Consistency,
    ) -> Result<BTreeMap<String, Versioned<DiskClaim>>, RecordError> {
        Ok(self.records(keys::DISKS, consistency).await?.into_iter().collect())
    }

    /// A VM's snapshots by their names.
    ///
    /// # Errors
    /// [`RecordError`].
    pub async fn snapshots(&self, vm: &Name) -> Result<Vec<(Name, SnapshotRecord)>, RecordError> {
        let all = self.records(&keys::snapshots(vm), Consistency::Linearizable).await?;
        let named = |(key, record): (String, Versioned<_>)| Some((key.parse().ok()?, record.value));
        Ok(all.into_iter().filter_map(named).collect())
    }

    /// All node records by id; of an unreadable one, the readable fields.
    ///
    /// # Errors
    /// [`RecordError`].
    pub async fn nodes(
        &self,
        consistency: Consistency,
    ) -> Result<BTreeMap<NodeId, Versioned<NodeRecord>>, RecordError> {
        let range = self.cluster.range(keys::NODES, "", 0, consistency).await?;
        let all =
            range.kvs.iter().filter_map(|kv| decode(kv).ok().or_else(|| self.salvage_node(kv)));
        Ok(all.map(|record| (record.value.node_id, record)).collect())
    }

    /// All fenced records by node id.
    ///
    /// # Errors
    /// [`RecordError`].
    pub async fn fenced(
        &self,
        consistency: Consistency,
    ) -> Result<BTreeMap<NodeId, Versioned<FencedRecord>>, RecordError> {
        let range = self.cluster.range(keys::FENCED, "", 0, consistency).await?;
        let with_id = |kv: &KeyValue| {
            let id = NodeId(kv.key[keys::FENCED.len()..].parse().ok()?);
            // The record's presence is what fences the node.
            let record = decode(kv).unwrap_or_else(|error| {
                let (reason, vms) = (error.to_string(), String::new());
                let value = FencedRecord { term: 0, by: NodeId(0), reason, vms };
                Versioned { value, revision: kv.mod_revision }
            });
            Some((id, record))
        };
        Ok(range.kvs.iter().filter_map(with_id).collect())
    }

    /// All readable storage pools.
    ///
    /// # Errors
    /// [`RecordError`].
    pub async fn pools(&self, consistency: Consistency) -> Result<Vec<PoolRecord>, RecordError> {
        let read = self.entries::<StorageDocument>(keys::STORAGE_DOCUMENT, consistency).await?;
        Ok(read.value.records())
    }

    /// All readable storage pools, ready to be opened.
    pub async fn open_pools(&self, consistency: Consistency) -> Result<Pools, RecordError> {
        let read = self.entries::<StorageDocument>(keys::STORAGE_DOCUMENT, consistency).await?;
        Ok(Pools::of(&read.value, &self.cluster))
    }

    /// All readable networks, with the uplinks of this node.
    ///
    /// # Errors
    /// [`RecordError`].
    pub async fn networks(
        &self,
        consistency: Consistency,
    ) -> Result<Vec<NetworkRecord>, RecordError> {
        let read = self.entries::<NetworksDocument>(keys::NETWORKS_DOCUMENT, consistency).await?;
        Ok(self.own_networks(&read.value))
    }

    /// A document's networks, with the uplinks of this node.
    pub fn own_networks(&self, document: &NetworksDocument) -> Vec<NetworkRecord> {
        let mut members = self.cluster.members().into_iter();
        match members.find(|member| member.node_id == self.cluster.node_id()) {
            Some(own) => document.records_on(&own.name, &own.api_address),
            None => document.records(),
        }
    }

    /// Changes a placement: reads it, lets `change` make the new one or refuse, and puts it if
    /// nobody was faster; else begins again.
    ///
    /// # Errors
    /// [`UpdateError`]; [`UpdateError::Refused`] with `change`'s words.
    pub async fn update_placement(
        &self,
        vm: &Name,
        change: impl FnMut(&mut Placement) -> Result<(), String>,
    ) -> Result<Versioned<Placement>, UpdateError> {
        self.update_placement_if(vm, change, Txn::new).await
    }

    /// As [`Store::update_placement`], in one transaction with more compares and writes.
    ///
    /// # Errors
    /// [`UpdateError`]; [`UpdateError::Contended`] also if `base`'s own compares never hold.
    pub async fn update_placement_if(
        &self,
        vm: &Name,
        mut change: impl FnMut(&mut Placement) -> Result<(), String>,
        base: impl Fn() -> Txn,
    ) -> Result<Versioned<Placement>, UpdateError> {
        let key = keys::placement(vm);
        cluster::retry_cas!(UpdateError::Contended(vm.clone()), {
            let Some(mut placement) = self.placement(vm).await? else {
                return Err(UpdateError::Unknown(vm.clone()));
            };
            change(&mut placement.value).map_err(UpdateError::Refused)?;
            let txn = base()
                .if_revision(key.clone(), placement.revision)
                .put(key.clone(), json(&placement.value));
            match self.cluster.txn(txn).await? {
                TxnOutcome::Committed { revision } => {
                    return Ok(Versioned { value: placement.value, revision });
                }
                TxnOutcome::Conflict { .. } => {}
            }
        })
    }

    /// Puts a changed placement if it is still at `revision`. `false`: it is not.
    ///
    /// # Errors
    /// [`StoreError`].
    pub async fn put_placement_at(
        &self,
        vm: &Name,
        revision: Revision,
        placement: &Placement,
    ) -> Result<bool, StoreError> {
        let key = keys::placement(vm);
        let txn = Txn::new().if_revision(key.clone(), revision).put(key, json(placement));
        Ok(self.cluster.txn(txn).await?.committed())
    }

    /// Has a node that goes down take no VM any more, until its record says that it stays or is back.
    ///
    /// # Errors
    /// [`RecordError`].
    pub async fn close_node(&self, node: NodeId) -> Result<(), RecordError> {
        let key = keys::node(node);
        loop {
            let present = self.record::<NodeRecord>(&key, Consistency::Linearizable).await?;
            let goes = present.filter(|present| present.value.absence.is_some());
            let Some(Versioned { revision, .. }) = goes else { return Ok(()) };
            let txn = Txn::new().if_revision(key.clone(), revision).put(keys::closed(node), "{}");
            if self.cluster.txn(txn).await?.committed() {
                return Ok(());
            }
        }
    }

    /// Changes this or another node's record, making it where it is absent. A node replaces its own
    /// record if that is unreadable: `change` then gets the readable fields.
    ///
    /// # Errors
    /// [`RecordError`].
    pub async fn update_node(
        &self,
        node: NodeId,
        change: impl Fn(Option<NodeRecord>) -> Option<NodeRecord>,
    ) -> Result<Option<NodeRecord>, RecordError> {
        let key = keys::node(node);
        loop {
            let (kv, _) = self.cluster.get(&key, Consistency::Linearizable).await?;
            let (present, is_readable) = match kv.as_ref().map(decode::<NodeRecord>).transpose() {
                Ok(present) => (present, true),
                Err(_) if node == self.cluster.node_id() => {
                    (kv.as_ref().and_then(|kv| self.salvage_node(kv)), false)
                }
                Err(error) => return Err(error),
            };
            let revision = kv.map_or(Revision(0), |kv| kv.mod_revision);
            let old = present.map(|record| record.value);
            let Some(new) = change(old.clone()) else { return Ok(old) };
            if is_readable && old.as_ref() == Some(&new) {
                return Ok(old);
            }
            let mut txn =
                Txn::new().if_revision(key.clone(), revision).put(key.clone(), json(&new));
            if new.absence.is_none() {
                txn = txn.delete(keys::closed(node));
            }
            if self.cluster.txn(txn).await?.committed() {
                return Ok(Some(new));
            }
        }
    }
}
