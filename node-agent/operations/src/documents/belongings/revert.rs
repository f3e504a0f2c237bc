//! Restore in place and rollback: a VM gets earlier data and settings, but keeps its identity and
//! everything that decides who reaches it.

use cluster::{Consistency, FileChange, Txn};
use proto::record::{Phase, Placement};
use proto::{Level, Name, Reason, Revision, VmId, VmSpec, keys};
use toml_edit::{Array, DocumentMut, value};

use super::Belonging;
use crate::access::Caller;
use crate::documents::commit::{Mode, apply_as};
use crate::documents::plan::{Plan, Present, extend};
use crate::documents::{Documents, Rejection, Wanted, firewall};
use crate::failure::Failure;
use crate::failure::vm::{being_restored, stop_first};
use crate::store::{json, lenient};

/// Where the earlier state comes from.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Past<'a> {
    Backup { firewall: Option<&'a str> },
    Snapshot,
}

/// The commit of a restore in place or of a rollback.
pub struct Revert<'a> {
    pub(crate) past: Past<'a>,
    pub vm: &'a Name,
    pub vm_id: VmId,
    /// The new text, which may equal the present one.
    pub document: &'a str,
    /// Of the present document.
    pub revision: Revision,
    pub dry_run: bool,
    /// Checks and changes the placement of the stopped VM.
    pub placement: &'a (dyn Fn(&mut Placement) -> Result<(), Failure> + Sync),
    /// Adds compares and writes of other keys.
    pub extend: &'a (dyn Fn(Txn) -> Txn + Sync),
}

/// The settings that stay as they are now, although a user might expect the earlier ones.
pub(crate) fn left_alone(past: Past<'_>) -> Vec<&'static str> {
    let stays = |belonging: &&Belonging| match belonging {
        Belonging::Tags
        | Belonging::Grants
        | Belonging::BackupJobs
        | Belonging::HaRules
        | Belonging::FirewallRules
        | Belonging::Forwards => true,
        Belonging::Addresses | Belonging::StartOrder => matches!(past, Past::Snapshot),
        Belonging::Disks
        | Belonging::FirmwareState
        | Belonging::NumericId
        | Belonging::Snapshots
        | Belonging::PendingChanges
        | Belonging::Backups
        | Belonging::History
        | Belonging::Usage => false,
    };
    Belonging::ALL.iter().filter(stays).map(|it| it.words()).collect()
}

/// Validates and commits the document and the placement in one transaction. Returns warnings.
pub async fn revert(
    documents: &Documents,
    caller: &Caller,
    revert: Revert<'_>,
) -> Result<Vec<String>, Failure> {
    let (store, vm) = (&documents.store, revert.vm);
    let now = store.document(vm, Consistency::Linearizable).await?;
    let now = lenient::vm_spec(&now.ok_or_else(|| Failure::vm_not_found(vm))?.value).ok();
    let (mut text, mut warnings) = (revert.document.to_owned(), Vec::new());
    for belonging in Belonging::ALL {
        match belonging {
            Belonging::Tags => {
                text =
                    with_tags(text, now.as_ref().map(|it| it.tags.as_slice()).unwrap_or_default())?;
            }
            Belonging::FirewallRules => {
                if let Past::Backup { firewall: Some(saved) } = revert.past
                    && firewall::of_vm(store, vm).await?.as_deref() != Some(saved)
                {
                    warnings.push(format!(
                        "{vm} keeps its present firewall rules, which differ from those in the \
                         backup's /files/firewall.toml"
                    ));
                }
            }
            Belonging::Addresses => {
                if let (Some(now), Ok(then)) = (&now, VmSpec::parse(&text)) {
                    warnings.extend(regained_networks(now, &then));
                }
            }
            // `Revert::complete` deletes them.
            Belonging::PendingChanges => {
                let key = keys::pending(revert.vm_id);
                if store.text(&key, Consistency::Stale).await?.is_some() {
                    warnings.push(format!("the pending changes of {vm} are discarded"));
                }
            }
            // The plan derives these from the document.
            Belonging::Disks
            | Belonging::FirmwareState
            | Belonging::NumericId
            | Belonging::StartOrder => {}
            // These are outside the document, and the name and the UUID stay.
            Belonging::Grants
            | Belonging::BackupJobs
            | Belonging::HaRules
            | Belonging::Forwards
            | Belonging::Snapshots
            | Belonging::Backups
            | Belonging::History
            | Belonging::Usage => {}
        }
    }
    let changes = [FileChange::write(keys::vm_document(vm), text).if_revision(revert.revision)];
    let wanted = Wanted { dry_run: revert.dry_run, ..Wanted::default() };
    match apply_as(documents, caller, &changes, &wanted, Mode::Revert(&revert)).await? {
        Ok(_) => Ok(warnings),
        Err(refusals) => {
            Err(refusals.first().map_or_else(|| Failure::internal("refused"), Rejection::failure))
        }
    }
}

/// A warning for each restored NIC whose access to a network no present NIC has.
fn regained_networks(now: &VmSpec, then: &VmSpec) -> Vec<String> {
    let mut warnings = Vec::new();
    for (index, nic) in then.nics.iter().enumerate() {
        let access = (&nic.network, &nic.vlan, &nic.trunks, nic.guard);
        if !now.nics.iter().any(|it| (&it.network, &it.vlan, &it.trunks, it.guard) == access) {
            warnings.push(format!(
                "NIC {index} returns to network `{}` with its earlier `vlan`, `trunks` and `guard`; \
                 check it before {} starts",
                nic.network, now.name
            ));
        }
    }
    warnings
}

fn with_tags(text: String, tags: &[String]) -> Result<String, Failure> {
    if VmSpec::parse(&text).ok().is_none_or(|spec| spec.tags == tags) {
        return Ok(text);
    }
    let mut document: DocumentMut = text.parse().map_err(Failure::internal)?;
    document["tags"] = value(Array::from_iter(tags));
    Ok(document.to_string())
}

impl Revert<'_> {
    /// Gives the plan the changed placement to work on.
    pub(in crate::documents) async fn prepare(
        &self,
        documents: &Documents,
        present: &mut Present,
    ) -> Result<(), Failure> {
        let (vm, key) = (self.vm, keys::placement(self.vm));
        let found = documents.store.record::<Placement>(&key, Consistency::Stale).await?;
        let Some(mut found) = found.filter(|it| it.value.vm_id == self.vm_id) else {
            let cause = format!("VM `{vm}` was renamed or deleted during the restore");
            return Err(Failure::new(Reason::Conflict, cause).with_remedy("try again"));
        };
        let before = found.value.clone();
        (self.placement)(&mut found.value)?;
        if !matches!(before.phase, Phase::Stopped | Phase::Error | Phase::Unplaceable) {
            return Err(Failure::new(Reason::WrongState, stop_first(vm, before.phase)));
        }
        if let (Past::Backup { .. }, Some(snapshot)) = (self.past, found.value.restoring()) {
            return Err(Failure::new(Reason::VmBusy, being_restored(vm, snapshot)));
        }
        present.placements.insert(vm.clone(), found);
        present.is_reverting = true;
        Ok(())
    }

    /// Adds what the plan leaves out if the document or the VM's size stays the same.
    pub(in crate::documents) fn complete(&self, present: &Present, plan: &mut Plan) {
        plan.unchanged = false;
        extend(plan, |txn| txn.if_revision(keys::vm_document(self.vm), self.revision));
        if let Some(found) = present.placements.get(self.vm).filter(|_| !plan.writes_placement) {
            let (key, record) = (keys::placement(self.vm), json(&found.value));
            extend(plan, |txn| txn.if_revision(key.clone(), found.revision).put(key, record));
        }
        if present.level >= Level::TWO {
            extend(plan, |txn| txn.delete(keys::pending(self.vm_id)));
        }
        extend(plan, self.extend);
    }
}
