//! Drivers of the console, the balloon and the entropy device.

use std::time::Duration;

use vmm_core::pc::Version;
use vmm_core::virtio::{BalloonControl, ConsolePort, GuestStats};

use super::driver::{Driver, Interface, QUEUE_ADDRESS};
use super::guest::{Guest, PAGE, wait};

const F_MULTIPORT: u64 = 1 << 1;
const F_STATS_VQ: u64 = 1 << 1;

const CONTROL_RECEIVE: u64 = 2;
const CONTROL_TRANSMIT: u64 = 3;
const AGENT_RECEIVE: u64 = 4;
const STATISTICS: u64 = 2;

const DEVICE_READY: [u8; 8] = [0xff, 0xff, 0xff, 0xff, 0, 0, 1, 0];
const PORT_ADD: [u8; 8] = [1, 0, 0, 0, 1, 0, 1, 0];
const PORT_OPEN: [u8; 8] = [1, 0, 0, 0, 6, 0, 1, 0];

/// Both fill the control queue before DRIVER_OK. FreeBSD also waits for its first message before that.
#[test]
fn vioserial_and_freebsd_open_the_port_of_the_guest_agent() {
    for (interface, is_freebsd) in
        [(Interface::Modern, false), (Interface::Modern, true), (Interface::Legacy, true)]
    {
        let agent = ConsolePort::new().unwrap();
        let port = agent.clone();
        let guest =
            Guest::new(Version::V2, move |root, _| root.add_console(None, Some(port.clone())));
        let mut driver = Driver::new(guest, interface);
        driver.negotiate(F_MULTIPORT);
        assert_eq!(driver.config(4, 4), 2, "ports");
        driver.add_queues(6);
        driver.use_msix();
        let pages = [(); 16].map(|()| driver.guest.room(PAGE));
        for page in pages {
            driver.submit(CONTROL_RECEIVE, &[page]);
        }
        if !is_freebsd {
            driver.set_driver_ok();
        }
        let [ready, open] = [DEVICE_READY, PORT_OPEN].map(|message| driver.guest.data(&message));
        driver.request(CONTROL_TRANSMIT, &[ready]);
        assert_eq!(driver.complete(CONTROL_RECEIVE), 8);
        assert_eq!(driver.guest.content(pages[0])[..8], PORT_ADD);
        driver.set_driver_ok();

        driver.request(CONTROL_TRANSMIT, &[open]);
        let input = driver.guest.room(PAGE);
        driver.submit(AGENT_RECEIVE, &[input]);
        assert_eq!(agent.write_input(b"ping"), 4);
        driver.guest.wait_for_vector(AGENT_RECEIVE + 1);
        assert_eq!(driver.complete(AGENT_RECEIVE), 4);
        driver.reset();
        assert!(!agent.wait_open(Duration::ZERO));
    }
}

/// It posts its statistics before DRIVER_OK; a legacy release does so even before it takes their feature.
#[test]
fn the_windows_balloon_reports_statistics() {
    for interface in [Interface::Modern, Interface::Legacy] {
        let balloon = BalloonControl::new().unwrap();
        let control = balloon.clone();
        let guest = Guest::new(Version::V2, move |root, _| root.add_balloon(control.clone()));
        let mut driver = Driver::new(guest, interface);
        if interface == Interface::Modern {
            driver.negotiate(F_STATS_VQ);
        }
        driver.add_queues(3);
        let stat = |tag: u8, value: u64| [&[tag, 0][..], &value.to_le_bytes()[..]].concat();
        let stats = driver.guest.data(&[stat(5, 900), stat(6, 400)].concat());
        driver.submit(STATISTICS, &[stats]);
        if interface == Interface::Legacy {
            driver.negotiate(F_STATS_VQ);
        }
        driver.set_driver_ok();
        let expected = GuestStats { total_bytes: 900, available_bytes: 400 };
        wait("statistics", || balloon.stats() == Some(expected));
        match interface {
            Interface::Modern => driver.reset(),
            // It frees a queue's memory before it resets the device.
            Interface::Legacy => driver.set_legacy(QUEUE_ADDRESS, 0, 4),
        }
        assert_eq!(balloon.stats(), None);
    }
}

#[test]
fn a_legacy_driver_gets_random_bytes_and_an_interrupt_on_its_pin() {
    let guest = Guest::new(Version::V2, |root, _| root.add_rng());
    let mut driver = Driver::new(guest, Interface::Legacy);
    driver.add_queues(1);
    driver.set_driver_ok();
    let buffer = driver.guest.room(32);
    assert_eq!(driver.request(0, &[buffer]), 32);
    assert_ne!(driver.guest.content(buffer), [0xee; 32]);
    wait("INTx", || driver.guest.intx());
    assert_eq!([driver.take_isr(), driver.take_isr()], [1, 0]);
}
