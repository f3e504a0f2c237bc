//! What each VM process uses. It is sampled after each health probe, and kept in memory only.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::Instant;

use proto::Name;
use proto::v1::{ResourceUsage, VmProcessStatus};

use super::{Live, Supervisor};
use crate::host::clock::boottime_ns;
use crate::host::counters::{self, Rates, Taps};

/// The usage of one process.
#[derive(Debug, Default)]
pub(super) struct Gauge {
    /// Held while a sample is taken.
    meter: Mutex<(Rates, Taps)>,
    last: Mutex<Option<ResourceUsage>>,
}

impl Gauge {
    fn sample(&self, pid: u32, status: &VmProcessStatus) {
        // The previous sample may still wait for the kernel.
        let Ok(mut meter) = self.meter.try_lock() else { return };
        let (rates, taps) = &mut *meter;
        let Some(process) = counters::process(pid) else { return };
        let disks = status.disk_transfers.unwrap_or_default();
        let (received, sent) = taps.traffic(pid, status.network_cards.len());
        // A process that still receives its VM has no boot time.
        let since_ns = Some(status.boot_time_ns).filter(|ns| *ns > 0).unwrap_or(u64::MAX);
        let sample = ResourceUsage {
            uptime_s: boottime_ns().saturating_sub(since_ns) / 1_000_000_000,
            disk_reads: disks.reads,
            disk_read_bytes: disks.read_bytes,
            disk_writes: disks.writes,
            disk_written_bytes: disks.written_bytes,
            network_received_bytes: received,
            network_sent_bytes: sent,
            ..process
        };
        let usage = rates.complete(sample, Instant::now());
        *self.last.lock().unwrap_or_else(PoisonError::into_inner) = Some(usage);
    }
}

impl Supervisor {
    /// The last sample of a VM that runs here. Never waits for its process.
    pub fn usage(&self, name: &Name) -> Option<ResourceUsage> {
        let live = self.live(name).ok()?;
        *live.usage.last.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Live {
    /// Takes a sample in the background.
    pub(super) fn sample_usage(&self, status: &VmProcessStatus) {
        let (gauge, pid, status) = (Arc::clone(&self.usage), self.process.pid(), status.clone());
        tokio::task::spawn_blocking(move || gauge.sample(pid, &status));
    }
}
