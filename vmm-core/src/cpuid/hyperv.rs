//! The CPUID leaves of the Hyper-V enlightenments, which KVM implements.
//!
//! KVM's own leaves move up by 0x100, where Linux still finds and prefers them.
//!
//! Facts: Hypervisor Top Level Functional Specification (TLFS), "Feature and Interface Discovery".
//!
//! Invariant: the set is part of the machine type, and the same on every host. `q35-2` adds the crash MSRs, and allows more than 64 vCPUs.

use super::{CpuidEntry, CpuidList};

const BASE: u32 = 0x4000_0000;
const KVM_BASE: u32 = 0x4000_0100;
const INTERFACE: u32 = u32::from_le_bytes(*b"Hv#1");

/// MSRs for run time, reference counter, SynIC, synthetic timers, APIC access, hypercalls and VP
/// index (bits 0 to 6), the reference TSC page, and frequencies.
const PRIVILEGES: u32 = 0x7f | 1 << 9 | 1 << 11;
/// CPU hot-plug, frequency MSRs, and synthetic timers in direct mode.
const FEATURES: u32 = 1 << 3 | 1 << 8 | 1 << 19;
/// Hypercalls for remote TLB flushes, APIC MSRs, relaxed timing, no auto-EOI (which turns APICv
/// off), hypercalls for IPIs, and extended processor masks.
const RECOMMENDATIONS: u32 = 1 << 2 | 1 << 3 | 1 << 5 | 1 << 9 | 1 << 10 | 1 << 11;
const CRASH_MSRS: u32 = 1 << 10;
const SPINLOCK_RETRIES: u32 = 0x1fff;

const LEAVES: [[u32; 4]; 6] = [
    [
        BASE + 5,
        u32::from_le_bytes(*b"Micr"),
        u32::from_le_bytes(*b"osof"),
        u32::from_le_bytes(*b"t Hv"),
    ],
    [INTERFACE, 0, 0, 0],
    // Version 10.0, build 14393.
    [14393, 10 << 16, 0, 0],
    [PRIVILEGES, 0, 0, FEATURES],
    [RECOMMENDATIONS, SPINLOCK_RETRIES, 0, 0],
    // The most virtual and logical processors.
    [64, 64, 0, 0],
];

impl CpuidList {
    pub(crate) fn has_hyperv(&self) -> bool {
        self.find(BASE + 1, None).is_some_and(|entry| entry.eax == INTERFACE)
    }

    pub(crate) fn with_hyperv(mut self) -> Self {
        self.move_kvm_leaves(BASE, KVM_BASE);
        for (leaf, [eax, ebx, ecx, edx]) in (BASE..).zip(LEAVES) {
            self.entries.push(CpuidEntry { leaf, subleaf: None, eax, ebx, ecx, edx });
        }
        self
    }

    pub(crate) fn has_hyperv_crash_msrs(&self) -> bool {
        self.has_hyperv()
            && self.find(BASE + 3, None).is_some_and(|entry| entry.edx & CRASH_MSRS != 0)
    }

    /// Call it after [`Self::with_hyperv`].
    pub(crate) fn with_hyperv_crash_msrs(mut self) -> Self {
        for entry in self.entries.iter_mut().filter(|entry| entry.leaf == BASE + 3) {
            entry.edx |= CRASH_MSRS;
        }
        self
    }

    /// Raises the most virtual and logical processors to `vcpus`. Call it after [`Self::with_hyperv`].
    pub(crate) fn with_hyperv_vcpus(mut self, vcpus: u8) -> Self {
        for entry in self.entries.iter_mut().filter(|entry| entry.leaf == BASE + 5) {
            entry.eax = entry.eax.max(vcpus.into());
            entry.ebx = entry.eax;
        }
        self
    }

    /// Undoes [`Self::with_hyperv`], for a comparison with a host's list.
    pub(crate) fn without_hyperv(&self) -> Self {
        let mut list = self.clone();
        if list.has_hyperv() {
            list.entries.retain(|entry| !(BASE..KVM_BASE).contains(&entry.leaf));
            list.move_kvm_leaves(KVM_BASE, BASE);
        }
        list
    }

    fn move_kvm_leaves(&mut self, from: u32, to: u32) {
        let leaves = from..from + 0x100;
        for entry in self.entries.iter_mut().filter(|entry| leaves.contains(&entry.leaf)) {
            if entry.leaf == from {
                // The highest leaf of the range.
                entry.eax = to | entry.eax & 0xff;
            }
            entry.leaf = to | entry.leaf & 0xff;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hyperv_comes_first_and_kvm_stays_visible() {
        let entry = |leaf, eax| CpuidEntry { leaf, subleaf: None, eax, ebx: 7, ecx: 0, edx: 0 };
        let plain = CpuidList { entries: vec![entry(BASE, BASE + 1), entry(BASE + 1, 0x7efb)] };
        let list = plain.clone().with_hyperv();
        let registers = |leaf| list.find(leaf, None).unwrap().registers();
        assert_eq!(registers(BASE), [0x4000_0005, 0x7263_694d, 0x666f_736f, 0x7648_2074]);
        assert_eq!(registers(BASE + 3), [0xa7f, 0, 0, 0x8_0108]);
        assert_eq!(registers(KVM_BASE), [0x4000_0101, 7, 0, 0]);
        assert_eq!(registers(KVM_BASE + 1)[0], 0x7efb);
        assert!(list.has_hyperv() && !plain.has_hyperv());
        let most =
            |vcpus| list.clone().with_hyperv_vcpus(vcpus).find(BASE + 5, None).unwrap().registers();
        assert_eq!([most(8), most(200)], [[64, 64, 0, 0], [200, 200, 0, 0]]);
        let newer = list.clone().with_hyperv_crash_msrs();
        assert_eq!(newer.find(BASE + 3, None).unwrap().edx, 0x8_0508);
        assert!(newer.has_hyperv_crash_msrs() && !list.has_hyperv_crash_msrs());
        assert_eq!([list.without_hyperv(), plain.without_hyperv()], [plain.clone(), plain]);
    }
}
