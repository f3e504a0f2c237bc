//! The firewall documents, and the change of node rules that awaits confirmation.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use cluster::Consistency;
use proto::documents::FirewallDocuments;
use proto::record::FirewallTrial;
use proto::{Revision, keys};

use super::{RecordError, Store, Versioned};

/// The firewall's configuration at one revision.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct FirewallState {
    pub documents: FirewallDocuments,
    pub trial: Option<Trial>,
}

/// Node rules that are rolled back unless they are confirmed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Trial {
    pub revision: Revision,
    pub timeout: Duration,
    /// The cluster's and the nodes' documents as they were last confirmed.
    pub confirmed: FirewallDocuments,
    /// The documents that have changed since.
    pub paths: Vec<String>,
}

impl crate::network::firewall::Stored for FirewallState {
    fn documents(&self) -> &FirewallDocuments {
        &self.documents
    }
}

impl Trial {
    pub fn new(record: &Versioned<FirewallTrial>, current: &FirewallDocuments) -> Self {
        let (cluster, nodes) = (current.cluster.clone(), current.nodes.clone());
        let mut confirmed = FirewallDocuments { cluster, nodes, ..FirewallDocuments::default() };
        for (path, text) in &record.value.confirmed {
            confirmed.set(path, text.as_deref().map(str::as_bytes));
        }
        let mut paths: Vec<String> = record.value.confirmed.keys().cloned().collect();
        paths
            .retain(|path| path != keys::FIREWALL_DOCUMENT || confirmed.cluster != current.cluster);
        let timeout = Duration::from_millis(record.value.timeout_ms);
        Self { revision: record.revision, timeout, confirmed, paths }
    }
}

/// What the clones of a [`Store`] share.
#[derive(Debug, Clone, Default)]
pub(super) struct FirewallCache(Arc<Mutex<Cached>>);

#[derive(Debug, Default)]
struct Cached {
    state: Option<(Revision, Arc<FirewallState>)>,
    /// When this agent first saw the newest trial.
    seen: Option<(Revision, Instant)>,
}

impl FirewallCache {
    fn lock(&self) -> MutexGuard<'_, Cached> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Store {
    /// The revision of the last change of a firewall document or of the trial.
    pub async fn firewall_revision(&self) -> Result<Revision, RecordError> {
        let (found, _) = self.cluster().get(keys::FIREWALL_CHANGED, Consistency::Stale).await?;
        Ok(found.map_or(Revision(0), |kv| kv.mod_revision))
    }

    /// A copy of [`Self::shared_firewall`].
    pub async fn firewall(&self, consistency: Consistency) -> Result<FirewallState, RecordError> {
        Ok(Arc::unwrap_or_clone(self.shared_firewall(consistency).await?))
    }

    /// The documents are parsed again only after a change. At level 0 they are plain files.
    pub async fn shared_firewall(
        &self,
        consistency: Consistency,
    ) -> Result<Arc<FirewallState>, RecordError> {
        let (found, _) = self.cluster().get(keys::FIREWALL_CHANGED, consistency).await?;
        let mut revision = found.map_or(Revision(0), |kv| kv.mod_revision);
        if self.cluster().level().is_first_release() {
            return Ok(Arc::default());
        }
        let cached = self.firewall_cache.lock().state.clone();
        if let Some((_, state)) = cached.filter(|(at, _)| *at == revision) {
            return Ok(state);
        }
        // New node rules must never be seen without their trial.
        let (files, record) = loop {
            let files = self.cluster().range(keys::FIREWALL, "", 0, Consistency::Stale).await?;
            let record = self.firewall_trial().await?;
            let before = std::mem::replace(&mut revision, self.firewall_revision().await?);
            if before == revision {
                break (files, record);
            }
        };
        let mut documents = FirewallDocuments::default();
        for kv in &files.kvs {
            documents.set(&kv.key, Some(kv.value.as_slice()));
        }
        let trial = record.map(|record| Trial::new(&record, &documents));
        let state = Arc::new(FirewallState { documents, trial });
        self.firewall_cache.lock().state = Some((revision, state.clone()));
        Ok(state)
    }

    /// The trial's record. An unreadable one has run out and restores nothing.
    pub async fn firewall_trial(&self) -> Result<Option<Versioned<FirewallTrial>>, RecordError> {
        let read =
            self.record_if_readable::<FirewallTrial>(keys::FIREWALL_TRIAL, Consistency::Stale);
        let record = read.await?;
        Ok(record
            .map(|it| Versioned { value: it.value.unwrap_or_default(), revision: it.revision }))
    }

    /// The time until the rollback, counted from when this agent first asked about the trial.
    pub fn trial_left(&self, trial: &Trial) -> Duration {
        let mut cached = self.firewall_cache.lock();
        let seen = cached.seen.filter(|(revision, _)| *revision >= trial.revision);
        let (revision, since) = seen.unwrap_or_else(|| (trial.revision, Instant::now()));
        cached.seen = Some((revision, since));
        trial.timeout.saturating_sub(since.elapsed())
    }
}
