//! What FreeBSD and OpenBSD do with an xHCI controller.

use vmm_core::rfb::Pointer;

use super::*;
use crate::guest::Hardware;
use crate::ours::Host;

const NO_OP: u32 = 23 << 10;
const SHORT_PACKET: u32 = 13;
const COMMAND_RING_STOPPED: u32 = 24;
const STOPPED: u32 = 26;

fn new_guest() -> (Guest, Host) {
    let (guest, host) = Guest::in_ours(Hardware::Xhci);
    guest.enable_pci();
    (guest, host)
}

fn with_tablet(guest: &Guest) -> Driver<'_> {
    let mut driver = Driver::start(guest);
    driver.enumerate(true);
    driver
}

fn click(host: &Host, buttons: u8) {
    assert!(host.tablet.as_ref().unwrap().point(Pointer { x: 0x1234, y: 5, buttons, wheel: 0 }));
}

/// FreeBSD puts each stage in memory of its own, joins them with links, and wants an event for each stage. It asks for an
/// event on the links too, but does without, as it must under QEMU. The longest request has 64 KiB in pages.
#[test]
fn freebsd_links_the_stages_of_its_largest_control_transfer() {
    const STAGES: u32 = 0x30_0000;
    let (guest, _host) = new_guest();
    let mut driver = with_tablet(&guest);
    let mut pages = [4096; 16];
    pages[15] -= 1;
    let mut trbs = control_transfer(0x80, 6, 0x100, &pages);
    trbs[0][3] |= ON_COMPLETION;
    let back = (driver.control.pointer() & !1) + 16;
    let stages =
        [(&trbs[..1], STAGES + 0x1000), (&trbs[1..17], STAGES + 0x2000), (&trbs[17..], back)];
    for (address, (stage, next)) in (STAGES..).step_by(0x1000).zip(stages) {
        let link = [next, 0, 0, LINK | ON_COMPLETION];
        let owned = stage.iter().chain([&link]).flat_map(|&[a, b, c, d]| [a, b, c, d | 1]);
        guest.put(address, &owned.collect::<Vec<u32>>());
    }
    driver.control.push(&guest, [STAGES, 0, 0, LINK]);
    guest.set(SLOT_DOORBELL, CONTROL);

    let events: Vec<_> = driver.read_events().iter().map(|event| (event[0], event[2])).collect();
    let short = (SHORT_PACKET << 24) | (4096 - 18);
    assert_eq!(events, [(STAGES, 1 << 24), (STAGES + 0x1000, short), (STAGES + 0x2000, 1 << 24)]);
    assert_eq!(guest.load(BUFFER, 2), [18, 1]);
    driver.release_events();
    assert_eq!(driver.transfer(&control_transfer(0x80, 8, 0, &[1]), ""), [1, 1]);
}

/// It writes stop and then abort, without an address, and starts the ring over.
#[test]
fn freebsd_restarts_the_command_ring_after_a_timeout() {
    let (guest, _host) = new_guest();
    let mut driver = with_tablet(&guest);
    let running = guest.get(CRCR);
    assert_eq!(running, 8);
    set_wide(&guest, CRCR, running | 2);
    set_wide(&guest, CRCR, running | 4);
    assert_eq!((guest.get(CRCR), driver.handle("")), (0, vec![COMMAND_RING_STOPPED]));
    driver.commands = Ring::new(&guest, 0);
    set_wide(&guest, CRCR, driver.commands.pointer());
    assert_eq!(driver.command(0, NO_OP, ""), [1]);
}

/// OpenBSD acknowledges in its interrupt handler, which ignores an interrupt without USBSTS.EINT. It reads the events later.
#[test]
fn openbsd_is_interrupted_for_an_event_that_comes_while_it_reads_the_ring() {
    let (guest, host) = new_guest();
    let mut driver = with_tablet(&guest);
    driver.ask_for_report();
    driver.ask_for_report();
    click(&host, 1);
    for is_last in [false, true] {
        assert!(guest.is_high(INTX) && guest.get(USBSTS) & 8 != 0);
        driver.acknowledge();
        assert_eq!(driver.read_events().len(), 1);
        assert_eq!(guest.load(BUFFER, 3), [u8::from(!is_last), 0x34, 0x12]);
        if !is_last {
            click(&host, 0);
        }
        driver.release_events();
    }
    assert!(!guest.is_high(INTX));
}

#[test]
fn the_tablet_works_after_a_cancelled_transfer_and_after_a_controller_reset() {
    let (guest, host) = new_guest();
    for _ in 0..2 {
        let mut driver = with_tablet(&guest);
        driver.ask_for_report();
        assert_eq!(driver.cancel_reports(), [STOPPED, 1, 1]);
        let next = driver.reports.pointer() & !1;
        driver.ask_for_report();
        click(&host, 1);
        let pointers: Vec<u32> = driver.read_events().iter().map(|event| event[0]).collect();
        assert_eq!(pointers, [next]);
    }
}
