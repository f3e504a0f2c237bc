//! Samples the usage of this machine, and applies the cluster's `memory.ksm`.

use std::path::Path;
use std::sync::PoisonError;
use std::time::Instant;

use cluster::Consistency;

use crate::host::counters::{self, Rates};
use crate::host::ksm;
use crate::host::telemetry::LastFailure;
use crate::node::Node;

/// The state between two samples.
#[derive(Debug, Default)]
pub(super) struct Monitor {
    rates: Rates,
    ksm_failure: LastFailure,
}

impl Monitor {
    pub(super) async fn poll(&mut self, node: &Node) {
        if let Ok(sample) = tokio::task::spawn_blocking(counters::machine).await {
            let usage = self.rates.complete(sample, Instant::now());
            *node.health.usage.lock().unwrap_or_else(PoisonError::into_inner) = Some(usage);
        }
        let Ok(settings) = node.store.settings(Consistency::Stale).await else { return };
        let wanted = settings.memory.ksm && !node.config.node.witness;
        let run_dir = node.config.run_dir.clone();
        // The switch waits for the daemon's current batch of pages.
        let set = move || ksm::set(Path::new(ksm::SYSFS), &run_dir, wanted);
        match tokio::task::spawn_blocking(set).await {
            Ok(Err(error)) => {
                if self.ksm_failure.note(&error) {
                    tracing::warn!(
                        "cannot apply `memory.ksm` through {}: {error}; the kernel needs CONFIG_KSM",
                        ksm::SYSFS
                    );
                }
            }
            Ok(Ok(())) if wanted => node.supervisor.allow_merging(),
            Ok(Ok(())) | Err(_) => {}
        }
    }
}
