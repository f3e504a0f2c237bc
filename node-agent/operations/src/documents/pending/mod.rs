//! Pending changes: settings that a VM gets at its next cold start.
//!
//! The document always describes the running machine, so migration, backup and hot-plug need not
//! know of them. One record under the VM's UUID holds the document before and after the changes.
//! Their difference is merged into whatever the document has become since.
//!
//! Invariants:
//! - A transaction that writes the record also writes the document, whose revision covers both.
//! - The changes reserve nothing. They pass every check of a document write, within their author's
//!   grants and quota, when they are made and again when they are applied.
//!   `image delete` refuses their images, but they do not compare its lock.

mod apply;
mod merge;
mod write;

use cluster::{Consistency, FileChange, KeyValue};
use proto::documents::{DocumentPath, rewrite_vm};
use proto::record::Placement;
use proto::{Name, Reason, VmSpec, keys, v1};
use serde::{Deserialize, Serialize};

pub use self::apply::{apply_at_boot, apply_before_start};
use self::merge::Winner;
pub use self::write::{commit, revert};
use super::plan::{Plan, Present, extend};
use super::{Done, Rejection};
use crate::access::Scope;
use crate::failure::Failure;
use crate::storage::image_uses;
use crate::store::{RecordError, Store, Versioned, json, lenient};

/// What a document write returns if it reaches the store.
type Outcome = Result<Done, Vec<Rejection>>;

/// The value of [`keys::pending`].
#[derive(Debug, Serialize, Deserialize)]
struct Record {
    /// The VM's document when the changes were made.
    base: String,
    /// The same with the changes.
    next: String,
    author: Author,
}

/// The user who last edited the changes.
#[derive(Debug, Clone, Serialize, Deserialize)]
struct Author {
    user: String,
    /// The VM's name in `scope`.
    vm: Name,
    scope: Option<Scope>,
}

/// A version of a VM's document.
#[derive(Debug, Clone)]
struct Version {
    text: String,
    spec: VmSpec,
}

impl Version {
    fn parse(text: &str) -> Option<Self> {
        Some(Self { text: text.to_owned(), spec: lenient::vm_spec(text).ok()?.get().clone() })
    }

    fn changed_to(&self, spec: VmSpec) -> Result<Self, Failure> {
        let text = rewrite_vm(&self.text, &self.spec, &spec).map_err(Failure::internal)?;
        Ok(Self { text, spec })
    }
}

impl Record {
    /// The document of the next start. `None`: no change is left.
    fn merged_into(&self, current: &Version) -> Option<Version> {
        let mut next = Version::parse(&self.next)?;
        if current.text != self.base {
            let base = Version::parse(&self.base)?;
            let merged = merge::merge(&base.spec, &next.spec, &current.spec, Winner::Current);
            next = current.changed_to(merged).ok()?;
        }
        (!merge::changes(&current.spec, &next.spec).is_empty()).then_some(next)
    }
}

/// A VM with its pending changes.
#[derive(Debug)]
struct State {
    placement: Versioned<Placement>,
    current: Versioned<Version>,
    pending: Option<(Version, Author)>,
}

impl State {
    /// `None`: there is no such VM, or its document is unreadable.
    async fn read(store: &Store, vm: &Name, at: Consistency) -> Result<Option<Self>, RecordError> {
        // The document first: its revision must not be newer than the record.
        let Some(document) = store.document(vm, at).await? else { return Ok(None) };
        let placement = store.record::<Placement>(&keys::placement(vm), Consistency::Stale).await?;
        let (Some(placement), Some(value)) = (placement, Version::parse(&document.value)) else {
            return Ok(None);
        };
        let key = keys::pending(placement.value.vm_id);
        let record = store.record_if_readable::<Record>(&key, Consistency::Stale).await?;
        let record = record.and_then(|it| it.value);
        let pending = record.and_then(|it| Some((it.merged_into(&value)?, it.author)));
        Ok(Some(Self {
            placement,
            current: Versioned { value, revision: document.revision },
            pending,
        }))
    }

    fn next(&self) -> &Version {
        self.pending.as_ref().map_or(&self.current.value, |(next, _)| next)
    }

    fn path(&self) -> String {
        keys::vm_document(&self.current.value.spec.name)
    }

    fn key(&self) -> String {
        keys::pending(self.placement.value.vm_id)
    }
}

/// Makes an ordinary write drop the pending changes that it supersedes, so that they do not return
/// with the old value.
pub(super) async fn rebase(
    store: &Store,
    present: &Present,
    changes: &[FileChange],
    plan: &mut Plan,
) -> Result<(), RecordError> {
    for change in changes {
        let Some(DocumentPath::Vm(vm)) = DocumentPath::of(&change.path) else { continue };
        let (Some(placement), Some(content)) = (present.placements.get(&vm), &change.content)
        else {
            continue;
        };
        let key = keys::pending(placement.value.vm_id);
        let stored = store.record_if_readable::<Record>(&key, Consistency::Stale).await?;
        let Some(record) = stored.and_then(|it| it.value) else { continue };
        let Some(new) = Version::parse(&String::from_utf8_lossy(content)) else { continue };
        match record.merged_into(&new) {
            None => extend(plan, |txn| txn.delete(key)),
            Some(next) if Version::parse(&next.text).is_some() => {
                let record = Record { base: new.text, next: next.text, ..record };
                extend(plan, |txn| txn.put(key, json(&record)));
            }
            // The changes no longer fit the document. They stay listed until they are reverted.
            Some(_) => {}
        }
    }
    Ok(())
}

/// Adds the pending changes to a file that was just read, if it is a VM's document.
pub async fn include(store: &Store, file: &mut KeyValue) -> Result<(), Failure> {
    if let Some(DocumentPath::Vm(vm)) = DocumentPath::of(&file.key)
        && let Some(state) = State::read(store, &vm, Consistency::Stale).await?
        && state.current.revision == file.mod_revision
    {
        file.value = state.next().text.clone().into_bytes();
    }
    Ok(())
}

/// A VM's document with its pending changes. `None`: it has none.
pub(crate) async fn next_spec(store: &Store, vm: &Name) -> Result<Option<VmSpec>, Failure> {
    let state = State::read(store, vm, Consistency::Stale).await?;
    Ok(state.and_then(|state| state.pending).map(|(next, _)| next.spec))
}

/// Refuses to delete or replace an image that a VM gets at its next start.
pub async fn check_not_needed(store: &Store, image: &str) -> Result<(), Failure> {
    let uses = |spec: &VmSpec| image_uses(spec).any(|used| used.image == image);
    let records = store.cluster().range(keys::PENDING, "", 0, Consistency::Linearizable).await?;
    if records.kvs.is_empty() {
        return Ok(());
    }
    // A record may have been written before its VM was renamed, or before a disk was moved.
    let (placements, _) = store.readable_placements(Consistency::Stale).await?;
    for (vm, placement) in &placements {
        let key = keys::pending(placement.value.vm_id);
        if records.kvs.binary_search_by(|kv| kv.key.cmp(&key)).is_ok()
            && next_spec(store, vm).await?.is_some_and(|spec| uses(&spec))
        {
            let cause = format!("image `{image}` is named in the pending changes of VM `{vm}`");
            return Err(Failure::new(Reason::InUse, cause)
                .with_remedy(format!("discard them first with `clusterctl vm revert {vm}`")));
        }
    }
    Ok(())
}

/// Refuses to delete a VM's disks while the removal of one is pending: its user may want to keep it.
pub(crate) async fn check_no_detach(store: &Store, vm: &Name) -> Result<(), Failure> {
    let Some(state) = State::read(store, vm, Consistency::Stale).await? else { return Ok(()) };
    let (disks, next) = (&state.current.value.spec.disks, &state.next().spec.disks);
    let detached =
        disks.iter().find(|disk| !disk.readonly && next.iter().all(|it| it.image != disk.image));
    let Some(disk) = detached else { return Ok(()) };
    let cause = format!("the removal of disk `{}` from VM `{vm}` is still pending", disk.image);
    Err(Failure::new(Reason::WrongState, cause).with_remedy(format!(
        "to keep the disk, remove it with `clusterctl vm edit {vm}`; to delete it too, run \
         `clusterctl vm revert {vm}` first"
    )))
}

/// Fills in the pending changes of VMs that have their ID and document.
pub async fn describe(store: &Store, vms: &mut [v1::Vm]) -> Result<(), RecordError> {
    let only = if let [vm] = &*vms { vm.id.as_str() } else { "" };
    let prefix = format!("{}{only}", keys::PENDING);
    let records = store.cluster().range(&prefix, "", 0, Consistency::Stale).await?.kvs;
    for vm in vms {
        let found =
            records.binary_search_by(|kv| kv.key[keys::PENDING.len()..].cmp(vm.id.as_str()));
        if let Ok(at) = found
            && let Ok(record) = serde_json::from_slice::<Record>(&records[at].value)
            && let Some(current) = Version::parse(&vm.document)
            && let Some(next) = record.merged_into(&current)
        {
            vm.pending = merge::changes(&current.spec, &next.spec);
            vm.pending_document = next.text;
        }
    }
    Ok(())
}

fn first_failure(refusals: &[Rejection]) -> Failure {
    refusals.first().map_or_else(|| Failure::internal("refused"), Rejection::failure)
}

#[cfg(test)]
mod tests {
    use cluster::{Retention, Txn};
    use proto::{NodeId, VmId};

    use super::*;
    use crate::test_store::TestStore;

    #[tokio::test]
    async fn pending_changes_keep_their_image_until_they_are_superseded() {
        let test = TestStore::start(Retention::default()).await;
        let document = |vm: &str, firmware: &str| {
            format!("name = '{vm}'\nmemory = '64MiB'\n[boot]\nfirmware = 'p/{firmware}'\n")
        };
        // The VM was renamed after the changes were made.
        let (shop, id): (Name, _) = ("shop".parse().unwrap(), VmId(uuid::Uuid::from_u128(7)));
        let author = Author { user: "ann".to_owned(), vm: "web".parse().unwrap(), scope: None };
        let record = Record { base: document("web", "old"), next: document("web", "new"), author };
        let txn = Txn::new()
            .put(keys::vm_document(&shop), document("shop", "old"))
            .put(keys::placement(&shop), json(&Placement::new(id, NodeId(1))))
            .put(keys::pending(id), json(&record));
        test.commit(txn).await;
        let refused = check_not_needed(&test.store, "p/new").await.unwrap_err();
        assert!(refused.to_string().contains("vm revert shop"), "{refused}");
        check_not_needed(&test.store, "p/other").await.unwrap();

        test.commit(Txn::new().put(keys::vm_document(&shop), document("shop", "other"))).await;
        check_not_needed(&test.store, "p/new").await.unwrap();
        test.stop().await;
    }
}
