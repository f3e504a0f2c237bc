//! Clone, restore as a new VM, import and export: what goes with a VM's data to another VM.

use std::collections::{BTreeMap, BTreeSet};

use cluster::{Consistency, FileChange};
use proto::v1::CreateVmRequest;
use proto::{Level, Name, Reason, Revision, VmId, VmSpec, keys};

use super::edits::Edits;
use super::references::{in_jobs, in_rules};
use super::{Belonging, firmware_state, grants};
use crate::access::Caller;
use crate::documents::commit::{Mode, apply_as};
use crate::documents::overlays::forwards;
use crate::documents::{Documents, Done, Rejection, Wanted, firewall};
use crate::failure::Failure;
use crate::store::Store;

/// Where a new VM's data comes from.
#[derive(Debug, Clone, Copy)]
pub enum Origin<'a> {
    Clone(&'a Name),
    Import,
    /// `networks` maps the backup's networks to this cluster's.
    Backup {
        firewall: Option<&'a str>,
        networks: &'a BTreeMap<String, Name>,
    },
}

/// Adds to the request what the new VM gets besides its document. Returns warnings.
pub async fn prepare(
    store: &Store,
    origin: Origin<'_>,
    request: &mut CreateVmRequest,
) -> Result<Vec<String>, Failure> {
    let spec = VmSpec::parse(&request.document)
        .map_err(|error| Failure::new(Reason::InvalidDocument, error))?;
    let (vm, mut warnings) = (&spec.name, Vec::new());
    for belonging in Belonging::ALL {
        match belonging {
            Belonging::FirewallRules => match origin {
                Origin::Clone(source) => {
                    request.firewall = firewall::of_vm(store, source).await?.unwrap_or_default();
                }
                Origin::Backup { firewall: Some(saved), networks } => {
                    match firewall::restored(store, vm, saved, networks).await? {
                        Ok(rules) => request.firewall = rules,
                        Err(why) => warnings.push(format!(
                            "{vm} has no firewall rules of its own ({why}); add them before it \
                             starts. The backup has them in /files/firewall.toml"
                        )),
                    }
                }
                Origin::Backup { firewall: None, .. } | Origin::Import => {}
            },
            // The operation has copied the state to images with free names.
            Belonging::FirmwareState => request.keep_state = true,
            // The document has these.
            Belonging::Disks
            | Belonging::NumericId
            | Belonging::Addresses
            | Belonging::Tags
            | Belonging::StartOrder => {}
            // These stay with the original, and ended with it if it was deleted.
            Belonging::Grants
            | Belonging::BackupJobs
            | Belonging::HaRules
            | Belonging::Forwards
            | Belonging::PendingChanges
            | Belonging::History
            | Belonging::Usage => {}
            // A VM that is restored with its UUID has these again.
            Belonging::Snapshots | Belonging::Backups => {}
        }
    }
    Ok(warnings)
}

/// Commits a new VM with its firewall rules. If the default state images are another VM's, it gets
/// new ones.
pub async fn create(
    documents: &Documents,
    caller: &Caller,
    spec: &VmSpec,
    request: &CreateVmRequest,
    wanted: &Wanted,
) -> Result<Result<Done, Vec<Rejection>>, Failure> {
    let document = FileChange::write(keys::vm_document(&spec.name), request.document.clone());
    let mut changes = vec![document.if_revision(Revision(0))];
    if !request.firewall.is_empty() {
        changes.push(FileChange::write(keys::vm_firewall(&spec.name), request.firewall.clone()));
    }
    let mode = if request.keep_state { Mode::KeepState } else { Mode::Plain };
    let first = apply_as(documents, caller, &changes, wanted, mode).await?;
    let images = firmware_state::default_images(spec);
    let is_in_use =
        first.as_ref().is_err_and(|all| all.iter().any(|it| it.reason == Reason::InUse));
    let can_rename = !(request.keep_state || documents.store.cluster().level().is_first_release());
    if !is_in_use || !can_rename || images.is_empty() {
        return Ok(first);
    }
    changes[0].content = Some(firmware_state::with_new_name(&request.document, spec)?.into_bytes());
    let mut second = apply_as(documents, caller, &changes, wanted, mode).await?;
    if let Ok(done) = &mut second {
        let separator = if done.pending.is_empty() { "" } else { "; " };
        done.pending.push_str(&format!(
            "{separator}`boot.variables` is set, so that the VM does not use another VM's {}",
            images.join(" or ")
        ));
    }
    Ok(second)
}

/// Call it after another node has created the VM: below level 2, that node may ignore `firewall`.
pub(crate) async fn ensure_rules(
    documents: &Documents,
    caller: &Caller,
    request: &CreateVmRequest,
) -> Result<(), Failure> {
    let level = documents.store.cluster().level();
    if request.firewall.is_empty() || request.dry_run || level >= Level::TWO {
        return Ok(());
    }
    let vm = VmSpec::parse(&request.document).map_err(Failure::internal)?.name.clone();
    firewall::write_vm(documents, caller, &vm, request.firewall.clone()).await.map_err(|failure| {
        let cause = format!("VM `{vm}` was created without its firewall rules ({failure})");
        Failure::new(failure.reason_after_a_change(), cause)
            .with_remedy("add the rules before you start it")
    })
}

/// Removes from `spec` what has a meaning only in this cluster. Returns the settings and snapshots
/// that the VM has, but that an OVA does not carry.
pub async fn export(
    store: &Store,
    spec: &mut VmSpec,
    vm_id: VmId,
) -> Result<Vec<&'static str>, Failure> {
    let reader = Edits::new(store, store.cluster().level());
    let names = BTreeSet::from([spec.name.clone()]);
    let mut left = Vec::new();
    for belonging in Belonging::ALL {
        let is_left = match belonging {
            Belonging::Addresses => {
                let has_any = spec.nics.iter().any(|nic| nic.ip.is_some() || nic.ip6.is_some());
                for nic in &mut spec.nics {
                    (nic.ip, nic.ip6, nic.guard) = (None, None, None);
                }
                has_any
            }
            Belonging::StartOrder => !std::mem::take(&mut spec.ha.after).is_empty(),
            Belonging::Grants => !grants::holders(&reader, &names).await?.is_empty(),
            Belonging::BackupJobs => {
                in_jobs(&text(store, keys::BACKUPS_DOCUMENT).await?, &names, &mut Vec::new())
                    .is_some()
            }
            Belonging::HaRules => {
                in_rules(&text(store, keys::RULES_DOCUMENT).await?, &names).is_some()
            }
            Belonging::Forwards => {
                forwards::without_vms(&text(store, keys::NETWORKS_DOCUMENT).await?, &names)
                    .is_some()
            }
            Belonging::FirewallRules => firewall::of_vm(store, &spec.name).await?.is_some(),
            Belonging::Snapshots => !reader.range(&keys::snapshots(&spec.name)).await?.is_empty(),
            Belonging::PendingChanges => reader.get(&keys::pending(vm_id)).await?.is_some(),
            // These are in the OVA, or in its copy of the document.
            Belonging::Disks
            | Belonging::FirmwareState
            | Belonging::NumericId
            | Belonging::Tags => false,
            // These describe the VM's past in this cluster.
            Belonging::Backups | Belonging::History | Belonging::Usage => false,
        };
        left.extend(is_left.then_some(belonging.words()));
    }
    Ok(left)
}

async fn text(store: &Store, path: &str) -> Result<String, Failure> {
    Ok(store.text(path, Consistency::Stale).await?.map(|file| file.value).unwrap_or_default())
}
