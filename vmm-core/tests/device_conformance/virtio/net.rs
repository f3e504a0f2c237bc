//! Drivers of virtio-net. Datagram sockets stand in for the tap, whose header has 12 bytes.

use std::os::fd::OwnedFd;
use std::os::unix::net::UnixDatagram;
use std::time::Duration;

use vmm_core::pc::Version;
use vmm_core::virtio::{NetConfig, Tap};

use super::driver::{Driver, EVENT_IDX, INDIRECT, Interface};
use super::guest::{Guest, PAGE, Part, pattern};

const F_MAC: u64 = 1 << 5;
const F_MRG_RXBUF: u64 = 1 << 15;
const F_STATUS: u64 = 1 << 16;
const F_CTRL_VQ: u64 = 1 << 17;
const F_MQ: u64 = 1 << 22;

const RECEIVE: u64 = 0;
const TRANSMIT: u64 = 1;
/// Of a NIC with two pairs of queues.
const CONTROL: u64 = 4;

/// A NIC with so many pairs of queues, and the other end of each.
pub(super) fn nic(version: Version, pairs: usize) -> (Guest, Vec<UnixDatagram>) {
    let (wires, taps): (Vec<UnixDatagram>, Vec<UnixDatagram>) =
        (0..pairs).map(|_| UnixDatagram::pair().unwrap()).unzip();
    for (wire, tap) in wires.iter().zip(&taps) {
        wire.set_read_timeout(Some(Duration::from_secs(10))).unwrap();
        tap.set_nonblocking(true).unwrap();
    }
    let guest = Guest::new(version, move |root, _| {
        let files = taps.iter().map(|tap| OwnedFd::from(tap.try_clone().unwrap()));
        let tap = Tap::stand_in(files.collect());
        root.add_net(NetConfig { tap, vhost: Vec::new(), mac: [2, 0, 0, 0, 0, 1], mtu: None })
    });
    (guest, wires)
}

fn deliver(wire: &UnixDatagram, frame: &[u8]) {
    wire.send(&[&[0; 12][..], frame].concat()).unwrap();
}

/// Sends a frame in scattered pages behind a header of so many bytes, and checks what reaches the tap.
fn transmit(driver: &mut Driver, wire: &UnixDatagram, header_bytes: usize, frame: &[u8]) {
    let header = [1_u8, 0, 54, 0, 0, 0, 34, 0, 16, 0, 0, 0];
    let pieces = std::iter::once(&header[..header_bytes]).chain(frame.chunks(PAGE));
    let parts: Vec<Part> = pieces.map(|piece| driver.guest.data(piece)).collect();
    driver.request(TRANSMIT, &parts);
    let mut packet = vec![0; 1 << 17];
    let length = wire.recv(&mut packet).unwrap();
    // A tap ignores the header's last field.
    assert_eq!(packet[..10], header[..10]);
    assert!(packet[12..length] == *frame, "another frame, of {length} bytes");
}

/// Sets the number of queue pairs. Class and command, argument and answer have a descriptor each.
fn use_two_pairs(driver: &mut Driver) {
    let parts = [driver.guest.data(&[4, 0]), driver.guest.data(&[2, 0]), driver.guest.room(1)];
    assert_eq!(driver.request(CONTROL, &parts), 1, "NetKVM takes no other length");
    assert_eq!(driver.guest.content(parts[2]), [0]);
}

#[test]
fn netkvm_uses_two_pairs_and_sends_64_kib_also_after_a_reset() {
    for version in [Version::V1, Version::V2] {
        let (guest, wires) = nic(version, 2);
        let mut driver = Driver::new(guest, Interface::Modern);
        for _ in 0..2 {
            driver.reset();
            driver.negotiate(INDIRECT | EVENT_IDX | F_MAC | F_STATUS | F_CTRL_VQ | F_MQ);
            assert_eq!([driver.config(6, 2), driver.config(8, 2)], [1, 2], "link and pairs");
            driver.add_queues(5);
            driver.use_msix();
            let buffer = driver.guest.room(2048);
            driver.submit(2, &[buffer]);
            driver.set_driver_ok();
            use_two_pairs(&mut driver);
            deliver(&wires[1], &pattern(60));
            driver.guest.wait_for_vector(3);
            assert_eq!(driver.complete(2), 12 + 60);
            transmit(&mut driver, &wires[0], 12, &pattern(65_535));
        }
    }
}

/// It polls for the answer to its multiqueue command, and posts receive buffers, before DRIVER_OK. A frame in those
/// would precede its used event, so it would never get an interrupt.
#[test]
fn freebsd_12_sets_its_queue_pairs_before_driver_ok() {
    let (guest, wires) = nic(Version::V2, 2);
    let mut driver = Driver::new(guest, Interface::Legacy);
    driver.negotiate(INDIRECT | EVENT_IDX | F_MAC | F_MRG_RXBUF | F_CTRL_VQ | F_MQ);
    driver.add_queues(5);
    driver.use_msix();
    (0..).zip([2, 0, 0, 0, 0, 1]).for_each(|(at, octet)| driver.set_config(at, octet, 1));
    deliver(&wires[0], &pattern(60));
    use_two_pairs(&mut driver);
    let buffer = driver.guest.room(2048);
    driver.submit(RECEIVE, &[buffer]);
    driver.guest.migrate();
    use_two_pairs(&mut driver);
    assert!(!driver.has_completion(RECEIVE));

    driver.set_driver_ok();
    assert_eq!(driver.complete(RECEIVE), 12 + 60);
    assert_eq!(driver.guest.content(buffer)[10..72], [&[1, 0][..], &pattern(60)[..]].concat());
    assert_eq!(driver.guest.root.nics().unwrap()[0].queues, 2);
    transmit(&mut driver, &wires[0], 12, &pattern(1514));
}

/// It resets the device whenever the interface comes up, and takes frames of up to 16,000 bytes in clusters of 2 KiB.
#[test]
fn openbsd_receives_a_jumbo_frame_after_a_reset() {
    for interface in [Interface::Modern, Interface::Legacy] {
        let (guest, wires) = nic(Version::V2, 1);
        let mut driver = Driver::new(guest, interface);
        for _ in 0..2 {
            driver.reset();
            driver.negotiate(EVENT_IDX | F_MAC | F_STATUS | F_CTRL_VQ | F_MRG_RXBUF);
            // Without CTRL_RX it sets up no control queue.
            driver.add_queues(2);
            driver.use_msix();
            driver.set_driver_ok();
        }
        let clusters = [(); 8].map(|()| driver.guest.room(2048));
        for cluster in clusters {
            driver.submit(RECEIVE, &[cluster]);
        }
        let frame = pattern(16_000);
        deliver(&wires[0], &frame);
        let written: usize = (0..8).map(|_| driver.complete(RECEIVE)).sum();
        let received = clusters.map(|cluster| driver.guest.content(cluster)).concat();
        assert_eq!(received[10..12], [8, 0], "buffers");
        assert!(received[12..written] == frame);
    }
}

/// Neither takes mergeable buffers, so their legacy header has 10 bytes, in a descriptor of its own. EDK2's buffers have
/// no byte to spare.
#[test]
fn netbsd_and_edk2_get_the_header_of_their_interface() {
    for (interface, header_bytes) in [(Interface::Modern, 12), (Interface::Legacy, 10)] {
        let (guest, wires) = nic(Version::V2, 1);
        let mut driver = Driver::new(guest, interface);
        driver.add_queues(2);
        driver.negotiate(F_MAC | F_STATUS);
        driver.set_driver_ok();
        for frame in [pattern(1514), pattern(60)] {
            let parts = [driver.guest.room(header_bytes), driver.guest.room(1514)];
            driver.submit(RECEIVE, &parts);
            deliver(&wires[0], &frame);
            assert_eq!(driver.complete(RECEIVE), header_bytes + frame.len());
            assert_eq!(driver.guest.content(parts[0])[..10], [0; 10]);
            assert!(driver.guest.content(parts[1]).starts_with(&frame));
            transmit(&mut driver, &wires[0], header_bytes, &frame);
            driver.guest.migrate();
        }
    }
}
