//! The registers of the VGA and of Bochs's VBE extension (DISPI).

use serde::{Deserialize, Serialize};

/// Bytes of video memory.
pub(super) const VIDEO_BYTES: usize = 16 << 20;
/// The most pixels in a row or a column.
pub(super) const SIDE_MAX: u16 = 4096;

// Sequencer
pub(super) const CLOCKING: usize = 1;
pub(super) const MAP_MASK: usize = 2;
pub(super) const FONT_SELECT: usize = 3;
pub(super) const MEMORY_MODE: usize = 4;
// Graphics controller
pub(super) const SET_RESET: usize = 0;
pub(super) const ENABLE_SET_RESET: usize = 1;
pub(super) const COLOUR_COMPARE: usize = 2;
pub(super) const ROTATE: usize = 3;
pub(super) const READ_MAP: usize = 4;
pub(super) const GRAPHICS_MODE: usize = 5;
pub(super) const GRAPHICS_MISC: usize = 6;
pub(super) const COLOUR_CARE: usize = 7;
pub(super) const BIT_MASK: usize = 8;
// CRT controller
pub(super) const LAST_COLUMN: usize = 0x01;
pub(super) const OVERFLOW: usize = 0x07;
pub(super) const LAST_SCAN: usize = 0x09;
pub(super) const CURSOR_FIRST: usize = 0x0a;
pub(super) const CURSOR_LAST: usize = 0x0b;
pub(super) const START_HIGH: usize = 0x0c;
pub(super) const CURSOR_HIGH: usize = 0x0e;
const RETRACE_END: usize = 0x11;
pub(super) const LAST_LINE: usize = 0x12;
pub(super) const ROW_OFFSET: usize = 0x13;
pub(super) const CRT_MODE: usize = 0x17;
pub(super) const LINE_COMPARE: usize = 0x18;
// Attribute controller
pub(super) const ATTRIBUTE_MODE: usize = 0x10;
pub(super) const PLANE_ENABLE: usize = 0x12;
pub(super) const PANNING: usize = 0x13;
pub(super) const COLOUR_SELECT: usize = 0x14;
// DISPI
const ID: usize = 0;
pub(super) const WIDTH: usize = 1;
pub(super) const HEIGHT: usize = 2;
pub(super) const DEPTH: usize = 3;
pub(super) const ENABLE: usize = 4;
pub(super) const BANK: usize = 5;
const VIRTUAL_WIDTH: usize = 6;
const VIRTUAL_HEIGHT: usize = 7;
pub(super) const X_OFFSET: usize = 8;
pub(super) const Y_OFFSET: usize = 9;
const MEMORY_64K: usize = 10;

const ENABLED: u16 = 0x01;
const GET_LIMITS: u16 = 0x02;
pub(super) const WIDE_DAC: u16 = 0x20;
const KEEP_MEMORY: u16 = 0x80;
const BANKS: u16 = 256;

/// All that is saved. Every value is valid: indices are checked where they are used.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Registers {
    misc: u8,
    feature: u8,
    status: u8,
    sequencer_index: u8,
    pub(super) sequencer: [u8; 5],
    graphics_index: u8,
    pub(super) graphics: [u8; 9],
    crt_index: u8,
    pub(super) crt: [u8; 25],
    attribute_index: u8,
    /// The next write to port 0x3c0 is data.
    attribute_flip_flop: bool,
    pub(super) attributes: [u8; 21],
    pub(super) dac_mask: u8,
    dac_reading: bool,
    dac_read_index: u8,
    dac_write_index: u8,
    dac_component: u8,
    /// 256 colours, in two levels because serde stops at 32 elements.
    dac: [[[u8; 3]; 16]; 16],
    pub(super) latches: [u8; 4],
    pub(super) dispi_index: u16,
    pub(super) dispi: [u16; 10],
    pub(super) big_endian: bool,
}

fn get(registers: &[u8], index: u8) -> u8 {
    registers.get(usize::from(index)).copied().unwrap_or(0)
}

fn set(registers: &mut [u8], index: u8, value: u8) {
    if let Some(register) = registers.get_mut(usize::from(index)) {
        *register = value;
    }
}

impl Registers {
    /// The state after a reset.
    pub(super) fn new() -> Self {
        let mut registers = Self { misc: 0x03, dac_mask: 0xff, ..Self::default() };
        registers.dispi[ID] = 0xb0c5;
        registers
    }

    pub(super) fn colour(&self, index: u8) -> [u8; 3] {
        self.dac[usize::from(index >> 4)][usize::from(index & 15)]
    }

    pub(super) fn is_blank(&self) -> bool {
        self.attribute_index & 0x20 == 0 || self.sequencer[CLOCKING] & 0x20 != 0
    }

    /// The CRT controller's index port; its data port follows.
    fn crt_port(&self) -> u16 {
        if self.misc & 1 == 0 { 0x3b4 } else { 0x3d4 }
    }

    pub(super) fn read_port(&mut self, port: u16) -> u8 {
        match port {
            0x3c0 => self.attribute_index,
            0x3c1 => get(&self.attributes, self.attribute_index & 0x1f),
            // The switch sense bit: a colour monitor is attached.
            0x3c2 => 0x10,
            0x3c3 => 0x01,
            0x3c4 => self.sequencer_index,
            0x3c5 => get(&self.sequencer, self.sequencer_index),
            0x3c6 => self.dac_mask,
            0x3c7 => 3 * u8::from(self.dac_reading),
            0x3c8 => self.dac_write_index,
            0x3c9 => {
                let colour = self.colour(self.dac_read_index);
                let (component, is_last) = self.next_component();
                self.dac_read_index = self.dac_read_index.wrapping_add(is_last.into());
                colour[component]
            }
            0x3ca => self.feature,
            0x3cc => self.misc,
            0x3ce => self.graphics_index,
            0x3cf => get(&self.graphics, self.graphics_index),
            0x3ba | 0x3da => {
                self.attribute_flip_flop = false;
                // Retrace begins or ends with every read, so a driver that polls needs few exits.
                self.status = if self.status == 0 { 0x09 } else { 0 };
                self.status
            }
            _ if port == self.crt_port() => self.crt_index,
            _ if port == self.crt_port() + 1 => get(&self.crt, self.crt_index),
            _ => 0xff,
        }
    }

    pub(super) fn write_port(&mut self, port: u16, value: u8) {
        match port {
            0x3c0 => {
                if self.attribute_flip_flop {
                    set(&mut self.attributes, self.attribute_index & 0x1f, value);
                } else {
                    self.attribute_index = value & 0x3f;
                }
                self.attribute_flip_flop = !self.attribute_flip_flop;
            }
            0x3c2 => self.misc = value,
            0x3c4 => self.sequencer_index = value & 7,
            0x3c5 => set(&mut self.sequencer, self.sequencer_index, value),
            0x3c6 => self.dac_mask = value,
            0x3c7 => (self.dac_read_index, self.dac_component, self.dac_reading) = (value, 0, true),
            0x3c8 => {
                (self.dac_write_index, self.dac_component, self.dac_reading) = (value, 0, false);
            }
            0x3c9 => {
                let index = usize::from(self.dac_write_index);
                let (component, is_last) = self.next_component();
                self.dac[index / 16][index % 16][component] = value;
                self.dac_write_index = self.dac_write_index.wrapping_add(is_last.into());
            }
            0x3ce => self.graphics_index = value & 15,
            0x3cf => set(&mut self.graphics, self.graphics_index, value),
            0x3ba | 0x3da => self.feature = value,
            _ if port == self.crt_port() => self.crt_index = value,
            _ if port == self.crt_port() + 1 => self.write_crt(value),
            _ => {}
        }
    }

    /// Red, green or blue, and whether that completes the colour.
    fn next_component(&mut self) -> (usize, bool) {
        let component = self.dac_component % 3;
        self.dac_component = (component + 1) % 3;
        (component.into(), component == 2)
    }

    fn write_crt(&mut self, value: u8) {
        let is_protected = self.crt[RETRACE_END] & 0x80 != 0;
        match usize::from(self.crt_index) {
            // Bit 8 of the line compare is never protected.
            OVERFLOW if is_protected => {
                self.crt[OVERFLOW] = (self.crt[OVERFLOW] & !0x10) | (value & 0x10);
            }
            0..OVERFLOW if is_protected => {}
            _ => set(&mut self.crt, self.crt_index, value),
        }
    }

    /// The bits of a pixel in memory, if a VBE mode is on.
    pub(super) fn vbe_bits(&self) -> Option<usize> {
        (self.dispi[ENABLE] & ENABLED != 0).then_some(match self.dispi[DEPTH] {
            4 => 4,
            15 | 16 => 16,
            24 => 24,
            32 => 32,
            _ => 8,
        })
    }

    fn virtual_width(&self) -> u16 {
        self.dispi[VIRTUAL_WIDTH].max(self.dispi[WIDTH])
    }

    /// Bytes of video memory from one row of a VBE mode to the next.
    pub(super) fn vbe_pitch(&self) -> usize {
        usize::from(self.virtual_width()) * self.vbe_bits().unwrap_or(8) / 8
    }

    pub(super) fn read_dispi(&self, index: usize) -> u16 {
        let asks_limits = self.dispi[ENABLE] & GET_LIMITS != 0;
        match index {
            WIDTH | HEIGHT if asks_limits => SIDE_MAX,
            DEPTH if asks_limits => 32,
            VIRTUAL_WIDTH => self.virtual_width(),
            VIRTUAL_HEIGHT => {
                u16::try_from(VIDEO_BYTES / self.vbe_pitch().max(1)).unwrap_or(u16::MAX)
            }
            MEMORY_64K => BANKS,
            _ => self.dispi.get(index).copied().unwrap_or(0),
        }
    }

    /// Returns how many bytes at the start of video memory must be cleared.
    pub(super) fn write_dispi(&mut self, index: usize, value: u16) -> usize {
        match index {
            ID if (0xb0c0..=0xb0c5).contains(&value) => self.dispi[ID] = value,
            WIDTH | HEIGHT => self.dispi[index] = value.min(SIDE_MAX),
            BANK => self.dispi[BANK] = value % BANKS,
            DEPTH | VIRTUAL_WIDTH | X_OFFSET | Y_OFFSET => self.dispi[index] = value,
            ENABLE => {
                let begins = value & !self.dispi[ENABLE] & ENABLED != 0;
                self.dispi[ENABLE] = value;
                if begins {
                    self.dispi[VIRTUAL_WIDTH..=Y_OFFSET].fill(0);
                }
                if begins && value & KEEP_MEMORY == 0 {
                    return VIDEO_BYTES.min(self.vbe_pitch() * usize::from(self.dispi[HEIGHT]));
                }
            }
            _ => {}
        }
        0
    }
}
