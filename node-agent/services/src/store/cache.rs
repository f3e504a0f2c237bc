//! A view of the placements that follows the store by a watch: what this node has applied.
//!
//! It may be behind. It wakes whoever waits and says what to look at; whatever must be true when
//! it is acted upon is read again, confirmed with a quorum.
//!
//! An unreadable placement keeps its last readable value here, or is missing if it had none. Reading
//! it again fails, so nothing is done to that VM.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use cluster::{Consistency, KeyValue, WatchEvent};
use futures::StreamExt as _;
use proto::record::Placement;
use proto::{Name, Revision, keys};
use tokio::sync::watch;

use super::records::decode;
use super::{Store, Versioned};
use crate::host::telemetry::LastFailure;

/// All placements as of some revision.
#[derive(Debug, Clone, Default)]
pub struct BoardView {
    /// Of what was applied last.
    pub revision: Revision,
    /// By VM name.
    pub placements: Arc<BTreeMap<Name, Versioned<Placement>>>,
}

/// The followed view. Clones share it.
#[derive(Debug, Clone)]
pub struct Board {
    view: Arc<watch::Sender<BoardView>>,
}

impl Default for Board {
    fn default() -> Self {
        Self { view: Arc::new(watch::Sender::new(BoardView::default())) }
    }
}

impl Board {
    /// What is known now.
    #[must_use]
    pub fn view(&self) -> BoardView {
        self.view.borrow().clone()
    }

    /// One VM's placement as known now.
    #[must_use]
    pub fn get(&self, vm: &Name) -> Option<Versioned<Placement>> {
        self.view.borrow().placements.get(vm).cloned()
    }

    /// Told of every change.
    #[must_use]
    pub fn subscribe(&self) -> watch::Receiver<BoardView> {
        self.view.subscribe()
    }

    /// Waits until the view holds what `wanted` looks for. That runs with the view locked, and must not ask the board.
    pub async fn wait_for<T>(&self, mut wanted: impl FnMut(&BoardView) -> Option<T>) -> Option<T> {
        let mut receiver = self.view.subscribe();
        let mut found = None;
        let held = receiver.wait_for(|view| {
            found = wanted(view);
            found.is_some()
        });
        held.await.ok()?;
        found
    }

    /// Follows the store until the task is dropped. A broken watch begins again from a fresh read.
    pub async fn follow(&self, store: &Store) {
        let mut failure = LastFailure::default();
        loop {
            if let Err(error) = self.follow_once(store, &mut failure).await
                && failure.note(&error)
            {
                tracing::warn!("cannot watch the placements: {error}; retrying");
            }
            tokio::time::sleep(Duration::from_millis(500)).await;
        }
    }

    async fn follow_once(&self, store: &Store, failure: &mut LastFailure) -> anyhow::Result<()> {
        let range = store.cluster().range(keys::PLACEMENTS, "", 0, Consistency::Stale).await?;
        let mut placements = BTreeMap::new();
        for kv in &range.kvs {
            if let Ok(name) = kv.key[keys::PLACEMENTS.len()..].parse::<Name>()
                && let Some(placement) = readable(kv).or_else(|| self.get(&name))
            {
                placements.insert(name, placement);
            }
        }
        let (revision, placements) = (range.revision, Arc::new(placements));
        self.view.send_replace(BoardView { revision, placements });
        let mut watch = store.cluster().watch(keys::PLACEMENTS, Revision(revision.0 + 1))?;
        if failure.end() {
            tracing::info!("watching the placements again");
        }
        while let Some(batch) = watch.next().await {
            let batch = batch?;
            let changes: Vec<_> = batch.events.iter().filter_map(change).collect();
            self.view.send_modify(|view| {
                view.revision = batch.revision;
                // A copy is made only for who still looks at the one before.
                let placements = Arc::make_mut(&mut view.placements);
                for (name, placement) in changes {
                    match placement {
                        Some(placement) => drop(placements.insert(name, placement)),
                        None => drop(placements.remove(&name)),
                    }
                }
            });
        }
        Ok(())
    }
}

/// Whose placement has changed, and its new value; no value if it was deleted.
fn change(event: &WatchEvent) -> Option<(Name, Option<Versioned<Placement>>)> {
    let (key, placement) = match event {
        WatchEvent::Put(kv) => (&kv.key, Some(readable(kv)?)),
        WatchEvent::Deleted { key } => (key, None),
    };
    Some((key[keys::PLACEMENTS.len()..].parse().ok()?, placement))
}

fn readable(kv: &KeyValue) -> Option<Versioned<Placement>> {
    decode(kv).inspect_err(|error| tracing::warn!("{error}")).ok()
}
