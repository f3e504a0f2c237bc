//! The e1000, as a driver uses it (8254x manual).

mod drivers;
mod oracle;

use crate::guest::{Guest, Reg, bar, bit_if, mmio};

const CTRL: Reg = mmio("CTRL", bar(0));
const STATUS: Reg = mmio("STATUS", bar(0) + 0x08);
const EECD: Reg = mmio("EECD", bar(0) + 0x10);
const MDIC: Reg = mmio("MDIC", bar(0) + 0x20);
const VET: Reg = mmio("VET", bar(0) + 0x38);
const ICR: Reg = mmio("ICR", bar(0) + 0xc0);
const ITR: Reg = mmio("ITR", bar(0) + 0xc4);
const ICS: Reg = mmio("ICS", bar(0) + 0xc8);
const IMS: Reg = mmio("IMS", bar(0) + 0xd0);
const IMC: Reg = mmio("IMC", bar(0) + 0xd8);
const RCTL: Reg = mmio("RCTL", bar(0) + 0x100);
const TCTL: Reg = mmio("TCTL", bar(0) + 0x400);
const RDBAL: Reg = mmio("RDBAL", bar(0) + 0x2800);
const RDLEN: Reg = mmio("RDLEN", bar(0) + 0x2808);
const RDH: Reg = mmio("RDH", bar(0) + 0x2810);
const RDT: Reg = mmio("RDT", bar(0) + 0x2818);
const TDBAL: Reg = mmio("TDBAL", bar(0) + 0x3800);
const TDLEN: Reg = mmio("TDLEN", bar(0) + 0x3808);
const TDH: Reg = mmio("TDH", bar(0) + 0x3810);
const TDT: Reg = mmio("TDT", bar(0) + 0x3818);
const RAL: Reg = mmio("RAL", bar(0) + 0x5400);
const RAH: Reg = mmio("RAH", bar(0) + 0x5404);

const CTRL_RESET: u32 = 1 << 26;
const CTRL_VLAN: u32 = 1 << 30;
/// In RCTL and TCTL.
const ENABLE: u32 = 1 << 1;
const STRIP_CRC: u32 = 1 << 26;

/// Bits in the third word of a transmit descriptor.
const END_OF_PACKET: u32 = 1 << 24;
const REPORT_STATUS: u32 = 1 << 27;
const EXTENDED_DATA: u32 = 0x2010_0000;
/// A context descriptor for the checksums of TCP over IPv4.
const CHECKSUM_CONTEXT: Descriptor = [0x0021_180e, 0x3222, 0x2300_0000, 0];

const DESCRIPTORS: u32 = 32;
const TRANSMIT_RING: u32 = 0x10_0000;
const RECEIVE_RING: u32 = 0x11_0000;
const BUFFERS: u32 = 0x20_0000;
const FRAME: u32 = 0x40_0000;

type Descriptor = [u32; 4];

/// Reads a word of the EEPROM bit by bit, as Intel's code in the BSDs does.
fn eeprom_word(guest: &Guest, address: u32) -> u32 {
    const REQUEST: u32 = 0x40;
    const SELECTED: u32 = REQUEST | 2;
    guest.set(EECD, REQUEST);
    assert_eq!(guest.get(EECD) & 0x380, 0x180, "granted, present and of 64 words");
    guest.set(EECD, SELECTED);
    let pulse = |bit: u32| {
        let pins = SELECTED | (bit << 2);
        guest.set(EECD, pins);
        guest.set(EECD, pins | 1);
        let answer = (guest.get(EECD) >> 3) & 1;
        guest.set(EECD, pins);
        answer
    };
    for bit in (0..9).rev() {
        pulse(((0x180 | address) >> bit) & 1);
    }
    let word = (0..16).fold(0_u32, |word, _| (word << 1) | pulse(0));
    guest.set(EECD, 0);
    word
}

/// The value of MDIC that reads a register of the PHY, or writes it.
fn phy_request(register: u32, value: Option<u32>) -> u32 {
    (1 << 21) | (register << 16) | value.map_or(1 << 27, |value| (1 << 26) | value)
}

/// Data descriptors for consecutive parts of the frame at [`FRAME`]. `last` has the command bits of only the last one.
fn descriptors(parts: &[u32], command: u32, last: u32, options: u32) -> Vec<Descriptor> {
    let mut address = FRAME;
    let describe = |(index, &bytes): (usize, &u32)| {
        let end = bit_if(index + 1 == parts.len(), END_OF_PACKET | last);
        address += bytes;
        [address - bytes, 0, bytes | command | end, options]
    };
    parts.iter().enumerate().map(describe).collect()
}

/// The next descriptor of each ring.
struct Rings {
    transmit: u32,
    receive: u32,
}

impl Rings {
    /// Sets both rings up, and enables them. `control` has the other bits of RCTL.
    fn start(guest: &Guest, control: u32) -> Self {
        for index in 0..DESCRIPTORS {
            guest.put(RECEIVE_RING + 16 * index, &[BUFFERS + 0x800 * index, 0, 0, 0]);
        }
        let bytes = 16 * DESCRIPTORS;
        #[rustfmt::skip]
        let registers = [
            (TDBAL, TRANSMIT_RING), (TDLEN, bytes), (TDH, 0), (TDT, 0), (TCTL, ENABLE),
            (RDBAL, RECEIVE_RING), (RDLEN, bytes), (RDH, 0), (RDT, DESCRIPTORS - 1),
            (RCTL, ENABLE | control),
        ];
        for (register, value) in registers {
            guest.set(register, value);
        }
        Self { transmit: 0, receive: 0 }
    }

    /// Gives the address of the last descriptor.
    fn submit(&mut self, guest: &Guest, descriptors: &[Descriptor]) -> u32 {
        let mut address = 0;
        for descriptor in descriptors {
            address = TRANSMIT_RING + 16 * self.transmit;
            guest.put(address, descriptor);
            self.transmit = (self.transmit + 1) % DESCRIPTORS;
        }
        guest.set(TDT, self.transmit);
        address
    }

    /// Waits until the card has taken the descriptors, and gives the last word of the last one.
    fn send(&mut self, guest: &Guest, descriptors: &[Descriptor]) -> u32 {
        let last = self.submit(guest, descriptors);
        guest.wait("the transmit ring", || guest.get(TDH) == self.transmit);
        guest.word(last + 12)
    }

    /// The next frame, and the last word of each of its descriptors.
    fn receive(&mut self, guest: &Guest) -> (Vec<u8>, Vec<u32>) {
        let (mut frame, mut statuses) = (Vec::new(), Vec::<u32>::new());
        while statuses.last().is_none_or(|status| status & 2 == 0) {
            guest.wait("a received frame", || guest.get(RDH) != self.receive);
            let address = RECEIVE_RING + 16 * self.receive;
            frame.extend(guest.load(guest.word(address), guest.word(address + 8) & 0xffff));
            statuses.push(guest.word(address + 12));
            guest.put(address + 8, &[0, 0]);
            self.receive = (self.receive + 1) % DESCRIPTORS;
        }
        (frame, statuses)
    }
}

/// A frame of `bytes` whose payload repeats `fill`.
fn frame(to: [u8; 6], bytes: usize, fill: u8) -> Vec<u8> {
    let mut frame = [to.as_slice(), &[2; 6], &[0x08, 0]].concat();
    frame.resize(bytes, fill);
    frame
}
