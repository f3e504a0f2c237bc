//! A machine as live migration sees it.

use super::Machine;
use super::build::lock;
use crate::memory::GuestMemory;
use crate::migrate::{DirtyPages, IncomingVm, MigrationVm, VmError};
use crate::vcpu::Throttle;

impl MigrationVm for Machine {
    fn memory(&self) -> &GuestMemory {
        Self::memory(self)
    }

    fn pages(&self) -> DirtyPages {
        Self::pages(self)
    }

    fn start_dirty_tracking(&self) -> Result<(), VmError> {
        self.check_saveable()?;
        self.pci.record_kernel_writes()?;
        Ok(self.dirty.start()?)
    }

    fn take_dirty(&self) -> Result<DirtyPages, VmError> {
        self.pci.take_kernel_writes();
        Ok(self.dirty.take()?)
    }

    fn forget_writes(&self, frames: &[u64]) -> Result<(), VmError> {
        Ok(self.dirty.forget(frames)?)
    }

    fn stop_dirty_tracking(&self) -> Result<(), VmError> {
        self.pci.forget_kernel_writes();
        Ok(self.dirty.stop()?)
    }

    fn throttle(&self, percent: u8) -> Result<(), VmError> {
        let mut throttle = lock(&self.throttle);
        match (percent, throttle.as_ref()) {
            (0, _) => *throttle = None,
            (percent, Some(throttle)) => throttle.set(percent),
            (percent, None) => *throttle = Some(Throttle::new(self.control.clone(), percent)?),
        }
        Ok(())
    }

    fn pause(&self) -> Result<(), VmError> {
        Ok(self.pause_to_move()?)
    }

    fn resume(&self) -> Result<(), VmError> {
        // Halted by its guest: it goes on, or ends, as that event asks.
        if self.is_halted() { Ok(()) } else { Ok(Self::resume(self)?) }
    }

    fn flush_disks(&self) -> Result<(), VmError> {
        Ok(self.flush_images()?)
    }

    fn save_state(&self) -> Result<Vec<u8>, VmError> {
        Ok(self.save_state_to_move()?)
    }
}

impl IncomingVm for Machine {
    fn memory(&self) -> &GuestMemory {
        Self::memory(self)
    }

    fn restore_state(&mut self, state: &[u8]) -> Result<(), VmError> {
        Ok(Self::restore_state(self, state)?)
    }
}
