//! A trial restore: whether this host's KVM accepts a vCPU of a VM that runs elsewhere.
//!
//! The source takes a sample of its first vCPU. The target restores the sample into a temporary VM
//! that has no memory and never runs, with the code that ends a migration.

use kvm_ioctls::Kvm;

use super::build::{create_vm, lock, xsave_size};
use super::error::kvm as kvm_error;
use super::life::{SECTION_VCPU, VERSION};
use super::vcpus::{Origin, Vcpus};
use super::{Machine, MachineError, VcpuCount};
use crate::cpuid::CpuidPolicy;
use crate::pc::Tuning;
use crate::state::{Section, find_section, read_sections, write_sections};
use crate::vcpu::VcpuState;

fn encode(state: &VcpuState) -> Result<Vec<u8>, MachineError> {
    Ok(write_sections(&[Section::encode(SECTION_VCPU, 0, VERSION, state)?])?)
}

impl Machine {
    /// The state of the first vCPU, for [`try_vcpu_sample`]. The vCPUs leave the guest for a moment.
    ///
    /// # Errors
    /// [`MachineError::Pause`] if a vCPU does not leave the guest; else what cannot be read.
    pub fn sample_vcpu(&self) -> Result<Vec<u8>, MachineError> {
        let state = lock(&self.state);
        let vcpus = lock(&self.vcpus);
        let sample =
            self.while_out(*state, || vcpus.present()[0].save(0, &self.msrs, self.xsave_size))?;
        encode(&sample)
    }
}

/// A temporary VM's only vCPU, which keeps the VM alive, and the size of its XSAVE area.
fn temporary(
    kvm: &Kvm,
    vcpus_max: u8,
    cpu: &CpuidPolicy,
    nested: bool,
) -> Result<(Vcpus, usize), MachineError> {
    let vm = create_vm(kvm)?;
    vm.create_irq_chip().map_err(kvm_error("create the interrupt controllers"))?;
    let (count, tuning) = (VcpuCount::new(1, vcpus_max), Tuning { nested, ..Tuning::default() });
    let vcpus = Vcpus::create(kvm, &vm, count, cpu, &tuning, Origin::Restore)?;
    Ok((vcpus, xsave_size(&vm)))
}

/// A sample of a new vCPU on this host. It stands in for [`Machine::sample_vcpu`] where a VM's
/// process is too old to take one: it has this host's TSC rate, but nothing that the guest has set.
///
/// # Errors
/// [`MachineError`] with what KVM refuses.
pub fn sample_new_vcpu(
    kvm: &Kvm,
    vcpus_max: u8,
    cpu: &CpuidPolicy,
) -> Result<Vec<u8>, MachineError> {
    let (vcpus, xsave_size) = temporary(kvm, vcpus_max, cpu, false)?;
    encode(&vcpus.present()[0].save(0, &vcpus.probe_msrs(kvm)?, xsave_size)?)
}

/// Restores a sample of a VM that can have `vcpus_max` vCPUs, and discards the result.
///
/// # Errors
/// What [`Machine::restore_state`] would refuse of that vCPU.
pub fn try_vcpu_sample(kvm: &Kvm, vcpus_max: u8, sample: &[u8]) -> Result<(), MachineError> {
    let sections = read_sections(sample)?;
    let saved: VcpuState = find_section(&sections, SECTION_VCPU, 0)?.decode_exact(VERSION)?;
    let nested = saved.cpuid().has_nested();
    let (mut vcpus, xsave_size) = temporary(kvm, vcpus_max, &CpuidPolicy::Host, nested)?;
    vcpus.present_mut()[0].restore(0, &saved.without_hyperv_msrs(), xsave_size)
}

/// Whether this host can give the sampled guest its TSC rate, if the guest relies on it. A restore only warns of that.
///
/// # Errors
/// [`MachineError`] with both rates.
pub fn try_tsc_rate(kvm: &Kvm, sample: &[u8]) -> Result<(), MachineError> {
    let sections = read_sections(sample)?;
    let saved: VcpuState = find_section(&sections, SECTION_VCPU, 0)?.decode_exact(VERSION)?;
    let vcpu = create_vm(kvm)?.create_vcpu(0).map_err(kvm_error("create a vCPU"))?;
    saved.try_tsc_rate(&vcpu).map_err(|source| MachineError::Vcpu { index: 0, source })
}
