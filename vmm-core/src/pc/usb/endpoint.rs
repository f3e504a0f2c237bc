//! Transfer rings (xHCI 1.2 §4.10, §4.11).
//!
//! An endpoint works on one transfer descriptor (TD) at a time, and its ring moves on only when that
//! ends. A remote transfer goes on while its endpoint is stopped or the machine is paused. Its outcome is
//! used if the same TD is still there afterwards, so a stop neither loses nor repeats data.

use serde::{Deserialize, Serialize};
use vm_memory::{Bytes, GuestAddress};

use super::command::context_at;
use super::controller::{Controller, TABLET_PORT};
use super::ring::{Cursor, Trb, halves, read, write};
use super::transfer::{Code, Kind, Outcome, Setup, Transfer};

pub(super) const RUNNING: u32 = 1;
pub(super) const HALTED: u32 = 2;
pub(super) const STOPPED: u32 = 3;

const NORMAL: u32 = 1;
const SETUP: u32 = 2;
const DATA: u32 = 3;
const STATUS: u32 = 4;
const EVENT_DATA: u32 = 7;
const NO_OP: u32 = 8;
const TRANSFER_EVENT: u32 = 32;

const ON_SHORT_PACKET: u32 = 1 << 2;
const CHAIN: u32 = 1 << 4;
const ON_COMPLETION: u32 = 1 << 5;
const IMMEDIATE: u32 = 1 << 6;
const IS_EVENT_DATA: u32 = 1 << 2;

const TD_TRBS_MAX: usize = 2048;
const TD_BYTES_MAX: usize = 8 << 20;

/// A slot and a device context index.
type Key = (u8, u8);

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Endpoint {
    pub(super) state: u32,
    /// The context's EP Type.
    pub(super) kind: u32,
    pub(super) cursor: Cursor,
}

/// A TD, or all stages of a control transfer.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Td {
    /// With their addresses. Never empty.
    trbs: Vec<(u64, Trb)>,
    next: Cursor,
}

/// A TD that a remote device has been given.
#[derive(Debug)]
pub(super) struct Flight {
    pub(super) id: u64,
    td: Td,
    pub(super) outcome: Option<Outcome>,
}

/// Bytes of a TRB's data buffer.
fn buffer_bytes(trb: Trb) -> usize {
    match trb.kind() {
        NORMAL | DATA => usize::try_from(trb.status & 0x1_ffff).unwrap_or_default(),
        _ => 0,
    }
}

impl Controller {
    pub(super) fn endpoint(&mut self, (slot, index): Key) -> Option<&mut Endpoint> {
        self.state.slots.get_mut(&slot)?.endpoints.get_mut(&index)
    }

    /// Also writes the state and the ring's position to the endpoint's context.
    pub(super) fn set_endpoint_state(&mut self, (slot, index): Key, state: u32) {
        let Some(slot) = self.state.slots.get_mut(&slot) else { return };
        let Some(endpoint) = slot.endpoints.get_mut(&index) else { return };
        endpoint.state = state;
        let address = context_at(slot.context, index);
        let [low, high] = halves(endpoint.cursor.address | u64::from(endpoint.cursor.cycle));
        if let Some([first, second]) = read(&self.memory, address) {
            write(&self.memory, address, &[first & !7 | state, second, low, high]);
        }
    }

    /// Forgets the slot's endpoints whose bits are set.
    pub(super) fn drop_endpoints(&mut self, slot: u8, flags: u32) {
        for index in (1..32_u8).filter(|index| flags >> *index & 1 != 0) {
            self.cancel((slot, index));
            if let Some(slot) = self.state.slots.get_mut(&slot) {
                slot.endpoints.remove(&index);
            }
        }
    }

    pub(super) fn cancel(&mut self, key: Key) {
        if let Some(flight) = self.flights.remove(&key)
            && let Some(slot) = self.state.slots.get(&key.0)
            && let Some(remote) = self.remotes.get(&slot.port)
        {
            remote.cancel(flight.id);
        }
    }

    /// The endpoint's doorbell.
    pub(super) fn start(&mut self, key: Key) {
        if self.endpoint(key).is_some_and(|endpoint| endpoint.state == STOPPED) {
            self.set_endpoint_state(key, RUNNING);
        }
        self.serve(key);
    }

    pub(super) fn report_stop(&mut self, key: Key) {
        if let Some((address, trb)) = self.next_td(key).and_then(|td| td.trbs.first().copied()) {
            self.report(key, address, Code::Stopped, buffer_bytes(trb), 0);
        }
    }

    /// The first TD, if the guest has handed all of it over. The ring then points at its first TRB.
    fn next_td(&mut self, (slot, index): Key) -> Option<Td> {
        let endpoint = self.state.slots.get_mut(&slot)?.endpoints.get_mut(&index)?;
        let mut trb = endpoint.cursor.peek(&self.memory, &mut self.budget)?;
        let mut td = Td { trbs: Vec::new(), next: endpoint.cursor };
        let mut awaits_status = trb.kind() == SETUP;
        loop {
            td.trbs.push((td.next.address, trb));
            td.next.advance();
            awaits_status &= trb.kind() != STATUS;
            if !(awaits_status || trb.has(CHAIN)) || td.trbs.len() > TD_TRBS_MAX {
                return Some(td);
            }
            trb = td.next.peek(&self.memory, &mut self.budget)?;
        }
    }

    pub(super) fn serve(&mut self, key: Key) {
        while self.is_working()
            && self.endpoint(key).is_some_and(|endpoint| endpoint.state == RUNNING)
            && let Some(td) = self.next_td(key)
        {
            let outcome = match self.flights.get_mut(&key).filter(|flight| flight.td == td) {
                Some(flight) => flight.outcome.take(),
                None => {
                    self.cancel(key);
                    self.begin(key, &td)
                }
            };
            let Some(outcome) = outcome else { return };
            self.flights.remove(&key);
            self.finish(key, &td, &outcome);
        }
    }

    /// `None`: the TD has not ended yet.
    fn begin(&mut self, key: Key, td: &Td) -> Option<Outcome> {
        let (port, first) = (self.state.slots.get(&key.0)?.port, td.trbs.first()?.1);
        let mut length: usize = td.trbs.iter().map(|(_, trb)| buffer_bytes(*trb)).sum();
        let mut endpoint = (key.1 / 2) | (key.1 & 1) << 7;
        let kind = match (self.endpoint(key)?.kind & 3, first.kind()) {
            _ if td.trbs.len() > TD_TRBS_MAX || length > TD_BYTES_MAX => {
                return Some(Outcome::empty(Code::TrbError));
            }
            (_, NO_OP | EVENT_DATA) => return Some(Outcome::empty(Code::Success)),
            (0, SETUP) => {
                let setup = Setup(first.parameter.to_le_bytes());
                endpoint = (key.1 / 2) | setup.0[0] & 0x80;
                length = length.min(setup.length());
                Kind::Control(setup)
            }
            // Isochronous, without bandwidth.
            (1, _) => return None,
            (2, NORMAL) => Kind::Bulk,
            (3, NORMAL) => Kind::Interrupt,
            _ => return Some(Outcome::empty(Code::TrbError)),
        };
        let mut transfer = Transfer { kind, endpoint, length, data: Vec::new() };
        if port == TABLET_PORT {
            return self.state.tablet.as_mut()?.transfer(&transfer);
        }
        let Some(remote) = self.remotes.get(&port).filter(|remote| !remote.is_congested()) else {
            return Some(Outcome::empty(Code::TransactionError));
        };
        if !transfer.is_in() {
            transfer.data = self.gather(td, length);
        }
        self.last_flight += 1;
        remote.submit(self.last_flight, transfer);
        self.flights.insert(key, Flight { id: self.last_flight, td: td.clone(), outcome: None });
        None
    }

    /// Bytes outside guest memory read as zeros.
    fn gather(&self, td: &Td, length: usize) -> Vec<u8> {
        let (mut data, mut done) = (vec![0; length], 0);
        for (_, trb) in &td.trbs {
            let end = length.min(done + buffer_bytes(*trb));
            let part = &mut data[done..end];
            if trb.has(IMMEDIATE) {
                part.iter_mut().zip(trb.parameter.to_le_bytes()).for_each(|(to, byte)| *to = byte);
            } else if !part.is_empty() {
                let _ = self.memory.read_slice(part, GuestAddress(trb.parameter));
            }
            done = end;
        }
        data
    }

    /// Stores the received data, posts the events that the TRBs ask for, and moves on or halts.
    fn finish(&mut self, key: Key, td: &Td, outcome: &Outcome) {
        let (mut done, mut counted_from) = (0, 0);
        let (mut code, mut reported_short) = (Code::Success, false);
        for (position, &(address, trb)) in td.trbs.iter().enumerate() {
            let moved = buffer_bytes(trb).min(outcome.length.saturating_sub(done));
            if let Some(part) = outcome.data.get(done..done + moved).filter(|it| !it.is_empty()) {
                let _ = self.memory.write_slice(part, GuestAddress(trb.parameter));
            }
            done += moved;
            let residue = buffer_bytes(trb) - moved;
            let is_end = residue > 0 || trb.kind() == STATUS || position + 1 == td.trbs.len();
            if outcome.code != Code::Success && is_end {
                self.set_endpoint_state(key, HALTED);
                return self.report(key, address, outcome.code, residue, 0);
            }
            if trb.kind() == STATUS {
                (code, reported_short, counted_from) = (Code::Success, false, done);
            } else if residue > 0 {
                code = Code::ShortPacket;
            }
            if trb.kind() == EVENT_DATA {
                if trb.has(ON_COMPLETION) {
                    self.report(key, trb.parameter, code, done - counted_from, IS_EVENT_DATA);
                }
                counted_from = done;
            } else if !reported_short
                && (trb.has(ON_COMPLETION) || residue > 0 && trb.has(ON_SHORT_PACKET))
            {
                self.report(key, address, code, residue, 0);
                reported_short = code == Code::ShortPacket;
            }
        }
        if let Some(endpoint) = self.endpoint(key) {
            endpoint.cursor = td.next;
        }
    }

    fn report(&mut self, (slot, index): Key, pointer: u64, code: Code, bytes: usize, flags: u32) {
        let mut event = Trb::event(TRANSFER_EVENT, pointer, code, slot);
        event.status |= u32::try_from(bytes).unwrap_or_default() & 0xff_ffff;
        event.control |= u32::from(index) << 16 | flags;
        self.post(event);
    }
}
