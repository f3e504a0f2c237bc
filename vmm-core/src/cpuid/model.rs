//! A CPU as hosts are compared by it: CPUID and IA32_ARCH_CAPABILITIES.
//!
//! Owns the cluster's baseline, and the test whether a host can run a guest that booted with one.

use kvm_bindings::{Msrs, kvm_msr_entry};
use kvm_ioctls::Kvm;
use proto_types::CpuFeatures;

use super::{CpuidError, CpuidList};
use crate::vcpu::msr::ARCH_CAPABILITIES;

const LEAF7_EDX_ARCH_CAPABILITIES: u32 = 1 << 29;
/// Bits of IA32_ARCH_CAPABILITIES that ask the guest for a mitigation: RSBA, RRSBA and RFDS_CLEAR.
/// A baseline has them if any host does. Every other bit is a promise that all hosts must keep.
const NEEDS_MITIGATION: u64 = 1 << 2 | 1 << 19 | 1 << 28;
/// SKIP_VMENTRY_L1DFLUSH follows a module parameter, and matters only to nested hypervisors.
const NESTED_ONLY: u64 = 1 << 3;
/// ECX of this leaf has AMD's TSA_SQ_NO and TSA_L1_NO.
pub(super) const AMD_IMMUNITY_LEAF: u32 = 0x8000_0021;

/// The CPU of a host, or the one that a guest sees.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Cpu {
    /// Its CPUID.
    pub cpuid: CpuidList,
    /// The vulnerabilities that it is immune to. `None`: a host that does not report them, or a
    /// guest whose baseline was computed without them.
    pub arch_capabilities: Option<u64>,
}

/// IA32_ARCH_CAPABILITIES as KVM offers it to guests; 0 if KVM does not have the MSR.
#[must_use]
pub fn host_arch_capabilities(kvm: &Kvm) -> u64 {
    let entry = kvm_msr_entry { index: ARCH_CAPABILITIES, ..Default::default() };
    let Ok(mut msrs) = Msrs::from_entries(&[entry]) else { return 0 };
    match (kvm.get_msrs(&mut msrs), msrs.as_slice()) {
        (Ok(1), [read]) => read.data,
        _ => 0,
    }
}

impl Cpu {
    /// Everything that this host can offer, before the masks for new boots.
    ///
    /// # Errors
    /// [`CpuidError::Supported`].
    pub fn of_host(kvm: &Kvm) -> Result<Self, CpuidError> {
        let arch_capabilities = Some(host_arch_capabilities(kvm));
        Ok(Self { cpuid: CpuidList::supported(kvm)?, arch_capabilities })
    }

    /// The CPU for a VM that boots on this host and must be able to migrate to every host of the
    /// same vendor among `cluster`.
    ///
    /// # Errors
    /// Those of [`CpuidList::intersect`].
    pub fn baseline(&self, cluster: &[Self]) -> Result<Self, CpuidError> {
        let vendor = self.cpuid.vendor();
        let same_vendor = cluster.iter().filter(|host| host.cpuid.vendor() == vendor);
        let hosts: Vec<&Self> = same_vendor.chain([self]).collect();
        // Guests choose some mitigations by family and model, so they see those of the oldest CPU.
        let oldest = hosts.iter().copied().min_by_key(|host| host.generation()).unwrap_or(self);
        let mut shared = oldest.cpuid.clone();
        for host in &hosts {
            shared = shared.intersect(&host.cpuid)?;
        }
        let mut cpuid = shared.for_boot();
        // The next host may have another TSC rate and no TSC scaling.
        cpuid.hide_invariant_tsc();
        let has_msr = cpuid
            .find(7, Some(0))
            .is_some_and(|entry| entry.edx & LEAF7_EDX_ARCH_CAPABILITIES != 0);
        let reported = hosts.iter().filter_map(|host| host.arch_capabilities);
        let merged = reported.reduce(|a, b| a & b | (a | b) & NEEDS_MITIGATION);
        Ok(Self { cpuid, arch_capabilities: merged.map(|bits| if has_msr { bits } else { 0 }) })
    }

    /// Orders the CPUs of one vendor roughly by age: the highest basic leaf, then the signature.
    fn generation(&self) -> [u32; 2] {
        [0, 1].map(|leaf| self.cpuid.find(leaf, None).map_or(0, |entry| entry.eax))
    }

    /// Checks that this host can run a guest that sees `guest`.
    ///
    /// A guest without `arch_capabilities` took its address width and immunities from a single node.
    /// It may already run on a host that lacks them, so only its features are checked.
    ///
    /// # Errors
    /// [`CpuMismatch`] with the first thing that this host lacks.
    pub fn can_run(&self, guest: &Self) -> Result<(), CpuMismatch> {
        self.cpuid.covers(&guest.cpuid)?;
        let Some(promised) = guest.arch_capabilities else { return Ok(()) };
        let (wanted, have) =
            (guest.cpuid.physical_address_bits(), self.cpuid.physical_address_bits());
        if wanted > have {
            return Err(CpuMismatch::AddressWidth { wanted, have });
        }
        let own = self.arch_capabilities.unwrap_or(0);
        let amd = |cpu: &Self| cpu.cpuid.find(AMD_IMMUNITY_LEAF, None).map_or(0, |entry| entry.ecx);
        let missing = [
            ("IA32_ARCH_CAPABILITIES", promised & !own & !(NEEDS_MITIGATION | NESTED_ONLY)),
            ("CPUID leaf 0x80000021 ECX", u64::from(amd(guest) & !amd(self))),
        ];
        match missing.into_iter().find(|(_, bits)| *bits != 0) {
            Some((register, bits)) => Err(CpuMismatch::Vulnerable { register, bits }),
            None => Ok(()),
        }
    }
}

/// Why a host's CPU cannot run a guest.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum CpuMismatch {
    /// Its vendor or its features.
    #[error(transparent)]
    Features(#[from] CpuidError),
    /// The VM's level or flags require features that this host does not have.
    #[error(
        "this host's CPU lacks features that the VM requires: {0}; choose another node, or change \
         `cpu` or `cpu_flags`"
    )]
    Missing(CpuFeatures),
    /// The guest was told of physical addresses that this host does not have.
    #[error(
        "the guest sees {wanted} physical address bits and this host's CPU has {have}: choose another \
         node, or stop and start the VM to give it the cluster's current baseline"
    )]
    AddressWidth {
        /// The guest's width in bits.
        wanted: u8,
        /// The host's width in bits.
        have: u8,
    },
    /// The guest has turned off mitigations that it would need on this host.
    #[error(
        "this host's CPU lacks protections that the guest relies on ({register} bits {bits:#x}): update \
         its microcode and kernel, or stop and start the VM to give it the cluster's current baseline"
    )]
    Vulnerable {
        /// Where the guest reads them.
        register: &'static str,
        /// The missing bits.
        bits: u64,
    },
    /// The VM's memory ends beyond the physical address space.
    #[error(
        "{memory_mib} MiB of memory need {needed} physical address bits and the CPU model has {have}: \
         lower memory or memory_max, or run the VM with cpu = \"host\" on a node with wider addresses"
    )]
    Memory {
        /// The VM's memory.
        memory_mib: u64,
        /// The width that it needs, in bits.
        needed: u32,
        /// The CPU's width in bits.
        have: u8,
    },
}
