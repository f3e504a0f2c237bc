//! Memory that comes while a machine runs, as its guest and its devices meet it. The test lays out the requests; the guest
//! sets the devices up and rings.

use iced_x86::code_asm::*;
use vm_memory::{Bytes, GuestAddress};
use vmm_core::machine::{Machine, MachineConfig, MachineError, MachineEvent};
use vmm_core::memory::hotplug::BLOCK_BYTES;

use crate::flat::{Flat, MEMORY, config, image, kvm, wait_until};
use crate::rubbish::{LIST_END, NEXT, drive, play, player, ring, rings};
use crate::saved::save;
use crate::{COUNTER, counter};

const ENTROPY: u32 = 1;
const MEM: u32 = 2;
const START: u64 = 4 << 30;
const SLOT: u64 = 128 << 20;
const REQUEST: u64 = 0x30_0000;
const RESPONSE: u64 = 0x30_1000;
const NEXT_FOLLOWS: u16 = 1;
const WRITE: u16 = 2;

/// Room for two slots.
fn with_room() -> MachineConfig {
    let mut config = config(&player());
    config.memory_max_bytes = MEMORY + 2 * SLOT;
    config
}

fn incoming(kvm: &kvm_ioctls::Kvm) -> Flat {
    let (machine, events) = Machine::create_incoming(kvm, with_room()).unwrap();
    Flat { machine, events }
}

/// Makes the first descriptors of a device's queue available, which are one request: address, length and flags.
fn offer(guest: &Flat, slot: u32, parts: &[(u64, u32, u16)]) {
    let (memory, base) = (guest.machine.memory(), u64::from(rings(slot, 0)));
    let write = |at: u64, bytes: &[u8]| memory.write_slice(bytes, GuestAddress(base + at)).unwrap();
    for (index, (address, length, flags)) in (0_u16..).zip(parts) {
        let more = [flags.to_le_bytes(), (index + 1).to_le_bytes()].concat();
        let descriptor = [&address.to_le_bytes()[..], &length.to_le_bytes(), &more].concat();
        write(u64::from(index) * 16, &descriptor);
    }
    write(0x400, &[0, 0, 1, 0, 0, 0]);
}

#[test]
fn a_guest_plugs_memory_that_devices_reach_and_a_snapshot_has() {
    let Some(kvm) = kvm() else { return };
    let (machine, events) = Machine::create(&kvm, with_room()).unwrap();
    let guest = Flat { machine, events };
    let (machine, memory) = (&guest.machine, guest.machine.memory());
    for bytes in [0, MEMORY - BLOCK_BYTES, MEMORY + 2 * SLOT + BLOCK_BYTES, u64::MAX] {
        let refused = machine.set_memory(bytes);
        assert!(matches!(refused, Err(MachineError::MemoryRoom { .. })), "{bytes}: {refused:?}");
    }
    machine.set_memory(MEMORY + 3 * BLOCK_BYTES).unwrap();
    memory.write_obj(LIST_END, GuestAddress(NEXT.into())).unwrap();
    machine.resume().unwrap();
    assert_eq!(guest.event(), MachineEvent::Shutdown);

    // Two blocks from the second one on; and random bytes into the first of them.
    let mut request = [0; 24];
    request[8..16].copy_from_slice(&(START + BLOCK_BYTES).to_le_bytes());
    request[16] = 2;
    memory.write_slice(&request, GuestAddress(REQUEST)).unwrap();
    memory.write_obj(u32::MAX, GuestAddress(RESPONSE)).unwrap();
    offer(&guest, MEM, &[(REQUEST, 24, NEXT_FOLLOWS), (RESPONSE, 10, WRITE)]);
    let random = START + BLOCK_BYTES;
    offer(&guest, ENTROPY, &[(random, 4096, WRITE)]);
    play(
        &guest,
        &[drive(MEM), vec![ring(MEM, 0)], drive(ENTROPY), vec![ring(ENTROPY, 0)]].concat(),
    );
    wait_until("the blocks to be plugged", || guest.word(RESPONSE) == 0);
    wait_until("entropy", || guest.word(random + 4092) != 0);
    let more = machine.more_memory().unwrap();
    assert_eq!((more.plugged_bytes(), more.has_driver()), (2 * BLOCK_BYTES, true));

    machine.pause().unwrap();
    let saved = save(machine);
    let other = incoming(&kvm);
    other.machine.restore(saved, None).unwrap();
    let read = |guest: &Flat| {
        let mut bytes = [0_u8; 4096];
        guest.machine.memory().read_slice(&mut bytes, GuestAddress(random)).unwrap();
        bytes
    };
    assert!(read(&guest) == read(&other), "another content");
    assert_eq!(other.machine.more_memory().unwrap().plugged_bytes(), 2 * BLOCK_BYTES);

    machine.reset().unwrap();
    assert_eq!((more.plugged_bytes(), read(&guest)), (0, [0; 4096]));
}

#[test]
fn memory_may_come_while_writes_are_tracked() {
    let Some(kvm) = kvm() else { return };
    let guest = incoming(&kvm);
    let (machine, dirty) = (&guest.machine, guest.machine.dirty());
    dirty.start().unwrap();
    machine.set_memory(MEMORY + BLOCK_BYTES).unwrap();
    assert_eq!(dirty.take().unwrap().count(), 0);
    machine.memory().write_obj(7_u8, GuestAddress(START)).unwrap();
    assert!(dirty.take().unwrap().contains(START / 4096));
    dirty.stop().unwrap();
    machine.set_memory(MEMORY + 2 * SLOT).unwrap();
    dirty.start().unwrap();
    assert_eq!(dirty.take().unwrap().count(), 0);
    // Nothing of it is plugged, so that nothing of it would move.
    assert_eq!(machine.pages().bytes(), MEMORY + (64 << 10));
}

#[test]
fn a_guest_moves_that_has_pointed_kvm_at_memory_which_is_to_go() {
    /// Where KVM is to write the time, asynchronous page faults, the stolen time and what spares an end of interrupt
    /// (Documentation/virt/kvm/x86/msr.rst).
    /// With the bits that switch each on.
    const PLACES: [(u32, u32); 4] =
        [(0x4b56_4d01, 1), (0x4b56_4d02, 0b1001), (0x4b56_4d03, 1), (0x4b56_4d04, 1)];
    let Some(kvm) = kvm() else { return };
    let image = image(|a| {
        a.mov(edx, u32::try_from(START >> 32).unwrap())?;
        for (place, (msr, enabled)) in (0_u32..).step_by(64).zip(PLACES) {
            a.mov(ecx, msr)?;
            a.mov(eax, place | enabled)?;
            a.wrmsr()?;
        }
        counter(a)
    });
    let config = || MachineConfig { memory_max_bytes: MEMORY + SLOT, ..config(&image) };
    let (machine, events) = Machine::create(&kvm, config()).unwrap();
    let guest = Flat { machine, events };
    guest.machine.set_memory(MEMORY + BLOCK_BYTES).unwrap();
    guest.machine.resume().unwrap();
    wait_until("counting", || guest.word(COUNTER) > 0);
    guest.machine.set_memory(MEMORY).unwrap();
    guest.machine.pause().unwrap();

    let (machine, events) = Machine::create_incoming(&kvm, config()).unwrap();
    let other = Flat { machine, events };
    other.machine.restore(save(&guest.machine), None).unwrap();
    other.machine.resume().unwrap();
    wait_until("counting on", || other.word(COUNTER) > guest.word(COUNTER));
}
