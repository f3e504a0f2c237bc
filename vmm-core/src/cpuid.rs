//! CPUID of a guest: what the host's KVM supports, made equal on all nodes of a cluster, with the
//! topology of this VM.
//!
//! Owns which features a guest sees. Never shows a feature whose state this VMM does not save:
//! the performance counters and control-flow enforcement (CET) are hidden, and so is nested
//! virtualization unless a machine asks for it.
//!
//! Facts: Intel SDM volume 2A "CPUID", AMD APM volume 3 appendix E, the kernel's
//! Documentation/virt/kvm/x86/cpuid.rst.

mod addresses;
mod guest;
#[cfg(test)]
mod guest_tests;
mod hyperv;
mod masks;
mod model;
#[cfg(test)]
mod model_tests;
mod nested;
#[cfg(test)]
mod tables;
mod topology;

use kvm_bindings::{
    CpuId, KVM_CPUID_FLAG_SIGNIFCANT_INDEX, KVM_MAX_CPUID_ENTRIES, kvm_cpuid_entry2,
};
use kvm_ioctls::{Cap, Kvm};
use serde::{Deserialize, Serialize};

pub use model::{Cpu, CpuMismatch, host_arch_capabilities};
pub(crate) use topology::Topology;

/// One answer of the CPUID instruction.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct CpuidEntry {
    /// EAX on input.
    pub leaf: u32,
    /// ECX on input, if the leaf has subleaves.
    pub subleaf: Option<u32>,
    /// EAX on output.
    pub eax: u32,
    /// EBX on output.
    pub ebx: u32,
    /// ECX on output.
    pub ecx: u32,
    /// EDX on output.
    pub edx: u32,
}

/// A list of CPUID answers, each leaf and subleaf once.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct CpuidList {
    /// The answers.
    pub entries: Vec<CpuidEntry>,
}

/// Which CPU model a guest sees.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub enum CpuidPolicy {
    /// All that this host supports. Such a VM may not be able to move elsewhere.
    #[default]
    Host,
    /// The features that all nodes share, as [`CpuidList::intersect`] found them.
    Baseline(CpuidList),
}

/// Why a CPU model cannot be made.
#[derive(Debug, thiserror::Error)]
pub enum CpuidError {
    /// KVM does not say what it supports.
    #[error("cannot read the supported CPUID features from KVM")]
    Supported(#[source] kvm_ioctls::Error),
    /// Different makers.
    #[error(
        "the CPUs are from different vendors ({ours} and {theirs}): no CPU model fits both, so a \
         VM cannot live-migrate between them"
    )]
    Vendor {
        /// The first maker.
        ours: String,
        /// The other.
        theirs: String,
    },
    /// The baseline asks for what this host does not have.
    #[error(
        "this host lacks a feature of the CPU model: leaf {leaf:#x} register {register} needs \
         {wanted:#010x}, the host has {have:#010x}; choose another node, or stop and start \
         the VM to give it a current CPU model"
    )]
    Lacking {
        /// CPUID leaf.
        leaf: u32,
        /// Register.
        register: &'static str,
        /// The bits that are asked for.
        wanted: u32,
        /// The bits that are there.
        have: u32,
    },
    /// Too many entries.
    #[error("the CPU model has {0} CPUID entries, KVM takes at most {KVM_MAX_CPUID_ENTRIES}")]
    TooMany(usize),
}

/// What one bit of a CPUID register means when two processors are compared.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Meaning {
    /// Each bit is a feature: both must have it.
    Features,
    /// A number or name: it comes from the first processor.
    Value,
}

/// Meaning of EAX, EBX, ECX, EDX of a leaf.
fn meaning(leaf: u32, subleaf: u32) -> [Meaning; 4] {
    use Meaning::{Features as F, Value as V};
    match (leaf, subleaf) {
        (1 | 0x8000_0001, _) => [V, V, F, F],
        (6, _) => [F, V, V, V],
        (7, 0) => [V, F, F, F],
        (7, _) | (0x14 | 0x19, _) => [F, F, F, F],
        (0xd, 0) => [F, V, V, F],
        (0xd, 1) => [F, V, F, F],
        (0x4000_0001, _) => [F, V, V, V],
        (0x8000_0007, _) => [V, V, V, F],
        (0x8000_0008, _) => [V, F, V, V],
        (0x8000_000a, _) => [V, V, V, F],
        (0x8000_0021, _) => [F, V, V, V],
        (0xc000_0001, _) => [V, V, V, F],
        _ => [V, V, V, V],
    }
}

const REGISTERS: [&str; 4] = ["eax", "ebx", "ecx", "edx"];

impl CpuidEntry {
    fn registers(&self) -> [u32; 4] {
        [self.eax, self.ebx, self.ecx, self.edx]
    }

    fn set_registers(&mut self, [eax, ebx, ecx, edx]: [u32; 4]) {
        (self.eax, self.ebx, self.ecx, self.edx) = (eax, ebx, ecx, edx);
    }

    fn meaning(&self) -> [Meaning; 4] {
        meaning(self.leaf, self.subleaf.unwrap_or(0))
    }

    /// Takes out the features whose state is not saved.
    fn hide_unsaved(&mut self) {
        match (self.leaf, self.subleaf.unwrap_or(0)) {
            (1, _) => self.ecx &= !LEAF1_ECX_VMX,
            (7, 0) => {
                self.ecx &= !LEAF7_ECX_SHADOW_STACK;
                self.edx &= !LEAF7_EDX_BRANCH_TRACKING;
            }
            (0xd, 1) => self.ecx &= !XSS_CET,
            (0xa | 0x8000_000a | 0x8000_0022, _) => self.set_registers([0; 4]),
            (0x8000_0001, _) => self.ecx &= !(EXT1_ECX_SVM | EXT1_ECX_PERFCTR),
            _ => {}
        }
    }
}

impl From<&kvm_cpuid_entry2> for CpuidEntry {
    fn from(entry: &kvm_cpuid_entry2) -> Self {
        let indexed = entry.flags & KVM_CPUID_FLAG_SIGNIFCANT_INDEX != 0;
        Self {
            leaf: entry.function,
            subleaf: indexed.then_some(entry.index),
            eax: entry.eax,
            ebx: entry.ebx,
            ecx: entry.ecx,
            edx: entry.edx,
        }
    }
}

impl From<&CpuidEntry> for kvm_cpuid_entry2 {
    fn from(entry: &CpuidEntry) -> Self {
        Self {
            function: entry.leaf,
            index: entry.subleaf.unwrap_or(0),
            flags: if entry.subleaf.is_some() { KVM_CPUID_FLAG_SIGNIFCANT_INDEX } else { 0 },
            eax: entry.eax,
            ebx: entry.ebx,
            ecx: entry.ecx,
            edx: entry.edx,
            ..Self::default()
        }
    }
}

const LEAF1_ECX_VMX: u32 = 1 << 5;
const LEAF1_ECX_X2APIC: u32 = 1 << 21;
const LEAF1_ECX_TSC_DEADLINE: u32 = 1 << 24;
const LEAF1_ECX_HYPERVISOR: u32 = 1 << 31;
const LEAF1_EDX_HTT: u32 = 1 << 28;
/// KVM offers CET from Linux 6.18 on. The pointer of the shadow stack is a register that no MSR and no XSAVE area has.
const LEAF7_ECX_SHADOW_STACK: u32 = 1 << 7;
const LEAF7_EDX_BRANCH_TRACKING: u32 = 1 << 20;
const XSS_CET: u32 = 0b11 << 11;
const EXT1_ECX_CMP_LEGACY: u32 = 1 << 1;
const EXT1_ECX_TOPOEXT: u32 = 1 << 22;
const EXT1_ECX_SVM: u32 = 1 << 2;
const EXT1_ECX_PERFCTR: u32 = 0b11_1001 << 23;

impl CpuidList {
    /// What this host can show to a guest: what KVM supports, without that which cannot be saved.
    ///
    /// # Errors
    /// [`CpuidError::Supported`] if KVM does not answer.
    pub fn supported(kvm: &Kvm) -> Result<Self, CpuidError> {
        let mut list = Self::unmasked(kvm)?;
        let tsc_deadline = kvm.check_extension(Cap::TscDeadlineTimer);
        for entry in &mut list.entries {
            entry.hide_unsaved();
            if entry.leaf == 1 {
                entry.ecx |= LEAF1_ECX_HYPERVISOR | LEAF1_ECX_X2APIC;
                if tsc_deadline {
                    entry.ecx |= LEAF1_ECX_TSC_DEADLINE;
                }
            }
        }
        Ok(list)
    }

    fn find(&self, leaf: u32, subleaf: Option<u32>) -> Option<&CpuidEntry> {
        self.entries.iter().find(|entry| entry.leaf == leaf && entry.subleaf == subleaf)
    }

    /// The maker of the processor, as in leaf 0.
    #[must_use]
    pub fn vendor(&self) -> String {
        let leaf = self.entries.iter().find(|entry| entry.leaf == 0);
        let bytes = leaf.map_or([[0; 4]; 3], |entry| {
            [entry.ebx.to_le_bytes(), entry.edx.to_le_bytes(), entry.ecx.to_le_bytes()]
        });
        String::from_utf8_lossy(bytes.as_flattened()).into_owned()
    }

    /// The features that both lists have. Names and numbers are those of `self`; the highest leaf
    /// of each range and the address widths are the lower of both. Call it over all nodes in a
    /// fixed order, so that all come to the same baseline.
    ///
    /// # Errors
    /// [`CpuidError::Vendor`] if the makers differ.
    pub fn intersect(&self, other: &Self) -> Result<Self, CpuidError> {
        if self.vendor() != other.vendor() {
            return Err(CpuidError::Vendor { ours: self.vendor(), theirs: other.vendor() });
        }
        let mut entries = Vec::new();
        for ours in &self.entries {
            let Some(theirs) = other.find(ours.leaf, ours.subleaf) else { continue };
            let mut both = *ours;
            let mut registers = ours.registers();
            for ((value, their), meaning) in
                registers.iter_mut().zip(theirs.registers()).zip(ours.meaning())
            {
                if meaning == Meaning::Features {
                    *value &= their;
                }
            }
            // Highest leaf of the basic, hypervisor, extended and Centaur ranges; highest subleaf of 7.
            if ours.leaf & 0x3fff_ffff == 0 || (ours.leaf, ours.subleaf) == (7, Some(0)) {
                registers[0] = registers[0].min(theirs.eax);
            }
            // Not among the features, because `covers` must accept guests that booted without this.
            match ours.leaf {
                addresses::LEAF => registers[0] = addresses::narrower(ours.eax, theirs.eax),
                model::AMD_IMMUNITY_LEAF => registers[2] &= theirs.ecx,
                _ => {}
            }
            both.set_registers(registers);
            entries.push(both);
        }
        Ok(Self { entries })
    }

    /// Says whether a host that supports `self` can show all features of `wanted`.
    ///
    /// # Errors
    /// [`CpuidError::Vendor`] or [`CpuidError::Lacking`] with the first feature that is missing.
    pub fn covers(&self, wanted: &Self) -> Result<(), CpuidError> {
        if self.vendor() != wanted.vendor() {
            return Err(CpuidError::Vendor { ours: self.vendor(), theirs: wanted.vendor() });
        }
        for entry in &wanted.entries {
            let have = self.find(entry.leaf, entry.subleaf).map_or([0; 4], CpuidEntry::registers);
            let parts = entry.registers().into_iter().zip(have).zip(entry.meaning()).zip(REGISTERS);
            for (((wanted, have), meaning), register) in parts {
                if meaning == Meaning::Features && wanted & !have != 0 {
                    return Err(CpuidError::Lacking { leaf: entry.leaf, register, wanted, have });
                }
            }
        }
        Ok(())
    }

    /// The answers for one vCPU of a VM with `vcpus` cores in one package, one thread each.
    #[must_use]
    pub fn for_vcpu(&self, vcpu: u8, vcpus: u8) -> Self {
        self.for_vcpu_in(vcpu, Topology::flat(vcpus))
    }

    /// The answers for one vCPU of a VM with that topology. Each socket has its own L3 cache.
    pub(crate) fn for_vcpu_in(&self, vcpu: u8, topology: Topology) -> Self {
        let apic_id = u32::from(topology.apic_id(vcpu));
        let (threads, in_socket) = (u32::from(topology.threads), topology.vcpus_in_socket());
        let (thread_bits, core_bits) = (topology.thread_bits(), topology.core_bits());
        let socket_bits = core_bits + thread_bits;
        let amd = matches!(self.vendor().as_str(), "AuthenticAMD" | "HygonGenuine");
        let mut list = self.clone();
        list.entries.retain(|entry| !matches!(entry.leaf, 0xb | 0x1f));
        for entry in &mut list.entries {
            match entry.leaf {
                0 => entry.eax = entry.eax.max(0xb),
                1 => {
                    let count = in_socket.next_power_of_two().min(0xff);
                    entry.ebx = entry.ebx & 0xffff | count << 16 | apic_id << 24;
                    entry.edx &= !LEAF1_EDX_HTT;
                    if in_socket > 1 {
                        entry.edx |= LEAF1_EDX_HTT;
                    }
                }
                4 if entry.eax & 0x1f != 0 => {
                    let level = entry.eax >> 5 & 7;
                    let sharing = if level >= 3 { (1 << socket_bits) - 1 } else { threads - 1 };
                    // The field has 6 bits. Leaf 0xb has the true number.
                    let cores = (1_u32 << core_bits.min(6)) - 1;
                    entry.eax = entry.eax & 0x3fff | sharing << 14 | cores << 26;
                }
                0x8000_0001 if amd => {
                    entry.ecx &= !EXT1_ECX_CMP_LEGACY;
                    if in_socket > 1 {
                        entry.ecx |= EXT1_ECX_CMP_LEGACY;
                    }
                    // Guests look for threads only with this bit. It needs nothing from the host.
                    if threads > 1 && self.entries.iter().any(|it| it.leaf == 0x8000_001e) {
                        entry.ecx |= EXT1_ECX_TOPOEXT;
                    }
                }
                0x8000_0008 if amd => {
                    entry.ecx = entry.ecx & !0xf0ff | socket_bits << 12 | (in_socket - 1);
                }
                0x8000_001d if entry.eax & 0x1f != 0 => {
                    let level = entry.eax >> 5 & 7;
                    let sharing = if level >= 3 { in_socket - 1 } else { threads - 1 };
                    entry.eax = entry.eax & 0x3fff | sharing << 14;
                }
                0x8000_001e => {
                    entry.eax = apic_id;
                    let core = (apic_id % (1 << socket_bits)) >> thread_bits;
                    entry.ebx = (threads - 1) << 8 | core;
                    entry.ecx = apic_id >> socket_bits;
                }
                // No guest's memory is encrypted. One that reads of SEV here asks a register that KVM refuses, and
                // UEFI firmware does so before it can take an exception.
                0x8000_001f => entry.set_registers([0; 4]),
                _ => {}
            }
        }
        // Extended topology: the threads of a core, then those of a socket.
        let levels = [(0, thread_bits, threads, 1), (1, socket_bits, in_socket, 2), (2, 0, 0, 0)];
        for (level, shift, count, kind) in levels {
            list.entries.push(CpuidEntry {
                leaf: 0xb,
                subleaf: Some(level),
                eax: shift,
                ebx: count,
                ecx: kind << 8 | level,
                edx: apic_id,
            });
        }
        list
    }

    /// A vCPU's list without what the VMM adds by itself, for a comparison with a host's list.
    pub(crate) fn needed_from_host(&self) -> Self {
        let mut list = self.without_hyperv();
        list.clear(0x8000_0001, 0, 2, EXT1_ECX_TOPOEXT);
        list
    }

    /// In KVM's form.
    ///
    /// # Errors
    /// [`CpuidError::TooMany`].
    pub fn to_kvm(&self) -> Result<CpuId, CpuidError> {
        let entries: Vec<kvm_cpuid_entry2> = self.entries.iter().map(Into::into).collect();
        CpuId::from_entries(&entries).map_err(|_| CpuidError::TooMany(entries.len()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entry(leaf: u32, subleaf: Option<u32>, registers: [u32; 4]) -> CpuidEntry {
        let mut entry = CpuidEntry { leaf, subleaf, eax: 0, ebx: 0, ecx: 0, edx: 0 };
        entry.set_registers(registers);
        entry
    }

    fn list(max: u32, leaf1_ecx: u32, leaf7_ebx: Option<u32>) -> CpuidList {
        let amd = [0x6874_7541, 0x444d_4163, 0x6974_6e65];
        let mut entries = vec![
            entry(0, None, [max, amd[0], amd[1], amd[2]]),
            entry(1, None, [0x00a2_0f12, 0x0300_0800, leaf1_ecx, 1 << 25]),
        ];
        entries.extend(leaf7_ebx.map(|ebx| entry(7, Some(0), [0, ebx, 0, 0])));
        CpuidList { entries }
    }

    #[test]
    fn intersection_keeps_only_shared_features_and_is_covered_by_both() {
        let old = list(7, 0b1100, Some(0b01));
        let new = list(0x10, 0b0110, Some(0b11));
        let both = old.intersect(&new).unwrap();
        assert_eq!(both.vendor(), "AuthenticAMD");
        assert_eq!(both.find(0, None).unwrap().eax, 7);
        assert_eq!(both.find(1, None).unwrap().ecx, 0b0100);
        assert_eq!(both.find(7, Some(0)).unwrap().ebx, 0b01);
        old.covers(&both).unwrap();
        new.covers(&both).unwrap();
        assert!(matches!(old.covers(&new), Err(CpuidError::Lacking { leaf: 1, .. })));
        let without = list(7, 0b1100, None);
        assert!(old.intersect(&without).unwrap().find(7, Some(0)).is_none());
        assert!(matches!(without.covers(&old), Err(CpuidError::Lacking { leaf: 7, .. })));
    }

    #[test]
    fn different_makers_have_no_common_model() {
        let amd = list(7, 0, None);
        let mut intel = amd.clone();
        intel.entries[0].ebx = 0x756e_6547;
        assert!(matches!(amd.intersect(&intel), Err(CpuidError::Vendor { .. })));
    }

    #[test]
    fn control_flow_enforcement_is_hidden_and_nothing_beside_it() {
        let hidden = |leaf, subleaf| {
            let mut all = entry(leaf, Some(subleaf), [u32::MAX; 4]);
            all.hide_unsaved();
            all.registers().map(|register| !register)
        };
        assert_eq!(hidden(7, 0), [0, 0, 0x80, 0x10_0000]);
        assert_eq!(hidden(0xd, 1), [0, 0, 0x1800, 0]);
        assert_eq!([hidden(7, 1), hidden(0xd, 0)], [[0; 4]; 2]);
    }

    #[test]
    fn no_guest_reads_of_encrypted_memory() {
        let mut host = list(7, 0, None);
        host.entries.push(entry(0x8000_001f, None, [0b1010, 51, 0, 0]));
        let cpuid = host.for_vcpu(0, 1);
        assert_eq!(cpuid.find(0x8000_001f, None).unwrap().registers(), [0; 4]);
    }

    #[test]
    fn each_vcpu_has_its_own_apic_id_and_all_share_the_package() {
        for vcpus in (1..=8u8).chain([33, 64, 129, 254]) {
            for vcpu in 0..vcpus {
                let cpuid = list(7, 0, None).for_vcpu(vcpu, vcpus);
                let of_the_first = list(7, 0, None).for_vcpu(0, vcpus);
                assert_eq!(of_the_first.for_vcpu(vcpu, vcpus), cpuid, "one that comes later");
                let leaf1 = cpuid.find(1, None).unwrap();
                assert_eq!(leaf1.ebx >> 24, u32::from(vcpu));
                assert_eq!(leaf1.edx & LEAF1_EDX_HTT != 0, vcpus > 1);
                let cores = cpuid.find(0xb, Some(1)).unwrap();
                assert_eq!((cores.ebx, cores.edx), (u32::from(vcpus), u32::from(vcpu)));
                assert_eq!(u32::from(vcpu) >> cores.eax, 0, "one package");
                assert_eq!(cpuid.find(0, None).unwrap().eax, 0xb);
            }
        }
    }
}
