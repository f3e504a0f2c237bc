//! Which VMs have backups, and when these were proven. The repositories are the truth; the store
//! keeps each VM's last backup and last proof for the metrics and for quick lists.

use std::collections::{BTreeMap, BTreeSet};

use cluster::{Consistency, Txn};
use proto::{Name, Revision, VmId, keys, v1};

use super::jobs::selected;
use super::{Backups, catalog};
use crate::failure::Failure;
use crate::operation::Operation;
use crate::store::backups::{InRepo, LastBackups};
use crate::store::{BoardView, Store, Versioned, json};

/// Records a complete backup.
pub(super) async fn note_backup(
    store: &Store,
    op: &Operation,
    vm: VmId,
    repo: &Name,
    at_unix_ms: u64,
) {
    let note = |it: &mut InRepo| it.newest_unix_ms = it.newest_unix_ms.max(Some(at_unix_ms));
    if let Err(failure) = change(store, op, vm, repo, note).await {
        tracing::warn!(%vm, %repo, "cannot record the backup: {failure}");
    }
}

/// Records that a backup has passed a verification.
pub(super) async fn note_proof(
    store: &Store,
    op: &Operation,
    vm: VmId,
    repo: &Name,
    at_unix_ms: u64,
) {
    let note = |it: &mut InRepo| it.proven_unix_ms = it.proven_unix_ms.max(Some(at_unix_ms));
    if let Err(failure) = change(store, op, vm, repo, note).await {
        tracing::warn!(%vm, %repo, "cannot record the proof: {failure}");
    }
}

/// The write is the operation's commit.
async fn change(
    store: &Store,
    op: &Operation,
    vm: VmId,
    repo: &Name,
    edit: impl Fn(&mut InRepo),
) -> Result<(), Failure> {
    let uuid = vm.to_string();
    let key = format!("{}{uuid}", keys::LAST_BACKUPS);
    cluster::retry_cas!(Failure::contended(&key), {
        let read = store.record_if_readable::<LastBackups>(&key, Consistency::Linearizable).await?;
        let revision = read.as_ref().map_or(Revision(0), |it| it.revision);
        let mut record = read.and_then(|it| it.value).unwrap_or_default();
        edit(record.repos.entry(repo.to_string()).or_default());
        if op.commit(write(&uuid, revision, &record)).await? {
            return Ok(());
        }
    })
}

fn write(uuid: &str, revision: Revision, record: &LastBackups) -> Txn {
    let key = format!("{}{uuid}", keys::LAST_BACKUPS);
    let txn = Txn::new().if_revision(key.clone(), revision).by("system");
    if record.repos.is_empty() { txn.delete(key) } else { txn.put(key, json(record)) }
}

/// Makes the records match all the backups that a repository has `left`.
pub(super) async fn reconcile(store: &Store, repo: &Name, left: &[v1::Backup]) {
    if let Err(failure) = try_reconcile(store, repo, left).await {
        tracing::warn!(%repo, "cannot update the records of the last backups: {failure}");
    }
}

async fn try_reconcile(store: &Store, repo: &Name, left: &[v1::Backup]) -> Result<(), Failure> {
    let mut records = store.last_backups(Consistency::Linearizable).await?;
    let mut present: BTreeMap<String, InRepo> = BTreeMap::new();
    for backup in left {
        if let Ok(uuid) = backup.vm_uuid.parse::<uuid::Uuid>() {
            let it = present.entry(uuid.to_string()).or_default();
            it.newest_unix_ms = it.newest_unix_ms.max(Some(backup.at_unix_ms));
            it.proven_unix_ms = it.proven_unix_ms.max(backup.proven_unix_ms);
        }
    }
    for uuid in present.keys() {
        let empty = Versioned { value: LastBackups::default(), revision: Revision(0) };
        records.entry(uuid.clone()).or_insert(empty);
    }
    for (uuid, old) in records {
        let mut new = old.value.clone();
        match present.remove(&uuid) {
            Some(it) => new.repos.insert(repo.to_string(), it),
            None => new.repos.remove(repo.as_str()),
        };
        if new != old.value {
            store.cluster().txn(write(&uuid, old.revision, &new)).await?;
        }
    }
    Ok(())
}

/// The backups in the repositories, and the VMs that have none.
pub async fn list(
    backups: &Backups,
    board: &BoardView,
    request: &v1::ListBackupsRequest,
) -> Result<v1::BackupList, Failure> {
    let mut list = catalog::list(backups, request).await?;
    let saved: BTreeSet<&str> = list.backups.iter().map(|it| it.vm_uuid.as_str()).collect();
    let without = board.placements.iter().filter(|(vm, placement)| {
        (request.vm.is_empty() || request.vm == vm.as_str())
            && !saved.contains(placement.value.vm_id.to_string().as_str())
    });
    let without: Vec<String> = without.map(|(vm, _)| vm.to_string()).collect();
    list.vms_without_backup = without;
    Ok(list)
}

/// Each VM's last backup and proof, and the jobs that select it.
pub async fn of_vms(backups: &Backups, board: &BoardView) -> Result<v1::BackupCoverage, Failure> {
    let store = &backups.store;
    let records = store.last_backups(store.freshest()).await?;
    let mut jobs = jobs_by_vm(store).await?;
    let vms = board.placements.iter().map(|(vm, placement)| {
        let record = records.get(&placement.value.vm_id.to_string()).map(|it| &it.value);
        let newest = record.and_then(LastBackups::newest);
        v1::VmBackupStatus {
            vm: vm.to_string(),
            last_backup_unix_ms: newest.map(|(at, _)| at),
            repo: newest.map(|(_, repo)| repo.to_owned()).unwrap_or_default(),
            last_proven_unix_ms: record.and_then(LastBackups::proven_unix_ms),
            jobs: jobs.remove(vm).unwrap_or_default(),
        }
    });
    Ok(v1::BackupCoverage { vms: vms.collect() })
}

/// The enabled jobs whose next run would back each VM up.
pub(super) async fn jobs_by_vm(store: &Store) -> Result<BTreeMap<Name, Vec<String>>, Failure> {
    let mut jobs: BTreeMap<Name, Vec<String>> = BTreeMap::new();
    for (name, job) in store.backups().await?.jobs {
        if !job.disabled {
            for vm in selected(store, &job).await? {
                jobs.entry(vm).or_default().push(name.to_string());
            }
        }
    }
    Ok(jobs)
}
