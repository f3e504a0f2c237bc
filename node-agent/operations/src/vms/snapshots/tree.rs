//! The records of a VM's snapshots, and the writes that keep their `parent` and `current` consistent.

use cluster::{Consistency, KeyValue, Txn};
use proto::record::SnapshotRecord;
use proto::{Name, Revision, keys};

use crate::failure::Failure;
use crate::store::{Store, json};

/// A snapshot's record as it was read.
#[derive(Debug, Clone)]
pub(super) struct Entry {
    pub(super) vm: Name,
    pub(super) name: Name,
    pub(super) record: SnapshotRecord,
    revision: Revision,
}

impl Entry {
    fn decode(kv: &KeyValue) -> Option<Self> {
        let (vm, name) = kv.key.strip_prefix(keys::SNAPSHOTS)?.split_once('/')?;
        let record = serde_json::from_slice(&kv.value).ok()?;
        Some(Self {
            vm: vm.parse().ok()?,
            name: name.parse().ok()?,
            record,
            revision: kv.mod_revision,
        })
    }

    /// Compares the record, and writes it if `change` changes it.
    pub(super) fn update(&self, txn: Txn, change: impl FnOnce(&mut SnapshotRecord)) -> Txn {
        let key = keys::snapshot(&self.vm, &self.name);
        let mut record = self.record.clone();
        change(&mut record);
        let txn = txn.if_revision(key.clone(), self.revision);
        if record == self.record { txn } else { txn.put(key, json(&record)) }
    }
}

/// The readable records below a key prefix.
pub(super) async fn read(store: &Store, prefix: &str) -> Result<Vec<Entry>, Failure> {
    let range = store.cluster().range(prefix, "", 0, Consistency::Linearizable).await?;
    Ok(range.kvs.iter().filter_map(Entry::decode).collect())
}

/// The snapshot with this tag, and all snapshots of its VM. They have moved if `vm` was renamed, or
/// was deleted and its name reused.
pub(super) async fn find(
    store: &Store,
    vm: &Name,
    tag: &str,
) -> Result<Option<(Entry, Vec<Entry>)>, Failure> {
    for prefix in [keys::snapshots(vm), keys::SNAPSHOTS.to_owned()] {
        let mut entries = read(store, &prefix).await?;
        if let Some(found) = entries.iter().find(|it| it.record.tag == tag).cloned() {
            entries.retain(|it| it.vm == found.vm);
            return Ok(Some((found, entries)));
        }
    }
    Ok(None)
}

/// Moves the `current` mark to `name`, or only clears it if that is not among the entries.
pub(super) fn make_current(txn: Txn, entries: &[Entry], name: &Name) -> Txn {
    let affected = entries.iter().filter(|it| it.record.current || it.name == *name);
    affected.fold(txn, |txn, it| it.update(txn, |record| record.current = it.name == *name))
}

/// Deletes a record. Its parent inherits its children and its `current` mark.
pub(super) fn remove(entries: &[Entry], removed: &Entry) -> Txn {
    let key = keys::snapshot(&removed.vm, &removed.name);
    let mut txn = Txn::new().if_revision(key.clone(), removed.revision).delete(key);
    let parent = &removed.record.parent;
    for entry in entries {
        if entry.record.parent.as_ref() == Some(&removed.name) {
            txn = entry.update(txn, |record| record.parent.clone_from(parent));
        } else if removed.record.current && parent.as_ref() == Some(&entry.name) {
            txn = entry.update(txn, |record| record.current = true);
        }
    }
    txn
}
