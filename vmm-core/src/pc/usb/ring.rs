//! Transfer request blocks (TRBs) and their rings in guest memory (xHCI 1.2 §4.9, §6.4).

use std::collections::VecDeque;
use std::sync::atomic::{Ordering, fence};

use serde::{Deserialize, Serialize};
use vm_memory::{Bytes, GuestAddress};

use super::transfer::Code;
use crate::memory::GuestMemory;

const LINK: u32 = 6;
const TOGGLE_CYCLE: u32 = 1 << 1;
/// Events that wait for room. Rings are not served meanwhile, so one transfer's events must fit.
const BACKLOG_MAX: usize = 8192;

pub(super) fn halves(value: u64) -> [u32; 2] {
    let [a, b, c, d, e, f, g, h] = value.to_le_bytes();
    [u32::from_le_bytes([a, b, c, d]), u32::from_le_bytes([e, f, g, h])]
}

pub(super) fn whole(low: u32, high: u32) -> u64 {
    u64::from(low) | u64::from(high) << 32
}

pub(super) fn read<const N: usize>(memory: &GuestMemory, address: u64) -> Option<[u32; N]> {
    let mut words = [0; N];
    for (word, offset) in words.iter_mut().zip((0..).step_by(4)) {
        *word = memory.read_obj(GuestAddress(address.checked_add(offset)?)).ok()?;
    }
    Some(words)
}

/// A write outside guest memory is dropped, as on a bus.
pub(super) fn write(memory: &GuestMemory, address: u64, words: &[u32]) {
    for (word, offset) in words.iter().zip((0..).step_by(4)) {
        let _ = memory.write_obj(*word, GuestAddress(address.saturating_add(offset)));
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Trb {
    pub(super) parameter: u64,
    pub(super) status: u32,
    pub(super) control: u32,
}

impl Trb {
    pub(super) fn kind(self) -> u32 {
        self.control >> 10 & 0x3f
    }

    pub(super) fn has(self, flag: u32) -> bool {
        self.control & flag != 0
    }

    pub(super) fn event(kind: u32, parameter: u64, code: Code, slot: u8) -> Self {
        Self { parameter, status: (code as u32) << 24, control: kind << 10 | u32::from(slot) << 24 }
    }
}

/// A position in a ring that the guest fills.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Cursor {
    pub(super) address: u64,
    pub(super) cycle: bool,
}

impl Cursor {
    /// From a pointer with the cycle state in bit 0.
    pub(super) fn of(pointer: u64) -> Self {
        Self { address: pointer & !0xf, cycle: pointer & 1 != 0 }
    }

    /// Moves past links, and returns the TRB there if the guest has handed it over. Each TRB read
    /// costs one of `budget`.
    pub(super) fn peek(&mut self, memory: &GuestMemory, budget: &mut u32) -> Option<Trb> {
        loop {
            *budget = budget.checked_sub(1)?;
            let [control] = read(memory, self.address.checked_add(12)?)?;
            if (control & 1 != 0) != self.cycle {
                return None;
            }
            fence(Ordering::Acquire);
            let [low, high, status] = read(memory, self.address)?;
            let trb = Trb { parameter: whole(low, high), status, control };
            if trb.kind() != LINK {
                return Some(trb);
            }
            self.address = trb.parameter & !0xf;
            self.cycle ^= trb.has(TOGGLE_CYCLE);
        }
    }

    pub(super) fn advance(&mut self) {
        self.address = self.address.wrapping_add(16);
    }
}

/// The event ring. It has one segment.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Events {
    /// ERSTSZ.
    pub(super) table_size: u32,
    /// ERSTBA.
    pub(super) table: u64,
    /// ERDP without its flags.
    pub(super) dequeue: u64,
    /// Base and number of entries, once the table has been read.
    segment: Option<(u64, u32)>,
    index: u32,
    /// The producer's cycle state is the opposite.
    wrapped: bool,
    backlog: VecDeque<Trb>,
}

impl Events {
    pub(super) fn is_valid(&self) -> bool {
        self.backlog.len() <= BACKLOG_MAX
            && self.segment.map_or(self.index == 0, |(_, size)| self.index < size)
    }

    /// Starts again at the first entry of the table's segment.
    pub(super) fn set_table(&mut self, table: u64) {
        (self.table, self.segment, self.index, self.wrapped) = (table & !0x3f, None, 0, false);
    }

    pub(super) fn push(&mut self, event: Trb) {
        if self.backlog.len() < BACKLOG_MAX {
            self.backlog.push_back(event);
        }
    }

    pub(super) fn is_blocked(&self) -> bool {
        !self.backlog.is_empty()
    }

    pub(super) fn has_unread(&self) -> bool {
        self.segment.is_some_and(|(base, _)| entry(base, self.index) != self.dequeue)
    }

    /// Writes the events that fit. Returns whether there were any.
    pub(super) fn flush(&mut self, memory: &GuestMemory) -> bool {
        if self.segment.is_none() && self.table_size > 0 && self.is_blocked() {
            let found = read(memory, self.table)
                .map(|[low, high, size]| (whole(low, high) & !0x3f, size & 0xffff));
            self.segment = found.filter(|(_, size)| *size > 1);
        }
        let Some((base, size)) = self.segment else { return false };
        let waiting = self.backlog.len();
        while entry(base, (self.index + 1) % size) != self.dequeue
            && let Some(event) = self.backlog.pop_front()
        {
            let (address, [low, high]) = (entry(base, self.index), halves(event.parameter));
            write(memory, address, &[low, high, event.status]);
            // The cycle bit hands the entry to the guest.
            fence(Ordering::Release);
            write(memory, address.saturating_add(12), &[event.control | u32::from(!self.wrapped)]);
            self.index = (self.index + 1) % size;
            self.wrapped ^= self.index == 0;
        }
        self.backlog.len() < waiting
    }
}

fn entry(base: u64, index: u32) -> u64 {
    base.wrapping_add(u64::from(index) * 16)
}
