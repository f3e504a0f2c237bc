//! Dirty pages: what guest and VMM have written since the last look.
//!
//! The guest's writes come from KVM's dirty log, the VMM's own (device writes to queues and
//! buffers, loaded images) from vm-memory's bitmap. [`DirtyLog::take`] merges and clears both.
//!
//! Invariant: a page whose content changed after a `take` began is reported by the next `take`, unless it was
//! [forgotten](DirtyLog::forget) after that change.
//! Bits are cleared before anyone reads the page, so that a write in between is not lost.
//!
//! Slots of memory that comes and goes (see [`hotplug`](super::hotplug)) are given to the guest, and taken back, here, also
//! while writes are tracked. While it has not got one, whatever it does there is an access to no memory.
//!
//! KVM's log runs with manual protection and INITIALLY_SET where the host has them: pages are
//! protected in small steps under a short lock, at the start as well as later.
//!
//! Not KVM's other way, a ring for each vCPU with the pages that it has written (KVM_CAP_DIRTY_LOG_RING):
//! - It takes the place of the bitmap, and is chosen before there is a vCPU. Every VM would have its rings for a migration that
//!   may never come: 1 MiB for each vCPU, at their largest.
//! - A vCPU whose ring is full stands still until that is emptied: with writes to 1 GiB in a second, four times in each.
//! - What it spares is the look through the bitmap, which has 32 KiB for each GiB of memory. The kernel has it for
//!   checkpoints, and for huge memory in which little is written (its commit fb04a1eddb1a).
//! - With 1.5 GiB neither the guest nor collecting is faster with it (`tests/bench tracking`, on an emulated processor).

mod views;

use std::io;
use std::ops::Range;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};

use kvm_bindings::{
    KVM_CAP_MANUAL_DIRTY_LOG_PROTECT2, KVM_DIRTY_LOG_INITIALLY_SET,
    KVM_DIRTY_LOG_MANUAL_PROTECT_ENABLE, KVM_MEM_LOG_DIRTY_PAGES, kvm_enable_cap,
    kvm_userspace_memory_region,
};
use kvm_ioctls::VmFd;
use vm_memory::{GuestMemoryBackend, GuestMemoryRegion};

use super::{GuestMemory, PAGE_SIZE};
use crate::kvm_ext;
use crate::migrate::DirtyPages;

pub(crate) use views::View;

/// Pages that are protected again in one ioctl: bounds how long KVM's memory lock is held.
const CLEAR_STEP_PAGES: u64 = 32768;

/// Why the dirty log failed.
#[derive(Debug, thiserror::Error)]
pub enum DirtyError {
    /// KVM refused.
    #[error("cannot {what} dirty page tracking of memory slot {slot}")]
    Kvm {
        /// What was tried.
        what: &'static str,
        /// KVM's memory slot.
        slot: u32,
        /// What the ioctl said.
        #[source]
        source: io::Error,
    },
    /// KVM refused.
    #[error("cannot add or remove guest memory slot {slot}")]
    Slot {
        /// KVM's memory slot.
        slot: u32,
        /// What the ioctl said.
        #[source]
        source: io::Error,
    },
    /// Tracking is off.
    #[error("dirty pages are not being tracked: start tracking first")]
    NotTracking,
}

#[derive(Debug)]
struct Slot {
    id: u32,
    start: u64,
    bytes: u64,
    host_address: u64,
    flags: u32,
    /// The guest has it. Changes while `tracking` is locked.
    is_given: AtomicBool,
}

/// The memory slots of a VM and their dirty log.
pub struct DirtyLog {
    vm: Arc<VmFd>,
    memory: GuestMemory,
    slots: Vec<Slot>,
    /// Locked after `tracking`.
    views: Mutex<Vec<(View, Slot)>>,
    manual_protect: bool,
    tracking: Mutex<bool>,
}

impl std::fmt::Debug for DirtyLog {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("DirtyLog")
            .field("slots", &self.slots)
            .field("manual_protect", &self.manual_protect)
            .field("tracking", &self.tracking)
            .finish_non_exhaustive()
    }
}

impl Slot {
    fn frames(&self) -> Range<u64> {
        self.start / PAGE_SIZE..(self.start + self.bytes) / PAGE_SIZE
    }

    fn is_given(&self) -> bool {
        self.is_given.load(Ordering::Acquire)
    }
}

impl DirtyLog {
    /// Gives `memory` to the VM, one KVM slot a region; regions for which `slot_flags` (by first address) says
    /// KVM_MEM_READONLY cannot be written by the guest, and those for which it says nothing it does not have yet.
    ///
    /// # Errors
    /// [`DirtyError::Kvm`] if KVM refuses a slot.
    pub fn new(
        vm: Arc<VmFd>,
        memory: GuestMemory,
        slot_flags: impl Fn(u64) -> Option<u32>,
    ) -> Result<Self, DirtyError> {
        let wanted = KVM_DIRTY_LOG_MANUAL_PROTECT_ENABLE | KVM_DIRTY_LOG_INITIALLY_SET;
        let offered = vm.check_extension_raw(u64::from(KVM_CAP_MANUAL_DIRTY_LOG_PROTECT2));
        let offered = u32::try_from(offered).unwrap_or(0) & wanted;
        let mut capability =
            kvm_enable_cap { cap: KVM_CAP_MANUAL_DIRTY_LOG_PROTECT2, ..Default::default() };
        capability.args[0] = u64::from(offered);
        let manual_protect = offered & KVM_DIRTY_LOG_MANUAL_PROTECT_ENABLE != 0
            && vm.enable_cap(&capability).is_ok();

        let mut slots = Vec::new();
        for (id, region) in (0..).zip(memory.iter()) {
            let start = region.start_addr().0;
            let flags = slot_flags(start);
            slots.push(Slot {
                id,
                start,
                bytes: region.len(),
                host_address: region.as_ptr() as u64,
                flags: flags.unwrap_or(0),
                is_given: AtomicBool::new(flags.is_some()),
            });
        }
        let (views, tracking) = (Mutex::default(), Mutex::new(false));
        let log = Self { vm, memory, slots, views, manual_protect, tracking };
        for slot in log.given() {
            log.set_slot(slot, 0, "prepare")?;
        }
        Ok(log)
    }

    /// Gives the guest the region that begins at `start`, or takes it back; what it holds stays as it is. For one that is
    /// taken back the guest's vCPUs find all of their memory anew, which costs them moments.
    ///
    /// # Errors
    /// [`DirtyError::Slot`] if KVM refuses: the guest has it as before. [`DirtyError::Kvm`] if its new log cannot be read:
    /// the guest has it.
    pub(crate) fn give(&self, start: u64, given: bool) -> Result<(), DirtyError> {
        let tracking = self.tracking.lock().unwrap_or_else(PoisonError::into_inner);
        let slot = self.slots.iter().find(|slot| slot.start == start);
        let Some(slot) = slot.filter(|slot| slot.is_given() != given) else { return Ok(()) };
        slot.is_given.store(given, Ordering::Release);
        let flags = if *tracking { KVM_MEM_LOG_DIRTY_PAGES } else { 0 };
        if let Err(source) = self.set_region(slot, flags) {
            slot.is_given.store(!given, Ordering::Release);
            return Err(DirtyError::Slot { slot: slot.id, source });
        }
        if *tracking && given {
            // A new log may begin with all pages in it.
            self.take_slot(slot)?;
        }
        Ok(())
    }

    /// The slots that the guest has.
    fn given(&self) -> impl Iterator<Item = &Slot> {
        self.slots.iter().filter(|slot| slot.is_given())
    }

    fn set_slot(&self, slot: &Slot, flags: u32, what: &'static str) -> Result<(), DirtyError> {
        let failed = |source| DirtyError::Kvm { what, slot: slot.id, source };
        self.set_region(slot, flags).map_err(failed)
    }

    fn set_region(&self, slot: &Slot, flags: u32) -> io::Result<()> {
        let region = kvm_userspace_memory_region {
            slot: slot.id,
            flags: slot.flags | flags,
            guest_phys_addr: slot.start,
            // Without any it is taken away.
            memory_size: if slot.is_given() { slot.bytes } else { 0 },
            userspace_addr: slot.host_address,
        };
        // SAFETY: the host range is a mapping of `memory`, which lives as long as this log and the
        // VM's descriptor in it, and regions do not overlap.
        unsafe { self.vm.set_user_memory_region(region) }.map_err(io::Error::from)
    }

    /// Starts tracking: a write after this returns is reported by a later [`take`](Self::take),
    /// what was written before is forgotten. Starting twice starts afresh.
    ///
    /// # Errors
    /// [`DirtyError::Kvm`]; tracking is then off.
    pub fn start(&self) -> Result<(), DirtyError> {
        let mut tracking = self.tracking.lock().unwrap_or_else(PoisonError::into_inner);
        let started = self.start_slots();
        if started.is_err() {
            let _ = self.stop_slots();
        }
        *tracking = started.is_ok();
        started
    }

    fn start_slots(&self) -> Result<(), DirtyError> {
        for slot in self.given() {
            self.set_slot(slot, KVM_MEM_LOG_DIRTY_PAGES, "start")?;
            self.take_slot(slot)?;
        }
        self.start_views()?;
        let _forgotten = DirtyPages::take_vmm_writes(&self.memory);
        Ok(())
    }

    fn stop_slots(&self) -> Result<(), DirtyError> {
        self.given().try_for_each(|slot| self.set_slot(slot, 0, "stop"))?;
        self.stop_views()
    }

    /// Stops tracking. Takes longer the larger the memory is (KVM rebuilds its mappings), so not
    /// something to do while a guest is paused for a migration.
    ///
    /// # Errors
    /// [`DirtyError::Kvm`].
    pub fn stop(&self) -> Result<(), DirtyError> {
        let mut tracking = self.tracking.lock().unwrap_or_else(PoisonError::into_inner);
        *tracking = false;
        self.stop_slots()
    }

    /// Takes and clears the dirty pages of guest and VMM.
    ///
    /// # Errors
    /// [`DirtyError`]; pages that were already cleared in a failed call are lost, so the caller
    /// must begin anew with [`start`](Self::start).
    pub fn take(&self) -> Result<DirtyPages, DirtyError> {
        let tracking = self.tracking.lock().unwrap_or_else(PoisonError::into_inner);
        if !*tracking {
            return Err(DirtyError::NotTracking);
        }
        let mut pages = DirtyPages::default();
        for slot in self.given() {
            let bitmap = self.take_slot(slot)?;
            pages.add_region(slot.start / PAGE_SIZE, slot.bytes / PAGE_SIZE, bitmap);
        }
        self.take_views()?;
        pages.merge(DirtyPages::take_vmm_writes(&self.memory));
        Ok(pages)
    }

    /// Forgets that the guest has written to these pages, which are about to be read: rising frame numbers, of one
    /// region. Does nothing where KVM can only clear a whole log.
    ///
    /// # Errors
    /// [`DirtyError`].
    pub fn forget(&self, frames: &[u64]) -> Result<(), DirtyError> {
        let tracking = self.tracking.lock().unwrap_or_else(PoisonError::into_inner);
        if !*tracking {
            return Err(DirtyError::NotTracking);
        }
        let Some((&first, &last)) = frames.first().zip(frames.last()) else { return Ok(()) };
        if self.manual_protect {
            self.forget_in_views(frames)?;
        }
        let slot =
            self.given().find(|slot| [first, last].iter().all(|it| slot.frames().contains(it)));
        let Some(slot) = slot.filter(|_| self.manual_protect) else { return Ok(()) };
        let Some((begin, count, mut words)) = bitmap_of(&slot.frames(), frames) else {
            return Ok(());
        };
        let cleared = kvm_ext::clear_dirty_log(&self.vm, slot.id, begin, count, &mut words);
        cleared.map_err(|source| DirtyError::Kvm { what: "clear", slot: slot.id, source })
    }

    fn take_slot(&self, slot: &Slot) -> Result<Vec<u64>, DirtyError> {
        let failed = |what| move |source| DirtyError::Kvm { what, slot: slot.id, source };
        let bytes = usize::try_from(slot.bytes).map_err(|_| DirtyError::NotTracking)?;
        let mut bitmap = self
            .vm
            .get_dirty_log(slot.id, bytes)
            .map_err(|error| failed("read")(io::Error::from(error)))?;
        if !self.manual_protect {
            return Ok(bitmap);
        }
        let total = slot.bytes / PAGE_SIZE;
        let step = usize::try_from(CLEAR_STEP_PAGES / 64).unwrap_or(1);
        for (index, words) in (0u64..).zip(bitmap.chunks_mut(step)) {
            if words.iter().all(|word| *word == 0) {
                continue;
            }
            let first_page = index * CLEAR_STEP_PAGES;
            let count = (total - first_page).min(CLEAR_STEP_PAGES);
            let count = u32::try_from(count).unwrap_or(u32::MAX);
            kvm_ext::clear_dirty_log(&self.vm, slot.id, first_page, count, words)
                .map_err(failed("clear"))?;
        }
        Ok(bitmap)
    }
}

/// Rising frames of a slot as KVM takes them, in whole words as far as the slot goes: the first page of the bitmap, how many
/// it is of, and its words.
fn bitmap_of(slot: &Range<u64>, frames: &[u64]) -> Option<(u64, u32, Vec<u64>)> {
    let begin = frames.first()?.checked_sub(slot.start)? / 64 * 64;
    let end = (frames.last()?.checked_sub(slot.start)? + 1).next_multiple_of(64);
    let count = u32::try_from(end.min(slot.end - slot.start).checked_sub(begin)?).ok()?;
    let mut words = vec![0; count.div_ceil(64) as usize];
    for frame in frames {
        let bit = frame.checked_sub(slot.start + begin)?;
        *words.get_mut(usize::try_from(bit / 64).ok()?)? |= 1 << (bit % 64);
    }
    Some((begin, count, words))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn a_bitmap_has_its_frames_and_no_others(
            start in 0..1_u64 << 30,
            pages in proptest::collection::btree_set(0..1000_u64, 1..40),
            behind in 1..100_u64,
        ) {
            let frames: Vec<u64> = pages.iter().map(|page| start + page).collect();
            let slot = start..frames.last().unwrap() + behind;
            let (begin, count, words) = bitmap_of(&slot, &frames).unwrap();
            let end = start + begin + u64::from(count);
            prop_assert!(begin % 64 == 0 && (end == slot.end || count % 64 == 0 && end < slot.end));
            let mut found = DirtyPages::default();
            found.add_region(start + begin, count.into(), words);
            prop_assert_eq!(found.runs().flat_map(|run| run.first..run.end()).collect::<Vec<_>>(), frames);
        }
    }
}
