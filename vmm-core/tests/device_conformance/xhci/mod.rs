//! The xHCI controller and its tablet, as a driver uses them (xHCI 1.2).

mod drivers;
mod oracle;

use crate::guest::{Guest, INTX, Reg, bar, bit_if, mmio};

const USBCMD: Reg = mmio("USBCMD", bar(0) + 0x40);
const USBSTS: Reg = mmio("USBSTS", bar(0) + 0x44);
const CRCR: Reg = mmio("CRCR", bar(0) + 0x58);
const DCBAAP: Reg = mmio("DCBAAP", bar(0) + 0x70);
const CONFIG: Reg = mmio("CONFIG", bar(0) + 0x78);
const FIRST_PORTSC: Reg = mmio("PORTSC", bar(0) + 0x440);
const IMAN: Reg = mmio("IMAN", bar(0) + 0x1020);
const ERSTSZ: Reg = mmio("ERSTSZ", bar(0) + 0x1028);
const ERSTBA: Reg = mmio("ERSTBA", bar(0) + 0x1030);
const ERDP: Reg = mmio("ERDP", bar(0) + 0x1038);
const COMMAND_DOORBELL: Reg = mmio("doorbell", bar(0) + 0x2000);
const SLOT_DOORBELL: Reg = COMMAND_DOORBELL.plus(4);

/// Types of TRBs, in their place in the last word.
const NORMAL: u32 = 1 << 10;
const SETUP: u32 = 2 << 10;
const DATA: u32 = 3 << 10;
const STATUS: u32 = 4 << 10;
const LINK: u32 = 6 << 10;
const ENABLE_SLOT: u32 = 9 << 10;
const ADDRESS_DEVICE: u32 = 11 << 10;
const CONFIGURE_ENDPOINT: u32 = 12 << 10;
const STOP_ENDPOINT: u32 = 15 << 10;
const SET_DEQUEUE: u32 = 16 << 10;
const PORT_STATUS_CHANGE: u32 = 34 << 10;

/// Flags of TRBs.
const ON_SHORT_PACKET: u32 = 1 << 2;
const CHAIN: u32 = 1 << 4;
const ON_COMPLETION: u32 = 1 << 5;
const IMMEDIATE: u32 = 1 << 6;
const IN: u32 = 1 << 16;
const SLOT_1: u32 = 1 << 24;

const POWERED: u32 = 1 << 9;
/// Device context indexes.
const CONTROL: u32 = 1;
const REPORTS: u32 = 3;

const CONTEXTS: u32 = 0x10_0000;
const OUTPUT: u32 = 0x10_1000;
const INPUT: u32 = 0x10_2000;
const SEGMENTS: u32 = 0x10_3000;
const EVENTS: u32 = 0x10_4000;
const RINGS: u32 = 0x11_0000;
const BUFFER: u32 = 0x20_0000;
/// Of every ring. Few, so that all wrap often.
const TRBS: u32 = 16;

type Trb = [u32; 4];

struct Ring {
    base: u32,
    index: u32,
    cycle: u32,
}

impl Ring {
    /// The command ring is number 0; an endpoint's has its index.
    fn new(guest: &Guest, number: u32) -> Self {
        let base = RINGS + 0x1000 * number;
        guest.clear(base, 16 * TRBS);
        Self { base, index: 0, cycle: 1 }
    }

    /// The address of the next TRB, with the cycle state.
    fn pointer(&self) -> u32 {
        (self.base + 16 * self.index) | self.cycle
    }

    fn push(&mut self, guest: &Guest, [low, high, status, control]: Trb) {
        guest.put(self.pointer() & !1, &[low, high, status, control | self.cycle]);
        self.index += 1;
        if self.index == TRBS - 1 {
            let toggles = LINK | 2 | (control & CHAIN) | self.cycle;
            guest.put(self.pointer() & !1, &[self.base, 0, 0, toggles]);
            (self.index, self.cycle) = (0, self.cycle ^ 1);
        }
    }
}

/// The TRBs of a control transfer. `parts` are the lengths of the buffers that receive its data.
fn control_transfer(kind: u32, request: u32, value: u32, parts: &[u32]) -> Vec<Trb> {
    let (bytes, has_data) = (parts.iter().sum::<u32>(), !parts.is_empty());
    let setup = SETUP | IMMEDIATE | bit_if(has_data, 3 << 16);
    let mut trbs = vec![[kind | (request << 8) | (value << 16), bytes << 16, 8, setup]];
    let mut address = BUFFER;
    for (index, part) in parts.iter().enumerate() {
        let stage = if index == 0 { DATA | IN } else { NORMAL };
        let end = if index + 1 == parts.len() { ON_COMPLETION } else { CHAIN };
        trbs.push([address, 0, *part, stage | ON_SHORT_PACKET | end]);
        address += part;
    }
    trbs.push([0, 0, 0, STATUS | ON_COMPLETION | bit_if(!has_data, IN)]);
    trbs
}

fn set_wide(guest: &Guest, register: Reg, value: u32) {
    guest.set(register, value);
    guest.set(register.plus(4), 0);
}

/// A running controller. Commands and control transfers end within the write to their doorbell, here and in QEMU.
struct Driver<'a> {
    guest: &'a Guest,
    commands: Ring,
    control: Ring,
    reports: Ring,
    events_read: u32,
    /// The tablet's, from 1.
    port: u32,
}

impl<'a> Driver<'a> {
    /// Halts, resets and starts the controller, in FreeBSD's order.
    fn start(guest: &'a Guest) -> Self {
        guest.set(USBCMD, 0);
        guest.wait("the controller to halt", || guest.get(USBSTS) & 1 != 0);
        guest.set(USBCMD, 2);
        guest.wait("the reset", || ((guest.get(USBCMD) & 2) | (guest.get(USBSTS) & 0x800)) == 0);
        guest.set(CONFIG, 16);
        guest.put(CONTEXTS + 8, &[OUTPUT, 0]);
        set_wide(guest, DCBAAP, CONTEXTS);
        guest.clear(EVENTS, 16 * TRBS);
        guest.put(SEGMENTS, &[EVENTS, 0, TRBS, 0]);
        guest.set(ERSTSZ, 1);
        set_wide(guest, ERDP, EVENTS);
        set_wide(guest, ERSTBA, SEGMENTS);
        guest.set_bits(IMAN, 2);
        let [commands, control, reports] = [0, CONTROL, REPORTS].map(|at| Ring::new(guest, at));
        set_wide(guest, CRCR, commands.pointer());
        guest.set(USBCMD, 0xd);
        let is_connected = |index: &u32| guest.get(FIRST_PORTSC.plus(16 * *index)) & 1 != 0;
        let port = 1 + (0..9).find(is_connected).expect("a port has the tablet");
        Self { guest, commands, control, reports, events_read: 0, port }
    }

    fn portsc(&self) -> Reg {
        FIRST_PORTSC.plus(16 * (self.port - 1))
    }

    fn next_event(&self) -> u32 {
        EVENTS + 16 * (self.events_read % TRBS)
    }

    /// The new events, which are not acknowledged yet.
    fn read_events(&mut self) -> Vec<Trb> {
        let mut events = Vec::new();
        while self.guest.word(self.next_event() + 12) & 1 != (self.events_read / TRBS) % 2 {
            events.push([0, 4, 8, 12].map(|at: u32| self.guest.word(self.next_event() + at)));
            self.events_read += 1;
        }
        events
    }

    fn acknowledge(&self) {
        self.guest.set(USBSTS, 0x18);
        self.guest.set(IMAN, 3);
    }

    fn release_events(&self) {
        set_wide(self.guest, ERDP, self.next_event() | 8);
    }

    /// Records and acknowledges the new events. Gives their completion codes.
    fn handle(&mut self, when: &str) -> Vec<u32> {
        let (guest, events) = (self.guest, self.read_events());
        let observe = || {
            for register in [USBSTS, IMAN, ERDP] {
                guest.see(register);
            }
            guest.see_line("INTx", INTX);
        };
        observe();
        self.acknowledge();
        self.release_events();
        observe();
        for &[pointer, _, status, control] in &events {
            // QEMU numbers its USB 3 ports first.
            let port = bit_if(control & 0xfc00 == PORT_STATUS_CHANGE, self.port << 24);
            guest.note(&format!("event pointer {when}"), pointer ^ port);
            guest.note(&format!("event status {when}"), status);
            guest.note(&format!("event control {when}"), control);
        }
        events.iter().map(|event| event[2] >> 24).collect()
    }

    fn command(&mut self, parameter: u32, control: u32, when: &str) -> Vec<u32> {
        self.guest.step(format!("command {}: {parameter:#x}, {control:#x}", (control >> 10) & 63));
        self.commands.push(self.guest, [parameter, 0, 0, control]);
        self.guest.set(COMMAND_DOORBELL, 0);
        self.handle(when)
    }

    fn transfer(&mut self, trbs: &[Trb], when: &str) -> Vec<u32> {
        self.guest.step(format!("control transfer {trbs:x?}"));
        self.guest.clear(BUFFER, 4);
        for trb in trbs {
            self.control.push(self.guest, *trb);
        }
        self.guest.set(SLOT_DOORBELL, CONTROL);
        self.handle(when)
    }

    /// Resets the port, and addresses and configures the tablet in slot 1. `in_two_steps`: first without an address.
    fn enumerate(&mut self, in_two_steps: bool) {
        let (guest, portsc) = (self.guest, self.portsc());
        guest.step("reset the port");
        guest.set(portsc, POWERED | 0x10);
        assert_eq!(self.handle(""), [1]);
        guest.see(portsc);
        guest.set(portsc, POWERED | 0xfe_0000);
        assert_eq!(guest.see(portsc), 0x603, "enabled at full speed");

        assert_eq!(self.command(0, ENABLE_SLOT, ""), [1]);
        (self.control, self.reports) = (Ring::new(guest, CONTROL), Ring::new(guest, REPORTS));
        guest.put(INPUT, &[0, 3]);
        guest.put(INPUT + 32, &[(1 << 27) | (1 << 20), self.port << 16]);
        guest.put(INPUT + 64, &[0, 0x8_0026, self.control.pointer(), 0, 8]);
        if in_two_steps {
            assert_eq!(self.command(INPUT, ADDRESS_DEVICE | SLOT_1 | (1 << 9), ""), [1]);
            self.see_contexts("");
        }
        assert_eq!(self.command(INPUT, ADDRESS_DEVICE | SLOT_1, ""), [1]);
        self.see_contexts("");

        guest.put(INPUT, &[0, 1 | (1 << REPORTS)]);
        guest.put(INPUT + 32, &[(REPORTS << 27) | (1 << 20)]);
        guest.put(INPUT + 128, &[5 << 16, 0x8_003e, self.reports.pointer(), 0, 8]);
        assert_eq!(self.command(INPUT, CONFIGURE_ENDPOINT | SLOT_1, ""), [1]);
        self.see_contexts("");
        assert_eq!(self.transfer(&control_transfer(0, 9, 1, &[]), ""), [1]);
    }

    fn see_contexts(&self, when: &str) {
        let words = [
            ("context entries", 0),
            ("slot state", 12),
            ("control endpoint state", 32),
            ("control endpoint packet size", 36),
            ("report endpoint state", 96),
        ];
        for (name, offset) in words {
            self.guest.note(&format!("{name} {when}"), self.guest.word(OUTPUT + offset));
        }
    }

    /// Queues a transfer that waits for the tablet's next report.
    fn ask_for_report(&mut self) {
        self.reports.push(self.guest, [BUFFER, 0, 8, NORMAL | ON_SHORT_PACKET | ON_COMPLETION]);
        self.guest.set(SLOT_DOORBELL, REPORTS);
    }

    /// Stops the tablet's endpoint and skips its transfers, as drivers do at a timeout. Gives the completion codes.
    fn cancel_reports(&mut self) -> Vec<u32> {
        let endpoint = SLOT_1 | (REPORTS << 16);
        let mut codes = self.command(0, STOP_ENDPOINT | endpoint, "");
        self.see_contexts("");
        codes.extend(self.command(self.reports.pointer(), SET_DEQUEUE | endpoint, ""));
        codes
    }
}
