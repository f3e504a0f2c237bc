//! A driver that does anything to its device, and what the host does meanwhile.

use std::fs::{self, File};
use std::io::Read;
use std::task::{Context, Waker};
use std::time::{Duration, Instant};

use libfuzzer_sys::arbitrary::{self, Arbitrary, Unstructured};
use vm_memory::{Bytes, GuestAddress};
use vmm_core::memory::hotplug::BLOCK_BYTES;
use vmm_core::virtio::VsockStream;

use crate::board::{Behind, Board, LEGACY_PORT, MEMORY_BYTES};
use crate::file;
use crate::number::{Number, Word};
use crate::requests::{self, Request, VSOCK_PORT};

/// Queues of the device that has most: the console.
const QUEUES: u64 = 6;
/// Entries of each.
const RING: u64 = 16;
/// Queue `n` has its descriptors at `RINGS + 0x1000 n`, and its rings so far behind them.
const RINGS: u64 = 0x1000;
const AVAILABLE: u64 = 0x400;
const USED: u64 = 0x800;
const BUFFERS: u64 = RINGS + QUEUES * 0x1000;
/// Flags of a descriptor (virtio 1.2, 2.7.5).
const NEXT: u16 = 1;
const WRITE: u16 = 2;
const INDIRECT: u16 = 4;
/// Of an input: longer ones are slow, and find nothing that a short one does not.
const STEPS_MAX: usize = 32;

/// How a driver that knows its device starts it.
#[derive(Debug, Clone, Copy, Arbitrary)]
pub struct Start {
    /// Numbers of the features and of the queues that it does without, of which most are none.
    features_left_out: [u8; 4],
    queues_left_out: [u8; 2],
    msix: bool,
}

/// What a driver does that keeps no rules.
#[derive(Debug, Arbitrary)]
enum Mischief {
    /// Any descriptor, and its number in the ring of what is available.
    Offer {
        queue: u8,
        index: u8,
        address: Number,
        length: Number,
        flags: u8,
        next: u8,
    },
    Memory {
        at: Number,
        word: Word,
    },
    /// Of the two rings of a queue.
    Ring {
        queue: u8,
        used: bool,
        at: u8,
        word: Word,
    },
    Doorbell(u8),
    /// It is written if `writes`, and read.
    Register {
        area: u8,
        at: Number,
        word: Word,
        writes: bool,
    },
    /// Of the device, or of any of the first functions.
    Configuration {
        function: Option<u8>,
        at: Number,
        word: Word,
    },
    /// Of configuration space, or of the legacy interface.
    Port {
        at: u8,
        word: Word,
    },
    Start(Start),
}

#[derive(Debug, Arbitrary)]
enum Host {
    Pause,
    Reset,
    Announce,
    /// The lease has ended.
    CloseGate,
    Limit {
        iops: u16,
        bandwidth: u32,
    },
    /// Bytes come for the guest, by one of two ports or queues, or by all connections.
    Say(bool, Number),
    Hear(bool, u16),
    /// The balloon for statistics, the memory device for so many blocks, the guest for a connection, or for many.
    Ask(u8),
    /// The last connection has no more to say, or is gone.
    HangUp(bool),
}

#[derive(Default)]
pub struct Driver {
    /// Descriptors that each queue has used.
    descriptors: [u64; QUEUES as usize],
    /// Bytes that were given out for buffers.
    taken: u64,
    streams: Vec<VsockStream>,
    /// What the device's file held when the write gate was closed.
    pub fenced: Option<Vec<u8>>,
}

impl Driver {
    /// Does what `steps` stand for, which depends on the device.
    pub fn run(&mut self, board: &Board, steps: &[u8]) {
        let u = &mut Unstructured::new(steps);
        for _ in 0..STEPS_MAX {
            if u.is_empty() || self.step(board, u).is_err() {
                return;
            }
        }
    }

    fn step(&mut self, board: &Board, u: &mut Unstructured) -> arbitrary::Result<()> {
        match u.arbitrary::<u8>()? % 4 {
            0 | 1 => self.chain(board, requests::next(board, u)?, u.arbitrary()?, u.arbitrary()?),
            2 => self.host(board, u.arbitrary()?),
            // What is written is seen with the next doorbell.
            _ => {
                let step = u.arbitrary()?;
                let rings = matches!(
                    step,
                    Mischief::Doorbell(_) | Mischief::Register { .. } | Mischief::Port { .. }
                );
                Self::misbehave(board, step);
                if !rings {
                    return Ok(());
                }
            }
        }
        settle();
        Ok(())
    }

    fn misbehave(board: &Board, step: Mischief) {
        match step {
            Mischief::Offer { queue, index, address, length, flags, next } => {
                let (rings, index) = (rings(queue.into()), u64::from(index) % RING);
                let part = (address.get(), length.get(), u16::from(flags % 8));
                describe(board, rings + index * 16, part, u64::from(next) % (RING + 1));
                offer(board, rings, index);
            }
            Mischief::Memory { at, word } => put(board, at.get() % MEMORY_BYTES, &word.bytes()),
            Mischief::Ring { queue, used, at, word } => {
                let ring = rings(queue.into()) + if used { USED } else { AVAILABLE };
                put(board, ring + u64::from(at), &word.bytes());
            }
            Mischief::Doorbell(number) => board.bells.ring(number.into()),
            Mischief::Register { area, at, word, writes } => {
                let address = board.registers() + (u64::from(area % 9) << 12) + word.place(at);
                if writes {
                    board.mmio.write(address, &word.bytes());
                }
                board.mmio.read(address, &mut word.bytes());
            }
            Mischief::Configuration { function, at, word } => {
                let other = |function| board.layout.ecam_start + (u64::from(function % 40) << 12);
                let address = function.map_or(board.configuration, |function: u8| other(function));
                board.mmio.write(address + word.place(at), &word.bytes());
                board.mmio.read(address + word.place(at), &mut word.bytes());
            }
            Mischief::Port { at, word } => {
                let port = if at < 128 {
                    0xcf8 + u64::from(at % 8)
                } else {
                    LEGACY_PORT + u64::from(at % 64)
                };
                board.ports.write(port, &word.bytes());
                board.ports.read(port, &mut word.bytes());
            }
            Mischief::Start(start) => start.on(board),
        }
    }

    /// Offers a chain that keeps the rules, and rings. Both what the device reads and what it may fill are cut in two.
    fn chain(&mut self, board: &Board, request: Request, cuts: [u8; 2], indirect: bool) {
        let Request { queue, says, room } = request;
        let (queue, room) = (u64::from(queue) % QUEUES, room as u64);
        let mut parts = Vec::new();
        for ((length, flags), cut) in [(says.len() as u64, 0), (room, WRITE)].into_iter().zip(cuts)
        {
            let (at, cut) = (self.buffer(length), length.min(cut.into()));
            if flags != WRITE {
                put(board, at, &says);
            }
            parts.extend([(at, cut, flags | NEXT), (at + cut, length - cut, flags | NEXT)]);
        }
        parts.retain(|(_, length, _)| *length > 0);
        let Some((_, _, flags)) = parts.last_mut() else { return };
        *flags &= !NEXT;
        if indirect {
            let (table, length) = (self.buffer(64), 16 * parts.len() as u64);
            for (index, part) in (0..).zip(parts) {
                describe(board, table + index * 16, part, index + 1);
            }
            parts = vec![(table, length, INDIRECT)];
        }
        let used = &mut self.descriptors[queue as usize];
        let head = *used % RING;
        for part in parts {
            describe(board, rings(queue) + *used % RING * 16, part, (*used + 1) % RING);
            *used += 1;
        }
        offer(board, rings(queue), head);
        board.bells.ring(queue as usize);
    }

    /// When memory has no more, those before it are given out again. Large ones begin with a page.
    fn buffer(&mut self, length: u64) -> u64 {
        let begin = self.taken.next_multiple_of(if length < 4096 { 16 } else { 4096 });
        let begin = if BUFFERS + begin + length > MEMORY_BYTES { 0 } else { begin };
        self.taken = begin + length;
        BUFFERS + begin
    }

    fn host(&mut self, board: &Board, step: Host) {
        let context = &mut Context::from_waker(Waker::noop());
        let said = |length: Number| vec![0; length.below(1 << 17)];
        match (step, &board.behind) {
            (Host::Pause, _) => {
                board.root.pause().unwrap();
                board.root.resume().unwrap();
            }
            (Host::Reset, _) => board.root.reset(),
            (Host::Announce, _) => board.root.announce(),
            (Host::CloseGate, Behind::File(file)) if self.fenced.is_none() => {
                // What has passed the gate comes to its end first.
                board.root.pause().unwrap();
                board.gate.close();
                self.fenced = Some(file::content(file));
                board.root.resume().unwrap();
            }
            (Host::Limit { iops, bandwidth }, _) => board.limit(iops.into(), bandwidth.into()),
            (Host::Say(port, length), Behind::Console(ports)) => {
                ports[usize::from(port)].write_input(&said(length));
            }
            (Host::Say(queue, length), Behind::Wires(wires)) => {
                // One that does not fit behind the others is lost.
                let _ = wires[usize::from(queue)].send(&said(length));
            }
            (Host::Say(_, length), Behind::Vsock(_)) => {
                for stream in &self.streams {
                    let _ = stream.poll_write(context, &said(length));
                }
            }
            (Host::Hear(port, most), Behind::Console(ports)) => {
                ports[usize::from(port)].read_output(&mut vec![0; most.into()], Duration::ZERO);
            }
            (Host::Hear(queue, most), Behind::Wires(wires)) => {
                let _ = wires[usize::from(queue)].recv(&mut vec![0; most.into()]);
            }
            (Host::Hear(_, most), Behind::Vsock(_)) => {
                for stream in &self.streams {
                    let _ = stream.poll_open(context);
                    let _ = stream.poll_read(context, most.into());
                }
            }
            (Host::Ask(_), Behind::Balloon(balloon)) => {
                let _ = balloon.stats();
                balloon.ask();
            }
            (Host::Ask(blocks), Behind::Mem(mem)) => {
                mem.want(u64::from(blocks) * BLOCK_BYTES).unwrap();
            }
            (Host::Ask(many), Behind::Vsock(vsock)) => {
                let count = many.saturating_sub(176).max(1);
                self.streams.extend((0..count).flat_map(|_| vsock.connect(VSOCK_PORT)));
            }
            (Host::HangUp(true), _) => drop(self.streams.pop()),
            (Host::HangUp(false), _) => {
                self.streams.last().into_iter().for_each(VsockStream::finish)
            }
            _ => {}
        }
    }
}

impl Start {
    /// What a driver does until its device runs (virtio 1.2, 4.1.4.3).
    pub fn on(self, board: &Board) {
        let base = board.registers();
        let set = |at: u64, value: u64, bytes: usize| {
            board.mmio.write(base + at, &value.to_le_bytes()[..bytes]);
        };
        for status in [0, 1, 3] {
            set(0x14, status, 1);
        }
        let mut offered = [0; 4];
        board.mmio.read(base + 0x04, &mut offered);
        let left_out = self.features_left_out.iter().fold(0_u64, |all, bit| all | 1 << (!bit % 64));
        set(0x0c, u64::from(u32::from_le_bytes(offered)) & !left_out, 4);
        set(0x08, 1, 4);
        set(0x0c, 1, 4);
        set(0x14, 11, 1);
        if self.msix {
            // Its capability is the first one; each queue has the vector of its number, unmasked.
            board.mmio.write(board.configuration + 0x42, &[0, 0x80]);
            set(0x10, 0, 2);
            (0..QUEUES).for_each(|vector| set(0x4000 + vector * 16 + 12, 0, 4));
        }
        let left_out = self.queues_left_out.map(|queue| u64::from(!queue % 32));
        for queue in (0..QUEUES).filter(|queue| !left_out.contains(queue)) {
            let rings = rings(queue);
            set(0x16, queue, 2);
            set(0x18, RING, 2);
            set(0x1a, queue, 2);
            for (at, ring) in [(0x20, rings), (0x28, rings + AVAILABLE), (0x30, rings + USED)] {
                set(at, ring, 8);
            }
            put(board, rings + AVAILABLE, &[0; 4]);
            set(0x1c, 1, 2);
        }
        set(0x14, 15, 1);
    }
}

fn rings(queue: u64) -> u64 {
    RINGS + queue % QUEUES * 0x1000
}

/// What does not fit is left out.
fn put(board: &Board, at: u64, bytes: &[u8]) {
    let _ = board.memory.write(bytes, GuestAddress(at));
}

/// Writes a descriptor: address, length, flags.
fn describe(board: &Board, at: u64, (address, length, flags): (u64, u64, u16), next: u64) {
    let rest = u64::from(length as u32) | u64::from(flags) << 32 | next << 48;
    put(board, at, &[address.to_le_bytes(), rest.to_le_bytes()].concat());
}

fn offer(board: &Board, rings: u64, head: u64) {
    let index = rings + AVAILABLE + 2;
    let count: u16 = board.memory.read_obj(GuestAddress(index)).unwrap();
    put(board, index + 2 + u64::from(count) % RING * 2, &head.to_le_bytes()[..2]);
    put(board, index, &count.wrapping_add(1).to_le_bytes());
}

/// Waits until the device has done what it can: until all other threads sleep. Else the next step, or the pause at
/// the end, would come first, and requests would stay in their rings. A guest can keep a device at work for ever, by
/// rings that lie in its buffers: so not for long.
pub fn settle() {
    let begin = Instant::now();
    loop {
        std::thread::yield_now();
        let threads = fs::read_dir("/proc/self/task").unwrap().flatten();
        let awake = threads.filter(|thread| {
            // proc(5): its state follows its name. One that has no file has ended.
            let mut stat = [0; 32];
            let read = File::open(thread.path().join("stat")).and_then(|mut it| it.read(&mut stat));
            read.is_ok() && !String::from_utf8_lossy(&stat).contains(") S")
        });
        if awake.count() <= 1 || begin.elapsed() > Duration::from_millis(50) {
            return;
        }
    }
}
