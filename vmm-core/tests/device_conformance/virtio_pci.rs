//! The modern virtio transport over PCI (virtio 1.2 §4.1) against QEMU's, with a disk behind it.

use std::cell::Cell;

use crate::compare::{Known, Random, compare};
use crate::guest::{DISK_BYTES, FILLED_BYTES, Guest, Hardware, INTX, Reg, bar, config, mmio};

#[rustfmt::skip]
const KNOWN: &[Known] = &[
    ("PCI class", 0x80_0000, "a disk is \"other mass storage\", not SCSI; drivers match the device ID"),
    ("transport features 1", 0x100, "a queue cannot be reset alone"),
    ("status with a feature that is not offered", FEATURES_OK, "we refuse it (virtio 1.2 §2.2.2); QEMU drops the feature"),
];

const DRIVER: u32 = 3;
const DRIVER_OK: u32 = 4;
const FEATURES_OK: u32 = 8;
const INDIRECT: u32 = 1 << 28;
const EVENT_INDEX: u32 = 1 << 29;
const QUEUES: u32 = 4;

/// Flags of a descriptor.
const NEXT: u32 = 1;
const WRITABLE: u32 = 2;
const TABLE: u32 = 4;

/// Each queue has 64 KiB from here: descriptors, then the available and the used ring.
const RINGS: u32 = 0x10_0000;
const AVAILABLE: u32 = 0x1000;
const USED: u32 = 0x2000;
const INDIRECT_TABLE: u32 = 0x20_0000;
const HEADER: u32 = 0x20_1000;
const RESULT: u32 = 0x20_2000;
const DATA: u32 = 0x30_0000;

/// Where the capabilities put the structures.
#[derive(Default)]
struct Layout {
    /// By `cfg_type`: 1 common, 2 doorbells, 3 ISR, 4 device.
    structures: [u32; 5],
    doorbell_step: u32,
    /// The MSI-X capability, its table and its pending bits.
    msix: [u32; 3],
}

impl Layout {
    fn find(guest: &Guest) -> Self {
        let word = |offset: u32| guest.get(config("capability", offset));
        let in_bar = |place: u32| bar(place & 7) + (place & !7);
        let (mut layout, mut at) = (Self::default(), word(0x34) & 0xfc);
        while at != 0 {
            let [id, next, _, kind] = word(at).to_le_bytes();
            if id == 0x11 {
                layout.msix = [at, in_bar(word(at + 4)), in_bar(word(at + 8))];
            } else if id == 9 && (1..=4).contains(&kind) {
                layout.structures[usize::from(kind)] = bar(word(at + 4) & 7) + word(at + 8);
                if kind == 2 {
                    layout.doorbell_step = word(at + 16);
                }
            }
            at = next.into();
        }
        layout
    }

    fn common(&self, name: &'static str, offset: u32, bytes: usize) -> Reg {
        mmio(name, self.structures[1] + offset).sized(bytes)
    }

    fn status(&self) -> Reg {
        self.common("status", 0x14, 1)
    }

    fn isr(&self) -> Reg {
        mmio("ISR", self.structures[3]).sized(1)
    }

    fn select_queue(&self, guest: &Guest, index: u32) {
        guest.set(self.common("queue select", 0x16, 2), index);
    }

    /// Resets the device, and asks for these halves of the features.
    fn negotiate(&self, guest: &Guest, features: [u32; 2], when: &str) {
        guest.step(format!("reset, and ask for the features {features:x?}"));
        guest.set(self.status(), 0);
        guest.see(self.status());
        guest.see(self.isr());
        guest.set(self.status(), DRIVER);
        for (select, half) in (0..).zip(features) {
            guest.set(self.common("device feature select", 0, 4), select);
            let offered = guest.get(self.common("device features", 4, 4));
            let transport = if select == 0 { INDIRECT | EVENT_INDEX } else { 0x1ff };
            guest.note(&format!("transport features {select}"), offered & transport);
            guest.set(self.common("driver feature select", 8, 4), select);
            guest.set(self.common("driver features", 12, 4), half);
            guest.see(self.common("driver features", 12, 4));
        }
        guest.set(self.status(), DRIVER | FEATURES_OK);
        guest.see_when(self.status(), when);
    }
}

struct Queue {
    base: u32,
    size: u32,
    doorbell: Reg,
    index: u32,
    /// Requests so far.
    count: Cell<u32>,
}

impl Queue {
    fn set_up(guest: &Guest, random: &mut Random, layout: &Layout, index: u32) -> Self {
        let (base, size) = (RINGS + (index << 16), 4_u32 << random.below(7));
        // The last vector does not exist.
        let vector = random.below(QUEUES + 2);
        guest.step(format!("set queue {index} up with {size} entries and vector {vector}"));
        guest.clear(base, 0x3000);
        layout.select_queue(guest, index);
        let registers = [
            (layout.common("queue size", 0x18, 2), size),
            (layout.common("queue vector", 0x1a, 2), vector),
            (layout.common("queue descriptors", 0x20, 4), base),
            (layout.common("queue driver area", 0x28, 4), base + AVAILABLE),
            (layout.common("queue device area", 0x30, 4), base + USED),
            (layout.common("queue enable", 0x1c, 2), 1),
        ];
        for (register, value) in registers {
            guest.see_when(register, "after a reset");
            guest.set(register, value);
            guest.see(register);
        }
        let offset = guest.see(layout.common("queue doorbell", 0x1e, 2)) * layout.doorbell_step;
        let doorbell = mmio("doorbell", layout.structures[2] + offset).sized(2);
        Self { base, size, doorbell, index, count: Cell::new(0) }
    }

    /// Sends a read, a write, a flush, an unknown request or a write beyond the end, and waits for its answer.
    fn request(&self, guest: &Guest, random: &mut Random, may_be_indirect: bool) {
        let (sector, bytes) = (random.below(2000), 512 * (1 + random.below(16)));
        let (kind, sector) =
            random.pick(&[(0, sector), (1, sector), (4, 0), (99, 0), (1, DISK_BYTES / 512)]);
        let (is_indirect, head) = (may_be_indirect && random.flip(), random.below(self.size - 2));
        let form = if is_indirect { "indirect" } else { "direct" };
        guest.step(format!("queue {}: {form} request {kind}, {bytes} at {sector}", self.index));
        guest.put(HEADER, &[kind, 0, sector, 0]);
        guest.put(RESULT, &[0xff]);
        guest.store(DATA, &random.bytes(bytes));
        let data = match kind {
            0 => Some([DATA, bytes, NEXT | WRITABLE]),
            1 => Some([DATA, bytes, NEXT]),
            _ => None,
        };
        let buffers = [Some([HEADER, 16, NEXT]), data, Some([RESULT, 1, WRITABLE])];
        let (table, mut at) = if is_indirect { (INDIRECT_TABLE, 0) } else { (self.base, head) };
        for [address, bytes, flags] in buffers.into_iter().flatten() {
            guest.put(table + 16 * at, &[address, 0, bytes, flags | ((at + 1) << 16)]);
            at += 1;
        }
        if is_indirect {
            guest.put(self.base + 16 * head, &[INDIRECT_TABLE, 0, 16 * at, TABLE]);
        }

        let count = self.count.replace(self.count.get() + 1);
        let put = |offset: u32, value: u32| {
            guest.store(self.base + AVAILABLE + offset, &value.to_le_bytes()[..2]);
        };
        put(4 + 2 * (count % self.size), head);
        // With event indexes, this asks for an interrupt.
        put(4 + 2 * self.size, count);
        put(2, count + 1);
        guest.set(self.doorbell, self.index);
        guest.wait("the used ring", || guest.word(self.base + USED) >> 16 == count + 1);
        let used = self.base + USED + 4 + 8 * (count % self.size);
        guest.note("used descriptor", guest.word(used));
        guest.note("used length", guest.word(used + 4));
        guest.note("request status", guest.word(RESULT));
        guest.note_data("the buffer", &guest.load(DATA, bytes));
    }
}

fn start(guest: &Guest, random: &mut Random, layout: &Layout) -> (Vec<Queue>, bool) {
    let features = random.word() & (INDIRECT | EVENT_INDEX);
    // With flush, several queues and version 1.
    layout.negotiate(guest, [features | (1 << 9) | (1 << 12), 1], "");
    let vector = layout.common("configuration vector", 0x10, 2);
    guest.see_when(vector, "after a reset");
    guest.set(vector, random.below(QUEUES + 2));
    guest.see(vector);
    guest.see(layout.common("queues", 0x12, 2));
    guest.see(mmio("capacity", layout.structures[4]));
    layout.select_queue(guest, QUEUES);
    guest.see(layout.common("size of a queue that does not exist", 0x18, 2));
    let queues = (0..QUEUES).map(|index| Queue::set_up(guest, random, layout, index)).collect();
    guest.set(layout.status(), DRIVER | FEATURES_OK | DRIVER_OK);
    guest.see(layout.status());
    (queues, features & INDIRECT != 0)
}

/// With MSI-X on and its vector masked, a request leaves a pending bit and no INTx.
fn use_masked_msix(guest: &Guest, random: &mut Random, layout: &Layout, queue: &Queue) {
    let ([capability, table, pending], vector) = (layout.msix, random.below(QUEUES + 1));
    guest.step(format!("give queue {} the masked vector {vector}", queue.index));
    let control = config("MSI-X control", capability + 2).sized(2);
    guest.set_bits(control, 0x8000);
    guest.see(control);
    let entry = mmio("MSI-X entry", table + 16 * vector);
    for (offset, value) in [(0, 0xfee0_0000), (8, 0x41)] {
        guest.set(entry.plus(offset), value);
    }
    for offset in [0, 4, 8, 12] {
        guest.see(entry.plus(offset));
    }
    layout.select_queue(guest, queue.index);
    guest.set(layout.common("queue vector", 0x1a, 2), vector);
    queue.request(guest, random, false);
    let pending = mmio("MSI-X pending bits", pending);
    guest.wait("the pending bit", || guest.get(pending) != 0);
    guest.see(pending);
    guest.see_line("INTx", INTX);
}

#[test]
fn the_virtio_transport_matches_qemu() {
    compare(Hardware::VirtioDisk, KNOWN, |guest, random| {
        guest.enable_pci();
        let layout = Layout::find(guest);
        layout.negotiate(guest, [0, (1 << 31) | 1], "with a feature that is not offered");
        for _ in 0..3 {
            let (queues, may_be_indirect) = start(guest, random, &layout);
            for _ in 0..30 {
                queues[random.below(QUEUES) as usize].request(guest, random, may_be_indirect);
                guest.wait("INTx", || guest.is_high(INTX));
                for _ in 0..2 {
                    let status = guest.get(config("PCI status", 6).sized(2));
                    guest.note("the interrupt in the PCI status", status & 8);
                    guest.see(layout.isr());
                    guest.see_line("INTx", INTX);
                }
            }
        }
        let (queues, _) = start(guest, random, &layout);
        use_masked_msix(guest, random, &layout, &queues[0]);
        guest.note_data("the disk", &guest.disk(FILLED_BYTES));
    });
}
