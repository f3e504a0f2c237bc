//! Lets a control loop sleep until a part of the replicated configuration changes.

use std::time::Duration;

use cluster::Cluster;
use futures::stream::{BoxStream, select_all};
use futures::{FutureExt as _, StreamExt as _};
use proto::Revision;

const RETRY_AFTER: Duration = Duration::from_secs(1);

/// The changes of the keys below some prefixes, from its creation on.
pub struct StoreChanges {
    cluster: Cluster,
    prefixes: &'static [&'static str],
    /// Yields false when a watch has failed.
    watches: BoxStream<'static, bool>,
}

impl StoreChanges {
    pub fn of(cluster: &Cluster, prefixes: &'static [&'static str]) -> Self {
        let watches = prefixes.iter().map(|prefix| match cluster.watch(prefix, Revision(0)) {
            Ok(watch) => watch.map(|batch| batch.is_ok()).boxed(),
            Err(_) => futures::stream::iter([false]).boxed(),
        });
        Self { cluster: cluster.clone(), prefixes, watches: select_all(watches).boxed() }
    }

    /// Whether something may have changed since the last call of this or of [`Self::wait`].
    pub fn take(&mut self) -> bool {
        let mut is_changed = false;
        while let Some(next) = self.watches.next().now_or_never() {
            is_changed = true;
            if next != Some(true) {
                *self = Self::of(&self.cluster, self.prefixes);
                break;
            }
        }
        is_changed
    }

    /// Returns after a change, or after `limit`.
    pub async fn wait(&mut self, limit: Option<Duration>) {
        let next = match limit {
            Some(limit) => tokio::time::timeout(limit, self.watches.next()).await,
            None => Ok(self.watches.next().await),
        };
        match next {
            Ok(Some(true)) => _ = self.take(),
            Ok(_) => {
                tokio::time::sleep(RETRY_AFTER).await;
                *self = Self::of(&self.cluster, self.prefixes);
            }
            Err(_) => {}
        }
    }
}
