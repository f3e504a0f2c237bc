//! Which of the VM's disks the host's storage serves badly.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use proto::v1::FailingDisk;
use vmm_core::pci::PciRoot;
use vmm_core::virtio::DiskHealth;

/// What a request may take before anybody hears of it.
const SLOW: Duration = Duration::from_secs(1);

/// The disks as they were when the machine could last be asked for them.
#[derive(Debug, Default)]
pub(super) struct Disks(Mutex<Vec<Arc<DiskHealth>>>);

impl Disks {
    /// Those with requests that failed, or take long. Never waits for a disk. `lacks_memory`: what takes long may wait for
    /// memory of the VM that is not here yet, and is not held against a disk.
    pub(super) fn failing(&self, bus: &PciRoot, lacks_memory: bool) -> Vec<FailingDisk> {
        let mut disks = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(now) = bus.disk_health() {
            *disks = now;
        }
        disks.iter().filter_map(|disk| failing(disk, lacks_memory)).collect()
    }

    /// Whether the guest is waiting for storage that does not answer. Never waits for a disk.
    pub(super) fn any_stalled(&self) -> bool {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).iter().any(|disk| disk.is_stalled())
    }
}

fn failing(disk: &DiskHealth, lacks_memory: bool) -> Option<FailingDisk> {
    let oldest = if lacks_memory { Duration::ZERO } else { disk.oldest() };
    let (failed, full) = (disk.failed(), disk.full());
    (failed > 0 || full > 0 || oldest >= SLOW).then(|| FailingDisk {
        path: disk.path().display().to_string(),
        failed,
        full,
        error: disk.error().unwrap_or_default(),
        oldest_ms: u64::try_from(oldest.as_millis()).unwrap_or(u64::MAX),
    })
}
