//! Renames a stopped VM. One transaction moves its document and records, and rewrites every
//! reference to it. Images keep their names.

use std::collections::BTreeSet;

use cluster::{Consistency, Txn};
use proto::record::{Phase, Placement, VmidRecord};
use proto::{Name, Reason, Revision, VmSpec, keys};
use toml_edit::{DocumentMut, Item};

use super::edits::Edits;
use super::references::{followers, replace, start_order, with_reference, without_exclusion};
use super::{Belonging, firmware_state, grants, snapshots};
use crate::documents::overlays::forwards;
use crate::failure::Failure;
use crate::failure::vm::{being_restored, stop_first};
use crate::storage::image_uses;
use crate::store::events::stamped;
use crate::store::{Store, json, lenient, vmid_in};

/// For the VM's owner, which keeps the VM's disks from being copied meanwhile.
pub async fn rename(store: &Store, old: &Name, new: &Name, author: &str) -> Result<(), Failure> {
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

    let mut edits = Edits::new(store, store.cluster().level());
    move_belongings(&mut edits, (spec.get(), &placement.value), old, new).await?;
    for warning in &edits.warnings {
        placement.value.note(stamped(warning));
    }
    placement.value.note(stamped(&format!("renamed from {old} by {author}")));
    edits.compare(&keys::vm_lock(placement.value.vm_id), Revision(0));
    for (from, revision, to, value) in [
        (keys::vm_document(old), document.revision, keys::vm_document(new), text.into_bytes()),
        (keys::placement(old), placement.revision, keys::placement(new), json(&placement.value)),
    ] {
        edits.relocate((from.as_str(), revision), &to, value);
    }
    Ok(edits.add_to(Txn::new()))
}

async fn move_belongings(
    edits: &mut Edits<'_>,
    (spec, placement): (&VmSpec, &Placement),
    old: &Name,
    new: &Name,
) -> Result<(), Failure> {
    for belonging in Belonging::ALL {
        match belonging {
            Belonging::BackupJobs | Belonging::Forwards | Belonging::FirewallRules
                if edits.level.is_first_release() => {}
            Belonging::Disks => move_disk_records(edits, spec, new).await?,
            Belonging::NumericId => move_numeric_id(edits, placement.vmid, new).await?,
            Belonging::Grants => grants::rename(edits, old, new).await?,
            Belonging::BackupJobs => {
                let path = keys::BACKUPS_DOCUMENT;
                edits.pin(path).await?;
                // A rename must not end a VM's backups.
                edits.rewrite(path, &mut |text| without_exclusion(text, new)).await?;
                edits.rewrite(path, &mut |text| with_reference(text, old, new)).await?;
            }
            Belonging::HaRules => {
                edits.pin(keys::RULES_DOCUMENT).await?;
                edits
                    .rewrite(keys::RULES_DOCUMENT, &mut |text| with_reference(text, old, new))
                    .await?;
            }
            Belonging::StartOrder => {
                for path in followers(edits.store, &BTreeSet::from([old.clone()])).await? {
                    edits.rewrite(&path, &mut |text| with_reference(text, old, new)).await?;
                }
            }
            Belonging::Forwards => {
                let path = keys::NETWORKS_DOCUMENT;
                edits.pin(path).await?;
                edits.rewrite(path, &mut |text| forwards::with_renamed(text, old, new)).await?;
            }
            Belonging::FirewallRules => {
                if let Some(file) = edits.pin(&keys::vm_firewall(old)).await? {
                    edits.delete(&file.key);
                    edits.put(&keys::vm_firewall(new), file.value);
                    edits.mark(keys::FIREWALL_CHANGED);
                }
            }
            Belonging::Snapshots => {
                snapshots::take_name(edits, new, None).await?;
                snapshots::release_name(edits, old, Some(new)).await?;
            }
            // These move with the document; see `with_name`.
            Belonging::FirmwareState | Belonging::Addresses | Belonging::Tags => {}
            // These go by UUID.
            Belonging::PendingChanges
            | Belonging::Backups
            | Belonging::History
            | Belonging::Usage => {}
        }
    }
    Ok(())
}

async fn move_numeric_id(
    edits: &mut Edits<'_>,
    own: Option<u32>,
    new: &Name,
) -> Result<(), Failure> {
    if let Some(id) = vmid_in(new).filter(|id| own != Some(*id)) {
        if let Some(holder) = edits.store.vmid_holder(id).await? {
            let cause = format!("the name `{id}` is the numeric ID of VM `{holder}`");
            return Err(Failure::new(Reason::VmExists, cause).with_remedy("choose another name"));
        }
        edits.compare(&keys::vmid(id), Revision(0));
    }
    if let Some(id) = own {
        edits.put(&keys::vmid(id), json(&VmidRecord { vm: new.clone() }));
    }
    Ok(())
}

async fn check_free(store: &Store, new: &Name) -> Result<(), Failure> {
    for key in [keys::vm_document(new), keys::placement(new)] {
        if store.cluster().get(&key, Consistency::Stale).await?.0.is_some() {
            let cause = format!("VM `{new}` already exists");
            return Err(Failure::new(Reason::VmExists, cause).with_remedy("choose another name"));
        }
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

/// Rewrites the disk claims and the records of replicated volumes. A volume that kept the old name
/// would take its writer from the placement of a later VM of that name.
async fn move_disk_records(
    edits: &mut Edits<'_>,
    spec: &VmSpec,
    new: &Name,
) -> Result<(), Failure> {
    let mut paths = BTreeSet::new();
    for used in image_uses(spec) {
        paths.extend([keys::disk_claim(&used.image), format!("{}{}", keys::VOLUMES, used.image)]);
    }
    for key in paths {
        let record = edits.store.record::<serde_json::Value>(&key, Consistency::Stale).await?;
        if let Some(mut record) = record.filter(|it| it.value["vm"] == spec.name.as_str()) {
            record.value["vm"] = new.as_str().into();
            edits.compare(&key, record.revision);
            edits.put(&key, json(&record.value));
        }
    }
    Ok(())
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
    if !firmware_state::default_images(spec).is_empty() {
        firmware_state::set_name(&mut document, &spec.variables_name());
    }
    Ok(document.to_string())
}

#[cfg(test)]
mod tests {
    use cluster::Retention;
    use proto::{NodeId, VmId};

    use super::*;
    use crate::storage::replicated::record::VolumeRecord;
    use crate::test_store::TestStore;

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
}
