//! A SATA disk and a CD-ROM drive against QEMU's ICH9 AHCI controller.

use super::*;
use crate::compare::{Known, Random, compare};
use crate::guest::{FILLED_BYTES, Hardware, INTX};

const SIGNATURE_FIS: &str = "QEMU interrupts for the signature FIS; drivers poll for it";
const OPTIONAL: &str = "optional features that only one of the drives announces";

#[rustfmt::skip]
const KNOWN: &[Known] = &[
    ("CAP", 0x0120_8005, "one port, 6 Gbit/s, command list override and multi-block PIO"),
    ("PI", 0x3e, "one port instead of six"),
    ("VS", 0x300, "AHCI 1.3 instead of 1.0"),
    ("IS once PxIS is clear", 1, "IS stays set until the driver clears it (AHCI §3.1.3); QEMU derives it"),
    ("IS after a reset", 1, SIGNATURE_FIS),
    ("INTx after a reset", 1, SIGNATURE_FIS),
    ("PxIS after a reset", 1, SIGNATURE_FIS),
    ("PxIS after a failure", 1, "DHRS comes with TFES, since the FIS has its interrupt bit; QEMU omits it"),
    ("PxIS after PIO", 2, "QEMU sends a PIO Setup FIS for each block; we send none for writes and packets"),
    ("PxCLB", 0x3ff, "QEMU keeps the reserved bits"),
    ("PxCMD", 0x1f00, "QEMU never reports the current slot"),
    ("PxTFD", 0x10, "QEMU sets the obsolete seek-complete bit only for some commands"),
    ("PxTFD after a reset", 0x60, "QEMU shows a device fault, and the ready bit of the other kind of drive"),
    ("PxTFD after a failure beyond the end", 0x1400, "ID not found, as ATA8-ACS has it; QEMU aborts"),
    ("PxSSTS", 0x20, "6 Gbit/s instead of 1.5"),
    ("PxSSTS during COMRESET", 0x113, "QEMU's link never goes down"),
    ("IDENTIFY word 49", 0x400, OPTIONAL),
    ("IDENTIFY word 76", 0xe, "QEMU names no link speeds"),
    ("IDENTIFY word 82", 9, OPTIONAL),
    ("IDENTIFY word 85", 9, OPTIONAL),
];

/// Bytes between two regions, which must stay as they are.
const GAP: u32 = 16;

/// Fills an area with random bytes, and divides it into up to four regions of `bytes` in all.
fn scatter(guest: &Guest, random: &mut Random, base: u32, bytes: u32) -> Vec<Region> {
    guest.store(base, &random.bytes(bytes + 4 * GAP));
    let (mut regions, mut address, mut rest) = (Vec::new(), base, bytes);
    while rest > 0 {
        let is_last = regions.len() == 3 || random.flip();
        let part = if is_last { rest } else { 2 + 2 * random.below(rest / 2) };
        regions.push((address, part));
        (address, rest) = (address + part + GAP, rest - part);
    }
    regions
}

/// Records the port's state, and acknowledges its interrupt.
fn observe(guest: &Guest, when: &str) {
    for register in [PORT_IS, TFD, CI, SACT, CMD, SERR, IS] {
        guest.see_when(register, when);
    }
    guest.see_line(&format!("INTx {when}"), INTX);
    guest.set(PORT_IS, u32::MAX);
    guest.see_when(IS, "once PxIS is clear");
    guest.set(IS, 1);
    guest.see(IS);
    guest.see_line("INTx", INTX);
}

/// Runs a command that is not queued, and restarts the port if it fails.
fn run(guest: &Guest, random: &mut Random, command: &Command, when: &str) {
    let slot = random.below(32);
    guest.step(format!("slot {slot}: {command:x?}"));
    command.run(guest, slot);
    guest.note("bytes in the header", transferred(guest, slot));
    guest.note("type and flags of the D2H FIS", guest.word(REGISTER_FIS) & 0xffff);
    observe(guest, when);
    if when.starts_with("after a failure") {
        stop(guest);
        guest.see_when(CI, "of a stopped port");
        start(guest);
    }
}

fn reset(guest: &Guest, random: &mut Random) {
    match random.below(3) {
        0 => {
            guest.step("reset the controller");
            initialize(guest);
        }
        1 => {
            guest.step("software reset");
            software_reset(guest, random.below(32), 0);
        }
        _ => {
            guest.step("COMRESET");
            stop(guest);
            guest.see_when(CMD, "of a stopped port");
            for register in [CLB, IE] {
                let before = guest.get(register);
                guest.set(register, random.word());
                guest.see(register);
                guest.set(register, before);
            }
            guest.set(SCTL, 0x301);
            guest.see_when(SSTS, "during COMRESET");
            guest.set(SCTL, 0x300);
            start(guest);
        }
    }
    for register in [GHC, SIG, SSTS, SCTL, IE] {
        guest.see(register);
    }
    observe(guest, "after a reset");
    guest.set(IE, random.pick(&[u32::MAX, TFES | 9, 0]));
    guest.set(GHC, GHC_AHCI | bit_if(random.below(4) > 0, GHC_INTERRUPTS));
}

fn begin(guest: &Guest) {
    guest.enable_pci();
    initialize(guest);
    for register in [CAP, PI, VS, SIG, SSTS] {
        guest.see(register);
    }
    observe(guest, "after a reset");
}

fn identify(guest: &Guest, random: &mut Random, code: u32, words: &[u32]) {
    run(guest, random, &Command { regions: vec![(DATA, 512)], ..Command::plain(code) }, "");
    for word in words {
        guest.note(&format!("IDENTIFY word {word}"), guest.word(DATA + 2 * word) & 0xffff);
    }
}

/// QEMU keeps an old error or diagnostic code through NCQ commands, so this follows each failure and reset.
fn identify_disk(guest: &Guest, random: &mut Random) {
    identify(guest, random, IDENTIFY, &[0, 47, 49, 60, 61, 75, 76, 82, 83, 85, 88, 100, 101]);
}

fn transfer(guest: &Guest, random: &mut Random) {
    let code =
        random.pick(&[0x20, 0x24, 0x29, 0xc4, 0xc8, 0x25, 0x30, 0x34, 0x39, 0xc5, 0xca, 0x35]);
    let bytes = 512 * (1 + random.below(40));
    let regions = scatter(guest, random, DATA, bytes);
    let command = Command::transfer(code, 0, random.below(2000), regions);
    let is_pio_write = [0x30, 0x34, 0x39, 0xc5].contains(&code);
    run(guest, random, &command, if is_pio_write { "after PIO" } else { "" });
    guest.note_data("the buffer", &guest.load(DATA, bytes + 4 * GAP));
}

/// Up to four NCQ commands at once, each in its own part of the disk.
fn queue(guest: &Guest, random: &mut Random) {
    const BUFFER_BYTES: u32 = 0x1_0000;
    let (mut tags, mut commands) = (0_u32, Vec::new());
    for index in 0..=random.below(4) {
        let (tag, bytes) = (8 * index + random.below(8), 512 * (1 + random.below(64)));
        let regions = scatter(guest, random, DATA + index * BUFFER_BYTES, bytes);
        let code = random.pick(&[READ_QUEUED, WRITE_QUEUED]);
        let command = Command::transfer(code, tag, 512 * index + random.below(400), regions);
        command.prepare(guest, tag);
        tags |= 1 << tag;
        commands.push(command);
    }
    guest.step(format!("queue {commands:x?}"));
    guest.set(SACT, tags);
    guest.set(CI, tags);
    finish(guest);
    guest.note("the Set Device Bits FIS", guest.word(RECEIVED + 0x58));
    guest.note_data("the buffers", &guest.load(DATA, 4 * BUFFER_BYTES));
    observe(guest, "after NCQ");
}

/// Flushes, power management, SET FEATURES, SET MULTIPLE and READ VERIFY: code, features and count.
const WITHOUT_DATA: [[u32; 3]; 10] = [
    [0xe7, 0, 0],
    [0xea, 0, 0],
    [0xe0, 0, 0],
    [0xe1, 0, 0],
    [0xe5, 0, 0],
    [0xef, 0x02, 0],
    [0xef, 0x82, 0],
    [0xef, 0x03, 0x45],
    [0xc6, 0, 16],
    [0x42, 0, 1],
];

#[test]
fn a_sata_disk_matches_qemu() {
    compare(Hardware::SataDisk, KNOWN, |guest, random| {
        begin(guest);
        identify_disk(guest, random);
        for _ in 0..80 {
            match random.below(12) {
                0..=3 => transfer(guest, random),
                4..=6 => queue(guest, random),
                choice => {
                    let [code, features, count] = random.pick(&WITHOUT_DATA);
                    let valid = Command { features, count, ..Command::plain(code) };
                    let invalid = Command::plain(random.pick(&[0x01, 0xa1]));
                    let beyond =
                        Command::transfer(READ_DMA_EXT, 0, SECTORS - 1, vec![(DATA, 1024)]);
                    match choice {
                        7 => reset(guest, random),
                        8 => run(guest, random, &invalid, "after a failure"),
                        9 => run(guest, random, &beyond, "after a failure beyond the end"),
                        _ => run(guest, random, &valid, ""),
                    }
                    identify_disk(guest, random);
                }
            }
        }
        guest.note_data("the disk", &guest.disk(FILLED_BYTES));
    });
}

/// Sends a SCSI command whose answer has `bytes`, by DMA or by PIO. Gives the answer.
fn packet(guest: &Guest, random: &mut Random, packet: &[u8], bytes: u32, fails: bool) -> Vec<u8> {
    let is_dma = random.flip();
    let command = Command {
        features: is_dma.into(),
        // The most bytes of one PIO block.
        lba: 0xf800 << 8,
        flags: ATAPI,
        packet: packet.to_vec(),
        regions: scatter(guest, random, DATA, bytes),
        ..Command::plain(0xa0)
    };
    let when = match (fails, is_dma) {
        (true, _) => "after a failure",
        (false, true) => "",
        (false, false) => "after PIO",
    };
    run(guest, random, &command, when);
    let data = command.regions.iter().flat_map(|&(address, bytes)| guest.load(address, bytes));
    data.collect()
}

fn read_10(block: u32, count: u32) -> [u8; 9] {
    let [a, b, c, d] = block.to_be_bytes();
    [0x28, 0, a, b, c, d, 0, 0, count.to_le_bytes()[0]]
}

#[test]
fn a_sata_cdrom_matches_qemu() {
    compare(Hardware::SataCdrom, KNOWN, |guest, random| {
        begin(guest);
        for _ in 0..50 {
            match random.below(10) {
                0 => reset(guest, random),
                1 => identify(guest, random, 0xa1, &[0]),
                2 => {
                    run(guest, random, &Command::plain(IDENTIFY), "after a failure");
                    guest.note("the signature", guest.word(REGISTER_FIS + 4) & 0xff_ffff);
                    // QEMU ends no software reset while the drive shows an error.
                    packet(guest, random, &[0], 0, false);
                }
                3 => {
                    let capacity = packet(guest, random, &[0x25], 8, false);
                    guest.note_data("the capacity", &capacity);
                }
                4 => {
                    let inquiry = packet(guest, random, &[0x12, 0, 0, 0, 36], 36, false);
                    guest.note_data("the device type", &inquiry[..2]);
                }
                5 => {
                    let invalid = random.pick(&[read_10(DISK_BYTES / 2048, 1), [0xff; 9]]);
                    packet(guest, random, &invalid, 2048, true);
                    let sense = packet(guest, random, &[0x03, 0, 0, 0, 18], 18, false);
                    guest
                        .note("the sense", u32::from_be_bytes([0, sense[2], sense[12], sense[13]]));
                }
                _ => {
                    let count = 1 + random.below(8);
                    let read = read_10(random.below(500), count);
                    let blocks = packet(guest, random, &read, 2048 * count, false);
                    guest.note_data("the blocks", &blocks);
                }
            }
        }
    });
}
