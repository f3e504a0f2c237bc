//! Collects the compares and writes of one transaction, which may write each key only once.

use std::collections::{BTreeMap, BTreeSet};

use cluster::{Consistency, KeyValue, StoreError, Txn};
use proto::{Level, Revision};

use crate::store::Store;

/// Returns the new text, or `None` to leave the file alone.
pub(super) type Rewrite<'a> = &'a mut (dyn FnMut(&str) -> Option<String> + Send);

pub(super) struct Edits<'a> {
    pub(super) store: &'a Store,
    pub(super) level: Level,
    /// Files that the caller writes in the same transaction. They stay as written.
    pub(super) given: BTreeSet<String>,
    pub(super) effects: Vec<String>,
    pub(super) warnings: Vec<String>,
    compares: BTreeMap<String, Revision>,
    writes: BTreeMap<String, Option<Vec<u8>>>,
    markers: BTreeSet<String>,
}

impl<'a> Edits<'a> {
    pub(super) fn new(store: &'a Store, level: Level) -> Self {
        Self {
            store,
            level,
            given: BTreeSet::new(),
            effects: Vec::new(),
            warnings: Vec::new(),
            compares: BTreeMap::new(),
            writes: BTreeMap::new(),
            markers: BTreeSet::new(),
        }
    }

    pub(super) async fn get(&self, key: &str) -> Result<Option<KeyValue>, StoreError> {
        Ok(self.store.cluster().get(key, Consistency::Stale).await?.0)
    }

    pub(super) async fn range(&self, prefix: &str) -> Result<Vec<KeyValue>, StoreError> {
        Ok(self.store.cluster().range(prefix, "", 0, Consistency::Stale).await?.kvs)
    }

    /// Reads a key, and makes the transaction fail if it changes.
    pub(super) async fn pin(&mut self, key: &str) -> Result<Option<KeyValue>, StoreError> {
        let found = self.get(key).await?;
        self.compare(key, found.as_ref().map_or(Revision(0), |kv| kv.mod_revision));
        Ok(found)
    }

    /// The first revision that is given for a key counts.
    pub(super) fn compare(&mut self, key: &str, revision: Revision) {
        self.compares.entry(key.to_owned()).or_insert(revision);
    }

    pub(super) fn put(&mut self, key: &str, value: Vec<u8>) {
        self.writes.insert(key.to_owned(), Some(value));
    }

    pub(super) fn delete(&mut self, key: &str) {
        self.writes.insert(key.to_owned(), None);
    }

    /// Moves a value to a key that is free, or that an earlier edit has freed.
    pub(super) fn relocate(
        &mut self,
        (from, revision): (&str, Revision),
        to: &str,
        value: Vec<u8>,
    ) {
        self.compare(from, revision);
        self.delete(from);
        self.compare(to, Revision(0));
        self.put(to, value);
    }

    /// Writes a key that tells its watchers of a change.
    pub(super) fn mark(&mut self, key: &str) {
        self.markers.insert(key.to_owned());
    }

    /// Edits a document on top of earlier edits. Returns whether it has changed.
    pub(super) async fn rewrite(
        &mut self,
        path: &str,
        edit: Rewrite<'_>,
    ) -> Result<bool, StoreError> {
        if self.given.contains(path) {
            return Ok(false);
        }
        let Some(file) = self.get(path).await? else { return Ok(false) };
        let content = self.writes.get(path).and_then(Option::as_ref).unwrap_or(&file.value);
        let Some(text) = edit(&String::from_utf8_lossy(content)) else { return Ok(false) };
        self.compare(path, file.mod_revision);
        self.put(path, text.into_bytes());
        Ok(true)
    }

    /// A marker that `txn` names must be one that it writes.
    pub(super) fn add_to(self, mut txn: Txn) -> Txn {
        for key in self.markers {
            if !txn.names(&key) {
                txn = txn.put(key, "");
            }
        }
        for (key, revision) in self.compares {
            txn = txn.if_revision(key, revision);
        }
        for (key, value) in self.writes {
            txn = match value {
                Some(value) => txn.put(key, value),
                None => txn.delete(key),
            };
        }
        txn
    }
}
