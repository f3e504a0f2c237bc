//! The xHCI controller's state and registers (xHCI 1.2 chapter 5).
//!
//! It has one interrupter, 32-byte contexts, no streams and no isochronous transfers.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::endpoint::{Endpoint, Flight, RUNNING};
use super::port::Port;
use super::ring::{Cursor, Events, Trb, halves, whole};
use super::tablet::Tablet;
use super::transfer::{Code, Outcome, Remote, Speed};
use crate::gate::boottime_ns;
use crate::memory::GuestMemory;
use crate::rfb::Pointer;

/// Bytes of the registers.
const REGISTER_BYTES: u64 = 0x3000;
/// Devices of the host. Each has a USB 2 and a USB 3 port, and is on one of them.
pub(super) const REMOTES_MAX: u8 = 4;
pub(super) const TABLET_PORT: u8 = 1;
const USB2_PORTS: u8 = 1 + REMOTES_MAX;
const PORTS: u8 = USB2_PORTS + REMOTES_MAX;
pub(super) const SLOTS: u8 = 16;
/// TRBs that one access reads at most.
const BUDGET: u32 = 8192;

const USBCMD: u64 = 0x40;
const USBSTS: u64 = 0x44;
const PAGESIZE: u64 = 0x48;
const DNCTRL: u64 = 0x54;
const CRCR: u64 = 0x58;
const CRCR_HIGH: u64 = 0x5c;
const DCBAAP: u64 = 0x70;
const DCBAAP_HIGH: u64 = 0x74;
const CONFIG: u64 = 0x78;
const PORTSC: u64 = 0x440;
const PROTOCOLS: u64 = 0x800;
const MFINDEX: u64 = 0x1000;
const IMAN: u64 = 0x1020;
const IMOD: u64 = 0x1024;
const ERSTSZ: u64 = 0x1028;
const ERSTBA: u64 = 0x1030;
const ERSTBA_HIGH: u64 = 0x1034;
const ERDP: u64 = 0x1038;
const ERDP_HIGH: u64 = 0x103c;
const DOORBELLS: u64 = 0x2000;

const RUN: u32 = 1;
const HC_RESET: u32 = 1 << 1;
const INTERRUPTS: u32 = 1 << 2;
const RESTORE_STATE: u32 = 1 << 9;
/// The bits of USBCMD that keep their value.
const COMMAND_BITS: u32 = 0xc0d;

const EVENT_INTERRUPT: u32 = 1 << 3;
const PORT_CHANGE: u32 = 1 << 4;
const RESTORE_ERROR: u32 = 1 << 10;

const PENDING: u32 = 1;
const ENABLE: u32 = 1 << 1;
const HANDLER_BUSY: u32 = 1 << 3;

pub(super) const COMMAND_COMPLETION: u32 = 33;
const PORT_STATUS_CHANGE: u32 = 34;

/// The capability registers up to RTSOFF.
const CAPABILITIES: [u32; 7] = [
    0x0100_0040,
    (PORTS as u32) << 24 | 1 << 8 | SLOTS as u32,
    0xf,
    0,
    // 64-bit addresses; the extended capabilities are at PROTOCOLS.
    0x0200_0001,
    0x2000,
    0x1000,
];

/// Two Supported Protocol capabilities (§7.2).
#[rustfmt::skip]
const PROTOCOL_WORDS: [u32; 8] = [
    0x0200_0402, u32::from_le_bytes(*b"USB "), (USB2_PORTS as u32) << 8 | 1, 0,
    0x0300_0002, u32::from_le_bytes(*b"USB "), (REMOTES_MAX as u32) << 8 | (USB2_PORTS as u32 + 1), 0,
];

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Slot {
    /// 0 until it is addressed.
    pub(super) port: u8,
    /// The address of its device context.
    pub(super) context: u64,
    /// By device context index, 1 to 31.
    pub(super) endpoints: BTreeMap<u8, Endpoint>,
}

/// Everything that is saved. A transfer stays on its ring until it ends, so none is in here.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct State {
    command: u32,
    status: u32,
    notifications: u32,
    config: u32,
    pub(super) contexts: u64,
    pub(super) commands: Cursor,
    /// Takes effect when the high half of CRCR is written.
    crcr_low: u32,
    commands_run: bool,
    interrupter: u32,
    moderation: u32,
    handler_busy: bool,
    pub(super) events: Events,
    ports: [Port; PORTS as usize],
    pub(super) slots: BTreeMap<u8, Slot>,
    pub(super) tablet: Option<Tablet>,
}

#[derive(Debug)]
pub(super) struct Controller {
    pub(super) state: State,
    pub(super) memory: GuestMemory,
    /// By port.
    pub(super) remotes: BTreeMap<u8, Box<dyn Remote>>,
    /// By slot and endpoint.
    pub(super) flights: BTreeMap<(u8, u8), Flight>,
    pub(super) last_flight: u64,
    pub(super) budget: u32,
    /// The machine runs, and bus mastering is on.
    may_dma: bool,
}

/// The port of the host's device number `index`.
pub(super) fn port_of(index: u8, speed: Speed) -> u8 {
    index + if speed == Speed::Super { USB2_PORTS + 1 } else { TABLET_PORT + 1 }
}

impl Controller {
    pub(super) fn new(
        memory: GuestMemory,
        has_tablet: bool,
        remotes: BTreeMap<u8, Box<dyn Remote>>,
    ) -> Self {
        let state = State { tablet: has_tablet.then(Tablet::default), ..State::default() };
        let flights = BTreeMap::new();
        let mut controller =
            Self { state, memory, remotes, flights, last_flight: 0, budget: 0, may_dma: false };
        controller.reset();
        controller
    }

    pub(super) fn reset(&mut self) {
        (1..=SLOTS).for_each(|slot| self.drop_endpoints(slot, u32::MAX));
        self.remotes.values().for_each(|remote| remote.reset());
        let tablet = self.state.tablet.as_ref().map(|_| Tablet::default());
        self.state = State { tablet, moderation: 4000, ..State::default() };
        for (number, port) in (1..).zip(&mut self.state.ports) {
            let is_tablet = number == TABLET_PORT && self.state.tablet.is_some();
            let speed = self.remotes.get(&number).map(|remote| remote.speed());
            *port = Port::new(speed.or(is_tablet.then_some(Speed::Full)));
        }
    }

    /// False, and nothing has changed, if no such controller can have been in this state.
    pub(super) fn restore(&mut self, state: State) -> bool {
        let is_slot = |(id, slot): (&u8, &Slot)| {
            (1..=SLOTS).contains(id) && slot.endpoints.keys().all(|index| (1..32).contains(index))
        };
        let is_valid = state.events.is_valid()
            && state.slots.iter().all(is_slot)
            && state.tablet.is_some() == self.state.tablet.is_some()
            && state.tablet.as_ref().is_none_or(Tablet::is_valid);
        if is_valid {
            self.state = state;
        }
        is_valid
    }

    pub(super) fn allow_dma(&mut self, may_dma: bool) {
        let was = std::mem::replace(&mut self.may_dma, may_dma);
        if may_dma && !was {
            self.budget = BUDGET;
            self.catch_up();
        }
    }

    pub(super) fn may_dma(&self) -> bool {
        self.may_dma
    }

    fn is_running(&self) -> bool {
        self.state.command & RUN != 0
    }

    /// Whether rings are served now.
    pub(super) fn is_working(&self) -> bool {
        self.may_dma && self.is_running() && !self.state.events.is_blocked()
    }

    /// The level of the interrupt line.
    pub(super) fn interrupts(&self) -> bool {
        self.state.interrupter == PENDING | ENABLE && self.state.command & INTERRUPTS != 0
    }

    /// A message-signalled interrupt acknowledges itself.
    pub(super) fn message_sent(&mut self) {
        self.state.interrupter &= !PENDING;
    }

    /// Interrupts again if the driver has not handled the last interrupt. No other would follow it.
    pub(super) fn repeat_interrupt(&mut self) {
        if self.state.events.has_unread() {
            self.state.handler_busy = false;
            self.raise();
        }
    }

    fn raise(&mut self) {
        if !std::mem::replace(&mut self.state.handler_busy, true) {
            self.state.interrupter |= PENDING;
            self.state.status |= EVENT_INTERRUPT;
        }
    }

    pub(super) fn post(&mut self, event: Trb) {
        self.state.events.push(event);
        self.flush();
    }

    fn flush(&mut self) {
        if self.may_dma && self.state.events.flush(&self.memory) {
            self.raise();
        }
    }

    /// Does what had to wait.
    fn catch_up(&mut self) {
        self.flush();
        if self.state.commands_run {
            self.run_commands();
        }
        let slots = self.state.slots.iter();
        let all =
            slots.flat_map(|(id, slot)| slot.endpoints.keys().map(move |index| (*id, *index)));
        for endpoint in all.collect::<Vec<_>>() {
            self.serve(endpoint);
        }
    }

    pub(super) fn port(&mut self, number: u8) -> Option<&mut Port> {
        self.state.ports.get_mut(usize::from(number).checked_sub(1)?)
    }

    fn port_changed(&mut self, number: u8) {
        self.state.status |= PORT_CHANGE;
        if self.is_running() {
            self.post(Trb::event(PORT_STATUS_CHANGE, u64::from(number) << 24, Code::Success, 0));
        }
    }

    /// Reports the pointer. False: no driver waits for the tablet's reports.
    pub(super) fn point(&mut self, pointer: Pointer) -> bool {
        const REPORTS: u8 = 3;
        let is_polled = self.state.tablet.as_ref().is_some_and(Tablet::is_polled);
        let slot = self.state.slots.iter().find(|(_, slot)| {
            slot.port == TABLET_PORT
                && slot.endpoints.get(&REPORTS).is_some_and(|it| it.state == RUNNING)
        });
        let slot = slot.map(|(id, _)| *id).filter(|_| is_polled && self.is_running());
        let Some(slot) = slot else { return false };
        if let Some(tablet) = self.state.tablet.as_mut().filter(|_| self.may_dma) {
            tablet.point(pointer);
            self.budget = BUDGET;
            self.serve((slot, REPORTS));
        }
        true
    }

    /// A remote device has ended a transfer.
    pub(super) fn complete(&mut self, id: u64, outcome: Outcome) {
        let Some((endpoint, flight)) = self.flights.iter_mut().find(|(_, it)| it.id == id) else {
            return;
        };
        flight.outcome = Some(outcome);
        let endpoint = *endpoint;
        self.budget = BUDGET;
        self.serve(endpoint);
    }

    /// A remote device was unplugged, after it ended all its transfers.
    pub(super) fn unplug(&mut self, number: u8) {
        if self.remotes.remove(&number).is_some()
            && let Some(port) = self.port(number)
        {
            port.disconnect();
            self.port_changed(number);
        }
    }

    pub(super) fn read(&self, offset: u64, data: &mut [u8]) {
        for (at, byte) in (offset..REGISTER_BYTES).zip(data) {
            let bytes = self.register(at & !3).to_le_bytes();
            *byte = bytes[usize::try_from(at & 3).unwrap_or_default()];
        }
    }

    fn register(&self, offset: u64) -> u32 {
        let state = &self.state;
        let word = |words: &[u32], base: u64| {
            words.get(usize::try_from(offset.checked_sub(base)? / 4).ok()?).copied()
        };
        match offset {
            USBCMD => state.command,
            USBSTS => state.status | u32::from(!self.is_running()),
            PAGESIZE => 1,
            DNCTRL => state.notifications,
            CRCR => u32::from(state.commands_run) << 3,
            DCBAAP => halves(state.contexts)[0],
            DCBAAP_HIGH => halves(state.contexts)[1],
            CONFIG => state.config,
            MFINDEX if self.is_running() => halves(boottime_ns() / 125_000)[0] & 0x3fff,
            IMAN => state.interrupter,
            IMOD => state.moderation,
            ERSTSZ => state.events.table_size,
            ERSTBA => halves(state.events.table)[0],
            ERSTBA_HIGH => halves(state.events.table)[1],
            ERDP => halves(state.events.dequeue)[0] | u32::from(state.handler_busy) << 3,
            ERDP_HIGH => halves(state.events.dequeue)[1],
            _ => match port_at(offset) {
                Some(number) => state.ports[usize::from(number - 1)].0,
                None => word(&CAPABILITIES, 0).or(word(&PROTOCOL_WORDS, PROTOCOLS)).unwrap_or(0),
            },
        }
    }

    /// Only aligned writes of 4 or 8 bytes have an effect.
    pub(super) fn write(&mut self, offset: u64, data: &[u8]) {
        self.budget = BUDGET;
        for (at, word) in (offset..REGISTER_BYTES).step_by(4).zip(data.as_chunks::<4>().0) {
            self.set_register(at, u32::from_le_bytes(*word));
        }
    }

    fn set_register(&mut self, offset: u64, value: u32) {
        let state = &mut self.state;
        let low = |old: u64| whole(value, halves(old)[1]);
        let high = |old: u64| whole(halves(old)[0], value);
        match offset {
            USBCMD if value & HC_RESET != 0 => self.reset(),
            USBCMD => {
                state.command = value & COMMAND_BITS;
                state.commands_run &= value & RUN != 0;
                // The driver then initializes the controller again.
                if value & RESTORE_STATE != 0 {
                    state.status |= RESTORE_ERROR;
                }
                self.flush();
            }
            USBSTS => state.status &= !value,
            DNCTRL => state.notifications = value & 0xffff,
            CRCR => state.crcr_low = value,
            CRCR_HIGH if !state.commands_run => {
                state.commands = Cursor::of(whole(state.crcr_low & !0x3e, value));
            }
            // Stop and abort. Commands end at once, so none is ever aborted.
            CRCR_HIGH if state.crcr_low & 6 != 0 => {
                state.commands_run = false;
                let next = state.commands.address;
                self.post(Trb::event(COMMAND_COMPLETION, next, Code::CommandRingStopped, 0));
            }
            DCBAAP => state.contexts = low(state.contexts) & !0x3f,
            DCBAAP_HIGH => state.contexts = high(state.contexts),
            CONFIG => state.config = value & 0xff,
            IMAN => state.interrupter = state.interrupter & PENDING & !value | value & ENABLE,
            IMOD => state.moderation = value,
            ERSTSZ => state.events.table_size = value & 0xffff,
            ERSTBA => state.events.set_table(low(state.events.table)),
            ERSTBA_HIGH => state.events.set_table(high(state.events.table)),
            ERDP => {
                let dequeue = low(state.events.dequeue) & !0xf;
                self.events_read(dequeue, value & HANDLER_BUSY != 0);
            }
            ERDP_HIGH => {
                let dequeue = high(state.events.dequeue);
                self.events_read(dequeue, false);
            }
            DOORBELLS.. => self.ring(offset - DOORBELLS, value),
            _ => self.set_port(offset, value),
        }
    }

    fn events_read(&mut self, dequeue: u64, is_handled: bool) {
        self.state.events.dequeue = dequeue;
        self.state.handler_busy &= !is_handled;
        if self.state.events.is_blocked() {
            self.catch_up();
        }
        if is_handled && self.state.events.has_unread() {
            self.raise();
        }
    }

    fn ring(&mut self, offset: u64, value: u32) {
        if !(self.may_dma && self.is_running() && offset.is_multiple_of(4)) {
            return;
        }
        match u8::try_from(offset / 4) {
            Ok(0) => {
                self.state.commands_run = true;
                self.run_commands();
            }
            Ok(slot) => self.start((slot, value.to_le_bytes()[0])),
            Err(_) => {}
        }
    }

    fn set_port(&mut self, offset: u64, value: u32) {
        let Some(number) = port_at(offset) else { return };
        let effect = self.state.ports[usize::from(number - 1)].write(value, number > USB2_PORTS);
        if effect.resets_device {
            if let Some(remote) = self.remotes.get(&number) {
                remote.reset();
            } else if let Some(tablet) =
                self.state.tablet.as_mut().filter(|_| number == TABLET_PORT)
            {
                *tablet = Tablet::default();
            }
        }
        if effect.raises_event {
            self.port_changed(number);
        }
    }
}

/// The number, from 1, of the port whose PORTSC is at this offset.
fn port_at(offset: u64) -> Option<u8> {
    let offset = offset.checked_sub(PORTSC).filter(|offset| offset.is_multiple_of(16))?;
    u8::try_from(offset / 16 + 1).ok().filter(|number| *number <= PORTS)
}
