//! The VGA adapter against QEMU's `VGA`: registers, the palette, the memory window and the Bochs VBE extension.

use crate::compare::{Known, Random, compare};
use crate::guest::{Guest, Hardware, Reg, bar, mmio, port};

const RESERVED: &str = "reserved bits read back as they were written; QEMU clears them";

#[rustfmt::skip]
const KNOWN: &[Known] = &[
    ("miscellaneous output at power-on", 3, "colour ports and memory are on, for kernels that boot without firmware"),
    ("input status 0", 0x10, "a colour monitor is sensed"),
    ("subsystem enable", 1, "QEMU lacks this register"),
    ("palette mask", 0xff, "QEMU lacks this register"),
    ("sequencer 0", 0xfc, RESERVED),
    ("sequencer 1", 0xc2, RESERVED),
    ("sequencer 2", 0xf0, RESERVED),
    ("sequencer 3", 0xc0, RESERVED),
    ("sequencer 4", 0xf1, RESERVED),
    ("graphics 0", 0xf0, RESERVED),
    ("graphics 1", 0xf0, RESERVED),
    ("graphics 2", 0xf0, RESERVED),
    ("graphics 3", 0xe0, RESERVED),
    ("graphics 4", 0xfc, RESERVED),
    ("graphics 5", 0x84, RESERVED),
    ("graphics 6", 0xf0, RESERVED),
    ("graphics 7", 0xf0, RESERVED),
    ("attribute colour", 0xc0, RESERVED),
    ("attribute 16", 0x10, RESERVED),
    ("attribute 18", 0xc0, RESERVED),
    ("attribute 19", 0xf0, RESERVED),
    ("attribute 20", 0xf0, RESERVED),
    ("largest side", 0x3ee0, "4096 pixels; QEMU allows 16000 by 12000"),
];

const ATTRIBUTE: Reg = port("attribute index", 0x3c0);
const SEQUENCER: Reg = port("sequencer index", 0x3c4);
const GRAPHICS: Reg = port("graphics index", 0x3ce);
const CRT: Reg = port("CRT index", 0x3d4);
const INPUT_STATUS: Reg = port("input status 1", 0x3da);
const MISCELLANEOUS: Reg = port("miscellaneous output", 0x3cc);
const PALETTE: Reg = port("palette", 0x3c9);
const DISPI_INDEX: Reg = port("DISPI index", 0x1ce).sized(2);
const DISPI_DATA: Reg = port("DISPI data", 0x1cf).sized(2);
const WINDOW: Reg = mmio("window", 0xa_0000);

/// Indexes of DISPI registers.
const ENABLE: u32 = 4;
const BANK: u32 = 5;

/// Writes an index and its value as one word.
fn set(guest: &Guest, group: Reg, registers: &[[u32; 2]]) {
    for &[index, value] in registers {
        guest.set(group.sized(2), index | (value << 8));
    }
}

fn set_dispi(guest: &Guest, registers: &[[u32; 2]]) {
    for &[index, value] in registers {
        guest.set(DISPI_INDEX, index);
        guest.set(DISPI_DATA, value);
    }
}

fn dispi(guest: &Guest, index: u32) -> u32 {
    guest.set(DISPI_INDEX, index);
    guest.get(DISPI_DATA)
}

fn write_register(guest: &Guest, random: &mut Random) {
    let groups = [("sequencer", SEQUENCER, 5), ("graphics", GRAPHICS, 9), ("CRT", CRT, 25)];
    let (name, group, count) = random.pick(&groups);
    let (index, value) = (random.below(count), random.below(0x100));
    guest.step(format!("{name} {index} = {value:#x}"));
    set(guest, group, &[[index, value]]);
    guest.see(group);
    guest.note(&format!("{name} {index}"), guest.get(group.plus(1)));
}

fn write_attribute(guest: &Guest, random: &mut Random) {
    let (index, value) = (random.below(21), random.below(0x100));
    guest.step(format!("attribute {index} = {value:#x}"));
    guest.see(INPUT_STATUS);
    guest.set(ATTRIBUTE, index | (random.word() & 0x20));
    guest.set(ATTRIBUTE, value);
    guest.see(ATTRIBUTE);
    let name = if index < 16 { "colour".to_owned() } else { index.to_string() };
    guest.note(&format!("attribute {name}"), guest.get(ATTRIBUTE.plus(1)));
}

/// Writes two colours, and reads three that include them. The indexes wrap.
fn write_palette(guest: &Guest, random: &mut Random) {
    let (state, write_index) = (port("palette state", 0x3c7), port("palette index", 0x3c8));
    let first = (250 + random.below(12)) % 0x100;
    guest.step(format!("colours from {first}"));
    guest.set(write_index, first);
    for _ in 0..6 {
        guest.set(PALETTE, random.below(0x40));
    }
    guest.see(write_index);
    guest.see(state);
    guest.set(state, first);
    for _ in 0..9 {
        guest.see(PALETTE);
    }
    guest.see(state);
}

/// Reads and writes the first `span` bytes of the window. It begins with a read, which loads the latches.
fn access_window(guest: &Guest, random: &mut Random, span: u32) {
    for round in 0..12 {
        let register = WINDOW.plus(4 * random.below(span / 4)).sized(random.pick(&[1, 2, 4]));
        if round == 0 || random.flip() {
            guest.see(register);
        } else {
            guest.set(register, random.word());
        }
    }
}

/// Any write mode, read mode, function and mask on the four planes.
fn draw_planar(guest: &Guest, random: &mut Random) {
    let masks = [(0, 15), (1, 15), (2, 15), (3, 0x1f), (4, 3), (5, 0x0b), (7, 15), (8, 0xff)];
    let graphics = masks.map(|(index, mask): (u32, u32)| [index, random.word() & mask]);
    let planes = random.below(16);
    guest.step(format!("planes {planes:#x}, graphics {graphics:x?}"));
    set(guest, SEQUENCER, &[[2, planes], [4, 6]]);
    set(guest, CRT, &[[0x14, 0], [0x17, 0xe3]]);
    set(guest, GRAPHICS, &[[6, 5]]);
    set(guest, GRAPHICS, &graphics);
    access_window(guest, random, 16);
}

/// The same memory as mode 13h shows it.
fn draw_chained(guest: &Guest, random: &mut Random) {
    guest.step("chain 4");
    set(guest, SEQUENCER, &[[2, 15], [4, 0x0e]]);
    set(guest, CRT, &[[0x14, 0x40], [0x17, 0xa3]]);
    set(guest, GRAPHICS, &[[1, 0], [3, 0], [5, 0x40], [6, 5], [8, 0xff]]);
    access_window(guest, random, 64);
}

fn set_vbe_mode(guest: &Guest, random: &mut Random) {
    let [width, height] = random.pick(&[[640, 480], [800, 600], [1024, 768], [1920, 1080]]);
    // With or without clearing the memory.
    let (depth, enable) = (random.pick(&[8, 15, 16, 24, 32]), random.pick(&[0x41, 0xc1]));
    guest.step(format!("VBE {width}x{height}x{depth}, enable {enable:#x}"));
    set_dispi(guest, &[[ENABLE, 0], [1, width], [2, height], [3, depth], [ENABLE, enable]]);
    let panning = [[6, width + 8 * random.below(8)], [8, random.below(8)], [9, random.below(64)]];
    for panning in [&[][..], &panning[..]] {
        set_dispi(guest, panning);
        set_dispi(guest, &[[BANK, random.below(3)]]);
        for index in 1..=10 {
            guest.note(&format!("DISPI {index}"), dispi(guest, index));
            guest.see(mmio("DISPI in BAR 2", bar(2) + 0x500 + 2 * index).sized(2));
        }
        access_window(guest, random, 32);
    }
}

#[test]
fn the_vga_adapter_matches_qemu() {
    compare(Hardware::Vga, KNOWN, |guest, random| {
        guest.enable_pci();
        guest.see_when(MISCELLANEOUS, "at power-on");
        guest.set(port("miscellaneous output", 0x3c2), 0x67);
        let fixed = [
            MISCELLANEOUS,
            port("input status 0", 0x3c2),
            port("subsystem enable", 0x3c3),
            port("palette mask", 0x3c6),
            port("monochrome CRT index", 0x3b4),
            mmio("EDID header", bar(2) + 1).sized(1),
            mmio("extension size", bar(2) + 0x600),
            mmio("byte order", bar(2) + 0x604),
        ];
        for register in fixed {
            guest.see(register);
        }
        for _ in 0..200 {
            match random.below(8) {
                0 => write_attribute(guest, random),
                1 => write_palette(guest, random),
                2 | 3 => draw_planar(guest, random),
                4 => draw_chained(guest, random),
                _ => write_register(guest, random),
            }
        }
        // Last, because QEMU changes VGA registers when it enters a VBE mode.
        guest.step("ask for the version and the limits of VBE");
        guest.note("VBE version", dispi(guest, 0));
        set_dispi(guest, &[[0, 0xb0c0 + random.below(5)], [ENABLE, 2]]);
        for (index, name) in (0..).zip(["VBE version", "largest side", "largest side", "depth"]) {
            guest.note(name, dispi(guest, index));
        }
        for _ in 0..10 {
            set_vbe_mode(guest, random);
        }
    });
}
