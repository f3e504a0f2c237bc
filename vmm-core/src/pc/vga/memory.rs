//! Video memory, and the guest's accesses to it through the window at 0xa0000.
//!
//! The four planes are interleaved: byte `n` of plane `p` is at `4 * n + p`. So a linear mode and a
//! chained one have the same layout.

use vm_memory::{Bytes, GuestAddress};

use super::registers::{
    BANK, BIT_MASK, COLOUR_CARE, COLOUR_COMPARE, ENABLE_SET_RESET, GRAPHICS_MISC, GRAPHICS_MODE,
    MAP_MASK, MEMORY_MODE, READ_MAP, ROTATE, Registers, SET_RESET, VIDEO_BYTES,
};
use crate::memory::GuestMemory;

const CHAIN_4: u8 = 0x08;
const SEQUENTIAL_WRITES: u8 = 0x04;
const ODD_EVEN_READS: u8 = 0x10;
const COMPARING_READS: u8 = 0x08;

/// Where the picture is.
#[derive(Debug, Clone)]
pub(super) struct VideoMemory {
    pub(super) guest: GuestMemory,
    /// Of the [`VIDEO_BYTES`] in `guest`.
    pub(super) start: GuestAddress,
}

impl VideoMemory {
    /// What lies beyond the end reads as zero.
    pub(super) fn read(&self, offset: usize, data: &mut [u8]) {
        let (inside, outside) =
            data.split_at_mut(data.len().min(VIDEO_BYTES.saturating_sub(offset)));
        outside.fill(0);
        let _ = self.guest.read_slice(inside, GuestAddress(self.start.0 + offset as u64));
    }

    fn write(&self, offset: usize, data: &[u8]) {
        if offset + data.len() <= VIDEO_BYTES {
            let _ = self.guest.write_slice(data, GuestAddress(self.start.0 + offset as u64));
        }
    }

    /// Clears the first `bytes`. Pages that are clear already are neither allocated nor dirtied.
    pub(super) fn clear(&self, bytes: usize) {
        let (zeros, mut page) = ([0; 4096], [0; 4096]);
        for offset in (0..bytes).step_by(zeros.len()) {
            let length = zeros.len().min(bytes - offset);
            self.read(offset, &mut page);
            if page != zeros {
                self.write(offset, &zeros[..length]);
            }
        }
    }

    /// Reads the byte at `offset` of the window.
    pub(super) fn read_window(&self, registers: &mut Registers, offset: u16) -> u8 {
        let Some(address) = address(registers, offset) else { return 0xff };
        let graphics = registers.graphics;
        let read_map = usize::from(graphics[READ_MAP] & 3);
        let (cell, plane) = if is_linear(registers) || is_chained(registers) {
            (address / 4, address % 4)
        } else if graphics[GRAPHICS_MODE] & ODD_EVEN_READS != 0 {
            (address / 2, (read_map & 2) | (address % 2))
        } else {
            (address, read_map)
        };
        self.read(4 * cell, &mut registers.latches);
        if is_linear(registers) || graphics[GRAPHICS_MODE] & COMPARING_READS == 0 {
            return registers.latches[plane];
        }
        let differences = u32::from_le_bytes(registers.latches) ^ spread(graphics[COLOUR_COMPARE]);
        let [a, b, c, d] = (differences & spread(graphics[COLOUR_CARE])).to_le_bytes();
        !(a | b | c | d)
    }

    /// Writes the byte at `offset` of the window.
    pub(super) fn write_window(&self, registers: &Registers, offset: u16, value: u8) {
        let Some(address) = address(registers, offset) else { return };
        if is_linear(registers) {
            self.write(address, &[value]);
            return;
        }
        let (cell, planes) = if is_chained(registers) {
            (address / 4, 1_u8 << (address % 4))
        } else if registers.sequencer[MEMORY_MODE] & SEQUENTIAL_WRITES == 0 {
            (address / 2, 0b0101_u8 << (address % 2))
        } else {
            (address, 0b1111)
        };
        let written = spread(planes & registers.sequencer[MAP_MASK]);
        let mut bytes = [0; 4];
        self.read(4 * cell, &mut bytes);
        let new = (u32::from_le_bytes(bytes) & !written) | (combine(registers, value) & written);
        self.write(4 * cell, &new.to_le_bytes());
    }
}

/// The offset of the video memory that the window shows, if accesses to it do nothing but read and
/// write those bytes.
pub(super) fn plain_window(registers: &Registers) -> Option<usize> {
    let graphics = &registers.graphics;
    let is_plain = is_chained(registers)
        && registers.sequencer[MAP_MASK] & 15 == 15
        && graphics[ENABLE_SET_RESET] & 15 == 0
        && graphics[ROTATE] == 0
        && graphics[GRAPHICS_MODE] & 0x0b == 0
        && graphics[BIT_MASK] == 0xff;
    let start = address(registers, 0).filter(|start| *start < VIDEO_BYTES);
    start.filter(|_| is_plain || is_linear(registers))
}

/// A VBE mode without planes.
fn is_linear(registers: &Registers) -> bool {
    registers.vbe_bits().is_some_and(|bits| bits >= 8)
}

fn is_chained(registers: &Registers) -> bool {
    registers.vbe_bits().is_none() && registers.sequencer[MEMORY_MODE] & CHAIN_4 != 0
}

/// The address behind an offset of the window, unless the mode has its memory above the window.
fn address(registers: &Registers, offset: u16) -> Option<usize> {
    if registers.vbe_bits().is_some() {
        return Some((usize::from(registers.dispi[BANK]) << 16) + usize::from(offset));
    }
    (registers.graphics[GRAPHICS_MISC] & 0x08 == 0).then_some(offset.into())
}

/// A byte of ones or zeros for each of the four low bits.
fn spread(planes: u8) -> u32 {
    u32::from_le_bytes([1_u8, 2, 4, 8].map(|plane| if planes & plane == 0 { 0 } else { 0xff }))
}

/// What the write mode makes of `value` and the latches, for each plane.
fn combine(registers: &Registers, value: u8) -> u32 {
    let graphics = &registers.graphics;
    let latches = u32::from_le_bytes(registers.latches);
    let rotated = u32::from_le_bytes([value.rotate_right(u32::from(graphics[ROTATE] & 7)); 4]);
    let (colour, forced) = (spread(graphics[SET_RESET]), spread(graphics[ENABLE_SET_RESET]));
    let mask = u32::from_le_bytes([graphics[BIT_MASK]; 4]);
    let (source, mask) = match graphics[GRAPHICS_MODE] & 3 {
        0 => ((rotated & !forced) | (colour & forced), mask),
        1 => return latches,
        2 => (spread(value), mask),
        _ => (colour, mask & rotated),
    };
    let result = match (graphics[ROTATE] >> 3) & 3 {
        0 => source,
        1 => source & latches,
        2 => source | latches,
        _ => source ^ latches,
    };
    (result & mask) | (latches & !mask)
}
