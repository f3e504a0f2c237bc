//! A command as the driver lays it out in memory, and the frames that answer it (AHCI 1.3.1 §4.2, SATA 3.0 §10.3).

use serde::{Deserialize, Serialize};
use vm_memory::{Bytes, GuestAddress};

use crate::memory::GuestMemory;
use crate::virtio::{Buffers, Sense};

const HEADER_BYTES: u64 = 32;
/// Offset of the scatter list in a command table, and bytes of each entry.
const REGIONS: u64 = 0x80;
const REGION_BYTES: u64 = 16;
/// The most that one command transfers: 65536 sectors.
const MAX_TRANSFER_BYTES: usize = 32 << 20;

pub(super) const READ_QUEUED: u8 = 0x60;
pub(super) const WRITE_QUEUED: u8 = 0x61;

/// Status: ready, and seek complete.
pub(super) const READY: u8 = 0x50;
const STATUS_ERROR: u8 = 0x01;
/// Bits of the error register.
pub(super) const ABORTED: u8 = 0x04;
pub(super) const NOT_FOUND: u8 = 0x10;
pub(super) const UNCORRECTABLE: u8 = 0x40;

/// A command that was fetched from a slot.
#[derive(Debug, Clone, Copy)]
pub(super) struct Command {
    pub(super) slot: u8,
    header: u64,
    table: u64,
    regions: u16,
    /// The Register Host to Device FIS.
    pub(super) fis: [u8; 16],
    /// The SCSI command of an ATAPI PACKET.
    pub(super) packet: [u8; 12],
}

fn read<const N: usize>(memory: &GuestMemory, base: u64, offset: u64) -> Option<[u8; N]> {
    let mut bytes = [0; N];
    memory.read_slice(&mut bytes, GuestAddress(base.checked_add(offset)?)).ok()?;
    Some(bytes)
}

/// A little-endian number.
pub(super) fn number(bytes: &[u8]) -> u64 {
    bytes.iter().rev().fold(0, |sum, byte| sum << 8 | u64::from(*byte))
}

impl Command {
    /// `None`: its header or table is not in guest memory.
    pub(super) fn fetch(memory: &GuestMemory, list: u64, slot: u8) -> Option<Self> {
        let header = list.checked_add(u64::from(slot) * HEADER_BYTES)?;
        let bytes: [u8; 16] = read(memory, header, 0)?;
        let table = number(&bytes[8..]) & !0x7f;
        let regions = u16::from_le_bytes([bytes[2], bytes[3]]);
        let (fis, packet) = (read(memory, table, 0)?, read(memory, table, 0x40)?);
        Some(Self { slot, header, table, regions, fis, packet })
    }

    /// The ATA command. `None`: the FIS writes the device control register instead.
    pub(super) fn code(&self) -> Option<u8> {
        (self.fis[1] & 0x80 != 0).then_some(self.fis[2])
    }

    /// The tag of an NCQ command.
    pub(super) fn tag(&self) -> Option<u8> {
        matches!(self.code(), Some(READ_QUEUED | WRITE_QUEUED)).then_some(self.fis[12] >> 3)
    }

    pub(super) fn features(&self) -> u16 {
        u16::from_le_bytes([self.fis[3], self.fis[11]])
    }

    pub(super) fn count(&self) -> u16 {
        u16::from_le_bytes([self.fis[12], self.fis[13]])
    }

    pub(super) fn device(&self) -> u8 {
        self.fis[7]
    }

    /// The 48-bit address.
    pub(super) fn lba(&self) -> u64 {
        number(&self.fis[4..7]) | number(&self.fis[8..11]) << 24
    }

    /// The first `wanted` bytes of its scatter list, or as many as there are.
    pub(super) fn buffers(&self, memory: &GuestMemory, wanted: usize) -> Buffers {
        let wanted = wanted.min(MAX_TRANSFER_BYTES);
        let mut buffers = Buffers::default();
        for index in 0..u64::from(self.regions) {
            let missing = wanted - buffers.len();
            let region = read::<16>(memory, self.table, REGIONS + index * REGION_BYTES);
            let Some(region) = region.filter(|_| missing > 0) else { break };
            let length = u32::from_le_bytes([region[12], region[13], region[14] & 0x3f, 0]) + 1;
            buffers.push(GuestAddress(number(&region[..8])), missing.min(length as usize));
        }
        buffers
    }

    /// Copies as much of `data` as the scatter list holds; gives that length. `None`: it is not in guest memory.
    pub(super) fn send(&self, memory: &GuestMemory, data: &[u8]) -> Option<usize> {
        let mut buffers = self.buffers(memory, data.len());
        let length = buffers.len();
        buffers.write(memory, &data[..length]).ok().map(|()| length)
    }

    /// Writes the number of transferred bytes into its header.
    pub(super) fn set_transferred(&self, memory: &GuestMemory, bytes: usize) {
        let bytes = u32::try_from(bytes).unwrap_or(u32::MAX).to_le_bytes();
        // The header was read from there.
        let _ = memory.write_slice(&bytes, GuestAddress(self.header + 4));
    }
}

/// What a drive remembers between commands.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct DriveState {
    /// The size that a disk reports. It changes only at a controller reset: Linux detaches a disk whose size differs
    /// after an error.
    pub(super) sectors: u64,
    /// Why the last ATAPI command failed.
    pub(super) sense: Sense,
    /// Tag and error register of the NCQ command that failed.
    pub(super) queued_error: Option<(u8, u8)>,
}

/// The frames that end a command.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Frames {
    /// The first half of a software reset has no answer.
    None,
    Register,
    /// Drivers take the status of a PIO read from its setup frame.
    PioSetup,
}

/// The result of a command.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Reply {
    pub(super) frames: Frames,
    pub(super) status: u8,
    pub(super) error: u8,
    pub(super) count: u8,
    pub(super) lba: [u8; 3],
    /// Bytes transferred.
    pub(super) bytes: usize,
}

impl Reply {
    pub(super) const DONE: Self =
        Self { frames: Frames::Register, status: READY, error: 0, count: 0, lba: [0; 3], bytes: 0 };

    pub(super) const fn failed(error: u8) -> Self {
        Self { status: READY | STATUS_ERROR, error, ..Self::DONE }
    }

    /// What a drive sends after a reset, with "diagnostics passed" in the error register.
    pub(super) const fn signature(is_cdrom: bool) -> Self {
        let (status, lba) = if is_cdrom { (0, [1, 0x14, 0xeb]) } else { (READY, [1, 0, 0]) };
        Self { status, error: 1, count: 1, lba, ..Self::DONE }
    }

    pub(super) fn has_failed(&self) -> bool {
        self.status & STATUS_ERROR != 0
    }

    /// The Register Device to Host FIS.
    pub(super) fn register_fis(&self) -> [u8; 20] {
        let mut fis = [0; 20];
        fis[..4].copy_from_slice(&[0x34, 0x40, self.status, self.error]);
        fis[4..7].copy_from_slice(&self.lba);
        fis[12] = self.count;
        fis
    }

    /// The PIO Setup FIS of the last sector of a read.
    pub(super) fn pio_setup_fis(&self) -> [u8; 20] {
        const DATA_REQUEST: u8 = 0x08;
        let mut fis = self.register_fis();
        fis[..3].copy_from_slice(&[0x5f, 0x60, self.status | DATA_REQUEST]);
        fis[15..18].copy_from_slice(&[self.status, 0, 2]);
        fis
    }

    /// The Set Device Bits FIS, which completes the NCQ commands in `tags`.
    pub(super) fn device_bits_fis(&self, tags: u32) -> [u8; 8] {
        let [a, b, c, d] = tags.to_le_bytes();
        [0xa1, 0x40, self.status & 0x77, self.error, a, b, c, d]
    }
}
