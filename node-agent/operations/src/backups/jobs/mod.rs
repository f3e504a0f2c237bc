//! Backup jobs: their entries in `backups.toml` (`settings.rs`),
//! the leader's loop that starts them (`scheduler.rs`), and one run (`run.rs`, `steps.rs`).
//!
//! Invariant: a run, and each of its steps, begins only after a transaction that compares the job's
//! record has noted it. So none runs twice at once, whichever nodes believe that they lead.

mod lanes;
mod run;
mod scheduler;
mod settings;
mod steps;

use cluster::{Consistency, Txn};
use proto::documents::BackupJobSpec;
use proto::record::Placement;
use proto::{Name, Reason, Revision, Schedule, keys};

pub use self::run::start;
pub use self::scheduler::schedule;
pub use self::settings::{create, delete, list};
use super::restore::Restores;
use super::{Backups, verify};
pub(super) use crate::documents::backups::edit;
use crate::failure::Failure;
use crate::store::backups::JobRuns;
use crate::store::{Store, json};
use crate::task::calendar::Calendar;

/// The handles that jobs use. Cheap to clone.
#[derive(Debug, Clone)]
pub struct BackupJobs {
    pub(super) backups: Backups,
    pub(super) restores: Restores,
}

impl BackupJobs {
    async fn job(&self, name: &Name) -> Result<BackupJobSpec, Failure> {
        let mut document = self.backups.store.backups().await?;
        document.jobs.remove(name).ok_or_else(|| not_found(name))
    }
}

/// What a run does. A job has one schedule and one record for each.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Action {
    Backup,
    Verify,
}

impl Action {
    /// The record's key below [`keys::BACKUP_RUNS`].
    fn record(self, job: &Name) -> String {
        match self {
            Self::Backup => format!("{job}/backup"),
            Self::Verify => format!("{job}/verify"),
        }
    }

    fn task_kind(self) -> &'static str {
        match self {
            Self::Backup => "backup.job",
            Self::Verify => "backup.verify-job",
        }
    }

    /// `None`: the job does not schedule this action.
    fn calendar(self, job: &BackupJobSpec) -> Result<Option<Calendar>, Failure> {
        self.schedule(job).map(|it| Calendar::new(it, job.timezone.as_deref())).transpose()
    }

    fn schedule(self, job: &BackupJobSpec) -> Option<&Schedule> {
        let schedule = match self {
            Self::Backup => Some(&job.schedule),
            Self::Verify => job.verify.as_ref(),
        };
        schedule.filter(|_| !job.disabled)
    }
}

fn not_found(job: &Name) -> Failure {
    Failure::new(Reason::BackupJobNotFound, format!("no backup job `{job}` in this cluster"))
        .with_remedy("see `clusterctl backup job list`")
}

async fn read_runs(store: &Store, record: &str) -> Result<(JobRuns, Revision), Failure> {
    let key = format!("{}{record}", keys::BACKUP_RUNS);
    let read = store.record_if_readable::<JobRuns>(&key, Consistency::Linearizable).await?;
    let revision = read.as_ref().map_or(Revision(0), |it| it.revision);
    Ok((read.and_then(|it| it.value).unwrap_or_default(), revision))
}

/// Replaces or deletes a record. `false`: it is no longer at `revision`.
async fn write_runs(
    store: &Store,
    record: &str,
    revision: Revision,
    runs: Option<&JobRuns>,
) -> Result<bool, Failure> {
    let key = format!("{}{record}", keys::BACKUP_RUNS);
    let txn = Txn::new().if_revision(key.clone(), revision).by("system");
    let txn = match runs {
        Some(runs) => txn.put(key, json(runs)),
        None => txn.delete(key),
    };
    Ok(store.cluster().txn(txn).await?.committed())
}

/// The VMs that the job selects now, in order. Those that it names are included even if they are gone.
pub(super) async fn selected(store: &Store, job: &BackupJobSpec) -> Result<Vec<Name>, Failure> {
    let matching = store.with_specs(Consistency::Stale, |specs| {
        let matching = specs.iter().filter(|(vm, spec)| job.selects(vm, &spec.tags));
        matching
            .map(|(vm, spec)| (vm.clone(), spec.tags.iter().any(|tag| tag == verify::TAG)))
            .collect::<Vec<(Name, bool)>>()
    });
    let mut vms = Vec::new();
    for (vm, has_tag) in matching.await? {
        if !(has_tag && is_temporary(store, &vm).await?) {
            vms.push(vm);
        }
    }
    vms.extend(job.vms.iter().filter(|vm| !job.exclude.contains(vm)).cloned());
    vms.sort();
    vms.dedup();
    Ok(vms)
}

/// Whether a VM with the tag of verifications belongs to one, or is gone. Any VM may have the tag.
async fn is_temporary(store: &Store, vm: &Name) -> Result<bool, Failure> {
    let key = keys::placement(vm);
    let read = store.record_if_readable::<Placement>(&key, Consistency::Stale).await?;
    let Some(read) = read else { return Ok(true) };
    Ok(read.value.is_some_and(|it| verify::temporary_name(it.vm_id.0) == vm.as_str()))
}
