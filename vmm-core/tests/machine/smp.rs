//! Several vCPUs. The first starts the others, one by one, as an operating system does: INIT, then SIPI, by the local
//! APIC; those too that come while it runs.

use iced_x86::IcedError;
use iced_x86::code_asm::*;
use kvm_bindings::{KVM_CAP_XSAVE2, KVM_MP_STATE_RUNNABLE, kvm_msi};
use kvm_ioctls::{Kvm, VcpuFd, VmFd};
use vmm_core::cpuid::CpuidList;
use vmm_core::machine::{
    Answer, Machine, MachineConfig, MachineError, MachineEvent, RunState, VCPUS_MAX, VcpuCount,
};
use vmm_core::pc::{PcConfig, Version};
use vmm_core::vcpu::{MsrIndices, VcpuState};

use crate::flat::{Flat, config, image, kvm, print, print_al, shutdown, wait_until};
use crate::saved::{again, save};

const LAPIC: u64 = 0xfee0_0000;
/// The two interrupts that start a vCPU at 0xf0000.
const INIT: u32 = 0x4500;
const SIPI: u32 = 0x4600 + 0xf0;
/// A word for each vCPU: whether it has come, and what it counts.
pub(crate) const COME: u64 = 0x2000;
const COUNTS: u64 = 0x2100;
/// How many count together.
const VCPUS: u8 = 8;

/// Has the first vCPU go on here, and the others there. The image is seen below 1 MiB as well, from 0xf0000 on: at
/// vector 0xf0 the others find the same way into protected mode that the first takes, and come here too. EBX is which
/// it is.
pub(crate) fn part(a: &mut CodeAssembler, others: CodeLabel) -> Result<(), IcedError> {
    a.mov(ebx, dword_ptr(LAPIC + 0x20))?;
    a.shr(ebx, 24)?;
    a.jne(others)
}

/// Starts a vCPU, and waits until it has come.
pub(crate) fn start(a: &mut CodeAssembler, vcpu: u8) -> Result<(), IcedError> {
    let (mut wait, come) = (a.create_label(), COME + 4 * u64::from(vcpu));
    a.mov(dword_ptr(come), 0)?;
    for command in [INIT, SIPI] {
        a.mov(dword_ptr(LAPIC + 0x310), u32::from(vcpu) << 24)?;
        a.mov(dword_ptr(LAPIC + 0x300), command)?;
    }
    a.set_label(&mut wait)?;
    a.cmp(dword_ptr(come), 0)?;
    a.je(wait)
}

/// Prints its number, says that it has come, and counts for ever.
fn count(a: &mut CodeAssembler) -> Result<(), IcedError> {
    let mut count = a.create_label();
    a.mov(eax, ebx)?;
    a.add(al, u32::from(b'0'))?;
    print_al(a)?;
    a.mov(dword_ptr(ebx * 4 + COME), 1)?;
    a.set_label(&mut count)?;
    a.inc(dword_ptr(ebx * 4 + COUNTS))?;
    a.jmp(count)
}

fn count_together(a: &mut CodeAssembler) -> Result<(), IcedError> {
    let mut come = a.create_label();
    part(a, come)?;
    for vcpu in 1..VCPUS {
        start(a, vcpu)?;
    }
    a.set_label(&mut come)?;
    count(a)
}

/// Waits until the first vCPUs have counted on.
fn wait_count(guest: &Flat, vcpus: u8) {
    let counts = || (0..u64::from(vcpus)).map(move |vcpu| guest.word(COUNTS + 4 * vcpu));
    let before: Vec<u32> = counts().collect();
    wait_until("all vCPUs to count", || {
        counts().zip(&before).all(|(now, before)| now > before + 10)
    });
}

#[test]
fn held_vcpus_stay_out_of_the_guest_and_can_be_paused() {
    let Some(kvm) = kvm() else { return };
    let config = MachineConfig { vcpus: VCPUS, ..config(&image(count_together)) };
    let (machine, events) = Machine::create(&kvm, config).unwrap();
    let guest = Flat { machine, events };
    let counts = || -> Vec<u32> {
        (0..u64::from(VCPUS)).map(|vcpu| guest.word(COUNTS + 4 * vcpu)).collect()
    };
    let is_still = || {
        let before = counts();
        std::thread::sleep(std::time::Duration::from_millis(500));
        counts() == before
    };
    guest.machine.resume().unwrap();
    guest.wait_printed(8);
    wait_count(&guest, VCPUS);
    // These vCPUs never leave the guest by themselves.
    let hold = guest.machine.gate().hold_vcpus();
    wait_until("all vCPUs to stop", is_still);
    guest.machine.pause().unwrap();
    guest.machine.resume().unwrap();
    assert!(is_still(), "a resume does not end the hold");
    drop(hold);
    wait_count(&guest, VCPUS);
}

#[test]
fn eight_vcpus_start_pause_move_and_reset() {
    let Some(kvm) = kvm() else { return };
    let image = image(count_together);
    let config = || MachineConfig { vcpus: VCPUS, ..config(&image) };
    let counts = |guest: &Flat| -> Vec<u32> {
        (0..u64::from(VCPUS)).map(|vcpu| guest.word(COUNTS + 4 * vcpu)).collect()
    };
    let (machine, events) = Machine::create(&kvm, config()).unwrap();
    let guest = Flat { machine, events };
    guest.machine.resume().unwrap();
    assert_eq!(guest.wait_printed(8).escape_ascii().to_string(), "12345670");
    wait_count(&guest, VCPUS);
    guest.machine.pause().unwrap();
    let paused = counts(&guest);
    let saved = save(&guest.machine);
    assert_eq!(counts(&guest), paused, "paused means paused");

    let (machine, events) = Machine::create_incoming(&kvm, config()).unwrap();
    let other = Flat { machine, events };
    other.machine.restore(saved, None).unwrap();
    assert_eq!((other.machine.state(), counts(&other)), (RunState::Paused, paused));
    other.machine.resume().unwrap();
    wait_count(&other, VCPUS);
    assert_eq!(other.printed(), b"", "nobody began anew");

    // After a reset the others wait for the first again.
    guest.machine.reset().unwrap();
    assert_eq!(guest.wait_printed(16).escape_ascii().to_string(), "1234567012345670");
    wait_count(&guest, VCPUS);
}

#[test]
fn as_many_vcpus_start_as_a_machine_can_have() {
    let Some(kvm) = kvm() else { return };
    let image = image(|a| {
        let (mut come, mut rest) = (a.create_label(), a.create_label());
        part(a, come)?;
        for vcpu in 1..VCPUS_MAX {
            start(a, vcpu)?;
        }
        shutdown(a)?;
        a.set_label(&mut come)?;
        a.mov(dword_ptr(ebx * 4 + COME), 1)?;
        a.set_label(&mut rest)?;
        a.hlt()?;
        a.jmp(rest)
    });
    let config = MachineConfig { vcpus: VCPUS_MAX, ..config(&image) };
    let (machine, events) = Machine::create(&kvm, config).unwrap();
    let guest = Flat { machine, events };
    guest.machine.resume().unwrap();
    assert_eq!(guest.event(), MachineEvent::Shutdown);
}

#[test]
fn only_q35_2_without_hot_plug_has_more_than_64_vcpus() {
    let Some(kvm) = kvm() else { return };
    let image = image(|a| {
        let (mut come, mut rest) = (a.create_label(), a.create_label());
        part(a, come)?;
        // KVM's table of APIC IDs can lack the newest vCPU until some local APIC changes, as the first INIT makes one.
        start(a, 1)?;
        // The last of two sockets with 127 cores.
        start(a, 254)?;
        print(a, b'!')?;
        a.set_label(&mut come)?;
        a.mov(dword_ptr(ebx * 4 + COME), 1)?;
        a.set_label(&mut rest)?;
        a.hlt()?;
        a.jmp(rest)
    });
    let create = |version, vcpus| {
        let mut pc = PcConfig::default();
        (pc.version, pc.tuning.sockets) = (version, 2);
        Machine::create_pc(&kvm, MachineConfig { vcpus, vcpus_max: 254, ..config(&image) }, pc)
    };
    assert!(matches!(create(Version::V1, 254), Err(MachineError::Vcpus(254))));
    assert!(matches!(create(Version::V2, 2), Err(MachineError::Vcpus(254))));
    let (machine, events) = create(Version::V2, 254).unwrap();
    let guest = Flat { machine, events };
    guest.machine.resume().unwrap();
    assert_eq!(guest.wait_printed(1), b"!");
}

/// How many the guest below knows.
const ROOM: u8 = 3;

/// The first vCPU starts those that are there, then each that comes, and lets go of those that are to go, by the registers
/// that the DSDT names.
fn take_what_comes(a: &mut CodeAssembler) -> Result<(), IcedError> {
    const PRESENT: u32 = 0x630;
    const NEW: u32 = 0x638;
    const LEAVING: u32 = 0x640;
    const ENABLED_EVENTS: u32 = 0x60d;
    let (mut come, mut look, mut begin) = (a.create_label(), a.create_label(), a.create_label());
    part(a, come)?;
    a.mov(dx, ENABLED_EVENTS)?;
    a.mov(al, 4)?;
    a.out(dx, al)?;
    a.mov(dx, PRESENT)?;
    a.in_(eax, dx)?;
    a.mov(esi, eax)?;
    // Not before: one that comes until then is both there and new.
    print(a, b'0')?;
    a.jmp(begin)?;

    a.set_label(&mut look)?;
    a.inc(dword_ptr(COUNTS))?;
    a.mov(dx, NEW)?;
    a.in_(eax, dx)?;
    a.mov(esi, eax)?;
    a.mov(dx, LEAVING)?;
    a.in_(eax, dx)?;
    a.out(dx, eax)?;
    a.set_label(&mut begin)?;
    for vcpu in 1..ROOM {
        let mut next = a.create_label();
        a.test(esi, 1_u32 << vcpu)?;
        a.je(next)?;
        start(a, vcpu)?;
        a.set_label(&mut next)?;
    }
    a.jmp(look)?;
    a.set_label(&mut come)?;
    count(a)
}

/// Has the guest let go of all but the first vCPUs.
fn unplug(guest: &Flat, keep: u8) {
    assert!(guest.machine.ask_for_vcpus(keep), "it does not listen");
    wait_until("the guest to let go", || guest.machine.vcpus_answer(keep) == Answer::LetGo);
    guest.machine.take_vcpus_out(keep).unwrap();
    assert_eq!(guest.machine.vcpus(), VcpuCount::new(keep, ROOM));
}

#[test]
fn vcpus_come_and_go_while_the_guest_runs() {
    let Some(kvm) = kvm() else { return };
    let image = image(take_what_comes);
    let config = |vcpus, vcpus_max| MachineConfig { vcpus, vcpus_max, ..config(&image) };
    let (machine, events) = Machine::create(&kvm, config(1, ROOM)).unwrap();
    let guest = Flat { machine, events };
    guest.machine.resume().unwrap();
    assert_eq!(guest.wait_printed(1), b"0");
    let too_many = guest.machine.plug_vcpus(ROOM + 1);
    assert!(matches!(too_many, Err(MachineError::VcpuRoom { .. })), "{too_many:?}");
    guest.machine.plug_vcpus(3).unwrap();
    assert_eq!(guest.wait_printed(3), b"012");
    wait_count(&guest, 3);

    unplug(&guest, 2);
    let stopped = guest.word(COUNTS + 8);
    wait_count(&guest, 2);
    assert_eq!(guest.word(COUNTS + 8), stopped, "it runs on");
    guest.machine.plug_vcpus(3).unwrap();
    assert_eq!(guest.wait_printed(4), b"0122");
    wait_count(&guest, 3);

    // Those that are there go elsewhere, and what there can be.
    guest.machine.pause().unwrap();
    let saved = save(&guest.machine);
    for (vcpus, vcpus_max) in [(2, ROOM), (3, ROOM + 1)] {
        let (other, _events) = Machine::create_incoming(&kvm, config(vcpus, vcpus_max)).unwrap();
        let refused = other.restore(again(&saved), None);
        assert!(matches!(refused, Err(MachineError::OtherShape { .. })), "{refused:?}");
    }
    let (machine, events) = Machine::create_incoming(&kvm, config(3, ROOM)).unwrap();
    let other = Flat { machine, events };
    other.machine.restore(saved, None).unwrap();
    other.machine.resume().unwrap();
    wait_count(&other, 3);
    unplug(&other, 1);
    other.machine.plug_vcpus(3).unwrap();
    assert_eq!(other.wait_printed(2), b"12");

    // A guest that begins anew finds those that there are.
    guest.machine.reset().unwrap();
    assert_eq!(guest.wait_printed(7), b"0122012");
    unplug(&guest, 1);
    guest.machine.reset().unwrap();
    assert_eq!(guest.wait_printed(8), b"01220120");
    wait_count(&guest, 1);
}

/// A second vCPU that never runs, in a VM of its own: no guest can see to it that a pause comes before that one's next step.
struct Second {
    vm: VmFd,
    vcpu: VcpuFd,
    cpuid: CpuidList,
}

impl Second {
    fn new(kvm: &Kvm) -> Self {
        let vm = kvm.create_vm().unwrap();
        vm.create_irq_chip().unwrap();
        let vcpu = vm.create_vcpu(1).unwrap();
        let cpuid = CpuidList::supported(kvm).unwrap().for_vcpu(1, 2);
        vcpu.set_cpuid2(&cpuid.to_kvm().unwrap()).unwrap();
        // Until then KVM has it in no map, and no interrupt finds it.
        vcpu.set_lapic(&vcpu.get_lapic().unwrap()).unwrap();
        Self { vm, vcpu, cpuid }
    }

    /// Whether it is delivered.
    fn interrupt(&self, data: u32) -> bool {
        let address_lo = u32::try_from(LAPIC).unwrap() | 1 << 12;
        self.vm.signal_msi(kvm_msi { address_lo, data, ..Default::default() }) == Ok(1)
    }

    fn moved(&self, kvm: &Kvm) -> Self {
        let xsave_size = self.vm.check_extension_raw(KVM_CAP_XSAVE2.into()).try_into().unwrap();
        let saved = VcpuState::save(&self.vcpu, &self.cpuid, &MsrIndices::default(), xsave_size);
        let other = Self::new(kvm);
        saved.unwrap().restore(&other.vcpu, xsave_size, false).unwrap();
        other
    }

    fn assert_started(&self) {
        assert_eq!(self.vcpu.get_mp_state().unwrap().mp_state, KVM_MP_STATE_RUNNABLE);
        assert_eq!(self.vcpu.get_sregs().unwrap().cs.base, 0xf_0000);
    }
}

#[test]
fn a_vcpu_that_is_saved_before_it_has_heard_init_and_sipi_starts_all_the_same() {
    let Some(kvm) = kvm() else { return };
    let second = Second::new(&kvm);
    assert!(second.interrupt(INIT) && second.interrupt(SIPI));
    second.moved(&kvm).assert_started();
}

#[test]
fn a_vcpu_that_gets_an_smi_while_it_waits_for_its_sipi_moves() {
    const SMI: u32 = 0x4200;
    let Some(kvm) = kvm() else { return };
    let second = Second::new(&kvm);
    assert!(second.interrupt(INIT));
    // A KVM that is built without SMM delivers none.
    second.interrupt(SMI);
    let other = second.moved(&kvm);
    assert!(other.interrupt(SIPI));
    other.assert_started();
}
