//! `backups.toml`, the runs of each job, and the last backup and proof of each VM.

use std::collections::BTreeMap;

use cluster::{Consistency, StoreError};
use proto::document::parse;
use proto::documents::BackupsDocument;
use proto::record::Unknown;
use proto::{Reason, keys};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::{Store, Versioned};
use crate::failure::Failure;

/// The runs of one schedule of a job, under [`keys::BACKUP_RUNS`].
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct JobRuns {
    /// The schedule and time zone that `handled_unix_ms` refers to. Empty: nothing is scheduled.
    pub schedule: String,
    /// Each scheduled time up to this one was started or reported as missed.
    pub handled_unix_ms: u64,
    pub last: Option<JobRun>,
    pub last_success_unix_ms: Option<u64>,
    pub last_missed_unix_ms: Option<u64>,
    /// Whether the last run that ended has failed.
    pub failing: bool,
    pub failed: u64,
    pub missed: u64,
    #[serde(flatten)]
    pub unknown: Unknown,
}

/// One run, with enough of its progress for another node to continue it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct JobRun {
    /// A random text. Only the task that knows it may continue the run.
    pub claim: String,
    pub claimed_unix_ms: u64,
    pub task_id: String,
    pub started_unix_ms: u64,
    pub ended_unix_ms: Option<u64>,
    /// The last step that was begun. Steps run in alphabetical order.
    pub step: String,
    pub step_task_id: String,
    pub step_ended: bool,
    /// From level 2, while VMs are backed up side by side: the task of each VM that was begun. It is
    /// empty until it is known, and `None` once it has ended.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub begun: BTreeMap<String, Option<String>>,
    pub succeeded_steps: u64,
    pub failed_steps: u64,
    /// Of the first steps that failed.
    pub errors: Vec<String>,
}

impl JobRuns {
    pub fn running(&self) -> Option<&JobRun> {
        self.last.as_ref().filter(|run| run.ended_unix_ms.is_none())
    }
}

/// What the cluster knows of one VM's backups, under [`keys::LAST_BACKUPS`].
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct LastBackups {
    pub repos: BTreeMap<String, InRepo>,
    #[serde(flatten)]
    pub unknown: Unknown,
}

/// A VM's backups in one repository.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct InRepo {
    pub newest_unix_ms: Option<u64>,
    /// When one of them last passed a verification.
    pub proven_unix_ms: Option<u64>,
}

impl LastBackups {
    /// The time and the repository of the newest backup.
    pub fn newest(&self) -> Option<(u64, &str)> {
        self.repos.iter().filter_map(|(repo, it)| Some((it.newest_unix_ms?, repo.as_str()))).max()
    }

    pub fn proven_unix_ms(&self) -> Option<u64> {
        self.repos.values().filter_map(|it| it.proven_unix_ms).max()
    }
}

pub fn unreadable(error: impl std::fmt::Display) -> Failure {
    let cause = format!("{} cannot be read: {error}", keys::BACKUPS_DOCUMENT);
    Failure::new(Reason::UnreadableDocument, cause)
        .with_remedy_after("; ", "repair it with `clusterctl config edit backups.toml`")
}

impl Store {
    /// For reads that also work on a node without a leader.
    pub fn freshest(&self) -> Consistency {
        match self.cluster().leader() {
            Some(_) => Consistency::Linearizable,
            None => Consistency::Stale,
        }
    }

    /// The repositories and jobs. A missing document counts as an empty one.
    pub async fn backups(&self) -> Result<BackupsDocument, Failure> {
        let file = self.text(keys::BACKUPS_DOCUMENT, self.freshest()).await?;
        parse(file.as_ref().map_or("", |file| file.value.as_str())).map_err(unreadable)
    }

    /// By `JOB/backup` and `JOB/verify`.
    pub async fn job_runs(
        &self,
        consistency: Consistency,
    ) -> Result<BTreeMap<String, Versioned<JobRuns>>, StoreError> {
        self.records_or_default(keys::BACKUP_RUNS, consistency).await
    }

    /// By the VM's UUID.
    pub async fn last_backups(
        &self,
        consistency: Consistency,
    ) -> Result<BTreeMap<String, Versioned<LastBackups>>, StoreError> {
        self.records_or_default(keys::LAST_BACKUPS, consistency).await
    }

    /// An unreadable record counts as an empty one, so that the next write replaces it.
    async fn records_or_default<T: DeserializeOwned + Default>(
        &self,
        prefix: &str,
        consistency: Consistency,
    ) -> Result<BTreeMap<String, Versioned<T>>, StoreError> {
        let range = self.cluster().range(prefix, "", 0, consistency).await?;
        let records = range.kvs.iter().map(|kv| {
            let value = serde_json::from_slice(&kv.value).unwrap_or_default();
            (kv.key[prefix.len()..].to_owned(), Versioned { value, revision: kv.mod_revision })
        });
        Ok(records.collect())
    }
}
