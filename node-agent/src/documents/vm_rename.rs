//! Renames a stopped VM. One transaction moves its document and records, and rewrites every
//! reference to it. Images keep their names.

use std::collections::BTreeSet;

use cluster::{Consistency, KeyValue, Txn};
use proto::record::{Phase, Placement, VmidRecord};
use proto::{Name, Reason, VmSpec, keys};
use toml_edit::{Array, DocumentMut, Item, Value};

use crate::failure::Failure;
use crate::failure::vm::{being_restored, stop_first};
use crate::storage::image_uses;
use crate::store::events::stamped;
use crate::store::{Store, json, lenient, vmid_in};

/// For the VM's owner, which keeps the VM's disks from being copied meanwhile.
pub(crate) async fn rename(
    store: &Store,
    old: &Name,
    new: &Name,
    author: &str,
) -> Result<(), Failure> {
    cluster::retry_cas!(Failure::contended(format!("VM `{old}`")), {
        let txn = transaction(store, old, new, author).await?;
        if store.cluster().txn(txn.by(author)).await?.committed() {
            return Ok(());
        }
    })
}

async fn transaction(store: &Store, old: &Name, new: &Name, author: &str) -> Result<Txn, Failure> {
    let mut placement = store.placement(old).await?.ok_or_else(|| Failure::vm_not_found(old))?;
    let document = store.document(old, Consistency::Stale).await?;
    let document = document.ok_or_else(|| Failure::vm_not_found(old))?;
    check_free(store, new).await?;
    check_at_rest(old, &placement.value)?;
    let unreadable = |error: &dyn std::fmt::Display| {
        let cause = format!("the document of VM `{old}` is invalid: {error}");
        Failure::new(Reason::UnreadableDocument, cause)
            .with_remedy(format!("repair it with `clusterctl vm edit {old}`"))
    };
    let spec = lenient::vm_spec(&document.value).map_err(|error| unreadable(&error))?;
    if spec.uefi_variables().is_some() && store.cluster().level().is_first_release() {
        let cause = "renaming a UEFI VM needs feature level 1, but the cluster is at level 0";
        return Err(Failure::new(Reason::FeatureLevelTooLow, cause)
            .with_remedy("see `clusterctl cluster upgrade status`"));
    }
    let text = with_name(&document.value, &spec, new).map_err(|error| unreadable(&error))?;
    placement.value.note(stamped(&format!("renamed from {old} by {author}")));

    let mut txn = Txn::new();
    if let Some(id) = vmid_in(new).filter(|id| placement.value.vmid != Some(*id)) {
        if let Some(holder) = store.vmid_holder(id).await? {
            let cause = format!("the name `{id}` is the numeric ID of VM `{holder}`");
            return Err(Failure::new(Reason::VmExists, cause).with_remedy("choose another name"));
        }
        txn = txn.if_absent(keys::vmid(id));
    }
    for (from, revision, to, value) in [
        (keys::vm_document(old), document.revision, keys::vm_document(new), text.into_bytes()),
        (keys::placement(old), placement.revision, keys::placement(new), json(&placement.value)),
    ] {
        txn = txn.if_revision(from.clone(), revision).delete(from);
        txn = txn.if_absent(to.clone()).put(to, value);
    }
    if let Some(id) = placement.value.vmid {
        txn = txn.put(keys::vmid(id), json(&VmidRecord { vm: new.clone() }));
    }
    let txn = with_disk_records(store, txn, &spec, new).await?;
    let txn = with_snapshots(store, txn, old, new).await?;
    let txn = super::firewall::with_renamed_vm(store, txn, old, new).await?;
    with_references(store, txn, old, new).await
}

async fn check_free(store: &Store, new: &Name) -> Result<(), Failure> {
    for key in [keys::vm_document(new), keys::placement(new)] {
        if store.cluster().get(&key, Consistency::Stale).await?.0.is_some() {
            let cause = format!("VM `{new}` already exists");
            return Err(Failure::new(Reason::VmExists, cause).with_remedy("choose another name"));
        }
    }
    if !range(store, &keys::snapshots(new)).await?.is_empty() {
        let cause = format!("a deleted VM `{new}` still has snapshots");
        return Err(Failure::new(Reason::SnapshotExists, cause).with_remedy(format!(
            "choose another name, or delete them; see `clusterctl vm snapshot list {new}`"
        )));
    }
    Ok(())
}

fn check_at_rest(vm: &Name, placement: &Placement) -> Result<(), Failure> {
    if !matches!(placement.phase, Phase::Stopped | Phase::Error | Phase::Unplaceable) {
        return Err(Failure::new(Reason::WrongState, stop_first(vm, placement.phase)));
    }
    if let Some(snapshot) = placement.restoring() {
        return Err(Failure::new(Reason::VmBusy, being_restored(vm, snapshot)));
    }
    let Some(resume) = &placement.resume else { return Ok(()) };
    let cause = format!("VM `{vm}` is to resume from the memory of snapshot `{}`", resume.snapshot);
    Err(Failure::new(Reason::WrongState, cause).with_remedy("start it first, then shut it down"))
}

async fn range(store: &Store, prefix: &str) -> Result<Vec<KeyValue>, Failure> {
    Ok(store.cluster().range(prefix, "", 0, Consistency::Stale).await?.kvs)
}

/// Rewrites the disk claims and the records of replicated volumes. A volume that kept the old name
/// would take its writer from the placement of a later VM of that name.
async fn with_disk_records(
    store: &Store,
    mut txn: Txn,
    spec: &VmSpec,
    new: &Name,
) -> Result<Txn, Failure> {
    let mut paths = BTreeSet::new();
    for used in image_uses(spec) {
        paths.extend([keys::disk_claim(&used.image), format!("{}{}", keys::VOLUMES, used.image)]);
    }
    for key in paths {
        let record = store.record::<serde_json::Value>(&key, Consistency::Stale).await?;
        if let Some(mut record) = record.filter(|it| it.value["vm"] == spec.name.as_str()) {
            record.value["vm"] = new.as_str().into();
            txn = txn.if_revision(key.clone(), record.revision).put(key, json(&record.value));
        }
    }
    Ok(txn)
}

async fn with_snapshots(
    store: &Store,
    mut txn: Txn,
    old: &Name,
    new: &Name,
) -> Result<Txn, Failure> {
    let (from, to) = (keys::snapshots(old), keys::snapshots(new));
    for kv in range(store, &from).await? {
        let key = kv.key.replacen(&from, &to, 1);
        txn = txn.if_revision(kv.key.clone(), kv.mod_revision).delete(kv.key);
        txn = txn.if_absent(key.clone()).put(key, kv.value);
    }
    Ok(txn)
}

/// Rewrites the HA rules, the backup jobs, the port forwards, and `ha.after` of other VMs.
async fn with_references(
    store: &Store,
    mut txn: Txn,
    old: &Name,
    new: &Name,
) -> Result<Txn, Failure> {
    let followers = store.with_specs(Consistency::Stale, |specs| {
        let after = specs.iter().filter(|(name, spec)| *name != old && spec.ha.after.contains(old));
        after.map(|(name, _)| keys::vm_document(name)).collect::<Vec<String>>()
    });
    let mut paths = followers.await?;
    paths.push(keys::RULES_DOCUMENT.to_owned());
    if !store.cluster().level().is_first_release() {
        paths.push(keys::BACKUPS_DOCUMENT.to_owned());
        paths.push(keys::NETWORKS_DOCUMENT.to_owned());
    }
    for path in paths {
        let Some(file) = store.text(&path, Consistency::Stale).await? else { continue };
        txn = txn.if_revision(path.clone(), file.revision);
        let edited = match path == keys::NETWORKS_DOCUMENT {
            true => super::overlays::forwards::with_renamed(&file.value, old, new),
            false => with_reference(&file.value, old, new),
        };
        if let Some(text) = edited {
            txn = txn.put(path, text);
        }
    }
    Ok(txn)
}

/// The VM's own document. The images of the UEFI variables and of the TPM are named after the VM
/// by default, so the document has to name them from now on.
fn with_name(text: &str, spec: &VmSpec, new: &Name) -> Result<String, toml_edit::TomlError> {
    let mut document: DocumentMut = text.parse()?;
    if let Some(name) = document.get_mut("name").and_then(Item::as_value_mut) {
        replace(name, new);
    }
    if let Some(after) = start_order(&mut document) {
        // It may still list a deleted VM of that name.
        after.retain(|name| name.as_str() != Some(new.as_str()));
    }
    if spec.boot.variables.is_none()
        && !spec.state_images().is_empty()
        && let Some(boot) = document.entry("boot").or_insert(toml_edit::table()).as_table_like_mut()
    {
        boot.insert("variables", toml_edit::value(spec.variables_name()));
    }
    Ok(document.to_string())
}

/// The rules, the backup jobs or another VM's document; `None` if it does not name the VM.
fn with_reference(text: &str, old: &Name, new: &Name) -> Option<String> {
    let mut document: DocumentMut = text.parse().ok()?;
    let mut changed = start_order(&mut document).is_some_and(|after| in_list(after, old, new));
    if let Some(rules) = document.as_table_mut().get_mut("rules").and_then(Item::as_table_like_mut)
    {
        for (_, rule) in rules.iter_mut() {
            let vms = rule.as_table_like_mut().and_then(|rule| rule.get_mut("vms"));
            changed |= vms.and_then(Item::as_array_mut).is_some_and(|vms| in_list(vms, old, new));
        }
    }
    if let Some(jobs) = document.as_table_mut().get_mut("jobs").and_then(Item::as_table_like_mut) {
        for (_, job) in jobs.iter_mut() {
            for key in ["vms", "exclude"] {
                let vms = job.as_table_like_mut().and_then(|job| job.get_mut(key));
                changed |=
                    vms.and_then(Item::as_array_mut).is_some_and(|vms| in_list(vms, old, new));
            }
        }
    }
    changed.then(|| document.to_string())
}

fn start_order(document: &mut DocumentMut) -> Option<&mut Array> {
    document.as_table_mut().get_mut("ha")?.as_table_like_mut()?.get_mut("after")?.as_array_mut()
}

fn in_list(names: &mut Array, old: &Name, new: &Name) -> bool {
    if !names.iter().any(|name| name.as_str() == Some(old.as_str())) {
        return false;
    }
    names.retain(|name| name.as_str() != Some(new.as_str()));
    for name in names.iter_mut().filter(|name| name.as_str() == Some(old.as_str())) {
        replace(name, new);
    }
    true
}

/// Keeps the comments and spaces around the value.
fn replace(value: &mut Value, name: &Name) {
    let decor = value.decor().clone();
    *value = Value::from(name.as_str());
    *value.decor_mut() = decor;
}

#[cfg(test)]
mod tests {
    use cluster::Retention;
    use proto::{NodeId, VmId};

    use super::*;
    use crate::storage::replicated::record::VolumeRecord;
    use crate::store::test_store::TestStore;

    fn name(text: &str) -> Name {
        text.parse().unwrap()
    }

    #[test]
    fn a_vm_without_uefi_keeps_its_tpm() {
        let text = "name = \"web\"\nmemory = \"64MiB\"\nmachine = \"q35\"\ntpm = true\n\
                    [[disks]]\nimage = \"p/disk\"\n";
        let spec = VmSpec::parse(text).unwrap();
        let renamed = with_name(text, &spec, &"shop".parse().unwrap()).unwrap();
        assert_eq!(VmSpec::parse(&renamed).unwrap().state_images(), ["p/web.tpm"], "{renamed}");
    }

    #[test]
    fn a_uefi_vm_keeps_its_variables_and_its_comments() {
        for boot in ["[boot]\nuefi = true", "boot = { uefi = true }", "boot.uefi = true"] {
            let text = format!(
                "name = 'web' # the shop\nmemory = '64MiB'\n{boot}\n[[disks]]\nimage = 'p/web.raw'\n"
            );
            let once = with_name(&text, &VmSpec::parse(&text).unwrap(), &name("a")).unwrap();
            let twice = with_name(&once, &VmSpec::parse(&once).unwrap(), &name("b")).unwrap();
            assert!(twice.starts_with("name = \"b\" # the shop\n"), "{twice}");
            let variables = VmSpec::parse(&twice).unwrap().uefi_variables();
            assert_eq!(variables.as_deref(), Some("p/web.efivars"), "{twice}");
        }
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn replicated_volumes_follow_their_vm() {
        let test = TestStore::start(Retention::default()).await;
        let (web, pool) = (name("web"), name("p"));
        let document = "name = 'web'\nmemory = '64MiB'\nboot.kernel = 'p/kernel'\n\
                        disks = [{ image = 'p/own' }, { image = 'p/tools', readonly = true }]";
        let placement = Placement::new(VmId(uuid::Uuid::nil()), NodeId(1));
        let volume = VolumeRecord::new("x", 1000, 512, NodeId(1), NodeId(2));
        let used_by = |vm: &str| VolumeRecord { vm: Some(name(vm)), ..volume.clone() };
        let txn = Txn::new()
            .put(keys::vm_document(&web), document)
            .put(keys::placement(&web), json(&placement))
            .put(VolumeRecord::key(&pool, "own"), json(&used_by("web")))
            .put(VolumeRecord::key(&pool, "tools"), json(&used_by("db")));
        test.commit(txn).await;
        rename(&test.store, &web, &name("shop"), "ann").await.unwrap();
        for (disk, vm) in [("own", "shop"), ("tools", "db")] {
            let key = VolumeRecord::key(&pool, disk);
            let record = test.store.record::<VolumeRecord>(&key, Consistency::Linearizable).await;
            assert_eq!(record.unwrap().unwrap().value, used_by(vm));
        }
        test.stop().await;
    }

    #[test]
    fn only_references_to_the_vm_are_rewritten() {
        let rewritten = |text: &str| with_reference(text, &name("web"), &name("shop"));
        let rules = "[rules.web] # web\nvms = ['db', 'web']\nnodes = { web = 1 }\n";
        assert_eq!(rewritten(rules).unwrap(), rules.replace("'web'", "\"shop\""));
        assert_eq!(rewritten("[ha]\nafter = ['web']\n").unwrap(), "[ha]\nafter = [\"shop\"]\n");
        assert_eq!(rewritten("[ha]\nafter = ['web-2']\n"), None);
    }
}
