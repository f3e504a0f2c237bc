//! Addresses on the bus of a Q35 machine: what firmware would assign, for a kernel that is booted
//! without any, and the 64-bit window that holds what was assigned.

use std::ops::Range;

use super::{FUNCTIONS, Place};
use crate::pc::layout;
use crate::pci::card::Card;
use crate::pci::header::{COMMAND, INTERRUPT_LINE};
use crate::pci::port::{BUS_NUMBERS, IO_WINDOW, MEMORY_WINDOW, PREFETCHABLE_WINDOW};
use crate::pci::{Bar, PciConfig, PciRoot};

const GIB: u64 = 1 << 30;
const PORTS: usize = 0;
const MEMORY32: usize = 1;
const MEMORY64: usize = 2;
/// The granularity of a bridge's three windows.
const GRANULES: [u64; 3] = [1 << 12, 1 << 20, 1 << 20];

/// What is left of ports, 32-bit memory and 64-bit memory.
struct Free([Range<u64>; 3]);

impl Free {
    /// Assigns a function's BARs and enables it. One that does not fit is left to the kernel.
    fn assign(&mut self, card: &mut Card) {
        let mut bars = card.bars();
        bars.sort_by_key(|(_, bar)| std::cmp::Reverse(bar.size()));
        for (index, bar) in bars {
            let free = &mut self.0[match bar {
                Bar::Io(_) => PORTS,
                Bar::Memory64 { prefetchable: true, .. } => MEMORY64,
                _ => MEMORY32,
            }];
            // A BAR of its own page can be mapped, by KVM and by the guest.
            let size = if matches!(bar, Bar::Io(_)) { bar.size() } else { bar.size().max(4096) };
            let base = free.start.next_multiple_of(size);
            if base.saturating_add(size) <= free.end {
                free.start = base + size;
                let (offset, width) = bar.register(index);
                write_dwords(card, offset, &base.to_le_bytes()[..width]);
            }
        }
        let gsi = card.function().and_then(|function| function.config().irq().gsi());
        if let Some(gsi) = gsi {
            card.write_config(INTERRUPT_LINE, &gsi.to_le_bytes()[..1]);
        }
        card.write_config(COMMAND, &[0b111, 0]);
    }

    /// Skips to where a bridge's windows can begin or end, and says where that is.
    fn align(&mut self) -> [u64; 3] {
        [PORTS, MEMORY32, MEMORY64].map(|space| {
            self.0[space].start = self.0[space].start.next_multiple_of(GRANULES[space]);
            self.0[space].start
        })
    }
}

fn write_dwords(card: &mut Card, offset: usize, bytes: &[u8]) {
    for (offset, dword) in (offset..).step_by(4).zip(bytes.chunks(4)) {
        card.write_config(offset, dword);
    }
}

/// Sets a root port's windows. An empty one has its base above its limit.
fn set_windows(port: &mut Card, starts: [u64; 3], ends: [u64; 3]) {
    let [ports, memory, prefetchable] = [PORTS, MEMORY32, MEMORY64].map(|space| {
        let (start, end) = (starts[space], ends[space]);
        let (base, limit) = if start < end { (start, end - 1) } else { (0xffff_ffff, 0) };
        (base.to_le_bytes(), limit.to_le_bytes())
    });
    port.write_config(IO_WINDOW, &[ports.0[1], ports.1[1]]);
    port.write_config(MEMORY_WINDOW, &[&memory.0[2..4], &memory.1[2..4]].concat());
    let (base, limit) = prefetchable;
    let registers = [&base[2..4], &limit[2..4], &base[4..], &limit[4..]].concat();
    write_dwords(port, PREFETCHABLE_WINDOW, &registers);
}

/// First and last address of a root port's prefetchable window.
fn prefetchable_window(config: &PciConfig) -> (u64, u64) {
    let mut it = [0; 12];
    config.read(PREFETCHABLE_WINDOW, &mut it);
    let base = [0, 0, it[0] & 0xf0, it[1], it[4], it[5], it[6], it[7]];
    let limit = [0xff, 0xff, it[2] | 0x0f, it[3], it[8], it[9], it[10], it[11]];
    (u64::from_le_bytes(base), u64::from_le_bytes(limit))
}

impl PciRoot {
    /// Numbers the buses, assigns all BARs and enables all functions, which were just reset.
    pub(crate) fn assign_resources(&self) {
        let mut functions = self.lock();
        let functions = &mut *functions;
        let Some(q35) = &mut functions.q35 else { return };
        let mut free = Free([
            0x6000..0x1_0000,
            layout::ECAM_START + layout::ECAM_BYTES..layout::VIDEO_RAM_HOME,
            q35.memory_end.next_multiple_of(GIB)..1 << 52,
        ]);
        let on_bus_0 = q35.fixed.iter_mut().filter(|(place, _)| place.port.is_none());
        for card in on_bus_0.map(|(_, card)| card).chain(functions.slots.values_mut()) {
            free.assign(card);
        }
        for number in 0..FUNCTIONS {
            let starts = free.align();
            for (_, card) in q35.fixed.iter_mut().filter(|(place, _)| place.port == Some(number)) {
                free.assign(card);
            }
            let ends = free.align();
            if let Some(port) = q35.fixed.get_mut(&Place::root_port(number)) {
                port.write_config(BUS_NUMBERS, &[0, number + 1, number + 1, 0]);
                set_windows(port, starts, ends);
            }
        }
    }

    /// The 64-bit window of a Q35 machine: the whole GiB that hold all BARs and bridge windows
    /// above RAM, or [`layout::PCI_WINDOW64_BYTES`] behind RAM while there are none.
    pub(crate) fn window64(&self) -> Range<u64> {
        let functions = self.lock();
        let Some(q35) = &functions.q35 else { return 0..0 };
        let mut used = Vec::new();
        for (place, card) in &q35.fixed {
            let Some(config) = card.function().map(|function| function.config()) else { continue };
            if *place == Place::root_port(place.function) {
                used.push(prefetchable_window(config));
            }
            for (index, bar) in config.bars() {
                let base = config.bar_register(index, bar) & !(bar.size() - 1);
                used.push((base, base | (bar.size() - 1)));
            }
        }
        used.retain(|(first, last)| q35.memory_end <= *first && first < last && *last < 1 << 52);
        let firsts = used.iter().map(|(first, _)| *first);
        match firsts.min().zip(used.iter().map(|(_, last)| *last).max()) {
            Some((first, last)) => (first / GIB * GIB).max(q35.memory_end)..(last / GIB + 1) * GIB,
            None => {
                let start = q35.memory_end.next_multiple_of(GIB);
                start..start + layout::PCI_WINDOW64_BYTES
            }
        }
    }
}
