//! Restores of vCPU states as another host would have saved them, on this host's KVM.

use kvm_ioctls::Cap;

use super::*;
use crate::cpuid::{CpuidEntry, CpuidPolicy};
use crate::machine::{MachineError, sample_new_vcpu, try_vcpu_sample};
use crate::skip;
use crate::state::{Section, read_sections, write_sections};

fn kvm() -> Option<Kvm> {
    Kvm::new().inspect_err(|error| skip::this_test(&format!("/dev/kvm: {error}"))).ok()
}

/// Restores a new vCPU's state after `change`.
fn restore(kvm: &Kvm, change: impl FnOnce(&mut VcpuState)) -> Result<(), MachineError> {
    let sample = sample_new_vcpu(kvm, 2, &CpuidPolicy::Host).unwrap();
    let section = read_sections(&sample).unwrap().remove(0);
    let mut state: VcpuState = section.decode(section.version).unwrap();
    change(&mut state);
    let changed = Section::encode(section.kind, 0, section.version, &state).unwrap();
    try_vcpu_sample(kvm, 2, &write_sections(&[changed]).unwrap())
}

fn refusal(result: Result<(), MachineError>) -> VcpuStateError {
    match result {
        Err(MachineError::Vcpu { source, .. }) => source,
        other => panic!("{other:?}"),
    }
}

#[test]
fn the_perf_capabilities_of_another_host_are_dropped() {
    let Some(kvm) = kvm() else { return };
    restore(&kvm, |state| state.msrs.push((msr::PERF_CAPABILITIES, 0x32c5))).unwrap();
}

#[test]
fn a_trial_restore_refuses_an_msr_value_and_an_xsave_component() {
    let Some(kvm) = kvm() else { return };
    // Every KVM refuses an address that is not canonical.
    const KERNEL_GS_BASE: u32 = 0xc000_0102;
    let refused = refusal(restore(&kvm, |state| state.msrs.push((KERNEL_GS_BASE, 1 << 63))));
    assert!(matches!(refused, VcpuStateError::Msr { index: KERNEL_GS_BASE, .. }), "{refused}");
    // Bit 18 of XSTATE_BV: AMX tile data.
    let refused = refusal(restore(&kvm, |state| state.xsave[514] |= 4));
    assert!(matches!(refused, VcpuStateError::Part { what: "XSAVE area", .. }), "{refused}");
}

#[test]
fn a_tsc_rate_that_cannot_be_set_is_refused_only_if_the_guest_relies_on_it() {
    let Some(kvm) = kvm() else { return };
    let vm = kvm.create_vm().unwrap();
    let host_khz = vm.create_vcpu(0).unwrap().get_tsc_khz().unwrap();
    // With scaling KVM refuses only absurd rates; without, any that is below the host's.
    let wanted = if kvm.check_extension(Cap::TscControl) { u32::MAX } else { host_khz / 2 };
    let set = |id, edx| {
        let entry = CpuidEntry { leaf: 0x8000_0007, subleaf: None, eax: 0, ebx: 0, ecx: 0, edx };
        let cpuid = CpuidList { entries: vec![entry] };
        restore_tsc_frequency(&vm.create_vcpu(id).unwrap(), Some(wanted), &cpuid)
    };
    set(1, 0).unwrap();
    let refused = set(2, 1 << 8).unwrap_err();
    let VcpuStateError::Part { what: "TSC rate", source, .. } = refused else {
        panic!("{refused}")
    };
    assert!(source.to_string().contains(&format!("cannot scale its {host_khz} kHz")), "{source}");
}

#[test]
fn calibration_differences_are_the_same_tsc_rate() {
    assert!(is_same_rate(2_100_000, 2_101_000) && is_same_rate(2_101_000, 2_100_000));
    assert!(!is_same_rate(2_100_000, 2_102_000) && !is_same_rate(2_100_000, 3_000_000));
}
