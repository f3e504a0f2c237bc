//! Removes from answers what a user who has only grants may not see.

use std::collections::BTreeSet;

use cluster::{Consistency, KeyValue, WatchEvent};
use proto::Revision;
use proto::documents::DocumentPath;
use proto::v1::{self, Image, Task};

use crate::access::{Caller, Sight};
use crate::documents::confined::is_library;
use crate::documents::limited::Closed;
use crate::failure::Failure;
use crate::storage::image_uses;
use crate::store::{Store, lenient};

/// Whether the caller may read this version of a file: a document of a VM that the caller sees,
/// from a time when a grant covered it, and not that of an earlier VM with the same name.
pub(super) fn version(
    caller: &Caller,
    sight: &Sight,
    (path, revision): (&str, Revision),
    content: Option<&[u8]>,
) -> bool {
    sight.is_all()
        || matches!(DocumentPath::of(path), Some(DocumentPath::Vm(vm)) if sight.sees_at(vm.as_str(), revision))
            && is_covered(caller, path, content)
        || matches!(DocumentPath::of(path), Some(DocumentPath::VmFirewall(vm)) if sight.sees_at(vm.as_str(), revision))
}

pub(super) fn file(caller: &Caller, sight: &Sight, kv: &KeyValue) -> bool {
    version(caller, sight, (&kv.key, kv.mod_revision), Some(kv.value.as_slice()))
}

fn is_covered(caller: &Caller, path: &str, content: Option<&[u8]>) -> bool {
    let Some(scope) = caller.limited() else { return true };
    let Some(DocumentPath::Vm(vm)) = DocumentPath::of(path) else { return false };
    let spec = content.and_then(|text| lenient::vm_spec(std::str::from_utf8(text).ok()?).ok());
    let tags = spec.as_ref().map(|spec| spec.tags.as_slice());
    scope.role_on(vm.as_str(), tags.unwrap_or_default()).is_some()
}

/// Filters a watch. A VM that loses its granted tag appears to be deleted.
pub(super) struct Watched {
    caller: Caller,
    at_start: Sight,
    gained: BTreeSet<String>,
    lost: BTreeSet<String>,
}

impl Watched {
    pub(super) fn new(caller: Caller, at_start: Sight) -> Self {
        Self { caller, at_start, gained: BTreeSet::new(), lost: BTreeSet::new() }
    }

    pub(super) fn filter(&mut self, event: WatchEvent) -> Option<WatchEvent> {
        if self.at_start.is_all() {
            return Some(event);
        }
        let (key, content) = match &event {
            WatchEvent::Put(kv) => (kv.key.clone(), Some(kv.value.as_slice())),
            WatchEvent::Deleted { key } => (key.clone(), None),
        };
        let Some(DocumentPath::Vm(vm)) = DocumentPath::of(&key) else { return None };
        if let WatchEvent::Put(kv) = &event
            && self.at_start.sees(vm.as_str())
            && !self.at_start.sees_at(vm.as_str(), kv.mod_revision)
        {
            return None;
        }
        if content.is_some() && is_covered(&self.caller, &key, content) {
            self.gained.insert(key);
            return Some(event);
        }
        let was_at_start = self.at_start.sees(vm.as_str()) && self.lost.insert(key.clone());
        (self.gained.remove(&key) || was_at_start).then_some(WatchEvent::Deleted { key })
    }
}

/// A clone's task has the source as its subject, but describes the new VM. A failed creation may
/// have the name of somebody else's VM.
pub(super) fn task(caller: &Caller, sight: &Sight, began_at: Revision, task: &Task) -> bool {
    sight.is_all()
        || task.user == caller.user
        || task.kind.starts_with("vm.")
            && !matches!(task.kind.as_str(), "vm.copy" | "vm.create" | "vm.import")
            && sight.sees_at(&task.subject, began_at)
}

/// The nodes' names and states, and the caller's VMs on them.
pub(super) fn nodes(sight: &Sight, nodes: Vec<v1::Node>) -> Vec<v1::Node> {
    if sight.is_all() {
        return nodes;
    }
    let bare = |node: v1::Node| v1::Node {
        node_id: node.node_id,
        name: node.name,
        state: node.state,
        vms: node.vms.into_iter().filter(|vm| sight.sees(vm)).collect(),
        ..v1::Node::default()
    };
    nodes.into_iter().map(bare).collect()
}

/// The pools without their paths, servers and accounts.
pub(super) fn pools(caller: &Caller, pools: Vec<v1::Pool>) -> Vec<v1::Pool> {
    if !caller.is_limited() {
        return pools;
    }
    let bare = |pool: v1::Pool| v1::Pool {
        name: pool.name,
        kind: pool.kind,
        nodes: pool.nodes,
        capacity_bytes: pool.capacity_bytes,
        free_bytes: pool.free_bytes,
        promised_bytes: pool.promised_bytes,
        overcommit_limit: pool.overcommit_limit,
        ..v1::Pool::default()
    };
    pools.into_iter().map(bare).collect()
}

/// The images of the caller's VMs, and those that everybody may use.
pub(super) async fn images(
    caller: &Caller,
    store: &Store,
    mut images: Vec<Image>,
) -> Result<Vec<Image>, Failure> {
    let Some(scope) = caller.limited() else { return Ok(images) };
    let (mut own, mut written) = (BTreeSet::new(), BTreeSet::new());
    let sorted = store.with_specs(Consistency::Stale, |specs| {
        for (vm, spec) in specs {
            let is_seen = scope.role_on(vm.as_str(), &spec.tags).is_some();
            for used in image_uses(spec).filter(|used| is_seen || used.written) {
                let set = if is_seen { &mut own } else { &mut written };
                set.insert(used.image.into_owned());
            }
        }
    });
    sorted.await?;
    let closed = Closed::read(store, Some(scope)).await?;
    images.retain(|image| {
        let reference = format!("{}/{}", image.pool, image.name);
        let is_open = is_library(image) && !closed.pools.contains(&image.pool);
        own.contains(&reference) || is_open && !written.contains(&reference)
    });
    Ok(images)
}
