//! The Q35 machine as a guest meets it: INTx, MSI, movable BARs and windows, and saved state.
//!
//! The guest only makes the accesses that the test asks for, one at a time, so a test reads as a
//! driver does, and goes on in another machine.

use std::fs::File;
use std::path::Path;

use iced_x86::IcedError;
use iced_x86::code_asm::*;
use kvm_ioctls::Kvm;
use vm_memory::{Bytes, GuestAddress};
use vmm_core::machine::{Machine, MachineConfig, MachineEvent, ResetCause};
use vmm_core::migrate::MigrationVm;
use vmm_core::pc::{DriveBus, NicModel, PcConfig, Version, layout};
use vmm_core::pci::NewDevice;
use vmm_core::virtio::{Backing, BlockConfig, Image};

use crate::flat::{Flat, config, image, kvm, wait_until};
use crate::saved::save;
use crate::{IDT, gate};

/// What the guest is to do (0: it is done), where, and with which value or result.
const ORDER: u64 = 0x2000;
const ADDRESS: u64 = 0x2004;
const VALUE: u64 = 0x2008;

const LAPIC: u32 = 0xfee0_0000;
const IOAPIC: u32 = 0xfec0_0000;
const PIN_VECTOR: u32 = 0x40;
const MSI_VECTOR: u32 = 0x41;
const BAR: u32 = 0xc000_0000;
const FIRST_SLOT: u8 = layout::SLOTS_PLUGGABLE.start;

#[derive(Clone, Copy)]
enum Order {
    Read = 1,
    Write,
    Write16,
    Write8,
    In,
    Out,
    In8,
    Out8,
    /// Halts until an interrupt, and gives its vector.
    Wait,
}

fn monitor(a: &mut CodeAssembler) -> Result<(), IcedError> {
    use Order::{In, In8, Out, Out8, Read, Write, Write8, Write16};
    let (mut idle, mut done) = (a.create_label(), a.create_label());
    for vector in [PIN_VECTOR, MSI_VECTOR] {
        gate(a, vector, |a| {
            a.mov(esp, 0x8000)?;
            a.mov(eax, vector)?;
            a.jmp(done)
        })?;
    }
    a.mov(word_ptr(0x2ff0), 0x7ff)?;
    a.mov(dword_ptr(0x2ff2), IDT)?;
    a.lidt(ptr(0x2ff0))?;
    a.set_label(&mut idle)?;
    a.mov(ecx, dword_ptr(ORDER))?;
    a.test(ecx, ecx)?;
    a.jz(idle)?;
    a.mov(edx, dword_ptr(ADDRESS))?;
    a.mov(eax, dword_ptr(VALUE))?;
    for order in [Read, Write, Write16, Write8, In, Out, In8, Out8] {
        let mut next = a.create_label();
        a.cmp(ecx, order as i32)?;
        a.jne(next)?;
        match order {
            Read => a.mov(eax, dword_ptr(edx)),
            Write => a.mov(dword_ptr(edx), eax),
            Write16 => a.mov(word_ptr(edx), ax),
            Write8 => a.mov(byte_ptr(edx), al),
            In => a.in_(eax, dx),
            Out => a.out(dx, eax),
            In8 => a.in_(al, dx),
            _ => a.out(dx, al),
        }?;
        a.jmp(done)?;
        a.set_label(&mut next)?;
    }
    a.sti()?;
    a.hlt()?;
    a.jmp(idle)?;
    a.set_label(&mut done)?;
    a.mov(dword_ptr(VALUE), eax)?;
    a.mov(dword_ptr(ORDER), 0)?;
    a.jmp(idle)
}

struct Guest(Flat);

impl Guest {
    fn start(kvm: &Kvm, (config, pc): (MachineConfig, PcConfig)) -> Self {
        let (machine, events) = Machine::create_pc(kvm, config, pc).unwrap();
        machine.resume().unwrap();
        Self(Flat { machine, events })
    }

    /// Saves it, and goes on in a new machine.
    fn moved(self, kvm: &Kvm, (config, pc): (MachineConfig, PcConfig)) -> Self {
        self.0.machine.pause().unwrap();
        let saved = save(&self.0.machine);
        drop(self);
        let (machine, events) = Machine::create_pc_incoming(kvm, config, pc).unwrap();
        machine.restore(saved, None).unwrap();
        machine.resume().unwrap();
        Self(Flat { machine, events })
    }

    fn put(&self, address: u64, words: &[u32]) {
        for (address, word) in (address..).step_by(4).zip(words) {
            self.0.machine.memory().write_obj(*word, GuestAddress(address)).unwrap();
        }
    }

    fn order(&self, order: Order, address: u32, value: u32) {
        self.put(ADDRESS, &[address, value]);
        self.put(ORDER, &[order as u32]);
    }

    fn run(&self, order: Order, address: u32, value: u32) -> u32 {
        self.order(order, address, value);
        wait_until("the guest's access", || self.0.word(ORDER) == 0);
        self.0.word(VALUE)
    }

    fn read(&self, address: u32) -> u32 {
        self.run(Order::Read, address, 0)
    }

    fn write(&self, address: u32, value: u32) {
        self.run(Order::Write, address, value);
    }

    fn select(&self, slot: u8, register: u32) {
        self.run(Order::Out, 0xcf8, (1 << 31) | (u32::from(slot) << 11) | register);
    }

    fn config(&self, slot: u8, register: u32) -> u32 {
        self.select(slot, register);
        self.run(Order::In, 0xcfc, 0)
    }

    fn configure(&self, slot: u8, registers: &[(u32, u32)]) {
        for (register, value) in registers {
            self.select(slot, *register);
            self.run(Order::Out, 0xcfc, *value);
        }
    }

    /// Enables the local APIC, and masks the PICs.
    fn enable_apic(&self) {
        self.run(Order::Out8, 0x21, 0xff);
        self.run(Order::Out8, 0xa1, 0xff);
        self.write(LAPIC + 0xf0, 0x1ff);
    }

    fn route_pin(&self, pin: u32, entry: u32) {
        self.write(IOAPIC, 0x10 + 2 * pin);
        self.write(IOAPIC + 0x10, entry);
    }

    fn interrupt(&self) -> u32 {
        self.run(Order::Wait, 0, 0)
    }
}

fn disk(path: &Path) -> BlockConfig {
    let file = File::options().read(true).write(true).open(path).unwrap();
    file.set_len(1 << 20).unwrap();
    BlockConfig { image: Image::from_file(file, path, false).unwrap(), serial: String::new() }
}

fn with_disks(image: &File, disks: &[(&Path, DriveBus)]) -> (MachineConfig, PcConfig) {
    let (mut config, mut pc) = (config(image), PcConfig::default());
    for (path, bus) in disks {
        config.disks.push(disk(path));
        pc.disk_buses.push(*bus);
    }
    (config, pc)
}

#[test]
fn virtio_holds_its_intx_line_until_the_isr_is_read_also_in_a_new_machine() {
    const LEVEL: u32 = 1 << 15;
    const RING: u32 = 0x1_0000;
    let Some(kvm) = kvm() else { return };
    let image = image(monitor);
    let guest = Guest::start(&kvm, with_disks(&image, &[]));
    assert_eq!(guest.config(FIRST_SLOT, 0), 0x1044_1af4, "the entropy device");
    assert_eq!((guest.config(FIRST_SLOT, 0x3c) >> 8) & 0xff, 1, "INTA");
    guest.configure(FIRST_SLOT, &[(0x10, BAR), (0x04, 6)]);
    guest.enable_apic();
    // The slot has PIRQH: pin 23, and by this route the level-triggered IRQ 10 of the PIC.
    guest.route_pin(23, LEVEL | PIN_VECTOR);
    guest.configure(layout::SLOT_ICH9, &[(0x68, 0x0a80_8080)]);
    guest.run(Order::Out8, 0x4d1, 1 << 2);
    let is_high = |guest: &Guest| guest.run(Order::In8, 0xa0, 0) & (1 << 2) != 0;

    // VERSION_1, and a queue that offers one buffer.
    guest.put(RING.into(), &[RING + 0x1000, 0, 16, 2]);
    guest.put(u64::from(RING) + 0x400, &[1 << 16, 0]);
    for (register, value) in [(0x08, 1), (0x0c, 1)] {
        guest.write(BAR + register, value);
    }
    guest.run(Order::Write8, BAR + 0x14, 0xb);
    guest.run(Order::Write16, BAR + 0x18, 16);
    for (register, value) in [(0x20, RING), (0x28, RING + 0x400), (0x30, RING + 0x800)] {
        guest.write(BAR + register, value);
    }
    guest.run(Order::Write16, BAR + 0x1c, 1);
    assert!(!is_high(&guest));
    guest.run(Order::Write8, BAR + 0x14, 0xf);
    guest.run(Order::Write16, BAR + 0x3000, 0);
    assert_eq!(guest.interrupt(), PIN_VECTOR);
    assert!(is_high(&guest));

    // INTx disable releases the line, and the status register still shows the interrupt.
    guest.configure(FIRST_SLOT, &[(0x04, 0x406)]);
    assert!(!is_high(&guest));
    assert_ne!(guest.config(FIRST_SLOT, 0x04) & (1 << 19), 0);
    let guest = guest.moved(&kvm, with_disks(&image, &[]));
    assert!(!is_high(&guest));
    guest.configure(FIRST_SLOT, &[(0x04, 6)]);

    let guest = guest.moved(&kvm, with_disks(&image, &[]));
    assert!(is_high(&guest));
    guest.write(LAPIC + 0xb0, 0);
    assert_eq!(guest.interrupt(), PIN_VECTOR, "a line that is still high interrupts again");
    assert_eq!(guest.read(BAR + 0x1000), 1);
    assert!(!is_high(&guest));
    assert_eq!(guest.config(FIRST_SLOT, 0x04) & (1 << 19), 0);
}

#[test]
fn msi_that_was_set_up_before_a_move_arrives_after_it() {
    const LIST: u32 = 0x1_0000;
    const TABLE: u32 = LIST + 0x1000;
    const DATA: u32 = LIST + 0x2000;
    let Some(kvm) = kvm() else { return };
    let (image, file) = (image(monitor), tempfile::NamedTempFile::new().unwrap());
    let machine = || with_disks(&image, &[(file.path(), DriveBus::Sata)]);
    let guest = Guest::start(&kvm, machine());
    guest.enable_apic();
    let msi = guest.config(FIRST_SLOT, 0x34);
    assert_eq!(guest.config(FIRST_SLOT, msi) & 0xff, 5);
    guest.configure(FIRST_SLOT, &[(0x24, BAR), (0x04, 6)]);
    guest.configure(FIRST_SLOT, &[(msi + 4, LAPIC), (msi + 12, MSI_VECTOR), (msi, 1 << 16)]);
    // Starts port 0, clears what that has reported, and enables its interrupts.
    let registers = [(0x100, LIST), (0x108, LIST + 0x400), (0x118, 0x10), (0x118, 0x11)];
    let interrupts = [(0x110, u32::MAX), (0x08, 1), (0x114, 3), (0x04, 0x8000_0002)];
    for (register, value) in registers.into_iter().chain(interrupts) {
        guest.write(BAR + register, value);
    }

    let guest = guest.moved(&kvm, machine());
    // IDENTIFY DEVICE.
    guest.put(LIST.into(), &[0x1_0005, 0, TABLE, 0]);
    guest.put(TABLE.into(), &[0x00ec_8027]);
    guest.put(u64::from(TABLE) + 0x80, &[DATA, 0, 0, 511]);
    guest.write(BAR + 0x138, 1);
    assert_eq!(guest.interrupt(), MSI_VECTOR);
    wait_until("the command's end", || guest.read(BAR + 0x138) == 0);
    assert_eq!(guest.0.word(u64::from(DATA) + 2 * 60), 2048, "sectors");
}

#[test]
fn video_memory_follows_its_bar_and_its_writes_are_tracked() {
    const OTHER: u32 = 0xd000_0000;
    let Some(kvm) = kvm() else { return };
    let image = image(monitor);
    let machine = || {
        let (config, mut pc) = with_disks(&image, &[]);
        pc.display = true;
        (config, pc)
    };
    let guest = Guest::start(&kvm, machine());
    guest.configure(layout::SLOT_VGA, &[(0x10, u32::MAX)]);
    assert_eq!(guest.config(layout::SLOT_VGA, 0x10), 0xff00_0008, "16 MiB, prefetchable");
    guest.configure(layout::SLOT_VGA, &[(0x10, BAR)]);
    assert_eq!(guest.read(BAR), u32::MAX, "decoding is off");
    guest.configure(layout::SLOT_VGA, &[(0x04, 2)]);

    let home = layout::VIDEO_RAM_HOME / 4096;
    let written = |among: std::ops::Range<u64>| -> Vec<u64> {
        let dirty = guest.0.machine.take_dirty().unwrap();
        let frames = dirty.runs().flat_map(|run| run.first..run.end());
        frames.filter(|frame| among.contains(frame)).collect()
    };
    guest.0.machine.start_dirty_tracking().unwrap();
    guest.write(BAR + 0x5_1000, 0x1234);
    assert_eq!(written(home..home + 4096), [home + 0x51]);
    guest.write(0x20_3000, 1);
    assert_eq!(written(0x100..0x800), [0x203], "RAM above the VGA window");
    guest.write(BAR + 0x7_0000, 0x5678);
    guest.configure(layout::SLOT_VGA, &[(0x10, OTHER)]);
    assert!(written(home..home + 4096).contains(&(home + 0x70)), "written before the move");
    guest.0.machine.stop_dirty_tracking().unwrap();

    let guest = guest.moved(&kvm, machine());
    let seen = [BAR + 0x5_1000, OTHER + 0x5_1000, OTHER + 0x7_0000].map(|at| guest.read(at));
    assert_eq!(seen, [u32::MAX, 0x1234, 0x5678]);
}

#[test]
fn ecam_and_power_management_stay_where_firmware_puts_them_until_a_reset() {
    const HOST_BRIDGE: u32 = 0x29c0_8086;
    let Some(kvm) = kvm() else { return };
    let image = image(monitor);
    let ecam = |guest: &Guest| [0xb000_0000, 0xe000_0000].map(|at| guest.read(at));
    let guest = Guest::start(&kvm, with_disks(&image, &[]));
    assert_eq!(ecam(&guest), [HOST_BRIDGE, u32::MAX]);
    guest.configure(0, &[(0x60, 0xe000_0001)]);
    guest.configure(layout::SLOT_ICH9, &[(0x40, 0xb001)]);

    let guest = guest.moved(&kvm, with_disks(&image, &[]));
    assert_eq!(ecam(&guest), [u32::MAX, HOST_BRIDGE]);
    let sci_enable = [0x604, 0xb004].map(|port| guest.run(Order::In8, port, 0));
    assert_eq!(sci_enable, [0xff, 1]);

    guest.order(Order::Out8, 0xcf9, 6);
    assert_eq!(guest.0.event(), MachineEvent::Reset(ResetCause::ResetControl));
    guest.0.machine.pause().unwrap();
    guest.put(ORDER, &[0]);
    guest.0.machine.reset().unwrap();
    assert_eq!(ecam(&guest), [HOST_BRIDGE, u32::MAX]);
    guest.order(Order::Out8, 0x605, 0x20 | (5 << 2));
    assert_eq!(guest.0.event(), MachineEvent::Shutdown);
}

#[test]
fn the_timer_interrupts_at_pin_2() {
    let Some(kvm) = kvm() else { return };
    let guest = Guest::start(&kvm, with_disks(&image(monitor), &[]));
    guest.enable_apic();
    guest.route_pin(0, MSI_VECTOR);
    guest.route_pin(2, PIN_VECTOR);
    for (port, value) in [(0x43, 0x34), (0x40, 0), (0x40, 0x10)] {
        guest.run(Order::Out8, port, value);
    }
    assert_eq!(guest.interrupt(), PIN_VECTOR);
}

#[test]
fn plugged_disks_of_any_bus_keep_their_slots_and_order_in_a_new_machine() {
    let Some(kvm) = kvm() else { return };
    let image = image(monitor);
    let files = [(); 3].map(|()| tempfile::NamedTempFile::new().unwrap());
    let buses = [DriveBus::Virtio, DriveBus::Sata, DriveBus::Scsi];
    let disks: Vec<_> = files.iter().map(|file| file.path()).zip(buses).collect();
    let guest = Guest::start(&kvm, with_disks(&image, &disks[..1]));
    for (path, bus) in &disks[1..] {
        guest.0.machine.plug_on(NewDevice::Disk(disk(path)), *bus, NicModel::Virtio).unwrap();
    }
    assert_eq!(guest.run(Order::In, layout::HOTPLUG_PORT.into(), 0), 0b110_0000, "new slots");

    // The entropy device is in slot 4; a new machine would have it behind all disks.
    let guest = guest.moved(&kvm, with_disks(&image, &disks));
    let ids = [3, 4, 5, 6].map(|slot| guest.config(slot, 0));
    assert_eq!(ids, [0x1042_1af4, 0x1044_1af4, 0x2922_8086, 0x1048_1af4]);
    let backings = files.iter().map(|file| Backing::Disk(file.path().to_owned()));
    let expected: Vec<(u8, Backing)> = [3, 5, 6].into_iter().zip(backings).collect();
    assert_eq!(guest.0.machine.pci().backings(), expected);

    guest.0.machine.take_out(5).unwrap();
    assert_eq!(guest.config(5, 0), u32::MAX);
    assert_eq!(guest.0.machine.images().len(), 2);
}

#[test]
fn a_state_of_the_other_machine_type_is_refused() {
    let Some(kvm) = kvm() else { return };
    let image = image(monitor);
    let (q35, other) = (Guest::start(&kvm, with_disks(&image, &[])).0, Flat::started(&kvm, &image));
    let (new_q35, _events) =
        Machine::create_pc_incoming(&kvm, config(&image), PcConfig::default()).unwrap();
    for (from, to) in [(q35, Flat::incoming(&kvm, &image).machine), (other, new_q35)] {
        from.machine.pause().unwrap();
        let error = to.restore_state(&from.machine.save_state().unwrap()).unwrap_err();
        assert!(format!("{error:?}").contains("another machine type"), "{error:?}");
    }
}

#[test]
fn a_state_of_the_other_q35_version_is_refused() {
    let Some(kvm) = kvm() else { return };
    let image = image(monitor);
    let of = |version| {
        let (config, mut pc) = with_disks(&image, &[]);
        pc.version = version;
        (config, pc)
    };
    for (from, to) in [(Version::V1, Version::V2), (Version::V2, Version::V1)] {
        let source = Guest::start(&kvm, of(from)).moved(&kvm, of(from));
        source.0.machine.pause().unwrap();
        let (config, pc) = of(to);
        let (target, _events) = Machine::create_pc_incoming(&kvm, config, pc).unwrap();
        let error = target.restore_state(&source.0.machine.save_state().unwrap()).unwrap_err();
        let cause = format!("from the machine type {}", from.name());
        assert!(format!("{error:?}").contains(&cause), "{error:?}");
    }
}
