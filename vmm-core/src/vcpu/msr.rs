//! MSRs that firmware would set, or that describe the CPU model.

use std::io;

use kvm_bindings::{Msrs, kvm_msr_entry};
use kvm_ioctls::VcpuFd;

use super::VcpuStateError;

/// IA32_ARCH_CAPABILITIES: the vulnerabilities that the CPU is immune to.
pub(crate) const ARCH_CAPABILITIES: u32 = 0x10a;
/// IA32_PERF_CAPABILITIES. It starts with the host's value, but a VM without a PMU accepts only 0.
pub(super) const PERF_CAPABILITIES: u32 = 0x345;
const MISC_ENABLE: u32 = 0x1a0;
const MISC_ENABLE_FAST_STRING: u64 = 1;

/// The value of an MSR, if KVM has it.
pub(super) fn read(vcpu: &VcpuFd, index: u32) -> Option<u64> {
    let mut msrs = Msrs::from_entries(&[kvm_msr_entry { index, ..Default::default() }]).ok()?;
    let count = vcpu.get_msrs(&mut msrs).ok()?;
    msrs.as_slice().first().filter(|_| count == 1).map(|entry| entry.data)
}

/// Writes an MSR unless it has that value already.
pub(crate) fn write(vcpu: &VcpuFd, index: u32, value: u64) -> Result<(), VcpuStateError> {
    if read(vcpu, index).unwrap_or(0) == value {
        return Ok(());
    }
    let failed = |source| VcpuStateError::Part { action: "set", what: "MSRs", source };
    let msrs = Msrs::from_entries(&[kvm_msr_entry { index, data: value, ..Default::default() }]);
    let msrs = msrs.map_err(|error| failed(io::Error::other(error)))?;
    match vcpu.set_msrs(&msrs).map_err(|error| failed(error.into()))? {
        1 => Ok(()),
        _ => Err(VcpuStateError::Msr { index, value }),
    }
}

/// Sets the power-on values of a new vCPU that has its CPUID.
pub(crate) fn initialize(vcpu: &VcpuFd) -> Result<(), VcpuStateError> {
    // KVM leaves fast strings off. Linux 6.1 then clears ERMS but not FSRM, and its memmove loses
    // its length check (`early_init_intel`, arch/x86/lib/memmove_64.S).
    let misc = read(vcpu, MISC_ENABLE).unwrap_or(0);
    write(vcpu, MISC_ENABLE, misc | MISC_ENABLE_FAST_STRING)?;
    write(vcpu, PERF_CAPABILITIES, 0)
}

/// Gives a hot-plugged vCPU the immunities that the guest has read on its first one.
pub(crate) fn copy_arch_capabilities(vcpu: &VcpuFd, first: &VcpuFd) -> Result<(), VcpuStateError> {
    read(first, ARCH_CAPABILITIES).map_or(Ok(()), |value| write(vcpu, ARCH_CAPABILITIES, value))
}
