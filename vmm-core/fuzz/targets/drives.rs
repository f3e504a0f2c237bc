//! SATA drives, SCSI disks and the e1000 under any register accesses, DMA contents and saved states. With a closed
//! write gate, no command may change the image.
#![no_main]

#[allow(dead_code)]
mod file;

use std::os::unix::net::UnixDatagram;
use std::path::Path;
use std::time::Duration;

use libfuzzer_sys::arbitrary::{self, Arbitrary};
use libfuzzer_sys::fuzz_target;
use vm_memory::{Bytes, GuestAddress};
use vmm_core::pc::fake::FakeBoard;
use vmm_core::pc::{ahci, e1000};
use vmm_core::pci::{Msix, PciFunction};
use vmm_core::virtio::{
    self, BlockConfig, DeviceQueue, Image, NetConfig, QueueState, Run, Signal, Tap,
};
use vmm_sys_util::eventfd::{EFD_NONBLOCK, EventFd};

const CONTENT: [u8; 16384] = [0x55; 16384];
/// Where the command list or the rings are, then command tables, then data.
const RINGS: u32 = 0x1000;
const TABLES: u64 = 0x2000;
const DATA: u64 = 0x1_0000;

#[derive(Debug, Clone, Copy, PartialEq, Arbitrary)]
enum Kind {
    Disk,
    Cdrom,
    Scsi,
    Nic,
}

#[derive(Debug, Arbitrary)]
enum Step {
    Read {
        io: bool,
        offset: u16,
        length: u8,
    },
    Write {
        io: bool,
        offset: u16,
        value: u32,
    },
    Memory {
        address: u16,
        bytes: Vec<u8>,
    },
    /// A well-formed slot or descriptor with any contents.
    Submit {
        slot: u8,
        command: [u8; 16],
        packet: [u8; 12],
        length: u16,
        data: Vec<u8>,
    },
    Frame(Vec<u8>),
    Reset,
    /// With some bytes of the state changed.
    Restore(Vec<(u16, u8)>),
}

fn put(board: &FakeBoard, address: u64, bytes: &[u8]) {
    let _ = board.resources.memory.write_slice(bytes, GuestAddress(address));
}

fn set(function: &mut dyn PciFunction, bar: usize, registers: &[(u64, u32)]) {
    for (offset, value) in registers {
        function.bus_write(bar, *offset, &value.to_le_bytes());
    }
}

/// Starts the port, or both rings.
fn start(function: &mut dyn PciFunction, kind: Kind) {
    if kind == Kind::Nic {
        let rings = [(0x3800, RINGS), (0x3808, 512), (0x2800, RINGS + 512), (0x2808, 512)];
        set(function, 0, &rings);
        set(function, 0, &[(0x400, 2), (0x100, 0x801a), (0x2818, 31)]);
    } else {
        set(function, 5, &[(0x118, 0), (0x100, RINGS), (0x108, RINGS + 0x400), (0x118, 0x11)]);
    }
}

fn drive(
    board: &FakeBoard,
    mut function: Box<dyn PciFunction>,
    kind: Kind,
    steps: &[Step],
    wire: &UnixDatagram,
) {
    let bar = |io: bool| if kind == Kind::Nic { usize::from(io) } else { 5 };
    board.connect(function.as_mut());
    start(function.as_mut(), kind);
    let mut tail = 0_u32;
    for step in steps {
        function.resume().unwrap();
        match step {
            Step::Read { io, offset, length } => {
                function.bus_read(
                    bar(*io),
                    (*offset).into(),
                    &mut [0; 8][..=usize::from(length % 8)],
                );
            }
            Step::Write { io, offset, value } => {
                set(function.as_mut(), bar(*io), &[((*offset).into(), *value)]);
            }
            Step::Memory { address, bytes } => put(board, (*address).into(), bytes),
            Step::Submit { slot, command, data, .. } if kind == Kind::Nic => {
                put(board, DATA, data);
                let at = u64::from(RINGS + tail * 16);
                put(board, at, command);
                if slot & 1 == 0 {
                    put(board, at, &DATA.to_le_bytes());
                }
                tail = (tail + 1) % 32;
                set(function.as_mut(), 0, &[(0x3818, tail)]);
            }
            Step::Submit { slot, command, packet, length, data } => {
                let slot = u64::from(slot % 32);
                let table = TABLES + slot * 0x100;
                put(board, DATA, data);
                put(
                    board,
                    u64::from(RINGS) + slot * 32,
                    &[0x1_0005, table].map(u64::to_le_bytes).concat(),
                );
                put(board, table, command);
                put(board, table + 0x40, packet);
                put(
                    board,
                    table + 0x80,
                    &[DATA, u64::from(*length) << 32].map(u64::to_le_bytes).concat(),
                );
                set(function.as_mut(), 5, &[(0x134, 1 << slot), (0x138, 1 << slot)]);
            }
            Step::Frame(frame) => drop(wire.send(frame)),
            Step::Reset => {
                function.pause();
                function.bus_reset();
                board.connect(function.as_mut());
                start(function.as_mut(), kind);
            }
            Step::Restore(changes) => {
                function.pause();
                let mut state = function.bus_save().unwrap();
                function.bus_restore(&state).expect("its own state");
                let length = state.bytes.len();
                for (at, byte) in changes {
                    state.bytes[usize::from(*at) % length] = *byte;
                }
                if function.bus_restore(&state).is_err() {
                    return;
                }
            }
        }
        // The device's thread does the work.
        std::thread::sleep(Duration::from_micros(50));
    }
}

/// Sends each command through the first request queue, with its data in both directions.
fn scsi(board: &FakeBoard, config: BlockConfig, steps: &[Step]) {
    const QUEUE: u64 = RINGS as u64;
    let (resources, doorbell) = (&board.resources, EventFd::new(EFD_NONBLOCK).unwrap());
    let memory = resources.memory.clone();
    let mut disk = virtio::scsi_disk(config, resources.gate.clone());
    let msix = Msix::new(resources.platform.as_ref(), 1).unwrap();
    let signal = Signal::new("scsi".to_owned(), msix, 6, virtio::no_events());
    let (descriptors, available, used) = (QUEUE, QUEUE + 0x400, QUEUE + 0x800);
    let state = QueueState {
        size: 4,
        enabled: true,
        descriptors,
        available,
        used,
        next_available: 0,
        next_used: 0,
    };
    let bell = doorbell.try_clone().unwrap();
    let queue = DeviceQueue::new(2, 256, &state, false, memory.clone(), bell, signal.clone());
    let queues = vec![None, None, Some(queue.unwrap())];
    disk.start(Run { memory: memory.clone(), features: 0, queues, signal }).unwrap();
    let mut sent = 0_u16;
    for step in steps {
        let Step::Submit { command, length, data, .. } = step else { continue };
        let mut request = [&[1_u8, 0, 0x40][..], &[0; 16], &command[..], &[0; 16]].concat();
        request.extend(data);
        put(board, DATA, &request);
        // The request is chained to a writable buffer.
        let out = request.len() as u64 | (1 << 32) | (1 << 48);
        let chain = [DATA, out, 4 * DATA, (108 + u64::from(*length)) | (2 << 32)];
        put(board, descriptors, &chain.map(u64::to_le_bytes).concat());
        sent += 1;
        put(board, available + 2, &sent.to_le_bytes());
        doorbell.write(1).unwrap();
        while memory.read_obj::<u16>(GuestAddress(used + 2)).unwrap() != sent {
            std::thread::yield_now();
        }
    }
    disk.stop();
    let state = disk.save();
    disk.restore(1, &state).expect("its own state");
    for step in steps {
        if let Step::Frame(state) = step {
            let _ = disk.restore(1, state);
        }
    }
}

fuzz_target!(|input: (Kind, bool, Vec<Step>)| {
    let (kind, is_closed, steps) = input;
    let board = FakeBoard::new(1 << 20).unwrap();
    if is_closed {
        board.resources.gate.close();
    }
    let file = file::holding(&CONTENT);
    let image =
        Image::from_file(file.try_clone().unwrap(), Path::new("image"), kind == Kind::Cdrom);
    let config = BlockConfig { image: image.unwrap(), serial: "disk0".to_owned() };
    let (inside, wire) = UnixDatagram::pair().unwrap();
    inside.set_nonblocking(true).unwrap();
    wire.set_nonblocking(true).unwrap();
    let run = |function| drive(&board, function, kind, &steps, &wire);
    match kind {
        Kind::Scsi => scsi(&board, config, &steps),
        Kind::Disk => run(ahci::disk(&board.resources, config).unwrap()),
        Kind::Cdrom => run(ahci::cdrom(&board.resources, config.image).unwrap()),
        Kind::Nic => {
            let tap = Tap::stand_in(vec![inside.into()]);
            let config = NetConfig { tap, vhost: Vec::new(), mac: [2; 6], mtu: None };
            run(e1000::card(&board.resources, config).unwrap());
        }
    }
    let content = file::content(&file);
    assert_eq!(content.len(), CONTENT.len());
    assert!(!is_closed || content == CONTENT);
});
