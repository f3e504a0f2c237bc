//! The controller through its registers and rings, as a driver uses it.

use vm_memory::{Bytes, GuestAddress};

use super::ring::{halves, read, write};
use super::transfer::{Code, Kind as TransferKind, Outcome, Speed, Transfer};
use super::*;
use crate::pc::fake::FakeBoard;

const CONTEXTS: u32 = 0x1000;
const OUTPUT: u32 = 0x2000;
const INPUT: u32 = 0x3000;
const TABLE: u32 = 0x4000;
const EVENTS: u32 = 0x5000;
const BUFFER: u32 = 0x8000;
const EVENT_COUNT: u32 = 16;

const ISP: u32 = 1 << 2;
const CHAIN: u32 = 1 << 4;
const IOC: u32 = 1 << 5;
const NORMAL: u32 = 1 << 10;

/// Ring 0 has the commands; the others are the endpoints of slot 1.
fn ring_start(ring: u32) -> u32 {
    0x1_0000 + ring * 0x1000
}

type Submitted = Vec<(u64, Option<Transfer>)>;

#[derive(Debug, Clone, Default)]
struct FakeRemote(Arc<Mutex<Submitted>>);

impl Remote for FakeRemote {
    fn speed(&self) -> Speed {
        Speed::High
    }
    fn submit(&self, id: u64, transfer: Transfer) {
        self.0.lock().unwrap().push((id, Some(transfer)));
    }
    fn cancel(&self, id: u64) {
        self.0.lock().unwrap().push((id, None));
    }
    fn reset(&self) {}
}

impl FakeRemote {
    fn take(&self) -> Vec<(u64, Option<Transfer>)> {
        std::mem::take(&mut self.0.lock().unwrap())
    }
}

struct Driver {
    board: FakeBoard,
    xhci: Xhci,
    remote: FakeRemote,
    events_read: u32,
    queued: BTreeMap<u32, u32>,
}

impl Driver {
    /// With the device at `port` addressed, and its endpoint `index` of this type configured.
    fn new(port: u32, index: u32, kind: u32) -> Self {
        let (board, remote) = (FakeBoard::new(1 << 20).unwrap(), FakeRemote::default());
        let mut remotes = Remotes::new();
        remotes.insert(2, Box::new(remote.clone()));
        let mut xhci = Xhci::new(&board.resources, true, remotes).unwrap();
        board.connect(&mut xhci);
        xhci.resume().unwrap();
        let mut driver = Self { board, xhci, remote, events_read: 0, queued: BTreeMap::new() };
        driver.put(TABLE, &[EVENTS, 0, EVENT_COUNT]);
        driver.put(CONTEXTS + 8, &[OUTPUT]);
        #[rustfmt::skip]
        let setup = [
            (0x40, 2), (0x70, CONTEXTS), (0x58, ring_start(0) | 1), (0x5c, 0), (0x1028, 1),
            (0x1038, EVENTS), (0x1030, TABLE), (0x1034, 0), (0x1020, 2), (0x40, 5),
        ];
        setup.into_iter().for_each(|(offset, value)| driver.set(offset, value));
        let portsc = 0x430 + 16 * u64::from(port);
        assert_eq!(driver.get(portsc) & 0x3e3, 0x2e1, "connected, powered and polling");
        driver.set(portsc, 1 << 4);
        assert_eq!(driver.events(), [(port << 24, 1, 0)]);
        assert_eq!(driver.get(portsc) & 0x20_01e2, 0x20_0002, "reset and enabled");
        assert_eq!(driver.command(0, 9 << 10), 1);
        driver.put(INPUT, &[0, 3]);
        driver.put(INPUT + 32, &[1 << 27, port << 16]);
        driver.put(INPUT + 64, &[0, 4 << 3, ring_start(1) | 1]);
        assert_eq!(driver.command(INPUT, 11 << 10), 1);
        driver.put(INPUT, &[0, 1 | 1 << index]);
        driver.put(INPUT + 32 * (index + 1), &[0, kind << 3, ring_start(index) | 1]);
        assert_eq!(driver.command(INPUT, 12 << 10), 1);
        assert_eq!(driver.words::<4>(OUTPUT)[3], 3 << 27 | 1, "configured, with address 1");
        driver
    }

    fn set(&mut self, offset: u64, value: u32) {
        self.xhci.write_bar(0, offset, &value.to_le_bytes());
    }

    fn get(&mut self, offset: u64) -> u32 {
        let mut data = [0; 4];
        self.xhci.read_bar(0, offset, &mut data);
        u32::from_le_bytes(data)
    }

    fn put(&self, address: u32, words: &[u32]) {
        write(&self.board.resources.memory, address.into(), words);
    }

    fn words<const N: usize>(&self, address: u32) -> [u32; N] {
        read(&self.board.resources.memory, address.into()).unwrap()
    }

    fn buffer<const N: usize>(&self, offset: u32) -> [u8; N] {
        let (mut data, address) = ([0; N], GuestAddress((BUFFER + offset).into()));
        self.board.resources.memory.read_slice(&mut data, address).unwrap();
        data
    }

    /// Returns the TRB's address.
    fn queue(&mut self, ring: u32, parameter: u64, length: u32, control: u32) -> u32 {
        let count = self.queued.entry(ring).or_default();
        let (address, [low, high]) = (ring_start(ring) + 16 * *count, halves(parameter));
        *count += 1;
        self.put(address, &[low, high, length, control | 1]);
        address
    }

    /// The pointer, completion code and length of each new event.
    fn events(&mut self) -> Vec<(u32, u32, u32)> {
        let mut events = Vec::new();
        loop {
            let address = EVENTS + 16 * (self.events_read % EVENT_COUNT);
            self.set(0x1020, 3);
            self.set(0x1038, address | 8);
            let [pointer, _, status, control] = self.words(address);
            if control & 1 == self.events_read / EVENT_COUNT % 2 {
                return events;
            }
            events.push((pointer, status >> 24, status & 0xff_ffff));
            self.events_read += 1;
        }
    }

    /// For slot 1. Returns the completion code.
    fn command(&mut self, parameter: u32, control: u32) -> u32 {
        let address = self.queue(0, parameter.into(), 0, control | 1 << 24);
        self.set(0x2000, 0);
        let (pointer, code, _) = self.events().pop().unwrap();
        assert_eq!(pointer, address);
        code
    }

    /// Returns the completion code and residue of each event.
    fn control(&mut self, setup: [u8; 8]) -> Vec<(u32, u32)> {
        self.queue(1, u64::from_le_bytes(setup), 8, 2 << 10 | 1 << 6);
        if setup[6] > 0 {
            self.queue(1, BUFFER.into(), setup[6].into(), 3 << 10 | ISP);
        }
        self.queue(1, 0, 0, 4 << 10 | IOC);
        self.set(0x2004, 1);
        self.events().into_iter().map(|(_, code, residue)| (code, residue)).collect()
    }

    fn with_tablet() -> Self {
        let mut driver = Self::new(1, 3, 7);
        assert_eq!(driver.control([0, 9, 1, 0, 0, 0, 0, 0]), [(1, 0)]);
        driver
    }

    fn ask_for_report(&mut self) -> u32 {
        let address = self.queue(3, BUFFER.into(), 6, NORMAL | IOC);
        self.set(0x2004, 3);
        address
    }

    fn point(&self, x: u16, buttons: u8) -> bool {
        self.xhci.tablet().point(Pointer { x, y: 0x7fff, buttons, wheel: 0 })
    }
}

#[test]
fn descriptors_are_read_and_a_stall_halts_the_endpoint() {
    let mut driver = Driver::with_tablet();
    assert_eq!(driver.control([0x80, 6, 0, 2, 0, 0, 255, 0]), [(13, 255 - 34), (1, 0)]);
    let report_bytes = driver.buffer::<34>(0)[25];
    assert_eq!(driver.control([0x81, 6, 0, 0x22, 0, 0, report_bytes, 0]), [(1, 0)]);
    assert_eq!(driver.buffer(u32::from(report_bytes) - 2), [0xc0, 0xc0]);
    assert_eq!(driver.control([0x80, 6, 0, 6, 0, 0, 10, 0]), [(6, 10)]);
    assert_eq!(driver.words::<1>(OUTPUT + 32), [2], "halted");
    let next = ring_start(1) + 16 * driver.queued[&1] + 1;
    assert_eq!(driver.command(next, 16 << 10 | 1 << 16), 19);
    assert_eq!(driver.command(0, 14 << 10 | 1 << 16), 1);
    assert_eq!(driver.command(next, 16 << 10 | 1 << 16), 1);
    assert_eq!(driver.control([0x80, 8, 0, 0, 0, 0, 1, 0]), [(1, 0)]);
    assert_eq!(driver.buffer(0), [1]);
}

#[test]
fn moves_are_merged_and_clicks_keep_their_place() {
    let mut driver = Driver::with_tablet();
    assert!(!driver.point(1, 0), "no driver polls");
    let address = driver.ask_for_report();
    assert!(driver.events().is_empty() && !driver.board.intx());
    assert!(driver.point(0x1234, 0) && driver.board.intx());
    assert_eq!(driver.events(), [(address, 1, 0)]);
    assert!(!driver.board.intx());
    assert_eq!(driver.buffer(0), [0, 0x34, 0x12, 0xff, 0x7f, 0]);
    for (x, buttons) in [(1, 0), (2, 1), (3, 1), (4, 1), (5, 0)] {
        driver.point(x, buttons);
    }
    for expected in [[0, 1], [1, 2], [1, 4], [0, 5]] {
        driver.ask_for_report();
        assert_eq!(driver.buffer(0), expected);
    }
}

#[test]
fn a_waiting_transfer_survives_a_migration_and_interrupts_by_msi() {
    let mut driver = Driver::with_tablet();
    let address = driver.ask_for_report();
    for (offset, value) in [(0x44, 0xfee0_0000_u32), (0x4c, 0x41), (0x40, 1 << 16)] {
        driver.xhci.write_config(offset, &value.to_le_bytes());
    }
    driver.xhci.pause();
    assert!(driver.point(1, 0) && driver.events().is_empty());
    let source: &dyn PciFunction = &driver.xhci;
    let state = source.bus_save().unwrap();
    let mut bare = Xhci::new(&driver.board.resources, false, Remotes::new()).unwrap();
    let bare: &mut dyn PciFunction = &mut bare;
    assert!(bare.bus_restore(&state).is_err(), "it has no tablet");
    driver.xhci = Xhci::with_tablet(&driver.board.resources).unwrap();
    let target: &mut dyn PciFunction = &mut driver.xhci;
    target.bus_restore(&state).unwrap();
    target.resume().unwrap();
    assert!(driver.point(7, 0));
    assert_eq!(driver.board.take_messages(), [(0xfee0_0000, 0x41)]);
    driver.xhci.pause();
    driver.xhci.resume().unwrap();
    assert_eq!(driver.board.take_messages(), [(0xfee0_0000, 0x41)], "the event is still unread");
    assert_eq!((driver.events(), driver.buffer(1)), (vec![(address, 1, 0)], [7]));
    driver.xhci.reset();
    assert!(!driver.point(8, 0));
}

#[test]
fn a_full_event_ring_loses_nothing_and_an_endless_ring_ends() {
    let mut driver = Driver::with_tablet();
    let sent: Vec<_> = (0..40).map(|_| (driver.queue(0, 0, 0, 23 << 10), 1, 0)).collect();
    driver.set(0x2000, 0);
    assert_eq!(driver.events(), sent);
    let link = ring_start(0) + 16 * driver.queued[&0];
    driver.queue(0, link.into(), 0, 6 << 10);
    driver.set(0x2000, 0);
    assert!(driver.events().is_empty());
}

#[test]
fn a_remote_transfer_is_neither_lost_nor_repeated_by_a_stop() {
    let mut driver = Driver::new(2, 3, 6);
    assert!(driver.xhci.unsaveable().is_some());
    driver.queue(3, BUFFER.into(), 2, NORMAL | ISP | CHAIN);
    let second = driver.queue(3, (BUFFER + 16).into(), 4, NORMAL | ISP | IOC);
    driver.set(0x2004, 3);
    let wanted = Transfer { kind: TransferKind::Bulk, endpoint: 0x81, length: 6, data: Vec::new() };
    assert_eq!(driver.remote.take(), [(1, Some(wanted))]);
    assert_eq!(driver.command(0, 15 << 10 | 3 << 16), 1);
    driver.xhci.shared.with(|it| it.complete(1, Outcome::received(b"abc", 6)));
    assert!(driver.events().is_empty());
    driver.set(0x2004, 3);
    assert_eq!((driver.events(), driver.remote.take()), (vec![(second, 13, 3)], vec![]));
    assert_eq!((driver.buffer(0), driver.buffer(16)), (*b"ab\0", *b"c\0"));
}

#[test]
fn a_skipped_remote_transfer_is_cancelled_and_an_unplug_is_reported() {
    let mut driver = Driver::new(2, 4, 2);
    driver.put(BUFFER, &[u32::from_le_bytes(*b"data")]);
    driver.queue(4, BUFFER.into(), 4, NORMAL | IOC);
    let second = driver.queue(4, u64::from(b'x'), 1, NORMAL | IOC | 1 << 6);
    driver.set(0x2004, 4);
    assert_eq!(driver.command(0, 15 << 10 | 4 << 16), 1);
    assert_eq!(driver.command(second | 1, 16 << 10 | 4 << 16), 1);
    driver.set(0x2004, 4);
    let sent = driver.remote.take().into_iter().map(|(id, it)| (id, it.map(|it| it.data)));
    assert!(sent.eq([(1, Some(b"data".to_vec())), (1, None), (2, Some(b"x".to_vec()))]));
    driver.xhci.shared.with(|it| {
        it.complete(1, Outcome::empty(Code::Success));
        it.complete(2, Outcome::empty(Code::TransactionError));
        it.unplug(2);
    });
    assert_eq!(driver.events(), [(second, 4, 1), (2 << 24, 1, 0)]);
    assert_eq!(driver.get(0x450) & 0x2_0003, 0x2_0000);
}
