//! The EEPROM: 64 words, read through EERD or bit by bit through EECD (Microwire). Writes are ignored.

use serde::{Deserialize, Serialize};

use super::{DEVICE, SUBSYSTEM, VENDOR};

const CLOCK: u32 = 1 << 0;
const SELECT: u32 = 1 << 1;
const DATA_IN: u32 = 1 << 2;
const DATA_OUT: u32 = 1 << 3;
/// Also the flash write enable bits and the access request.
const WRITABLE: u32 = CLOCK | SELECT | DATA_IN | 0x70;
/// Access is always granted, and the EEPROM is present.
const GRANTED_AND_PRESENT: u32 = 0x180;

/// An instruction is a start bit, two bits of operation and six of address.
const START_BIT: u16 = 0x100;
const READ: u16 = 0b110;

/// The contents. Drivers check that the words add up to 0xbaba.
pub(super) fn words(mac: [u8; 6]) -> [u16; 64] {
    let mut words = [0xffff; 64];
    let [a, b, c, d, e, f] = mac;
    words[..3].copy_from_slice(&[[a, b], [c, d], [e, f]].map(u16::from_le_bytes));
    // Compatibility bits, the part number, two initialization words, and the PCI identity.
    words[3] = 0;
    words[8..16].copy_from_slice(&[0, 0, 0x6403, SUBSYSTEM, VENDOR, DEVICE, VENDOR, 0x3040]);
    words[63] = words[..63].iter().fold(0xbaba, |rest: u16, word| rest.wrapping_sub(*word));
    words
}

/// The value of EERD after a write.
pub(super) fn read_word(mac: [u8; 6], request: u32) -> u32 {
    const START: u32 = 1;
    const DONE: u32 = 1 << 4;
    let address = usize::from(request.to_le_bytes()[1]) % 64;
    match request & START {
        0 => request & 0xff00,
        _ => (u32::from(words(mac)[address]) << 16) | (request & 0xff00) | DONE,
    }
}

/// The serial interface.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Microwire {
    pins: u32,
    instruction: u16,
    /// Clock pulses since the instruction was complete.
    sent: u16,
    out: bool,
}

impl Microwire {
    pub(super) fn read(&self) -> u32 {
        self.pins | GRANTED_AND_PRESENT | if self.out { DATA_OUT } else { 0 }
    }

    pub(super) fn write(&mut self, mac: [u8; 6], value: u32) {
        let before = std::mem::replace(&mut self.pins, value & WRITABLE);
        if value & before & SELECT == 0 {
            // The output also says "ready", which ends a driver's wait after a write.
            (self.instruction, self.sent, self.out) = (0, 0, true);
        } else if value & !before & CLOCK != 0 {
            self.pulse(mac, value & DATA_IN != 0);
        }
    }

    fn pulse(&mut self, mac: [u8; 6], bit: bool) {
        if self.instruction < START_BIT {
            self.instruction = (self.instruction << 1) | u16::from(bit);
            self.out = false;
        } else if self.instruction >> 6 == READ {
            let word = words(mac)[usize::from(self.instruction + self.sent / 16) % 64];
            self.out = word & (0x8000 >> (self.sent % 16)) != 0;
            self.sent = self.sent.wrapping_add(1);
        }
    }
}
