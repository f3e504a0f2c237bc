//! The e1000 against QEMU's. TCP segmentation is left out: our card hands it to the tap.

use super::*;
use crate::compare::{Known, Random, compare};
use crate::guest::{Hardware, INTX, MAC, length};

const RESERVED: &str = "we keep reserved bits, which drivers write as 0";

#[rustfmt::skip]
const KNOWN: &[Known] = &[
    ("PCI subsystem", 0x111e_9a72, "the IDs of Intel's desktop adapter instead of QEMU's"),
    ("CTRL", 0x14_0001, "full duplex is on at power-on, and the software-defined pins are low"),
    ("STATUS", 0x8008_0400, "QEMU sets bits that are reserved on the 82540EM"),
    ("LEDCTL at power-on", 0x0706_8500, "all four LEDs are configured; QEMU has two"),
    ("MANC", 0x22_2300, "there is no management controller"),
    ("PHY register 1", 0x20, "auto-negotiation is complete from power-on"),
    ("PHY register 5", 0x4001, "the link partner acknowledges, and names IEEE 802.3"),
    ("ITR", 0xffff_0000, RESERVED),
    ("RDH", 0xffff_0000, RESERVED),
    ("RDT", 0xffff_0000, RESERVED),
    ("TDH", 0xffff_0000, RESERVED),
    ("TDT", 0xffff_0000, RESERVED),
    ("RDLEN", 0xfff0_007f, RESERVED),
    ("TDLEN", 0xfff0_007f, RESERVED),
    ("ICR after the start", 2, "QEMU reports an empty transmit queue although nothing was queued"),
    ("status before the last descriptor", 0xc, "only DD and EOP are valid there"),
    ("RCTL after a reset", u32::MAX, "CTRL.RST resets the card; QEMU ignores it"),
];

const EERD: Reg = mmio("EERD", bar(0) + 0x14);
const LEDCTL: Reg = mmio("LEDCTL", bar(0) + 0xe00);
const PBA: Reg = mmio("PBA", bar(0) + 0x1000);
const GPRC: Reg = mmio("GPRC", bar(0) + 0x4074);
const GPTC: Reg = mmio("GPTC", bar(0) + 0x4080);
const TPR: Reg = mmio("TPR", bar(0) + 0x40d0);
const TPT: Reg = mmio("TPT", bar(0) + 0x40d4);
const MTA: Reg = mmio("MTA", bar(0) + 0x5200);
const VFTA: Reg = mmio("VFTA", bar(0) + 0x5600);
const MANC: Reg = mmio("MANC", bar(0) + 0x5820);

const CAUSES: u32 = 0x1_ffff;

fn identify(guest: &Guest) {
    guest.enable_pci();
    for register in [CTRL, STATUS, VET, LEDCTL, PBA, MANC, RAL, RAH, RCTL, TCTL, IMS] {
        guest.see_when(register, "at power-on");
    }
    guest.step("read the EEPROM");
    let read = |address: u32| {
        guest.set(EERD, (address << 8) | 1);
        guest.get(EERD)
    };
    for address in 0..3 {
        guest.note("EERD", read(address));
        guest.note("EEPROM word", eeprom_word(guest, address));
    }
    guest.note("EEPROM checksum", (0..64).map(|address| read(address) >> 16).sum::<u32>() & 0xffff);
    guest.step("read a PHY that does not exist");
    guest.set(MDIC, phy_request(2, None) | (2 << 21));
    guest.note("ready and error in MDIC", guest.get(MDIC) & 0x5000_0000);
}

fn access_phy(guest: &Guest, random: &mut Random) {
    let register = random.pick(&[0, 1, 2, 3, 4, 5, 9, 10, 16, 17, 20]);
    let writes = [4, 9, 16, 20].contains(&register) && random.flip();
    let request = phy_request(register, writes.then(|| random.below(0x1_0000)));
    let request = request | bit_if(random.flip(), 1 << 29);
    guest.step(format!("MDIC = {request:#x}"));
    guest.set(MDIC, request);
    guest.note(&format!("PHY register {register}"), guest.get(MDIC));
    guest.see(ICR);
}

/// The pin follows the causes, but may rise late.
fn observe_interrupt(guest: &Guest) {
    let is_pending = guest.see(ICS) & guest.see(IMS) != 0;
    guest.wait("INTx to follow ICR and IMS", || guest.is_high(INTX) == is_pending);
}

fn transmit(guest: &Guest, random: &mut Random, rings: &mut Rings) {
    let bytes = 60 + random.below(1455);
    let mut data = random.bytes(bytes);
    // A unicast address, and an IP checksum of 0.
    (data[0], data[24], data[25]) = (2, 0, 0);
    guest.store(FRAME, &data);
    let cut = 1 + random.below(bytes - 1);
    let parts = if random.flip() { vec![bytes] } else { vec![cut, bytes - cut] };
    let (is_offloaded, is_tagged) = (random.flip(), random.flip());
    let command = bit_if(is_offloaded, EXTENDED_DATA) | bit_if(is_tagged, 1 << 30);
    let options = (random.word() << 16) | bit_if(is_offloaded, random.below(4) << 8);
    let mut all = descriptors(&parts, command, bit_if(random.flip(), REPORT_STATUS), options);
    if is_offloaded {
        all.insert(0, CHECKSUM_CONTEXT);
    }
    guest.step(format!("transmit {all:x?}"));
    let status = rings.send(guest, &all);
    guest.note("transmit status", status);
    guest.note_data("the sent frame", &guest.sent().1);
    guest.see(GPTC);
    guest.see(TPT);
}

/// A second frame that always passes the filters shows whether the first was dropped.
fn receive(guest: &Guest, random: &mut Random, rings: &mut Rings, control: u32) {
    let [a, b, c, vlan] = random.word().to_le_bytes();
    // QEMU also looks unicast addresses up in the multicast table. This one's bit is clear there.
    let to = random.pick(&[MAC, [2, 0, 0, 0, 0, 0], [0xff; 6], [1, 0, 0x5e, a, b, c]]);
    let mut data = frame(to, 14, 0);
    if random.flip() {
        data.truncate(12);
        data.extend([0x81, 0, 0, vlan % 32, 0x08, 0]);
    }
    let payload_bytes = 50 + random.below(1400);
    data.extend(random.bytes(payload_bytes));
    guest.step(format!("RCTL {control:#x}: receive {} bytes, {:x?}", data.len(), &data[..18]));
    if (guest.get(RDT) + DESCRIPTORS - rings.receive) % DESCRIPTORS < 8 {
        guest.set(RDT, (rings.receive + DESCRIPTORS - 1) % DESCRIPTORS);
    }
    let marker = frame(MAC, 60, 0xee);
    guest.deliver(&data);
    guest.deliver(&marker);
    let (mut received, statuses) = rings.receive(guest);
    let is_dropped = received.starts_with(&marker);
    guest.note("the frame is dropped", is_dropped.into());
    if !is_dropped {
        rings.receive(guest);
    }
    let (last, earlier) = statuses.split_last().unwrap();
    for status in earlier {
        guest.note("status before the last descriptor", *status);
    }
    guest.note("receive status", *last);
    // QEMU leaves room for the CRC, but does not write it.
    received.truncate((length(&received) - bit_if(control & STRIP_CRC == 0, 4)) as usize);
    guest.note_data("the received frame", &received);
    for register in [RDH, GPRC, TPR] {
        guest.see(register);
    }
}

/// Sets random filters and starts the card. Gives RCTL, which is written only once: each write costs a second.
fn start(guest: &Guest, random: &mut Random) -> (Rings, u32) {
    for index in 1..128 {
        guest.set(MTA.plus(4 * index), random.word());
    }
    guest.set(VFTA, random.word());
    guest.set(ITR, random.below(1000));
    guest.set_bits(CTRL, bit_if(random.flip(), CTRL_VLAN));
    // Promiscuous modes, the hash's offset, broadcasts, the buffer size and the VLAN filter; then the low mark.
    let control = (random.word() & (STRIP_CRC | 0x7_b018)) | (random.below(3) << 8);
    guest.step(format!("start with RCTL {control:#x}, CTRL {:#x}", guest.get(CTRL)));
    let rings = Rings::start(guest, control);
    guest.see_when(ICR, "after the start");
    (rings, control)
}

#[test]
fn the_e1000_matches_qemu() {
    compare(Hardware::E1000, KNOWN, |guest, random| {
        identify(guest);
        for _ in 0..30 {
            access_phy(guest, random);
            let registers =
                [ITR, LEDCTL, PBA, RDBAL, RDLEN, RDH, RDT, TDBAL, TDLEN, TDH, TDT, VFTA];
            let (register, value) = (random.pick(&registers), random.word());
            guest.step(format!("{register:x?} = {value:#x}"));
            guest.set(register, value);
            guest.see(register);
        }
        let (mut rings, control) = start(guest, random);
        for _ in 0..100 {
            match random.below(3) {
                0 => transmit(guest, random, &mut rings),
                1 => receive(guest, random, &mut rings, control),
                _ => {
                    let register = random.pick(&[ICR, ICS, IMS, IMC]);
                    let causes = random.word() & random.word() & CAUSES;
                    guest.step(format!("{register:x?} = {causes:#x}"));
                    guest.set(register, causes);
                }
            }
            observe_interrupt(guest);
            if random.flip() {
                guest.see(ICR);
                observe_interrupt(guest);
            }
        }
        guest.step("reset");
        guest.set_bits(CTRL, CTRL_RESET);
        guest.note("CTRL.RST", guest.get(CTRL) & CTRL_RESET);
        guest.see_when(RCTL, "after a reset");
        guest.see(RAL);
    });
}
