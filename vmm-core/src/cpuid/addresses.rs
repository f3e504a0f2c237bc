//! The physical address width (CPUID leaf 0x80000008), and whether a VM's memory fits into it.

use super::{CpuMismatch, CpuidList};
use crate::memory::hotplug::HotplugRegion;
use crate::memory::layout::{HOLE_START, ram_ranges_below};
use crate::pc::layout::LOW_RAM_MAX;

pub(super) const LEAF: u32 = 0x8000_0008;
/// What KVM assumes without that leaf (`cpuid_query_maxphyaddr`).
const DEFAULT_BITS: u8 = 36;

/// The smaller of each width in EAX of two CPUs: physical, linear, and guest-physical. The last is
/// 0 where it equals the first; KVM reports it from Linux 6.10 on.
pub(super) fn narrower(ours: u32, theirs: u32) -> u32 {
    let (ours, theirs) = (ours.to_le_bytes(), theirs.to_le_bytes());
    let physical = ours[0].min(theirs[0]);
    let guest = [ours[2], theirs[2]].into_iter().filter(|bits| *bits != 0).min();
    let guest = guest.map_or(0, |bits| bits.min(physical));
    u32::from_le_bytes([physical, ours[1].min(theirs[1]), guest, 0])
}

impl CpuidList {
    /// The width of a physical address in bits.
    #[must_use]
    pub fn physical_address_bits(&self) -> u8 {
        self.find(LEAF, None).map_or(DEFAULT_BITS, |entry| entry.eax.to_le_bytes()[0])
    }

    /// Checks that this CPU can address the memory of a VM that booted with `ram_bytes` and grows
    /// to `total_bytes`.
    ///
    /// # Errors
    /// [`CpuMismatch::Memory`]. Sizes that no VM can have are refused when its memory is mapped.
    pub fn check_memory(&self, ram_bytes: u64, total_bytes: u64) -> Result<(), CpuMismatch> {
        self.check_with_hole(ram_bytes, total_bytes, HOLE_START)
    }

    /// As [`Self::check_memory`], for a Q35 machine, which has less RAM below 4 GiB.
    ///
    /// # Errors
    /// [`CpuMismatch::Memory`].
    pub fn check_pc_memory(&self, ram_bytes: u64, total_bytes: u64) -> Result<(), CpuMismatch> {
        self.check_with_hole(ram_bytes, total_bytes, LOW_RAM_MAX)
    }

    fn check_with_hole(
        &self,
        ram_bytes: u64,
        total_bytes: u64,
        hole_start: u64,
    ) -> Result<(), CpuMismatch> {
        let ram = ram_ranges_below(ram_bytes, hole_start).unwrap_or_default();
        let end = match HotplugRegion::with_hole(ram_bytes, total_bytes, hole_start) {
            Ok(Some(region)) => region.start() + region.room_bytes(),
            _ => ram.last().map_or(0, |(start, bytes)| start + bytes),
        };
        let needed = u64::BITS - end.saturating_sub(1).leading_zeros();
        let have = self.physical_address_bits();
        if needed > u32::from(have) {
            return Err(CpuMismatch::Memory { memory_mib: total_bytes >> 20, needed, have });
        }
        Ok(())
    }
}
