//! Memory of a device that the guest reaches through a BAR without exits.

use std::sync::Arc;

use vm_memory::GuestAddress;

use super::layout;
use crate::memory::GuestMemory;
use crate::memory::dirty::{DirtyLog, View};

/// A region of guest memory that belongs to a device. It migrates as RAM does, so the device's
/// saved state leaves it out. Clones are the same memory.
#[derive(Debug, Clone)]
pub struct DeviceRam {
    pub(super) memory: GuestMemory,
    pub(super) home: u64,
    pub(super) bytes: u64,
    /// The memory slots and its own among them. `None` without KVM.
    pub(super) slot: Option<(Arc<DirtyLog>, u32)>,
}

impl DeviceRam {
    /// The video memory in `memory`.
    pub(crate) fn video(memory: GuestMemory, slots: Arc<DirtyLog>) -> Self {
        let slot = Some((slots, layout::memory_slot::VIDEO_RAM));
        Self { memory, home: layout::VIDEO_RAM_HOME, bytes: layout::VIDEO_RAM_BYTES, slot }
    }

    /// The memory that holds it, at [`Self::address`]. Writes through it are tracked.
    #[must_use]
    pub fn memory(&self) -> &GuestMemory {
        &self.memory
    }

    /// Where the byte at `offset` is in [`Self::memory`], wherever the BAR is.
    #[must_use]
    pub fn address(&self, offset: u64) -> GuestAddress {
        GuestAddress(self.home.saturating_add(offset))
    }

    /// Its size.
    #[must_use]
    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Shows it to the guest at an address, or nowhere.
    pub(crate) fn place(&self, guest: Option<u64>) {
        let Some((slots, slot)) = &self.slot else { return };
        let view =
            guest.map(|guest| View { guest, home: self.home, bytes: self.bytes, read_only: false });
        // KVM refuses an address that overlaps other memory, as while the guest sizes the BAR.
        if let Err(error) = slots.set_view(*slot, view) {
            tracing::debug!(%error, ?guest, "cannot map a BAR");
        }
    }
}
