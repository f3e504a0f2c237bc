//! What Windows' storahci, the BSDs and EDK2 do with a SATA disk.

use super::*;
use crate::compare::Random;
use crate::guest::{Hardware, INTX};
use crate::ours::Host;

/// Bits of PxCMD.
const SPIN_UP: u32 = 1 << 1;
const OVERRIDE: u32 = 1 << 3;
const FR: u32 = 1 << 14;
/// Busy, data request and error in PxTFD.
const NOT_READY: u32 = 0x89;

/// With a started port.
fn new_guest() -> (Guest, Host) {
    let (guest, host) = Guest::in_ours(Hardware::SataDisk);
    guest.enable_pci();
    initialize(&guest);
    (guest, host)
}

/// Clears the port's events, and gives them.
fn acknowledge(guest: &Guest) -> u32 {
    let events = guest.get(PORT_IS);
    guest.set(PORT_IS, events);
    guest.set(IS, 1);
    events
}

fn succeed(guest: &Guest, slot: u32, command: &Command) {
    command.run(guest, slot);
    assert_eq!((acknowledge(guest) & TFES, guest.get(TFD) & NOT_READY), (0, 0), "{command:x?}");
}

fn sector(code: u32, tag: u32, lba: u32) -> Command {
    Command::transfer(code, tag, lba, vec![(DATA + 512 * tag, 512)])
}

fn stop_receiving(guest: &Guest) {
    guest.clear_bits(CMD, FRE);
    assert_eq!(guest.get(CMD) & FR, 0);
}

fn comreset(guest: &Guest, power_states: u32) {
    guest.set(SCTL, power_states | 1);
    guest.set(SCTL, power_states);
}

fn override_busy(guest: &Guest) {
    guest.set_bits(CMD, OVERRIDE);
    assert_eq!(guest.get(CMD) & OVERRIDE, 0);
}

/// storahci gives a port up if the link is not up after 30 ms, and takes it for running only with all four bits.
fn storahci_start(guest: &Guest) {
    guest.set_bits(CMD, SPIN_UP);
    assert_eq!(guest.get(SSTS) & 0xf, 3);
    guest.set_bits(CMD, FRE);
    assert_eq!(guest.get(TFD) & NOT_READY, 0);
    start(guest);
    assert_eq!(guest.get(CMD) & (ST | CR | FRE | FR), ST | CR | FRE | FR);
}

fn storahci_reset(guest: &Guest) {
    stop_receiving(guest);
    comreset(guest, 0);
    storahci_start(guest);
}

fn freebsd_reset(guest: &Guest) {
    guest.set(IE, 0);
    comreset(guest, 0x300);
    assert_eq!((guest.get(SSTS) & 0xf0f, guest.get(TFD) & NOT_READY), (0x103, 0));
    guest.set(PORT_IS, u32::MAX);
    start(guest);
    guest.set(IE, u32::MAX);
}

fn openbsd_reset(guest: &Guest) {
    override_busy(guest);
    start(guest);
    software_reset(guest, 31, 0);
}

/// NetBSD polls with the controller's interrupts off, and sets an obsolete bit beside SRST.
fn netbsd_reset(guest: &Guest) {
    guest.clear_bits(GHC, GHC_INTERRUPTS);
    override_busy(guest);
    start(guest);
    software_reset(guest, 0, 8);
    assert!(!guest.is_high(INTX));
    stop(guest);
    guest.set(PORT_IS, u32::MAX);
    override_busy(guest);
    start(guest);
    guest.set_bits(GHC, GHC_INTERRUPTS);
}

fn edk2_reset(guest: &Guest) {
    stop_receiving(guest);
    start(guest);
}

#[test]
fn each_driver_gets_its_disk_back_after_a_timeout() {
    let drivers: [fn(&Guest); 5] =
        [storahci_reset, freebsd_reset, openbsd_reset, netbsd_reset, edk2_reset];
    for (index, reset) in drivers.into_iter().enumerate() {
        let (guest, host) = new_guest();
        let before = guest.disk(512);
        host.throttle(true);
        succeed(&guest, 0, &sector(READ_DMA_EXT, 0, 1));
        sector(WRITE_QUEUED, 5, 0).issue(&guest, 5);
        assert_eq!(guest.get(SACT), 1 << 5);
        stop(&guest);
        assert_eq!([CI, SACT].map(|register| guest.get(register)), [0, 0], "driver {index}");
        host.throttle(false);

        reset(&guest);
        acknowledge(&guest);
        assert_eq!(guest.get(SIG), 0x101, "driver {index}");
        sector(READ_QUEUED, 1, 0).run(&guest, 1);
        assert!(guest.is_high(INTX), "driver {index}");
        assert_eq!(guest.load(DATA + 512, 512), before, "driver {index}: the write was dropped");
    }
}

/// Each buffer starts inside a page and is scattered, so it has one region more than it has pages.
#[test]
fn the_largest_request_of_each_driver_is_written_and_read() {
    const SKEW: u32 = 512;
    let drivers = [
        ("OpenBSD and NetBSD", [WRITE_QUEUED, READ_QUEUED], 64 << 10, 4096),
        ("storahci", [WRITE_QUEUED, READ_QUEUED], 128 << 10, 4096),
        ("FreeBSD", [WRITE_QUEUED, READ_QUEUED], 1 << 20, 4096),
        ("EDK2", [WRITE_DMA_EXT, READ_DMA_EXT], 32 << 20, 4 << 20),
    ];
    let (guest, _host) = new_guest();
    for (driver, [write, read], bytes, page) in drivers {
        let pages: u32 = bytes / page;
        let mut regions: Vec<Region> =
            (0..=pages).rev().map(|at| (DATA + at * page, page)).collect();
        regions[0] = (regions[0].0 + SKEW, page - SKEW);
        regions[pages as usize].1 = SKEW;
        // An odd length lets no two pages be alike.
        let (mut data, pattern) = (Vec::new(), Random::new(bytes).bytes(0x1_0001));
        while data.len() < bytes as usize {
            data.extend_from_slice(&pattern);
        }
        data.truncate(bytes as usize);
        let mut rest = data.as_slice();
        for &(address, bytes) in &regions {
            guest.store(address, rest.split_off(..bytes as usize).unwrap());
        }

        succeed(&guest, 3, &Command::transfer(write, 3, 0, regions.clone()));
        assert!(guest.disk(bytes) == data, "{driver}: the disk differs");
        guest.clear(DATA, bytes + page);
        succeed(&guest, 4, &Command::transfer(read, 4, 0, regions.clone()));
        let parts: Vec<_> = regions.iter().map(|&(at, bytes)| guest.load(at, bytes)).collect();
        assert!(parts.concat() == data, "{driver}: the buffer differs");
    }
}

/// OpenBSD issues several tags with one write, and issues the innocent ones again without touching their tables.
#[test]
fn the_bsds_find_a_failed_queued_command_in_the_log() {
    let (guest, _host) = new_guest();
    for (tag, lba) in [(1, 0), (2, SECTORS), (3, 1)] {
        sector(READ_QUEUED, tag, lba).prepare(&guest, tag);
    }
    guest.set(SACT, 0b1110);
    guest.set(CI, 0b1110);
    finish(&guest);
    let active = guest.get(SACT);
    assert_eq!((acknowledge(&guest) & TFES, active & 0b100), (TFES, 0b100));
    assert_eq!(guest.get(TFD) & NOT_READY, 1, "a busy drive would be reset instead");
    stop(&guest);
    assert_eq!([CI, SACT].map(|register| guest.get(register)), [0, 0]);
    start(&guest);

    succeed(&guest, 31, &sector(0x2f, 31, 0x10));
    let log = guest.load(DATA + 512 * 31, 512);
    assert_eq!((log[0], log[2] & 1), (2, 1));
    assert_eq!(log.iter().fold(0_u8, |sum, byte| sum.wrapping_add(*byte)), 0);
    guest.set(SACT, active & !0b100);
    guest.set(CI, active & !0b100);
    finish(&guest);
    let read = [guest.load(DATA + 512, 512), guest.load(DATA + 3 * 512, 512)];
    assert_eq!(read.concat(), guest.disk(1024));
}

/// OpenBSD keeps two commands that are not queued issued, and blames the current slot for a failure.
#[test]
fn openbsd_learns_which_of_two_issued_commands_failed() {
    let (guest, _host) = new_guest();
    sector(READ_DMA_EXT, 9, SECTORS).issue(&guest, 9);
    sector(READ_DMA_EXT, 4, 0).issue(&guest, 4);
    finish(&guest);
    assert_eq!(((guest.get(CMD) >> 8) & 0x1f, guest.get(CI)), (9, (1 << 9) | (1 << 4)));
    stop(&guest);
    acknowledge(&guest);
    start(&guest);
    guest.set(CI, 1 << 4);
    finish(&guest);
    assert_eq!(guest.load(DATA + 4 * 512, 512), guest.disk(512));
}

/// EDK2 starts the port for each command, and watches the received frames and the byte count in memory.
#[test]
fn edk2_polls_memory_for_the_end_of_each_command() {
    let (guest, _host) = new_guest();
    guest.set(GHC, GHC_AHCI);
    let identify = Command { regions: vec![(DATA, 512)], ..Command::plain(IDENTIFY) };
    let cases = [
        (identify, RECEIVED + 0x20, 0x5f, 512),
        (Command { features: 3, count: 0x45, ..Command::plain(0xef) }, REGISTER_FIS, 0x34, 0),
        (sector(READ_DMA_EXT, 0, 0), REGISTER_FIS, 0x34, 512),
    ];
    for (command, fis, kind, bytes) in cases {
        stop(&guest);
        edk2_reset(&guest);
        command.issue(&guest, 0);
        guest.wait("the frame", || guest.word(fis) & 0xff == kind);
        assert_eq!((guest.get(TFD) & NOT_READY, transferred(&guest, 0)), (0, bytes));
        assert!(!guest.is_high(INTX));
    }
    assert_eq!(guest.load(DATA, 512), guest.disk(512));
}
