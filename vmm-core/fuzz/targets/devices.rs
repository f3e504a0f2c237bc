//! A driver that writes anything to registers, configuration space, rings and buffers.

#![no_main]

mod board;

use std::task::{Context, Waker};

use board::{Board, DEVICES, MEM, MEMORY_BYTES, QUEUES, VSOCK};
use libfuzzer_sys::arbitrary::{self, Arbitrary};
use libfuzzer_sys::fuzz_target;
use vm_memory::{Bytes, GuestAddress};
use vmm_core::memory::hotplug::BLOCK_BYTES;
use vmm_core::virtio::VsockStream;

#[derive(Debug, Arbitrary)]
enum Step {
    Memory {
        at: u32,
        bytes: Vec<u8>,
    },
    /// A descriptor of a queue, and its head in the ring of what is available.
    Offer {
        slot: u8,
        queue: u8,
        index: u8,
        address: u32,
        length: u16,
        flags: u8,
        next: u8,
    },
    Register {
        slot: u8,
        at: u16,
        value: u64,
        size: u8,
    },
    ReadRegister {
        slot: u8,
        at: u16,
        size: u8,
    },
    Configuration {
        slot: u8,
        at: u16,
        value: u32,
        size: u8,
    },
    Port {
        at: u8,
        value: u32,
        size: u8,
    },
    /// A request to the memory device, which may make sense.
    Blocks {
        kind: u8,
        first: u8,
        odd: bool,
        count: u16,
    },
    /// A packet that the socket device's driver may send: of one of the first connections.
    Packet {
        connection: u8,
        op: u8,
        flags: u8,
        length: u16,
        buffer: u32,
        taken: u32,
    },
    Ring(u8),
    Pause,
    Reset,
    // What the host does meanwhile.
    Limit {
        iops: u16,
        bandwidth: u32,
    },
    Type {
        port: bool,
        bytes: Vec<u8>,
    },
    /// A frame comes, with its header.
    Arrive {
        queue: bool,
        bytes: Vec<u8>,
    },
    Ask,
    /// Blocks that the guest is to plug.
    Want(u8),
    /// Somebody connects to the guest; all who do say something, or read; the last one hangs up.
    Connect,
    Say(Vec<u8>),
    Hear(u16),
    HangUp,
}

/// The guest's port that everybody connects to.
const PORT: u32 = 22;

#[derive(Debug, Arbitrary)]
struct Input {
    /// Its devices run already: see [`Board::drive`].
    driven: Option<bool>,
    steps: Vec<Step>,
}

fuzz_target!(|input: Input| {
    let board = Board::new();
    if let Some(shrewd) = input.driven {
        board.drive(shrewd);
    }
    let mut streams = Vec::new();
    for step in input.steps {
        take(&board, &mut streams, step);
    }
    // Waits for what is in flight.
    board.root.pause().unwrap();
    board.root.save().unwrap();
    board.root.stop();
});

fn take(board: &Board, streams: &mut Vec<VsockStream>, step: Step) {
    let context = &mut Context::from_waker(Waker::noop());
    let slot = |slot: u8| u64::from(slot) % DEVICES + 1;
    let bytes = |size: u8| 1_usize << (size % 4);
    match step {
        Step::Memory { at, bytes } => {
            let at = GuestAddress(u64::from(at) % MEMORY_BYTES as u64);
            let _ = board.memory.write(&bytes, at);
        }
        Step::Offer { slot: number, queue, index, address, length, flags, next } => {
            let rings = (slot(number) << 16) + ((u64::from(queue) % QUEUES) << 12);
            let index = u64::from(index % 16);
            let address = u64::from(address) % (2 * MEMORY_BYTES as u64);
            let mut descriptor = address.to_le_bytes().to_vec();
            descriptor.extend(u32::from(length).to_le_bytes());
            descriptor.extend(u16::from(flags % 8).to_le_bytes());
            descriptor.extend(u16::from(next % 17).to_le_bytes());
            let write =
                |at, bytes: &[u8]| board.memory.write_slice(bytes, GuestAddress(at)).unwrap();
            write(rings + index * 16, &descriptor);
            let available = GuestAddress(rings + 0x402);
            let count: u16 = board.memory.read_obj(available).unwrap();
            let head = u16::try_from(index).unwrap();
            write(rings + 0x404 + u64::from(count % 16) * 2, &head.to_le_bytes());
            write(rings + 0x402, &count.wrapping_add(1).to_le_bytes());
        }
        Step::Register { slot: number, at, value, size } => {
            let address = board.registers(slot(number)) + u64::from(at);
            board.mmio.write(address, &value.to_le_bytes()[..bytes(size)]);
        }
        Step::ReadRegister { slot: number, at, size } => {
            let address = board.registers(slot(number)) + u64::from(at);
            board.mmio.read(address, &mut [0; 8][..bytes(size)]);
        }
        Step::Configuration { slot: number, at, value, size } => {
            let address = board.layout.ecam_start + (slot(number) << 15) + u64::from(at % 4096);
            board.mmio.write(address, &value.to_le_bytes()[..bytes(size).min(4)]);
        }
        Step::Port { at, value, size } => {
            let address = 0xcf8 + u64::from(at % 8);
            board.ports.write(address, &value.to_le_bytes()[..bytes(size).min(4)]);
            board.ports.read(address, &mut [0; 4][..bytes(size).min(4)]);
        }
        Step::Blocks { kind, first, odd, count } => {
            let address = board.mem.region().start() + u64::from(first) * BLOCK_BYTES;
            let mut request = [0; 24];
            request[0] = kind % 5;
            request[8..16].copy_from_slice(&(address + u64::from(odd)).to_le_bytes());
            request[16..18].copy_from_slice(&count.to_le_bytes());
            let at = (MEM << 16) + 0x8000;
            board.memory.write_slice(&request, GuestAddress(at)).unwrap();
            let parts = [(at, 24_u32, 1_u16), (at + 0x100, 10, 2)];
            for (index, (address, length, flags)) in (0_u64..).zip(parts) {
                let descriptor = GuestAddress((MEM << 16) + index * 16);
                board.memory.write_obj(address, descriptor).unwrap();
                let rest = [length, u32::from(flags) | 1 << 16];
                board.memory.write_obj(rest, GuestAddress(descriptor.0 + 8)).unwrap();
            }
            let available = GuestAddress((MEM << 16) + 0x402);
            let index: u16 = board.memory.read_obj(available).unwrap();
            let slot = GuestAddress(available.0 + 2 + u64::from(index % 16) * 2);
            board.memory.write_obj(0_u16, slot).unwrap();
            board.memory.write_obj(index.wrapping_add(1), available).unwrap();
        }
        Step::Packet { connection, op, flags, length, buffer, taken } => {
            // virtio 1.2, 5.10.6: from the guest's address 3 to the host's. Its ports are given out in order.
            let mut packet = [3_u64.to_le_bytes(), 2_u64.to_le_bytes()].concat();
            let host_port = 1025 + u32::from(connection % 8);
            packet.extend([PORT, host_port, length.into()].map(u32::to_le_bytes).concat());
            packet.extend([1, u16::from(op % 9)].map(u16::to_le_bytes).concat());
            packet.extend([flags.into(), buffer, taken].map(u32::to_le_bytes).concat());
            let address = (VSOCK << 16) as u32 + 0x8000;
            board.memory.write_slice(&packet, GuestAddress(address.into())).unwrap();
            let (slot, length) = (VSOCK as u8 - 1, length.saturating_add(44));
            let offer =
                Step::Offer { slot, queue: 1, index: op, address, length, flags: 0, next: 0 };
            take(board, streams, offer);
        }
        Step::Ring(number) => board.bells.ring(usize::from(number)),
        Step::Pause => {
            board.root.pause().unwrap();
            // A driver's rings that make no sense are found here, and said.
            let _ = board.root.resume();
        }
        Step::Reset => board.root.reset(),
        Step::Limit { iops, bandwidth } => board.limit(iops.into(), bandwidth.into()),
        Step::Type { port, bytes } => {
            board.consoles[usize::from(port)].write_input(&bytes);
        }
        Step::Arrive { queue, bytes } => {
            // One that does not fit behind the others is lost.
            let _ = board.wires[usize::from(queue)].send(&bytes);
        }
        Step::Ask => board.balloon.ask(),
        Step::Want(blocks) => board.mem.want(u64::from(blocks) * BLOCK_BYTES).unwrap(),
        Step::Connect => streams.extend(board.vsock.connect(PORT)),
        Step::Say(bytes) => {
            for stream in streams {
                let _ = stream.poll_write(context, &bytes);
            }
        }
        Step::Hear(most) => {
            for stream in streams {
                let _ = stream.poll_read(context, most.into());
            }
        }
        Step::HangUp => drop(streams.pop()),
    }
}
