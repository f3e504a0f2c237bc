//! What drivers put into their queues, near enough to what makes sense for a device to look at it. Sections are those of
//! virtio 1.2.

use libfuzzer_sys::arbitrary::{Result, Unstructured};
use vmm_core::memory::hotplug::BLOCK_BYTES;

use crate::board::{Behind, Board, Device};
use crate::number::{Number, Word};

/// The guest's port that everybody connects to.
pub const VSOCK_PORT: u32 = 22;

/// Those that the drive knows.
const SCSI_COMMANDS: [u8; 15] =
    [0x00, 0x03, 0x12, 0x1a, 0x1b, 0x1e, 0x25, 0x28, 0x43, 0x46, 0x4a, 0x51, 0x5a, 0xa0, 0xa8];

pub struct Request {
    pub queue: u8,
    /// What the device reads.
    pub says: Vec<u8>,
    /// Bytes that it may fill.
    pub room: usize,
}

/// One for the device that the board has.
pub fn next(board: &Board, u: &mut Unstructured) -> Result<Request> {
    let (queue, says, room) = match (board.parts.device, u.arbitrary::<u8>()? % 8) {
        (_, 7) => (u.arbitrary()?, words(u)?, length(u)?),
        (Device::Rng, _) => (0, Vec::new(), length(u)?),
        // 5.2.6: discard and write zeroes, with their segments; write; read; any other.
        (Device::RawDisk | Device::ReadOnlyDisk | Device::Qcow2Disk, kind) => {
            let sectors = small(u, 32)? as usize * 512;
            let (kind, data, room) = match kind {
                0 | 1 => (11 + 2 * u64::from(kind), segments(u)?, 0),
                2 | 3 => (1, vec![1; sectors], 0),
                4 | 5 => (0, Vec::new(), sectors),
                _ => (small(u, 16)?, Vec::new(), length(u)?),
            };
            (small(u, 4)? as u8, [fields([(kind, 8), (any(u)?, 8)]), data].concat(), room + 1)
        }
        // 5.6.6.1
        (Device::Cdrom, _) => {
            let mut command: [u8; 12] = u.arbitrary()?;
            command[0] = *SCSI_COMMANDS.get(usize::from(command[0]) / 12).unwrap_or(&command[0]);
            (2, [&[1][..], &[0; 18], &command, &[0; 20]].concat(), 108 + length(u)?)
        }
        // 5.5.6: numbers of pages; statistics; memory that is free.
        (Device::Balloon, 0..=2) => (small(u, 2)? as u8, fields([(any(u)?, 4), (any(u)?, 4)]), 0),
        (Device::Balloon, 3 | 4) => (2, fields([(5, 2), (any(u)?, 8), (6, 2), (any(u)?, 8)]), 0),
        (Device::Balloon, _) => (u.arbitrary()?, Vec::new(), length(u)?),
        // 5.3.6: a control message; room for one, or for a port's input; a port's output.
        (Device::Console, 0..=2) => {
            (3, fields([(small(u, 4)?, 4), (small(u, 9)?, 2), (small(u, 3)?, 2)]), 0)
        }
        (Device::Console, 3 | 4) => (2 * small(u, 3)? as u8, Vec::new(), length(u)?),
        (Device::Console, _) => (1 + 4 * small(u, 2)? as u8, vec![1; length(u)?], 0),
        // 5.15.6
        (Device::Mem, _) => {
            let Behind::Mem(mem) = &board.behind else { unreachable!("it has its control") };
            let at = mem.region().start().wrapping_add(any(u)?.wrapping_mul(BLOCK_BYTES));
            let odd = u64::from(small(u, 16)? == 15);
            (0, fields([(small(u, 5)?, 8), (at + odd, 8), (any(u)?, 8)]), 10)
        }
        // 5.10.6: room for a packet, or an event; one from the guest's address 3 to the host's, whose ports are given out
        // in order.
        (Device::Vsock, 0 | 1) => (2 * (small(u, 4)? / 3) as u8, Vec::new(), 44 + length(u)?),
        (Device::Vsock, _) => {
            let (host_port, op) = (1025 + small(u, 3)?, small(u, 9)?);
            let bytes = if op == 5 { length(u)? } else { 0 };
            let between = fields([(3, 8), (2, 8), (VSOCK_PORT.into(), 4), (host_port, 4)]);
            let what = fields([(bytes as u64, 4), (1, 2), (op, 2), (small(u, 5)?, 4)]);
            let credit = fields([(any(u)?, 4), (any(u)?, 4)]);
            (1, [between, what, credit, vec![1; bytes]].concat(), 0)
        }
        // 5.1.6: room for a frame; a frame; a command.
        (Device::Nic, 0..=2) => (2 * small(u, 2)? as u8, Vec::new(), length(u)?),
        (Device::Nic, 3 | 4) => (1 + 2 * small(u, 2)? as u8, vec![0; length(u)?], 0),
        (Device::Nic, _) => (4, fields([(small(u, 6)?, 1), (small(u, 2)?, 1), (any(u)?, 2)]), 1),
    };
    Ok(Request { queue, says, room })
}

/// Values, each with its bytes.
fn fields<const COUNT: usize>(values: [(u64, usize); COUNT]) -> Vec<u8> {
    values.into_iter().flat_map(|(value, bytes)| Number::Any(value).bytes(bytes)).collect()
}

fn small(u: &mut Unstructured, end: u8) -> Result<u64> {
    Ok((u.arbitrary::<u8>()? % end).into())
}

fn any(u: &mut Unstructured) -> Result<u64> {
    u.arbitrary().map(Number::get)
}

/// Up to twice what a frame, or a packet, may have.
fn length(u: &mut Unstructured) -> Result<usize> {
    Ok(u.arbitrary::<Number>()?.below(1 << 17))
}

fn words(u: &mut Unstructured) -> Result<Vec<u8>> {
    Ok(u.arbitrary::<Vec<Word>>()?.into_iter().flat_map(Word::bytes).collect())
}

/// Of each its first sector, how many, and its flags.
fn segments(u: &mut Unstructured) -> Result<Vec<u8>> {
    let mut bytes = Vec::new();
    for _ in 0..=small(u, 3)? {
        bytes.extend(fields([(any(u)?, 8), (any(u)?, 4), (small(u, 3)?, 4)]));
    }
    Ok(bytes)
}
