//! What FreeBSD's em and NetBSD's wm do with an e1000, and the delays of `q35-2`.

use std::time::{Duration, Instant};

use vmm_core::pc::Version;

use super::*;
use crate::guest::{Hardware, INTX, IO_BAR, MAC, port};
use crate::ours::Host;

const LINK_CHANGED: u32 = 1 << 2;
const RECEIVED: u32 = 1 << 7;
const SEGMENT: u32 = 1 << 26;

fn new_guest(version: Version) -> (Guest, Host) {
    let (guest, host) = Guest::in_version(version, Hardware::E1000);
    guest.enable_pci();
    (guest, host)
}

/// The BSDs reset this card through its I/O window.
fn reset(guest: &Guest, control: u32) {
    guest.set(IMC, u32::MAX);
    guest.set(RCTL, 0);
    guest.set(TCTL, 8);
    guest.set(port("IOADDR", IO_BAR).sized(4), 0);
    guest.set(port("IODATA", IO_BAR + 4).sized(4), control | CTRL_RESET);
    assert_eq!((guest.get(CTRL) & CTRL_RESET, guest.get(TCTL), guest.get(ICR)), (0, 0, 0));
}

fn phy(guest: &Guest, register: u32, value: Option<u32>) -> u32 {
    guest.set(MDIC, phy_request(register, value));
    let answer = guest.get(MDIC);
    assert_eq!((answer >> 28, (answer >> 16) & 0x1f), (1, register), "ready, without an error");
    answer & 0xffff
}

/// The ones' complement sum.
fn checksum(bytes: &[u8]) -> u32 {
    let words = bytes.chunks(2).map(|pair| u32::from(u16::from_be_bytes([pair[0], pair[1]])));
    words.fold(0, |sum, word| (sum + word) % 0xffff)
}

/// TCP over IPv4 with an IP length and both checksums of 0.
fn tcp_frame(bytes: usize) -> Vec<u8> {
    let mut frame = frame([4; 6], bytes, 0x33);
    frame[14..26].copy_from_slice(&[0x45, 0, 0, 0, 0, 1, 0x40, 0, 64, 6, 0, 0]);
    frame[46..52].copy_from_slice(&[0x50, 0x10, 1, 0, 0, 0]);
    frame
}

#[test]
fn freebsd_attaches_and_sees_the_link_come_up() {
    let (guest, _host) = new_guest(Version::V2);
    reset(&guest, guest.get(CTRL));
    let words: Vec<u32> = (0..64).map(|address| eeprom_word(&guest, address)).collect();
    assert_eq!(words.iter().sum::<u32>() & 0xffff, 0xbaba);
    assert_eq!([guest.get(RAL), guest.get(RAH) & 0xffff], [words[0] | (words[1] << 16), words[2]]);
    let identifier = (phy(&guest, 2, None) << 16) | (phy(&guest, 3, None) & 0xfff0);
    assert_eq!(identifier, 0x0141_0c20, "the only PHY that the driver accepts on this card");

    guest.set(VET, 0);
    guest.set_bits(CTRL, 0x40);
    guest.set(IMS, LINK_CHANGED);
    // A software reset of the PHY, then a restart of auto-negotiation. Both bits clear themselves.
    for bits in [0x8000, 0x1200] {
        phy(&guest, 0, Some(phy(&guest, 0, None) | bits));
        assert_eq!(phy(&guest, 0, None) & 0x8200, 0);
    }
    guest.wait("the link interrupt", || guest.is_high(INTX));
    assert_eq!((guest.get(ICR), phy(&guest, 1, None) & 0x24), (LINK_CHANGED, 0x24));
    assert_eq!(guest.get(STATUS) & 0xc3, 0x83, "up, at 1000 Mbit/s and full duplex");
}

/// FreeBSD ends a segmented frame with a descriptor of four bytes. It does not load its checksum context again afterwards.
#[test]
fn freebsd_sends_its_largest_frame_between_two_small_ones() {
    let (guest, _host) = new_guest(Version::V2);
    let mut rings = Rings::start(&guest, STRIP_CRC);
    rings.send(&guest, &[CHECKSUM_CONTEXT]);
    let send_small = |rings: &mut Rings| {
        guest.store(FRAME, &tcp_frame(100));
        let small = descriptors(&[96, 4], EXTENDED_DATA, REPORT_STATUS, 0x300);
        assert_eq!(rings.send(&guest, &small) & 1, 1);
        let (header, sent) = guest.sent();
        assert_eq!((header, checksum(&sent[14..34]), checksum(&sent[34..])), (vec![0; 12], 0, 0));
    };
    send_small(&mut rings);

    let large = tcp_frame(14 + 65_535);
    guest.store(FRAME, &large);
    let parts = [&[54_u32][..], &[4096; 15], &[4051, 4]].concat();
    let mut all = descriptors(&parts, EXTENDED_DATA | SEGMENT, REPORT_STATUS, 0x300);
    let [ip, tcp, command, _] = CHECKSUM_CONTEXT;
    all.insert(0, [ip, tcp, command | SEGMENT | 65_495, (1460 << 16) | (54 << 8)]);
    assert_eq!(rings.send(&guest, &all) & 1, 1);
    let (header, sent) = guest.sent();
    assert_eq!(header[..6], [1, 1, 54, 0, 0xb4, 0x05], "TCP over IPv4, in segments of 1460");
    assert_eq!((sent[16], sent[17], checksum(&sent[14..34])), (0xff, 0xff, 0));
    assert!(sent[54..] == large[54..], "the payload differs");

    send_small(&mut rings);
}

/// wm resets with no other bit in CTRL, and leaves the CRC on received frames.
#[test]
fn netbsd_restarts_the_card_after_a_transmit_timeout() {
    let (guest, host) = new_guest(Version::V2);
    let mut rings = Rings::start(&guest, 0);
    let legacy = |bytes: u32| descriptors(&[bytes], 0, REPORT_STATUS, 0);
    guest.store(FRAME, &frame([4; 6], 100, 1));
    host.throttle(true);
    rings.send(&guest, &legacy(60));
    assert_eq!(guest.sent().1.len(), 60);
    let stuck = rings.submit(&guest, &legacy(70));

    reset(&guest, 0);
    host.throttle(false);
    rings = Rings::start(&guest, 0);
    guest.set(IMS, RECEIVED);
    assert_eq!(rings.send(&guest, &legacy(80)), 1);
    assert_eq!((guest.sent().1.len(), guest.word(stuck + 12)), (80, 0), "the old frame is dropped");
    let incoming = frame(MAC, 1514, 2);
    guest.deliver(&incoming);
    guest.wait("the receive interrupt", || guest.is_high(INTX));
    let crc = crc32fast::hash(&incoming).to_le_bytes();
    assert_eq!(rings.receive(&guest).0, [incoming.as_slice(), &crc].concat());
}

#[test]
fn frames_wait_for_a_second_of_running_time_after_rctl_is_written() {
    let (guest, host) = new_guest(Version::V2);
    let written = Instant::now();
    let mut rings = Rings::start(&guest, STRIP_CRC);
    guest.deliver(&frame(MAC, 60, 3));
    host.pci.pause().unwrap();
    let before_pause = written.elapsed();
    let state = host.pci.save().unwrap();
    host.pci.reset();
    // This time must not count.
    std::thread::sleep(Duration::from_millis(200));
    host.pci.restore(&state).unwrap();
    let resumed = Instant::now();
    host.pci.resume().unwrap();
    assert_eq!(rings.receive(&guest).0, frame(MAC, 60, 3));
    assert!(before_pause + resumed.elapsed() >= Duration::from_secs(1));
}

#[test]
fn only_q35_2_spaces_its_interrupts() {
    for version in [Version::V1, Version::V2] {
        let (guest, _host) = new_guest(version);
        // 10.24 ms.
        guest.set(ITR, 40_000);
        guest.set(IMS, LINK_CHANGED);
        let begun = Instant::now();
        for _ in 0..11 {
            guest.set(ICS, LINK_CHANGED);
            assert!(version == Version::V2 || guest.is_high(INTX));
            guest.wait("the interrupt", || guest.is_high(INTX));
            assert_eq!((guest.get(ICR), guest.is_high(INTX)), (LINK_CHANGED, false));
        }
        assert!(version == Version::V1 || begun.elapsed() >= Duration::from_millis(100));
    }
}
