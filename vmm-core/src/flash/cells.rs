//! What the chip holds, in memory of its own; and the window through which the guest reads it without an exit.
//!
//! It is no part of [`GuestMemory`] as the machine has it: no device reaches it, and no migration copies it.

use std::sync::Arc;

use kvm_bindings::{KVM_MEM_READONLY, kvm_userspace_memory_region};
use kvm_ioctls::VmFd;
use vm_memory::{Bytes, GuestAddress, GuestMemoryBackend, GuestMemoryRegion};

use crate::memory::{GuestMemory, MemoryError, layout};
use crate::pc::layout::memory_slot;

/// The cells.
#[derive(Debug)]
pub(crate) struct Cells {
    memory: GuestMemory,
    start: GuestAddress,
    /// Whose guest sees them through a window. `None`: each of its reads is an exit.
    vm: Option<Arc<VmFd>>,
    is_shown: bool,
    /// Only system management mode can write, and only its window closes.
    pub(super) is_protected: bool,
}

impl Cells {
    /// So many cells at an address of the guest, all 0.
    ///
    /// # Errors
    /// [`MemoryError::Map`] if the host refuses.
    pub(crate) fn new(start: u64, bytes: u64, vm: Option<Arc<VmFd>>) -> Result<Self, MemoryError> {
        let start = GuestAddress(start);
        let length = usize::try_from(bytes).unwrap_or(usize::MAX);
        let memory = GuestMemory::from_ranges(&[(start, length)])
            .map_err(|source| MemoryError::Map { bytes, source })?;
        Ok(Self { memory, start, vm, is_shown: false, is_protected: false })
    }

    /// Reserves the chip's commands for system management mode. Other code always reads the cells.
    pub(super) fn protect(&mut self) {
        self.show(true);
        (self.is_protected, self.is_shown) = (true, false);
        self.show(true);
    }

    fn at(&self, offset: u64) -> GuestAddress {
        GuestAddress(self.start.0.saturating_add(offset))
    }

    /// Whether that range is within the cells.
    pub(super) fn hold(&self, offset: u64, length: usize) -> bool {
        self.memory.check_range(self.at(offset), length)
    }

    /// Reads; what is beyond the cells is all ones.
    pub(super) fn read(&self, offset: u64, data: &mut [u8]) {
        if self.memory.read_slice(data, self.at(offset)).is_err() {
            data.fill(0xff);
        }
    }

    /// Writes. `false`: that is not within the cells.
    pub(super) fn write(&self, offset: u64, data: &[u8]) -> bool {
        self.memory.write_slice(data, self.at(offset)).is_ok()
    }

    /// Opens the window, or closes it: then each access of the guest is an exit. Writes always are.
    pub(super) fn show(&mut self, shown: bool) {
        let vm = self.vm.as_ref().filter(|_| shown != self.is_shown);
        let (Some(vm), Some(region)) = (vm, self.memory.iter().next()) else { return };
        let window = kvm_userspace_memory_region {
            slot: layout::VARIABLES_SLOT | if self.is_protected { memory_slot::SMM } else { 0 },
            flags: KVM_MEM_READONLY,
            guest_phys_addr: self.start.0,
            // Without any it is taken away.
            memory_size: if shown { region.len() } else { 0 },
            userspace_addr: region.as_ptr() as u64,
        };
        // SAFETY: the host range is the mapping of `memory`. That lives as long as the bus that these cells
        // are on, which the thread of each vCPU holds. Nothing else has this place in the layout.
        let changed = unsafe { vm.set_user_memory_region(window) };
        match changed {
            Ok(()) => self.is_shown = shown,
            Err(error) => {
                tracing::warn!(%error, shown, "cannot change the mapping of the UEFI variables");
                self.vm = None;
            }
        }
    }
}
