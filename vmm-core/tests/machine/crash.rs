//! A guest reports a crash by the Hyper-V crash MSRs, as Windows does.

use iced_x86::IcedError;
use iced_x86::code_asm::*;
use vm_memory::{Bytes, GuestAddress};
use vmm_core::machine::{Machine, MachineEvent};
use vmm_core::pc::{CrashKind, CrashLog, PcConfig, Version};
use vmm_core::vcpu::host_has_hyperv;

use crate::flat::{Flat, config, image, kvm, print, shutdown};
use crate::saved::save;

const PARAMETERS: [u32; 5] = [0x7b, 1, 2, 3, 4];
/// The guest reports its crash once this word is not zero.
const GO: u64 = 0x2000;

fn bug_check(a: &mut CodeAssembler) -> Result<(), IcedError> {
    a.xor(edx, edx)?;
    for (index, value) in (0x4000_0100_u32..).zip(PARAMETERS) {
        a.mov(ecx, index)?;
        a.mov(eax, value)?;
        a.wrmsr()?;
    }
    print(a, b'.')?;
    let mut wait = a.create_label();
    a.set_label(&mut wait)?;
    a.mov(eax, dword_ptr(GO))?;
    a.test(eax, eax)?;
    a.jz(wait)?;
    // It reports only if the host has set the notification bit.
    a.mov(ecx, 0x4000_0105_u32)?;
    a.rdmsr()?;
    a.wrmsr()?;
    shutdown(a)
}

#[test]
fn the_crash_msrs_migrate_and_the_guest_runs_on_after_its_report() {
    let Some(kvm) = kvm() else { return };
    if !host_has_hyperv(&kvm) {
        return crate::skip::this_test("KVM has no Hyper-V enlightenments");
    }
    let image = image(bug_check);
    let pc = || {
        let mut pc = PcConfig::default();
        (pc.version, pc.tuning.hyperv) = (Version::V2, true);
        pc
    };
    let (machine, events) = Machine::create_pc(&kvm, config(&image), pc()).unwrap();
    let source = Flat { machine, events };
    source.machine.resume().unwrap();
    source.wait_printed(1);
    source.machine.pause().unwrap();

    let (machine, events) = Machine::create_pc_incoming(&kvm, config(&image), pc()).unwrap();
    let target = Flat { machine, events };
    target.machine.restore(save(&source.machine), None).unwrap();
    target.machine.memory().write_obj(1_u32, GuestAddress(GO)).unwrap();
    target.machine.resume().unwrap();
    assert_eq!(target.event(), MachineEvent::Shutdown);
    let crash = target.machine.part::<CrashLog>().unwrap().last().unwrap();
    assert_eq!(crash.kind, CrashKind::Hyperv(PARAMETERS.map(u64::from)));
}
