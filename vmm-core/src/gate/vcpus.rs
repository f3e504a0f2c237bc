//! Lets a device keep all vCPUs out of the guest, while its disk I/O continues.
//!
//! A held vCPU waits in its run loop and owns no lock of a bus, so the machine can still be paused or stopped.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use super::WriteGate;

/// The vCPUs wait until this is dropped.
#[derive(Debug)]
#[must_use]
pub struct VcpuHold(Arc<AtomicUsize>);

impl WriteGate {
    /// A vCPU that calls this does not enter the guest again. The others are kicked out of it.
    pub fn hold_vcpus(&self) -> VcpuHold {
        self.vcpu_holds.fetch_add(1, Ordering::AcqRel);
        self.changes.notify();
        VcpuHold(Arc::clone(&self.vcpu_holds))
    }

    pub(crate) fn holds_vcpus(&self) -> bool {
        self.vcpu_holds.load(Ordering::Acquire) > 0
    }
}

impl Drop for VcpuHold {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::AcqRel);
    }
}
