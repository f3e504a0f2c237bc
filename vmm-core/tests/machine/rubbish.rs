//! A guest that writes rubbish to registers and rings, as one does that wants out. Whatever it writes, no thread of the
//! machine panics or hangs, and after a reset all is as it should be.
//!
//! The test lays out what the guest does in its memory; the guest does it, one access after the other.

use std::fs::File;
use std::os::unix::net::UnixDatagram;
use std::path::Path;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use iced_x86::code_asm::*;
use vm_memory::{Bytes, GuestAddress};
use vmm_core::machine::{Machine, MachineEvent};
use vmm_core::virtio::{
    BalloonControl, BlockConfig, ConsolePort, Image, NetConfig, Tap, VsockHost,
};

use crate::flat::{Flat, MEMORY, config, image, kvm, shutdown, wait_until};

/// An access as the guest reads it: how, where, which value, and nothing.
pub(crate) type Access = [u32; 4];

const NOTHING: Access = [0; 4];
/// How: writes of 1, 2 and 4 bytes, by port and by memory, then the same as reads.
const OUT: u32 = 1;
const WRITE: u32 = 4;
const KINDS: u32 = 12;

const ACCESSES: u32 = 400;
const LIST: u32 = 0x40_0000;
pub(crate) const LIST_END: u32 = LIST + 16 * ACCESSES;
/// Where the next one is. It outlasts a reset.
pub(crate) const NEXT: u32 = LIST - 16;

/// The devices: a disk, entropy, a console, a CD-ROM, a balloon, memory, sockets and a network card, in slots 1 to 8.
const DEVICES: u32 = 8;
const ENTROPY: u32 = 2;
const CONSOLE: u32 = 3;
const BALLOON: u32 = 5;
const QUEUES: u32 = 6;
const ECAM: u32 = 0xe000_0000;
const FLASH: u32 = 0xfffe_0000;

/// Ports where something of ours answers.
const PORTS: [(u32, u32); 8] = [
    (0x60, 5),
    (0x70, 2),
    (0x3f8, 8),
    (0x510, 2),
    (0x600, 32),
    (0x620, 12),
    (0x630, 24),
    (0xcf8, 8),
];

/// The registers of a device, as they are at power-on.
fn registers(slot: u32) -> u32 {
    0xc000_0000 + slot * 0x8000
}

pub(crate) fn rings(slot: u32, queue: u32) -> u32 {
    0x10_0000 + (slot << 16) + (queue << 12)
}

/// A guest that does what it finds in its memory, and switches itself off.
pub(crate) fn player() -> File {
    image(|a| {
        let (mut next, mut end) = (a.create_label(), a.create_label());
        let mut kinds: [CodeLabel; KINDS as usize] = std::array::from_fn(|_| a.create_label());
        a.set_label(&mut next)?;
        a.mov(esi, dword_ptr(NEXT))?;
        a.cmp(esi, LIST)?;
        a.jb(end)?;
        a.cmp(esi, LIST_END)?;
        a.jae(end)?;
        a.mov(ecx, dword_ptr(esi))?;
        a.mov(edx, dword_ptr(esi + 4))?;
        a.mov(eax, dword_ptr(esi + 8))?;
        a.add(esi, 16_u32)?;
        a.mov(dword_ptr(NEXT), esi)?;
        for (kind, label) in (OUT..).zip(&kinds) {
            a.cmp(ecx, kind)?;
            a.je(*label)?;
        }
        a.jmp(next)?;
        for (kind, label) in (OUT..).zip(&mut kinds) {
            a.set_label(label)?;
            match kind {
                1 => a.out(dx, al)?,
                2 => a.out(dx, ax)?,
                3 => a.out(dx, eax)?,
                4 => a.mov(byte_ptr(edx), al)?,
                5 => a.mov(word_ptr(edx), ax)?,
                6 => a.mov(dword_ptr(edx), eax)?,
                7 => a.in_(al, dx)?,
                8 => a.in_(ax, dx)?,
                9 => a.in_(eax, dx)?,
                10 => a.mov(al, byte_ptr(edx))?,
                11 => a.mov(ax, word_ptr(edx))?,
                _ => a.mov(eax, dword_ptr(edx))?,
            }
            a.jmp(next)?;
        }
        a.set_label(&mut end)?;
        shutdown(a)?;
        a.jmp(end)
    })
}

/// What a driver does until its device runs, with all of its queues.
pub(crate) fn drive(slot: u32) -> Vec<Access> {
    let base = registers(slot);
    let write = |bytes: u32, at: u32, value: u32| [WRITE + bytes / 2, base + at, value, 0];
    // A console with several ports, a balloon with statistics and reports.
    let features = match slot {
        CONSOLE => 1 << 1,
        BALLOON => 1 << 1 | 1 << 5,
        _ => 0,
    };
    let mut accesses: Vec<_> = [0, 1, 3].map(|status| write(1, 0x14, status)).into();
    for (select, features) in [(0, features), (1, 1)] {
        accesses.extend([write(4, 0x08, select), write(4, 0x0c, features)]);
    }
    accesses.push(write(1, 0x14, 0xb));
    for queue in 0..QUEUES {
        let rings = rings(slot, queue);
        accesses.extend([write(2, 0x16, queue), write(2, 0x18, 16)]);
        for (at, ring) in [(0x20, rings), (0x28, rings + 0x400), (0x30, rings + 0x800)] {
            accesses.push(write(4, at, ring));
        }
        accesses.push(write(2, 0x1c, 1));
    }
    accesses.push(write(1, 0x14, 0xf));
    accesses
}

/// Rings a queue's doorbell.
pub(crate) fn ring(slot: u32, queue: u32) -> Access {
    [WRITE + 1, registers(slot) + 0x3000 + 4 * queue, queue, 0]
}

/// Pseudo-random numbers (xorshift64).
struct Random(u64);

impl Random {
    fn below(&mut self, limit: u32) -> u32 {
        self.0 ^= self.0 << 13;
        self.0 ^= self.0 >> 7;
        self.0 ^= self.0 << 17;
        u32::try_from((self.0 >> 32) % u64::from(limit)).unwrap()
    }

    fn one_of<const COUNT: usize>(&mut self, values: [u32; COUNT]) -> u32 {
        values[usize::try_from(self.below(u32::try_from(COUNT).unwrap())).unwrap()]
    }

    /// Numbers that mean something are small as a rule.
    fn value(&mut self) -> u32 {
        let limit = self.one_of([4, 0x100, 0x1_0000, u32::MAX]);
        self.below(limit)
    }

    fn access(&mut self) -> Access {
        let slot = 1 + self.below(DEVICES);
        let (size, is_read) = (self.below(3), self.below(4) == 0);
        let (kind, at) = match self.below(8) {
            0 | 1 => {
                let (first, count) = PORTS[usize::try_from(self.below(8)).unwrap()];
                (OUT, first + self.below(count))
            }
            2 => (OUT, self.below(0x1_0000)),
            // Not where its interrupts are told to go: that is KVM's matter.
            3 => {
                let part = self.one_of([0, 0x1000, 0x2000]);
                (WRITE, registers(slot) + part + self.below(0x40))
            }
            4 => (WRITE, ECAM + (slot << 15) + self.below(0x100)),
            5 => {
                let command = self.one_of([0x10, 0x20, 0x50, 0x70, 0xd0, 0xff]);
                return [WRITE, FLASH + self.below(0x1_0000), command, 0];
            }
            6 => {
                // A descriptor, or an entry of the other rings.
                let part = self.one_of([0, 0x400, 0x800]);
                (WRITE, rings(slot, self.below(QUEUES)) + part + self.below(0x100))
            }
            _ => return ring(slot, self.below(QUEUES)),
        };
        [kind + size + if is_read { 6 } else { 0 }, at, self.value(), 0]
    }
}

/// Has the guest do all that, however often it switches itself off in between.
pub(crate) fn play(guest: &Flat, accesses: &[Access]) {
    let memory = guest.machine.memory();
    assert!(accesses.len() <= ACCESSES as usize);
    let padded = accesses.iter().chain(std::iter::repeat(&NOTHING)).take(ACCESSES as usize);
    let bytes: Vec<u8> = padded.flatten().flat_map(|word| word.to_le_bytes()).collect();
    memory.write_slice(&bytes, GuestAddress(LIST.into())).unwrap();
    memory.write_obj(LIST, GuestAddress(NEXT.into())).unwrap();
    // Each reset takes it an access further, unless it had a device write over the list.
    while (LIST..LIST_END).contains(&guest.word(NEXT.into())) {
        while guest.events.try_recv().is_ok() {}
        guest.machine.reset().unwrap();
        // One that has made itself hang is reset, too.
        let _ = guest.events.recv_timeout(Duration::from_secs(2));
    }
}

fn disk(bytes: u64, readonly: bool) -> Image {
    let file = tempfile::tempfile().unwrap();
    file.set_len(bytes).unwrap();
    Image::from_file(file, Path::new("disk"), readonly).unwrap()
}

/// A guest with all devices, which has nothing to do yet. `wire`: what its network card is plugged into.
fn guest(kvm: &kvm_ioctls::Kvm, wire: UnixDatagram) -> Flat {
    let mut config = config(&player());
    config.disks = vec![BlockConfig { image: disk(64 << 10, false), serial: String::new() }];
    config.cdroms = vec![disk(64 << 10, true)];
    config.console = Some(ConsolePort::new().unwrap());
    config.guest_agent = Some(ConsolePort::new().unwrap());
    config.balloon = Some(BalloonControl::new().unwrap());
    config.vsock = Some(VsockHost::new().unwrap());
    config.variables = Some(disk(0x1_0000, false));
    config.memory_max_bytes += 64 << 20;
    let (machine, events) = Machine::create(kvm, config).unwrap();
    let (tap, mac) = (Tap::stand_in(vec![wire.into()]), [2, 0, 0, 0, 0, 1]);
    machine.pci().add_net(NetConfig { tap, vhost: Vec::new(), mac, mtu: None }).unwrap();
    machine.set_memory(MEMORY + (32 << 20)).unwrap();
    machine.memory().write_obj(LIST_END, GuestAddress(NEXT.into())).unwrap();
    machine.lock_images().unwrap();
    machine.resume().unwrap();
    let guest = Flat { machine, events };
    assert_eq!(guest.event(), MachineEvent::Shutdown);
    guest
}

/// How many threads have panicked from now on.
fn count_panics() -> &'static AtomicUsize {
    static PANICS: AtomicUsize = AtomicUsize::new(0);
    let before = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        PANICS.fetch_add(1, Ordering::SeqCst);
        before(panic);
    }));
    &PANICS
}

#[test]
fn rubbish_in_registers_and_rings_ends_with_a_reset() {
    let Some(kvm) = kvm() else { return };
    let panics = count_panics();
    let (wire, far_end) = UnixDatagram::pair().unwrap();
    [&wire, &far_end].iter().for_each(|end| end.set_nonblocking(true).unwrap());
    let guest = guest(&kvm, wire);
    for seed in 1..=40 {
        // Frames come for its rings; those that do not fit behind the others are lost.
        let _ = far_end.send(&[0; 100]);
        println!("seed {seed}");
        let mut random = Random(u64::wrapping_mul(seed, 0x9e37_79b9_7f4a_7c15));
        let mut accesses = Vec::new();
        for slot in 1..=DEVICES {
            // Some devices run.
            if random.below(4) > 0 {
                accesses.extend(drive(slot));
            }
        }
        while accesses.len() < ACCESSES as usize {
            accesses.push(random.access());
        }
        play(&guest, &accesses);
        assert_eq!(panics.load(Ordering::SeqCst), 0, "something panicked");
    }

    let before = guest.printed().len();
    play(&guest, &[[OUT, 0x3f8, b'o'.into(), 0], [OUT, 0x3f8, b'k'.into(), 0]]);
    assert_eq!(guest.printed()[before..], *b"ok");
    // A buffer of 4 bytes for entropy.
    let (rings, buffer) = (rings(ENTROPY, 0), 0x30_0000);
    let write = |at: u32, value: u32| [WRITE + 2, at, value, 0];
    let mut accesses = drive(ENTROPY);
    accesses.extend([write(buffer, 0), write(rings, buffer), write(rings + 4, 0)]);
    accesses.extend([write(rings + 8, 4), write(rings + 12, 2), write(rings + 0x404, 0)]);
    accesses.extend([write(rings + 0x400, 1 << 16), ring(ENTROPY, 0)]);
    play(&guest, &accesses);
    wait_until("entropy", || guest.word(buffer.into()) != 0);
}
