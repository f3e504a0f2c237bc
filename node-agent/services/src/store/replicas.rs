//! The part of the index that derives from the volume records where VMs with replicated disks can run.

use std::collections::{BTreeMap, BTreeSet};

use cluster::KeyValue;
use proto::documents::StorageDocument;
use proto::record::PoolKind;
use proto::{Name, NodeId, VmSpec, keys, parse_image};

use super::snapshot::Findings;
use super::unreadable;
use crate::storage::image_uses;
use crate::storage::replicated::record::VolumeRecord;

type Nodes = BTreeSet<NodeId>;

#[derive(Debug, PartialEq, Eq)]
struct Holders {
    all: Nodes,
    current: Nodes,
}

#[derive(Debug, Default)]
pub(super) struct Replicas {
    /// By `pool/name`. The error is that of an unreadable record.
    volumes: BTreeMap<String, Result<Holders, String>>,
    /// Each VM's images in replicated pools, if it has any.
    images: BTreeMap<Name, Vec<String>>,
}

/// The input of `Rules::with_eligible_nodes` and `Rules::with_copies`.
#[derive(Debug, Default)]
pub(super) struct Reach {
    pub(super) eligible: BTreeMap<Name, Nodes>,
    pub(super) copies: BTreeMap<Name, Nodes>,
}

/// Sets or removes an entry, and returns whether that changed the map.
fn update<K: Ord, V: PartialEq>(map: &mut BTreeMap<K, V>, key: K, value: Option<V>) -> bool {
    if map.get(&key) == value.as_ref() {
        return false;
    }
    match value {
        Some(value) => map.insert(key, value),
        None => map.remove(&key),
    };
    true
}

fn narrow(sets: &mut BTreeMap<Name, Nodes>, vm: &Name, nodes: &Nodes) {
    sets.entry(vm.clone()).or_insert_with(|| nodes.clone()).retain(|node| nodes.contains(node));
}

impl Replicas {
    /// Takes a volume's record. Returns whether [`Self::reach`] may have changed.
    pub(super) fn set_volume(&mut self, image: &str, kv: Option<&KeyValue>) -> bool {
        let holders = kv.map(|kv| match serde_json::from_slice::<VolumeRecord>(&kv.value) {
            Ok(record) => Ok(Holders {
                all: record.copies.iter().map(|copy| copy.node).collect(),
                current: record.current_nodes().collect(),
            }),
            Err(error) => Err(error.to_string()),
        });
        update(&mut self.volumes, image.to_owned(), holders)
    }

    /// Takes a VM's document. Returns whether [`Self::reach`] may have changed.
    pub(super) fn set_vm(
        &mut self,
        vm: &Name,
        spec: Option<&VmSpec>,
        storage: &StorageDocument,
    ) -> bool {
        let mut images = Vec::new();
        if storage.pools.values().any(|pool| pool.kind == PoolKind::Replicated) {
            let is_replicated = |image: &String| {
                let pool = parse_image(image).ok().and_then(|(pool, _)| storage.pools.get(&pool));
                pool.is_some_and(|pool| pool.kind == PoolKind::Replicated)
            };
            let all = spec.into_iter().flat_map(image_uses).map(|used| used.image.into_owned());
            images.extend(all.filter(is_replicated));
        }
        update(&mut self.images, vm.clone(), Some(images).filter(|images| !images.is_empty()))
    }

    /// Narrows `eligible` to the nodes with current copies. An image without a record is a file or
    /// does not exist yet, and can be on any node of its pool. An unreadable record holds its VMs.
    pub(super) fn reach(
        &self,
        eligible: BTreeMap<Name, Nodes>,
        storage: &StorageDocument,
        members: &[(NodeId, String)],
        findings: &mut Findings,
    ) -> Reach {
        for (image, volume) in &self.volumes {
            if let Err(error) = volume {
                let key = format!("{}{image}", keys::VOLUMES);
                findings.report.push(unreadable::entry(&key, error, unreadable::VOLUME));
            }
        }
        let pool_nodes = |image: &str| -> Option<Nodes> {
            let names = storage.pools.get(&parse_image(image).ok()?.0)?.nodes.as_ref()?;
            let is_named = |it: &&(NodeId, String)| names.iter().any(|name| name.as_str() == it.1);
            Some(members.iter().filter(is_named).map(|(id, _)| *id).collect())
        };
        let mut reach = Reach { eligible, copies: BTreeMap::new() };
        for (vm, images) in &self.images {
            for image in images {
                match self.volumes.get(image) {
                    Some(Ok(holders)) => {
                        narrow(&mut reach.eligible, vm, &holders.current);
                        narrow(&mut reach.copies, vm, &holders.all);
                    }
                    Some(Err(_)) => {
                        findings.affected.held_vms.insert(vm.clone());
                    }
                    None => {
                        if let Some(nodes) = pool_nodes(image) {
                            narrow(&mut reach.eligible, vm, &nodes);
                        }
                    }
                }
            }
        }
        reach
    }
}

#[cfg(test)]
mod tests {
    use cluster::{Retention, Txn};
    use ha_manager::replication::Standing;
    use ha_manager::{Mobility, Timing};
    use proto::VmId;
    use proto::record::Placement;

    use super::*;
    use crate::store::json;
    use crate::store::test_store::TestStore;

    #[tokio::test(flavor = "multi_thread")]
    async fn eligible_nodes_follow_the_volume_records() {
        let test = TestStore::start(Retention::default()).await;
        let (web, pool): (Name, Name) = ("web".parse().unwrap(), "data".parse().unwrap());
        let [a, b, c] = [1, 2, 3].map(NodeId);
        let document = "name = \"web\"\nmemory = \"64MiB\"\n[boot]\nkernel = \"data/kernel\"\n\
                        [[disks]]\nimage = \"data/one\"\n[[disks]]\nimage = \"data/two\"\n";
        let storage = "[pools.data]\nkind = \"replicated\"\npath = \"/data\"\n";
        let placement = Placement::new(VmId(uuid::Uuid::nil()), a);
        let txn = Txn::new().put(keys::STORAGE_DOCUMENT, storage);
        let txn = txn.put(keys::vm_document(&web), document);
        test.commit(txn.put(keys::placement(&web), json(&placement))).await;

        let syncing = VolumeRecord::new("x", 1000, 512, a, b);
        let mut synced = syncing.clone();
        synced.copies[1].standing = Standing::Current;
        let mut elsewhere = synced.clone();
        elsewhere.copies[1].node = c;
        let set = |nodes: &[NodeId]| Some(nodes.iter().copied().collect::<Nodes>());
        for (disk, record, eligible, copies) in [
            ("unused", &syncing, None, None),
            ("one", &syncing, set(&[a]), set(&[a, b])),
            ("one", &synced, set(&[a, b]), set(&[a, b])),
            ("two", &elsewhere, set(&[a]), set(&[a])),
        ] {
            test.commit(Txn::new().put(VolumeRecord::key(&pool, disk), json(record))).await;
            let snapshot = test.store.observe(Timing::default()).await.unwrap();
            let rules = &snapshot.state.rules;
            assert_eq!(rules.eligible_nodes(&web), eligible.as_ref(), "{disk}");
            assert_eq!(rules.copies(&web), copies.as_ref(), "{disk}");
            assert_eq!(snapshot.state.vms[&web].mobility, Mobility::Live);
        }

        test.commit(Txn::new().put(VolumeRecord::key(&pool, "two"), "{}")).await;
        let report = test.store.unreadable(Timing::default()).await.unwrap();
        assert_eq!(report.len(), 1);
        assert_eq!(report[0].key, "status/volumes/data/two");
        test.stop().await;
    }
}
