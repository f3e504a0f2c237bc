//! Reads what the validation of some changes depends on. For a change of a VM that is not every other
//! VM, but only those that it shares an image with or starts after.

use std::collections::BTreeSet;

use cluster::{Consistency, FileChange, KeyValue, StoreError};
use proto::documents::{DocumentPath, classify};
use proto::record::DiskClaim;
use proto::{Level, Name, Revision, VmSpec, keys};

use super::paths;
use super::plan::Present;
use crate::storage::image_uses;
use crate::store::{RecordError, Store, Versioned};
use crate::upgrade;

pub(super) fn has_documents(changes: &[FileChange]) -> bool {
    changes.iter().any(|change| DocumentPath::of(&change.path).is_some())
}

/// All of [`Present`] but the nodes, and the store's revision.
pub(super) async fn read(
    store: &Store,
    changes: &[FileChange],
) -> Result<(Present, Revision), RecordError> {
    let cluster = store.cluster();
    // The one read that asks the quorum; those after it see at least as much.
    let (_, revision) = cluster.get(keys::STORAGE_DOCUMENT, Consistency::Linearizable).await?;
    let mut present = Present::default();
    let mut wanted: BTreeSet<String> = BTreeSet::new();
    let documents = has_documents(changes);
    for change in changes.iter().filter(|change| classify(&change.path).is_ok()) {
        let bare = change.path.trim_end_matches('/');
        wanted.extend(paths::above(&change.path).map(str::to_owned));
        wanted.insert(change.path.clone());
        if documents && bare.starts_with(keys::VMS) {
            // A file that has the name of a new directory.
            wanted.insert(bare.to_owned());
        }
        let found = cluster.range(&format!("{bare}/"), "", 2, Consistency::Stale).await?;
        if found.kvs.iter().any(|kv| kv.key != change.path) {
            present.folders.insert(change.path.clone());
        }
    }
    if documents {
        let (record, _) = cluster.get(keys::ADDRESSES, Consistency::Stale).await?;
        present.addresses = record.map(|kv| kv.mod_revision).unwrap_or_default();
        let shared = [
            keys::STORAGE_DOCUMENT,
            keys::NETWORKS_DOCUMENT,
            keys::MAPPINGS_DOCUMENT,
            keys::RULES_DOCUMENT,
        ];
        wanted.extend(shared.map(str::to_owned));
        // Before the roles that it guards: a change between the two reads must fail the comparison.
        let (record, _) = cluster.get(keys::ADMINISTRATION, Consistency::Stale).await?;
        present.administration = record.map(|kv| kv.mod_revision).unwrap_or_default();
        read_folder(store, keys::ACCESS, &mut present).await?;
        // Any VM may depend on these documents.
        if changes.iter().any(|change| shared.contains(&change.path.as_str())) {
            read_folder(store, keys::VMS, &mut present).await?;
        }
        read_level(store, &mut present).await?;
        if changes.iter().any(|change| change.path.starts_with(keys::ACCESS)) {
            present.certified = cluster.certified_clients().await?;
        }
    }
    for path in &wanted {
        read_file(store, path, &mut present).await?;
    }
    read_related(store, changes, &mut present).await?;
    present.vmids = super::vmid::read(store, changes, &present).await?;
    Ok((present, revision))
}

/// An unreadable level record counts as level 0, so that it blocks new features and no other change.
async fn read_level(store: &Store, present: &mut Present) -> Result<(), StoreError> {
    match upgrade::level(store, Consistency::Stale).await {
        Ok(level) => (present.level, present.level_revision) = (level.value, level.revision),
        Err(RecordError::Store(error)) => return Err(error),
        Err(error) => tracing::warn!("{error}"),
    }
    if present.level < Level::MAX {
        present.members = upgrade::published(store.cluster()).await?;
    }
    Ok(())
}

/// Adds the placements and disk claims of the VMs that change, and the documents of related VMs.
async fn read_related(
    store: &Store,
    changes: &[FileChange],
    present: &mut Present,
) -> Result<(), RecordError> {
    let mut disks: BTreeSet<String> = BTreeSet::new();
    let mut conflicting: BTreeSet<(String, bool)> = BTreeSet::new();
    let mut predecessors: Vec<Name> = Vec::new();
    for change in changes {
        let Some(DocumentPath::Vm(name)) = DocumentPath::of(&change.path) else { continue };
        if present.files.get(&change.path).map(|file| &file.value) == change.content.as_ref() {
            continue;
        }
        if let Some(placement) = store.record(&keys::placement(&name), Consistency::Stale).await? {
            present.placements.insert(name.clone(), placement);
        }
        if let Some(old) = present.spec(&name) {
            disks.extend(image_uses(&old).map(|used| used.image.into_owned()));
        } else if present.placements.contains_key(&name) {
            // The document is unreadable, so only the claims say which disks the VM has.
            let claims = store.cluster().range(keys::DISKS, "", 0, Consistency::Stale).await?;
            let is_own = |kv: &&KeyValue| {
                serde_json::from_slice::<DiskClaim>(&kv.value).is_ok_and(|claim| claim.vm == name)
            };
            let own = claims.kvs.iter().filter(is_own);
            disks.extend(own.map(|kv| kv.key[keys::DISKS.len()..].to_owned()));
        }
        // The plan refuses a document that is too large or invalid.
        let content = change.content.as_deref().filter(|bytes| bytes.len() <= paths::FILE_MAX);
        let new = content.and_then(|bytes| VmSpec::parse(&String::from_utf8_lossy(bytes)).ok());
        let Some(new) = new else { continue };
        for used in image_uses(&new) {
            let image = used.image.into_owned();
            if used.written {
                conflicting.insert((image.clone(), false));
            }
            conflicting.insert((image.clone(), true));
            disks.insert(image);
        }
        predecessors.extend(new.ha.after.iter().cloned());
    }
    if !conflicting.is_empty() {
        for name in store.image_users(&conflicting, Consistency::Stale).await? {
            read_file(store, &keys::vm_document(&name), present).await?;
        }
    }
    for image in disks {
        if let Some(claim) = store.record(&keys::disk_claim(&image), Consistency::Stale).await? {
            present.claims.insert(image, claim);
        }
    }
    let mut visited: BTreeSet<Name> = BTreeSet::new();
    while let Some(name) = predecessors.pop() {
        if visited.insert(name.clone()) {
            read_file(store, &keys::vm_document(&name), present).await?;
            predecessors
                .extend(present.spec(&name).map(|it| it.ha.after.clone()).unwrap_or_default());
        }
    }
    Ok(())
}

/// Keeps a file that was read before: the transaction compares the revision that was validated.
async fn read_file(store: &Store, path: &str, present: &mut Present) -> Result<(), StoreError> {
    if !present.files.contains_key(path) {
        let (kv, _) = store.cluster().get(path, Consistency::Stale).await?;
        present.files.extend(kv.map(file));
    }
    Ok(())
}

async fn read_folder(store: &Store, prefix: &str, present: &mut Present) -> Result<(), StoreError> {
    let range = store.cluster().range(prefix, "", 0, Consistency::Stale).await?;
    present.files.extend(range.kvs.into_iter().map(file));
    Ok(())
}

fn file(kv: KeyValue) -> (String, Versioned<Vec<u8>>) {
    (kv.key, Versioned { value: kv.value, revision: kv.mod_revision })
}

#[cfg(test)]
mod tests {
    use cluster::{Retention, Txn};
    use proto::{NodeId, VmId};

    use super::*;
    use crate::documents::plan::{NewVm, plan};
    use crate::test_store::TestStore;

    const STORAGE: &str = "[pools.p]\nkind = \"shared-dir\"\npath = \"/mnt/vms\"\n";

    /// A VM that boots `kernel`, writes `disk` and starts after the VMs in the TOML list `after`.
    fn vm(name: &str, kernel: &str, disk: &str, after: &str) -> FileChange {
        let text = format!(
            "name = \"{name}\"\nmemory = \"64MiB\"\n[boot]\nkernel = \"p/{kernel}\"\n\
             [[disks]]\nimage = \"p/{disk}\"\n[ha]\nenabled = true\nafter = [{after}]\n"
        );
        FileChange::write(format!("vms/{name}.toml"), text)
    }

    /// The transaction, or the refusals.
    fn outcome(present: &Present, changes: &[FileChange], id: u128) -> Result<Txn, String> {
        let id = VmId(uuid::Uuid::from_u128(id));
        let planned = plan(present, changes, &mut |_| {
            Ok(NewVm { id, owner: NodeId(1), event: String::new() })
        });
        planned.map(|plan| plan.txn).map_err(|refusals| format!("{refusals:?}"))
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn reading_only_related_vms_gives_the_same_transaction_as_reading_all() {
        let test = TestStore::start(Retention::default()).await;
        test.commit(Txn::new().put(keys::STORAGE_DOCUMENT, STORAGE)).await;
        let remove = |name: &str| FileChange::remove(format!("vms/{name}.toml"));
        let steps = [
            (true, vec![vm("unrelated", "kernel", "unrelated", "")]),
            (true, vec![vm("a", "own-kernel", "a", "")]),
            (true, vec![vm("b", "kernel", "b", "'a'")]),
            (true, vec![vm("c", "kernel", "c", "'b'")]),
            (false, vec![vm("a", "own-kernel", "a", "'c'")]),
            (false, vec![vm("d", "kernel", "d", "'missing'")]),
            (false, vec![vm("d", "kernel", "a", "")]),
            (false, vec![vm("d", "b", "d", "")]),
            (false, vec![vm("d", "kernel", "own-kernel", "")]),
            (true, vec![vm("a", "kernel", "a2", ""), vm("d", "kernel", "own-kernel", "'c'")]),
            (true, vec![remove("c")]),
            (true, vec![vm("e", "kernel", "c", "")]),
            (false, vec![FileChange::write(keys::STORAGE_DOCUMENT, "")]),
        ];
        for (id, (is_valid, changes)) in (1u128..).zip(steps) {
            let (related, _) = read(&test.store, &changes).await.unwrap();
            let mut all = related.clone();
            read_folder(&test.store, keys::VMS, &mut all).await.unwrap();
            all.placements = test.store.placements(Consistency::Stale).await.unwrap();
            all.claims = test.store.claims(Consistency::Stale).await.unwrap();
            let planned = outcome(&related, &changes, id);
            assert_eq!(planned, outcome(&all, &changes, id), "step {id}");
            assert_eq!(planned.is_ok(), is_valid, "step {id}: {planned:?}");
            let reads_all = changes[0].path == keys::STORAGE_DOCUMENT;
            assert_eq!(related.files.contains_key("vms/unrelated.toml"), reads_all, "step {id}");
            if let Ok(txn) = planned {
                test.commit(txn).await;
            }
        }
        test.stop().await;
    }
}
