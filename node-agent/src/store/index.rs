//! The parsed configuration in memory, updated one key at a time. It is derived from the store and
//! never stored, because older nodes would not maintain it. `catch_up.rs` feeds it.
//!
//! Invariant: the result depends only on each key's latest value, not on the order of the changes.

use std::collections::{BTreeMap, BTreeSet};
use std::mem::take;
use std::sync::Arc;

use cluster::KeyValue;
use ha_manager::{ClusterState, Mobility, Policy, Timing, VmView};
use proto::record::Placement;
use proto::{Name, NodeId, Revision, ValidatedVmSpec, VmSpec, keys};

use super::documents::name_in;
use super::snapshot::{ClusterKeys, mobility, wishes};
use super::{RecordError, Snapshot};
use crate::storage::{Pools, image_uses};

/// An image as `pool/name`, and whether it is written.
pub(crate) type ImageAccess = (String, bool);

#[derive(Debug)]
pub(super) struct Index {
    /// Its VMs and documents are always current, and the rest while `derived_for` is set. It is
    /// changed in place, unless a reader still holds it: then it is copied once.
    snapshot: Arc<Snapshot>,
    /// The members and the timing that the rest of the snapshot was derived for.
    derived_for: Option<(Vec<NodeId>, Timing)>,
    cluster_keys: ClusterKeys,
    pools: Pools,
    /// The VM documents that are valid.
    specs: BTreeMap<Name, ValidatedVmSpec>,
    users: BTreeMap<ImageAccess, BTreeSet<Name>>,
    /// For the VMs whose storage only some nodes reach.
    eligible: BTreeMap<Name, BTreeSet<NodeId>>,
    /// The placements that cannot be decoded, with the reason.
    malformed: BTreeMap<Name, String>,
}

impl Default for Index {
    fn default() -> Self {
        let snapshot = Snapshot {
            state: ClusterState::default(),
            documents: BTreeMap::new(),
            pools: Vec::new(),
            policy: Policy::default(),
            disarmed: None,
            unarmed: BTreeMap::new(),
        };
        Self {
            snapshot: Arc::new(snapshot),
            derived_for: None,
            cluster_keys: ClusterKeys::default(),
            pools: Pools::default(),
            specs: BTreeMap::new(),
            users: BTreeMap::new(),
            eligible: BTreeMap::new(),
            malformed: BTreeMap::new(),
        }
    }
}

impl Index {
    /// Takes a key's new value; `None` if it was deleted.
    pub(super) fn set(&mut self, key: &str, kv: Option<&KeyValue>) {
        if let Some(name) = key.strip_prefix(keys::PLACEMENTS).and_then(|name| name.parse().ok()) {
            self.set_placement(name, kv);
        } else if let Some(name) = name_in(keys::VMS, key) {
            self.set_document(&name, kv);
        } else if ClusterKeys::covers(key) {
            self.cluster_keys.set(key, kv);
            self.derived_for = None;
        }
        if key == keys::STORAGE_DOCUMENT {
            // `snapshot` reports an invalid document.
            self.pools = Pools::new(self.cluster_keys.pools().unwrap_or_default());
            let names: Vec<Name> = self.snapshot.state.vms.keys().cloned().collect();
            names.iter().for_each(|name| self.refresh(name));
        }
    }

    pub(super) fn vm_count(&self) -> usize {
        self.snapshot.state.vms.len()
    }

    /// Fails while a record or a cluster-wide document cannot be read.
    pub(super) fn snapshot(
        &mut self,
        members: Vec<NodeId>,
        timing: Timing,
    ) -> Result<Arc<Snapshot>, RecordError> {
        if let Some((name, why)) = self.malformed.first_key_value() {
            return Err(RecordError::Malformed { key: keys::placement(name), why: why.clone() });
        }
        let wanted = (members, timing);
        if self.derived_for.as_ref() != Some(&wanted) {
            let mut new = self.cluster_keys.snapshot(&wanted.0, timing, self.eligible.clone())?;
            let old = Arc::make_mut(&mut self.snapshot);
            new.state.vms = take(&mut old.state.vms);
            new.documents = take(&mut old.documents);
            *old = new;
            self.derived_for = Some(wanted);
        }
        Ok(self.snapshot.clone())
    }

    /// The VMs whose documents have one of these accesses.
    pub(super) fn users(&self, accesses: &BTreeSet<ImageAccess>) -> BTreeSet<Name> {
        accesses.iter().filter_map(|access| self.users.get(access)).flatten().cloned().collect()
    }

    fn set_placement(&mut self, name: Name, kv: Option<&KeyValue>) {
        self.malformed.remove(&name);
        if let Some(kv) = kv {
            match serde_json::from_slice(&kv.value) {
                Ok(placement) => return self.place(name, placement, kv.mod_revision),
                Err(error) => drop(self.malformed.insert(name.clone(), error.to_string())),
            }
        }
        self.set_eligible(&name, None);
        Arc::make_mut(&mut self.snapshot).state.vms.remove(&name);
    }

    fn set_document(&mut self, name: &Name, kv: Option<&KeyValue>) {
        for access in self.specs.remove(name).map(|old| accesses(&old)).unwrap_or_default() {
            let Some(users) = self.users.get_mut(&access) else { continue };
            users.remove(name);
            if users.is_empty() {
                self.users.remove(&access);
            }
        }
        let text = kv.map(|kv| String::from_utf8_lossy(&kv.value).into_owned());
        if let Some(spec) = text.as_deref().and_then(|text| VmSpec::parse(text).ok()) {
            for access in accesses(&spec) {
                self.users.entry(access).or_default().insert(name.clone());
            }
            self.specs.insert(name.clone(), spec);
        }
        let documents = &mut Arc::make_mut(&mut self.snapshot).documents;
        match text {
            Some(text) => drop(documents.insert(name.clone(), text)),
            None => drop(documents.remove(name)),
        }
        self.refresh(name);
    }

    /// Derives a VM's view again, after its document or the pools have changed.
    fn refresh(&mut self, name: &Name) {
        let Some(view) = self.snapshot.state.vms.get(name) else { return };
        let (placement, mod_revision) = (view.placement.clone(), view.mod_revision);
        self.place(name.clone(), placement, mod_revision);
    }

    fn place(&mut self, name: Name, placement: Placement, mod_revision: Revision) {
        let spec = self.specs.get(&name).map(ValidatedVmSpec::get);
        let wishes = Arc::new(spec.map(wishes).unwrap_or_default());
        let (mobility, eligible) = match spec {
            Some(spec) => mobility(spec, placement.owner, &self.pools),
            None => (Mobility::Bound, None),
        };
        self.set_eligible(&name, eligible);
        let view = VmView { placement, mod_revision, mobility, wishes };
        Arc::make_mut(&mut self.snapshot).state.vms.insert(name, view);
    }

    fn set_eligible(&mut self, name: &Name, nodes: Option<BTreeSet<NodeId>>) {
        if self.eligible.get(name) == nodes.as_ref() {
            return;
        }
        // The snapshot's rules hold a copy.
        self.derived_for = None;
        match nodes {
            Some(nodes) => drop(self.eligible.insert(name.clone(), nodes)),
            None => drop(self.eligible.remove(name)),
        }
    }
}

fn accesses(spec: &VmSpec) -> Vec<ImageAccess> {
    image_uses(spec).map(|used| (used.image.into_owned(), used.written)).collect()
}
