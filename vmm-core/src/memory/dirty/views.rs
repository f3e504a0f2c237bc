//! KVM slots that are not a whole region at its own address: RAM around a hole, the address space
//! of SMM, a device's memory at its BAR. Their dirty pages are reported where the region has them.

use std::io;
use std::sync::atomic::AtomicBool;
use std::sync::{MutexGuard, PoisonError};

use kvm_bindings::{KVM_MEM_LOG_DIRTY_PAGES, KVM_MEM_READONLY};
use vm_memory::bitmap::Bitmap;
use vm_memory::{GuestAddress, GuestMemoryBackend, GuestMemoryRegion, MmapRegion};

use super::{DirtyError, DirtyLog, Slot, bitmap_of};
use crate::kvm_ext;
use crate::memory::PAGE_SIZE;

/// Whole pages of one region of guest memory, as vCPUs see them.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct View {
    /// Where vCPUs see them.
    pub(crate) guest: u64,
    /// Where guest memory has them.
    pub(crate) home: u64,
    pub(crate) bytes: u64,
    pub(crate) read_only: bool,
}

impl DirtyLog {
    /// Sets what the slot `id` shows. A slot that KVM refuses shows nothing.
    pub(crate) fn set_view(&self, id: u32, view: Option<View>) -> Result<(), DirtyError> {
        if self.views().iter().find(|(_, slot)| slot.id == id).map(|(view, _)| *view) == view {
            return Ok(());
        }
        let tracking = self.tracking.lock().unwrap_or_else(PoisonError::into_inner);
        let mut views = self.views();
        let failed = |source| DirtyError::Slot { slot: id, source };
        if let Some(index) = views.iter().position(|(_, slot)| slot.id == id) {
            let old = views[index].0;
            let gone = self.slot_of(id, old, false).and_then(|slot| self.set_region(&slot, 0));
            gone.map_err(failed)?;
            views.remove(index);
            if *tracking {
                // The slot's log is lost with it.
                self.mark(old.home, old.bytes);
            }
        }
        if let Some(view) = view {
            let slot = self.slot_of(id, view, true).map_err(failed)?;
            let flags = if *tracking { KVM_MEM_LOG_DIRTY_PAGES } else { 0 };
            self.set_region(&slot, flags).map_err(failed)?;
            views.push((view, slot));
        }
        Ok(())
    }

    fn slot_of(&self, id: u32, view: View, is_given: bool) -> io::Result<Slot> {
        let host_address = self.memory.find_region(GuestAddress(view.home)).and_then(|region| {
            let offset = view.home - region.start_addr().0;
            let fits = offset.checked_add(view.bytes)? <= region.len();
            fits.then(|| region.as_ptr() as u64 + offset)
        });
        Ok(Slot {
            id,
            start: view.guest,
            bytes: view.bytes,
            host_address: host_address.ok_or(io::ErrorKind::InvalidInput)?,
            flags: if view.read_only { KVM_MEM_READONLY } else { 0 },
            is_given: AtomicBool::new(is_given),
        })
    }

    fn views(&self) -> MutexGuard<'_, Vec<(View, Slot)>> {
        self.views.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn start_views(&self) -> Result<(), DirtyError> {
        for (_, slot) in self.views().iter() {
            self.set_slot(slot, KVM_MEM_LOG_DIRTY_PAGES, "start")?;
            self.take_slot(slot)?;
        }
        Ok(())
    }

    pub(super) fn stop_views(&self) -> Result<(), DirtyError> {
        self.views().iter().try_for_each(|(_, slot)| self.set_slot(slot, 0, "stop"))
    }

    /// Moves what KVM has logged for the views to the bitmaps of their regions.
    pub(super) fn take_views(&self) -> Result<(), DirtyError> {
        for (view, slot) in self.views().iter() {
            for (first, mut word) in (0_u64..).step_by(64).zip(self.take_slot(slot)?) {
                while word != 0 {
                    let skipped = word.trailing_zeros();
                    let run = (word >> skipped).trailing_ones();
                    let home = view.home + (first + u64::from(skipped)) * PAGE_SIZE;
                    self.mark(home, u64::from(run) * PAGE_SIZE);
                    word &= u64::MAX.checked_shl(skipped + run).unwrap_or(0);
                }
            }
        }
        Ok(())
    }

    /// As [`Self::forget`], in each view that holds all of the frames.
    pub(super) fn forget_in_views(&self, frames: &[u64]) -> Result<(), DirtyError> {
        for (view, slot) in self.views().iter() {
            let own = view.home / PAGE_SIZE..(view.home + view.bytes) / PAGE_SIZE;
            let holds = frames.last().is_some_and(|last| own.contains(last));
            if holds && let Some((begin, count, mut words)) = bitmap_of(&own, frames) {
                kvm_ext::clear_dirty_log(&self.vm, slot.id, begin, count, &mut words)
                    .map_err(|source| DirtyError::Kvm { what: "clear", slot: slot.id, source })?;
            }
        }
        Ok(())
    }

    fn mark(&self, home: u64, bytes: u64) {
        let Some(region) = self.memory.find_region(GuestAddress(home)) else { return };
        let size = |bytes: u64| usize::try_from(bytes).unwrap_or(0);
        MmapRegion::bitmap(region).mark_dirty(size(home - region.start_addr().0), size(bytes));
    }
}
