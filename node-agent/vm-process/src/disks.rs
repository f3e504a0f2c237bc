//! Which of the VM's disks the host's storage serves badly, and how much the guest has read and written.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use proto_internal::v1::{DiskTransfers, FailingDisk};
use vmm_core::pci::PciRoot;
use vmm_core::virtio::DiskHealth;

/// What a request may take before anybody hears of it.
const SLOW: Duration = Duration::from_secs(1);

/// The disks as they were when the machine could last be asked for them.
#[derive(Debug, Default)]
pub(super) struct Disks {
    present: Mutex<Vec<Arc<DiskHealth>>>,
    /// Of the images that were unplugged or replaced, so that the sums never fall.
    former: Mutex<DiskTransfers>,
}

impl Disks {
    /// Those with requests that failed, or take long. Never waits for a disk. `lacks_memory`: what takes long may wait for
    /// memory of the VM that is not here yet, and is not held against a disk.
    pub(super) fn failing(&self, bus: &PciRoot, lacks_memory: bool) -> Vec<FailingDisk> {
        let mut disks = self.present.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(now) = bus.disk_health() {
            let gone = disks.iter().filter(|disk| !now.iter().any(|it| Arc::ptr_eq(it, disk)));
            let mut former = self.former.lock().unwrap_or_else(PoisonError::into_inner);
            *former = gone.map(Arc::as_ref).fold(*former, add);
            *disks = now;
        }
        disks.iter().filter_map(|disk| failing(disk, lacks_memory)).collect()
    }

    /// The sums over all images that [`Self::failing`] has seen. Never waits for a disk.
    pub(super) fn transfers(&self) -> DiskTransfers {
        let disks = self.present.lock().unwrap_or_else(PoisonError::into_inner);
        let former = *self.former.lock().unwrap_or_else(PoisonError::into_inner);
        disks.iter().map(Arc::as_ref).fold(former, add)
    }

    /// The sum of the disks' sizes. Never waits for a disk.
    pub(super) fn size_bytes(&self) -> u64 {
        let disks = self.present.lock().unwrap_or_else(PoisonError::into_inner);
        disks.iter().map(|disk| disk.size_bytes()).fold(0, u64::saturating_add)
    }

    /// Whether the guest is waiting for storage that does not answer. Never waits for a disk.
    pub(super) fn any_stalled(&self) -> bool {
        self.present
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .iter()
            .any(|disk| disk.is_stalled())
    }
}

fn add(sum: DiskTransfers, disk: &DiskHealth) -> DiskTransfers {
    let ((reads, read_bytes), (writes, written_bytes)) = (disk.reads(), disk.writes());
    DiskTransfers {
        reads: sum.reads.saturating_add(reads),
        read_bytes: sum.read_bytes.saturating_add(read_bytes),
        writes: sum.writes.saturating_add(writes),
        written_bytes: sum.written_bytes.saturating_add(written_bytes),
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
