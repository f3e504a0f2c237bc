//! What the kernel's own devices (vhost) have to do with the bus: whether they may touch guest memory, and what they write
//! there.

use std::sync::Arc;

use vm_memory::mmap::MmapRegionError;

use super::PciRoot;
use crate::memory::KernelWrites;
use crate::virtio::{KernelAccess, NicStatus, VirtioPci, reserve};

impl PciRoot {
    /// From now on, what the kernel's own devices write to guest memory is in its dirty bitmap after
    /// [`Self::take_kernel_writes`].
    ///
    /// # Errors
    /// The system gives no address space for the record.
    pub fn record_kernel_writes(&self) -> Result<(), MmapRegionError> {
        let record = Arc::new(KernelWrites::new(&self.memory)?);
        self.change_access(|access| access.record = Some(record));
        Ok(())
    }

    /// Marks what they have written since the last call.
    pub fn take_kernel_writes(&self) {
        let record = self.lock().access.record.clone();
        // It takes some time, which no vCPU has to wait for: the bus is not locked.
        if let Some(record) = record {
            record.merge_into(&self.memory);
        }
    }

    /// Ends that record.
    pub fn forget_kernel_writes(&self) {
        self.change_access(|access| access.record = None);
    }

    /// Says whether the kernel's own devices may use guest memory. What they may not do, this process does.
    pub fn let_kernel(&self, allowed: bool) {
        self.change_access(|access| access.allowed = allowed);
    }

    fn change_access(&self, change: impl FnOnce(&mut KernelAccess)) {
        let mut functions = self.lock();
        let mut access = functions.access.clone();
        change(&mut access);
        for function in functions.virtio() {
            function.device_mut().set_kernel_access(&access);
        }
        functions.access = access;
    }

    /// Has the devices do ahead what would take long when the machine starts: it is about to come from elsewhere, and
    /// stands still then.
    pub fn prepare(&self) {
        let mut functions = self.lock();
        functions.virtio().for_each(|function| function.device_mut().prepare());
        // A guest that was booted directly keeps the BARs where they are. UEFI firmware moves them.
        if functions.chipset.others.is_empty() {
            functions.virtio().for_each(VirtioPci::place_doorbells_ahead);
        }
    }

    /// Starts a waiting thread for each virtio device. A later [`Self::resume`] on the calling thread uses them before it
    /// starts any. Those that are left end with the calling thread.
    pub fn reserve_threads(&self) {
        let count = self.lock().virtio().count();
        if let Err(error) = reserve::fill(count) {
            tracing::debug!(%error, "cannot start device threads ahead");
        }
    }

    /// After [`Self::restore`], does the part of [`Self::resume`] that has no effect outside this process.
    pub fn prepare_resume(&self) {
        let mut functions = self.lock();
        let paused = functions.virtio().filter(|function| function.is_paused());
        paused.for_each(VirtioPci::prepare_resume);
    }

    /// On a migration's source, once the guest runs on the target: forwards what its virtio NICs received in the pause.
    pub fn forward_frames(&self) {
        let mut functions = self.lock();
        let paused = functions.virtio().filter(|function| function.is_paused());
        paused.for_each(|function| function.device_mut().forward_frames());
    }

    /// How the network cards are served, in order, but for those where that changes just now. `None`: the bus is busy.
    #[must_use]
    pub fn nics(&self) -> Option<Vec<NicStatus>> {
        let mut functions = self.try_lock()?;
        Some(functions.backends().filter_map(|device| device.nic()).collect())
    }
}
