//! The parts of BARs that KVM maps into the guest, so that accesses cause no exits.

use std::ops::Range;
use std::os::fd::AsRawFd;
use std::sync::Arc;

use kvm_bindings::kvm_userspace_memory_region;
use kvm_ioctls::VmFd;

use super::host::HostFunction;
use crate::memory::PAGE_SIZE;

/// Six BARs, which the MSI-X table and the pending bits may each split.
pub(super) const WINDOWS_MAX: u32 = 8;

/// Whole pages of a BAR, mapped into this process.
#[derive(Debug)]
pub(super) struct Window {
    vm: Arc<VmFd>,
    slot: u32,
    pub(super) bar: usize,
    range: Range<u64>,
    pointer: usize,
    length: usize,
    /// Where the guest sees it.
    placed: Option<u64>,
}

/// The pages of a BAR of `bytes` that none of `trapped` touches.
pub(super) fn direct_ranges(bytes: u64, mut trapped: Vec<Range<u64>>) -> Vec<Range<u64>> {
    trapped.sort_by_key(|range| range.start);
    trapped.push(bytes..bytes);
    let (mut ranges, mut start) = (Vec::new(), 0);
    for hole in trapped {
        let end = hole.start.min(bytes) / PAGE_SIZE * PAGE_SIZE;
        if start < end {
            ranges.push(start..end);
        }
        start = start.max(hole.end.next_multiple_of(PAGE_SIZE));
    }
    ranges
}

/// Maps what the kernel allows. Accesses to the rest exit, and are slow but correct.
pub(super) fn map(
    vm: &Arc<VmFd>,
    first_slot: u32,
    host: &HostFunction,
    trapped: &[(usize, Range<u64>)],
) -> Vec<Window> {
    let bars = host.regions[..6].iter().enumerate().filter(|(_, region)| region.is_mappable);
    let parts = bars.flat_map(|(bar, region)| {
        let holes = trapped.iter().filter(|(it, _)| *it == bar).map(|(_, hole)| hole.clone());
        direct_ranges(region.bytes, holes.collect()).into_iter().map(move |range| (bar, range))
    });
    let window = |(slot, (bar, range)): (u32, (usize, Range<u64>))| {
        let length = usize::try_from(range.end - range.start).ok()?;
        let offset = i64::try_from(host.regions[bar].offset + range.start).ok()?;
        let (access, file) = (libc::PROT_READ | libc::PROT_WRITE, host.file.as_raw_fd());
        // SAFETY: a new mapping at an address of the kernel's choice. Only KVM accesses it.
        let pointer = unsafe {
            libc::mmap(std::ptr::null_mut(), length, access, libc::MAP_SHARED, file, offset)
        };
        if pointer == libc::MAP_FAILED {
            let error = std::io::Error::last_os_error();
            tracing::warn!(device = %host.address, bar, %error, "cannot map a BAR: it will be slow");
            return None;
        }
        let pointer = pointer.expose_provenance();
        Some(Window { vm: vm.clone(), slot, bar, range, pointer, length, placed: None })
    };
    (first_slot..first_slot + WINDOWS_MAX).zip(parts).filter_map(window).collect()
}

impl Window {
    /// Follows its BAR. KVM refuses an address that overlaps other memory; accesses exit then.
    pub(super) fn place(&mut self, bar_address: Option<u64>) {
        let wanted = bar_address.and_then(|address| address.checked_add(self.range.start));
        if wanted == self.placed {
            return;
        }
        if self.placed.is_some_and(|address| self.set_slot(address, 0)) {
            self.placed = None;
        }
        if self.placed.is_none() {
            self.placed = wanted.filter(|address| self.set_slot(*address, self.length as u64));
        }
    }

    fn set_slot(&self, guest_phys_addr: u64, memory_size: u64) -> bool {
        let (slot, userspace_addr) = (self.slot, self.pointer as u64);
        let region = kvm_userspace_memory_region {
            slot,
            flags: 0,
            guest_phys_addr,
            memory_size,
            userspace_addr,
        };
        // SAFETY: the mapping stays for as long as the slot does.
        unsafe { self.vm.set_user_memory_region(region) }.is_ok()
    }
}

impl Drop for Window {
    fn drop(&mut self) {
        self.place(None);
        if self.placed.is_none() {
            // SAFETY: the mapping is this window's, and KVM no longer uses it.
            unsafe {
                libc::munmap(std::ptr::with_exposed_provenance_mut(self.pointer), self.length)
            };
        }
    }
}
