//! The MSRs that a guest reads at boot, after a reset and on hot-plugged vCPUs.

use iced_x86::IcedError;
use iced_x86::code_asm::*;
use vmm_core::cpuid::{CpuidList, host_arch_capabilities};
use vmm_core::machine::{Machine, MachineConfig, try_vcpu_sample};

use crate::flat::{Flat, config, image, kvm, print};
use crate::saved::save;
use crate::smp::{COME, part, start};

/// A word for each vCPU.
const VALUES: u64 = 0x2200;
/// Set by the test: the first vCPU then starts the second.
const START_SECOND: u64 = 0x2300;

/// Each vCPU stores the low half of an MSR and prints a dot.
fn read_msr(a: &mut CodeAssembler, index: u32) -> Result<(), IcedError> {
    let (mut second, mut wait, mut rest) = (a.create_label(), a.create_label(), a.create_label());
    let report = |a: &mut CodeAssembler| {
        a.mov(ecx, index)?;
        a.rdmsr()?;
        a.mov(dword_ptr(ebx * 4 + VALUES), eax)?;
        print(a, b'.')
    };
    part(a, second)?;
    a.mov(dword_ptr(START_SECOND), 0)?;
    report(a)?;
    a.set_label(&mut wait)?;
    a.cmp(dword_ptr(START_SECOND), 0)?;
    a.je(wait)?;
    start(a, 1)?;
    a.jmp(rest)?;
    a.set_label(&mut second)?;
    report(a)?;
    a.mov(dword_ptr(ebx * 4 + COME), 1)?;
    a.set_label(&mut rest)?;
    a.hlt()?;
    a.jmp(rest)
}

/// The values that a guest reads at boot, and then, restored on another machine, after a reset and
/// on a hot-plugged vCPU.
fn values(kvm: &kvm_ioctls::Kvm, index: u32, prepare: impl FnOnce(&Machine)) -> [u32; 3] {
    use vm_memory::{Bytes, GuestAddress};
    let image = image(|a| read_msr(a, index));
    let config = || MachineConfig { vcpus_max: 2, ..config(&image) };
    let (machine, events) = Machine::create(kvm, config()).unwrap();
    prepare(&machine);
    let source = Flat { machine, events };
    source.machine.resume().unwrap();
    source.wait_printed(1);
    try_vcpu_sample(kvm, 2, &source.machine.sample_vcpu().unwrap()).unwrap();
    source.machine.pause().unwrap();

    let (machine, events) = Machine::create_incoming(kvm, config()).unwrap();
    let target = Flat { machine, events };
    target.machine.restore(save(&source.machine), None).unwrap();
    target.machine.resume().unwrap();
    target.machine.reset().unwrap();
    target.wait_printed(1);
    target.machine.plug_vcpus(2).unwrap();
    target.machine.memory().write_obj(1_u32, GuestAddress(START_SECOND)).unwrap();
    target.wait_printed(2);
    [source.word(VALUES), target.word(VALUES), target.word(VALUES + 4)]
}

#[test]
fn fast_strings_are_enabled_on_every_vcpu() {
    let Some(kvm) = kvm() else { return };
    assert_eq!(values(&kvm, 0x1a0, |_| ()).map(|value| value & 1), [1; 3]);
}

#[test]
fn a_guest_keeps_the_arch_capabilities_that_it_booted_with() {
    let Some(kvm) = kvm() else { return };
    let host = CpuidList::supported(&kvm).unwrap();
    let mut leaves = host.entries.iter().filter(|it| (it.leaf, it.subleaf) == (7, Some(0)));
    if !leaves.any(|entry| entry.edx & 1 << 29 != 0) {
        return crate::skip::this_test("this KVM offers no IA32_ARCH_CAPABILITIES");
    }
    // RSBA alone: KVM's own value always has PSCHANGE_MC_NO.
    const RSBA: u32 = 1 << 2;
    assert_ne!(host_arch_capabilities(&kvm), u64::from(RSBA));
    let set = |machine: &Machine| machine.set_arch_capabilities(RSBA.into()).unwrap();
    assert_eq!(values(&kvm, 0x10a, set), [RSBA; 3]);
}
