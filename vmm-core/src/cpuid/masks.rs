//! Features that are hidden from a guest when it boots.
//!
//! A guest that is already running keeps the CPUID it booted with. These masks are therefore never
//! applied to a restored vCPU, nor to the host list that [`CpuidList::covers`] is called on.

use super::{CpuidEntry, CpuidList};

const EAX: usize = 0;
const EBX: usize = 1;
const ECX: usize = 2;
const EDX: usize = 3;

/// XSAVE components of AMX: XTILECFG and XTILEDATA.
const XSAVE_AMX: [u32; 2] = [17, 18];
/// The legacy XSAVE area and the XSAVE header.
const XSAVE_MIN_BYTES: u32 = 576;
const INVARIANT_TSC_LEAF: u32 = 0x8000_0007;
const INVARIANT_TSC: u32 = 1 << 8;

/// Leaf, subleaf, register and the bits to clear.
const HIDDEN_BITS: [(u32, u32, usize, u32); 9] = [
    // PDCM, DTES64 and DS describe the PMU, which is disabled. They differ between generations.
    (1, 0, ECX, 1 << 15 | 1 << 2),
    (1, 0, EDX, 1 << 21),
    // SGX and SGX launch control: a VM has no enclave page cache.
    (7, 0, EBX, 1 << 2),
    (7, 0, ECX, 1 << 30),
    // AMX and XFD. KVM grants XTILEDATA only after ARCH_REQ_XCOMP_GUEST_PERM. Linux 6.1 still offers
    // XTILECFG without it, and then faults the guest's XSETBV (`__kvm_set_xcr`).
    (7, 0, EDX, 1 << 22 | 1 << 24 | 1 << 25),
    (7, 1, EAX, 1 << 21),
    (7, 1, EDX, 1 << 8),
    (0xd, 0, EAX, 1 << XSAVE_AMX[0] | 1 << XSAVE_AMX[1]),
    (0xd, 1, EAX, 1 << 4),
];

/// Whether the entry only describes SGX or AMX.
fn is_hidden(entry: &CpuidEntry) -> bool {
    match entry.leaf {
        0x12 | 0x1d | 0x1e => true,
        0xd => entry.subleaf.is_some_and(|subleaf| XSAVE_AMX.contains(&subleaf)),
        _ => false,
    }
}

impl CpuidList {
    /// This list without the features that a booting guest cannot use: AMX, SGX and the PMU flags.
    #[must_use]
    pub fn for_boot(&self) -> Self {
        let mut list = self.clone();
        list.entries.retain(|entry| !is_hidden(entry));
        for (leaf, subleaf, register, bits) in HIDDEN_BITS {
            list.clear(leaf, subleaf, register, bits);
        }
        list.update_xsave_size();
        list
    }

    /// Whether the guest is told that its TSC rate never changes. Linux then prefers the TSC to
    /// kvm-clock (`kvmclock_init`).
    #[must_use]
    pub fn has_invariant_tsc(&self) -> bool {
        self.find(INVARIANT_TSC_LEAF, None).is_some_and(|entry| entry.edx & INVARIANT_TSC != 0)
    }

    pub(super) fn hide_invariant_tsc(&mut self) {
        self.clear(INVARIANT_TSC_LEAF, 0, EDX, INVARIANT_TSC);
    }

    pub(super) fn clear(&mut self, leaf: u32, subleaf: u32, register: usize, bits: u32) {
        for entry in &mut self.entries {
            if (entry.leaf, entry.subleaf.unwrap_or(0)) == (leaf, subleaf) {
                let mut registers = entry.registers();
                registers[register] &= !bits;
                entry.set_registers(registers);
            }
        }
    }

    /// Sets the XSAVE area size of leaf 0xD to the end of the last component that is left.
    pub(super) fn update_xsave_size(&mut self) {
        let components = self.find(0xd, Some(0)).map_or(0, |entry| entry.eax);
        let ends = (2..u32::BITS)
            .filter(|index| components & 1 << index != 0)
            .filter_map(|index| self.find(0xd, Some(index)))
            .map(|component| component.ebx.saturating_add(component.eax));
        let size_bytes = ends.fold(XSAVE_MIN_BYTES, u32::max);
        for entry in &mut self.entries {
            if (entry.leaf, entry.subleaf) == (0xd, Some(0)) && components != 0 {
                (entry.ebx, entry.ecx) = (size_bytes, size_bytes);
            }
        }
    }
}
