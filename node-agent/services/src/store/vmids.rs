//! Numeric VM IDs: which are free, and which VM a number means.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, PoisonError};

use cluster::{Consistency, Txn};
use proto::record::VmidRecord;
use proto::{Name, VMIDS, keys};

use super::{RecordError, Store, json};

/// The IDs that have a record, and those that this node is about to assign.
#[derive(Debug)]
pub(super) struct Vmids {
    taken: BTreeSet<u32>,
    /// The IDs that are names of VMs. They are never assigned automatically.
    names: BTreeSet<u32>,
    /// The lowest ID that is not in `taken`.
    lowest: u32,
    reserved: Arc<Mutex<BTreeSet<u32>>>,
}

impl Default for Vmids {
    fn default() -> Self {
        let (taken, names) = (BTreeSet::new(), BTreeSet::new());
        Self { taken, names, lowest: *VMIDS.start(), reserved: Arc::default() }
    }
}

impl Vmids {
    pub(super) fn set(&mut self, id: u32, is_taken: bool) {
        if is_taken {
            self.taken.insert(id);
            while self.taken.contains(&self.lowest) {
                self.lowest += 1;
            }
        } else if self.taken.remove(&id) && VMIDS.contains(&id) {
            self.lowest = self.lowest.min(id);
        }
    }

    pub(super) fn set_name(&mut self, name: &Name, exists: bool) {
        let Some(id) = vmid_in(name) else { return };
        if exists {
            self.names.insert(id);
        } else {
            self.names.remove(&id);
        }
    }

    /// The `count` lowest free IDs, except those in `avoid`.
    pub(super) fn reserve(&self, count: usize, avoid: &BTreeSet<u32>) -> Reservation {
        let mut reserved = self.reserved.lock().unwrap_or_else(PoisonError::into_inner);
        let is_free = |id: &u32| {
            ![&self.taken, &self.names, &*reserved, avoid].iter().any(|it| it.contains(id))
        };
        let ids: Vec<u32> = (self.lowest..=*VMIDS.end()).filter(is_free).take(count).collect();
        reserved.extend(ids.iter().copied());
        Reservation { ids, reserved: self.reserved.clone() }
    }
}

/// Free IDs that no other request on this node gets until this is dropped. That only spares
/// concurrent requests a retry: [`taking_vmid`] keeps the IDs unique.
#[derive(Debug, Default)]
pub struct Reservation {
    ids: Vec<u32>,
    reserved: Arc<Mutex<BTreeSet<u32>>>,
}

impl Reservation {
    pub fn ids(&self) -> &[u32] {
        &self.ids
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        let mut reserved = self.reserved.lock().unwrap_or_else(PoisonError::into_inner);
        for id in &self.ids {
            reserved.remove(id);
        }
    }
}

/// Records that `vm` has the ID; the transaction fails if another VM has it. The caller writes the
/// placement in the same transaction.
pub fn taking_vmid(txn: Txn, id: u32, vm: &Name) -> Txn {
    txn.if_absent(keys::vmid(id)).put(keys::vmid(id), json(&VmidRecord { vm: vm.clone() }))
}

/// The ID that a name spells, if it is one.
pub fn vmid_in(name: &Name) -> Option<u32> {
    let id = name.as_str().parse::<u32>().ok()?;
    (VMIDS.contains(&id) && !name.as_str().starts_with('0')).then_some(id)
}

impl Store {
    /// The VM that has this numeric ID, as far as this node has applied.
    pub async fn vmid_holder(&self, id: u32) -> Result<Option<Name>, RecordError> {
        let record = self.record::<VmidRecord>(&keys::vmid(id), Consistency::Stale).await?;
        Ok(record.map(|record| record.value.vm))
    }

    /// The VM that a user means by `name`: the one with that name, or else the one with that
    /// numeric ID. `name` itself if there is neither.
    pub async fn resolve_vm(&self, name: Name) -> Result<Name, RecordError> {
        let Some(id) = vmid_in(&name) else { return Ok(name) };
        let (cluster, key) = (self.cluster(), keys::placement(&name));
        // `vm show` and `vm console` work without a quorum.
        let (namesake, _) = match cluster.get(&key, Consistency::Linearizable).await {
            Ok(found) => found,
            Err(_) => cluster.get(&key, Consistency::Stale).await?,
        };
        if namesake.is_some() {
            return Ok(name);
        }
        Ok(self.vmid_holder(id).await?.unwrap_or(name))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_lowest_free_ids_are_reserved_once() {
        let (mut vmids, none) = (Vmids::default(), BTreeSet::new());
        for id in [101, 100, 103, 9000] {
            vmids.set(id, true);
        }
        let first = vmids.reserve(2, &BTreeSet::from([104]));
        assert_eq!(first.ids(), [102, 105]);
        assert_eq!(vmids.reserve(2, &none).ids(), [104, 106]);
        drop(first);
        vmids.set(100, false);
        assert_eq!(vmids.reserve(2, &none).ids(), [100, 102]);
        let name: Name = "100".parse().unwrap();
        vmids.set_name(&name, true);
        assert_eq!(vmids.reserve(1, &none).ids(), [102]);
        vmids.set_name(&name, false);
        assert_eq!(vmids.reserve(1, &none).ids(), [100]);
    }
}
