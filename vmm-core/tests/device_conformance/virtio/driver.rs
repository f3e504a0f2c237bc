//! The steps that every driver takes, through the modern or the legacy interface.

use std::collections::BTreeMap;
use std::sync::atomic::{Ordering, fence};

use super::guest::{Guest, PAGE, Part, VENDOR, get, set, wait};

pub(super) const INDIRECT: u64 = 1 << 28;
pub(super) const EVENT_IDX: u64 = 1 << 29;

/// A register's offset in the modern and in the legacy interface, and its bytes.
pub(super) type Register = (u64, u64, usize);
pub(super) const STATUS: Register = (0x14, 18, 1);
const QUEUE_SELECT: Register = (0x16, 14, 2);
const QUEUE_SIZE: Register = (0x18, 12, 2);
const CONFIG_VECTOR: Register = (0x10, 20, 2);
const QUEUE_VECTOR: Register = (0x1a, 22, 2);
/// Only the legacy interface has it.
pub(super) const QUEUE_ADDRESS: u64 = 8;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Interface {
    Modern,
    Legacy,
}

/// A queue in the legacy layout, which the modern interface takes, too.
#[derive(Debug, Clone, Copy)]
struct Ring {
    size: u64,
    descriptors: u64,
    available: u64,
    used: u64,
    descriptors_taken: u64,
    submitted: u64,
    completed: u64,
}

pub(super) struct Driver {
    pub(super) guest: Guest,
    interface: Interface,
    features: u64,
    rings: BTreeMap<u64, Ring>,
}

impl Driver {
    pub(super) fn new(guest: Guest, interface: Interface) -> Self {
        let mut driver = Self { guest, interface, features: 0, rings: BTreeMap::new() };
        driver.reset();
        driver
    }

    pub(super) fn get(&self, (modern, legacy, bytes): Register) -> u64 {
        match self.interface {
            Interface::Modern => get(&self.guest.mmio, self.guest.structure(1) + modern, bytes),
            Interface::Legacy => get(&self.guest.ports, self.guest.bar(0) + legacy, bytes),
        }
    }

    fn set(&self, (modern, legacy, bytes): Register, value: u64) {
        match self.interface {
            Interface::Modern => self.set_modern(modern, value, bytes),
            Interface::Legacy => self.set_legacy(legacy, value, bytes),
        }
    }

    fn set_modern(&self, at: u64, value: u64, bytes: usize) {
        set(&self.guest.mmio, self.guest.structure(1) + at, value, bytes);
    }

    pub(super) fn set_legacy(&self, at: u64, value: u64, bytes: usize) {
        set(&self.guest.ports, self.guest.bar(0) + at, value, bytes);
    }

    fn add_status(&self, bits: u64) {
        let status = self.get(STATUS) | bits;
        self.set(STATUS, status);
        assert_eq!(self.get(STATUS), status);
    }

    /// Resets the device, and sets ACKNOWLEDGE and DRIVER.
    pub(super) fn reset(&mut self) {
        self.set(STATUS, 0);
        assert_eq!(self.get(STATUS), 0);
        self.rings.clear();
        self.features = 0;
        self.add_status(1);
        self.add_status(2);
    }

    /// Takes features, all of which must be offered. A modern driver adds VERSION_1 and sets FEATURES_OK.
    pub(super) fn negotiate(&mut self, features: u64) {
        self.features = features;
        assert_eq!(self.get((0x04, 0, 4)) & features, features);
        self.set((0x0c, 4, 4), features);
        if self.interface == Interface::Modern {
            self.set_modern(0x08, 1, 4);
            self.set_modern(0x0c, 1, 4);
            self.add_status(8);
        }
    }

    /// Gives a queue of the largest size its memory. That enables a legacy queue.
    pub(super) fn describe_queue(&mut self, queue: u64) {
        self.set(QUEUE_SELECT, queue);
        let size = self.get(QUEUE_SIZE);
        assert!(size.is_power_of_two(), "queue {queue} has {size} entries");
        let descriptors = self.guest.allocate(3 * PAGE);
        let available = descriptors + 16 * size;
        let used = (available + 6 + 2 * size).next_multiple_of(4096);
        if self.interface == Interface::Legacy {
            self.set_legacy(QUEUE_ADDRESS, descriptors >> 12, 4);
        } else {
            for (at, address) in [(0x20, descriptors), (0x28, available), (0x30, used)] {
                self.set_modern(at, address, 4);
                self.set_modern(at + 4, 0, 4);
            }
        }
        let (descriptors_taken, submitted, completed) = (0, 0, 0);
        let ring =
            Ring { size, descriptors, available, used, descriptors_taken, submitted, completed };
        self.rings.insert(queue, ring);
    }

    pub(super) fn enable_queue(&self, queue: u64) {
        if self.interface == Interface::Modern {
            self.set(QUEUE_SELECT, queue);
            self.set_modern(0x1c, 1, 2);
        }
    }

    /// Describes and enables the first `count` queues.
    pub(super) fn add_queues(&mut self, count: u64) {
        for queue in 0..count {
            self.describe_queue(queue);
            self.enable_queue(queue);
        }
    }

    /// Enables MSI-X, with vector 0 for the configuration and the next ones for the queues. Drivers read each back.
    pub(super) fn use_msix(&self) {
        self.guest.enable_msix();
        self.set(CONFIG_VECTOR, 0);
        assert_eq!(self.get(CONFIG_VECTOR), 0);
        for queue in self.rings.keys() {
            self.set(QUEUE_SELECT, *queue);
            self.set(QUEUE_VECTOR, queue + 1);
            assert_eq!(self.get(QUEUE_VECTOR), queue + 1);
        }
    }

    pub(super) fn set_driver_ok(&self) {
        self.add_status(4);
    }

    pub(super) fn take_isr(&self) -> u64 {
        match self.interface {
            Interface::Modern => get(&self.guest.mmio, self.guest.structure(3), 1),
            Interface::Legacy => get(&self.guest.ports, self.guest.bar(0) + 19, 1),
        }
    }

    fn legacy_config(&self) -> u64 {
        if self.guest.has_msix() { 24 } else { 20 }
    }

    /// Reads a field of the device's configuration.
    pub(super) fn config(&self, at: u64, bytes: usize) -> u64 {
        match self.interface {
            Interface::Modern => get(&self.guest.mmio, self.guest.structure(4) + at, bytes),
            Interface::Legacy => {
                get(&self.guest.ports, self.guest.bar(0) + self.legacy_config() + at, bytes)
            }
        }
    }

    pub(super) fn set_config(&self, at: u64, value: u64, bytes: usize) {
        match self.interface {
            Interface::Modern => set(&self.guest.mmio, self.guest.structure(4) + at, value, bytes),
            Interface::Legacy => self.set_legacy(self.legacy_config() + at, value, bytes),
        }
    }

    fn put_descriptor(&self, at: u64, address: u64, bytes: usize, flags: u64, next: u64) {
        let rest = (bytes as u64) | (flags << 32) | (next << 48);
        self.guest.write(at, &[address.to_le_bytes(), rest.to_le_bytes()].concat());
    }

    fn put_chain(&self, table: u64, first: u64, parts: &[Part]) {
        let last = first + parts.len() as u64 - 1;
        for (index, part) in (first..).zip(parts) {
            let flags = u64::from(index < last) | (u64::from(part.is_writable) << 1);
            self.put_descriptor(table + 16 * index, part.address, part.bytes, flags, index + 1);
        }
    }

    /// Makes a chain available, in an indirect table if that was negotiated, and notifies the device.
    pub(super) fn submit(&mut self, queue: u64, parts: &[Part]) {
        let mut ring = self.rings[&queue];
        let head = ring.descriptors_taken;
        if self.features & INDIRECT == 0 {
            self.put_chain(ring.descriptors, head, parts);
            ring.descriptors_taken += parts.len() as u64;
        } else {
            let table = self.guest.allocate(16 * parts.len());
            self.put_chain(table, 0, parts);
            self.put_descriptor(ring.descriptors + 16 * head, table, 16 * parts.len(), 4, 0);
            ring.descriptors_taken += 1;
        }
        assert!(ring.descriptors_taken <= ring.size, "descriptors are not reused");
        let put = |at: u64, value: u64| {
            self.guest.write(ring.available + at, &value.to_le_bytes()[..2]);
        };
        put(4 + 2 * ring.submitted, head);
        // The used event: an interrupt for the next completion.
        put(4 + 2 * ring.size, ring.completed);
        fence(Ordering::SeqCst);
        put(2, ring.submitted + 1);
        ring.submitted += 1;
        self.rings.insert(queue, ring);
        if self.interface == Interface::Legacy {
            return self.set_legacy(16, queue, 2);
        }
        let step = self.guest.config(self.guest.capability(VENDOR, 2) + 16, 4);
        set(&self.guest.mmio, self.guest.structure(2) + step * queue, queue, 2);
    }

    /// Whether the device has completed a chain that [`Self::complete`] has not taken.
    pub(super) fn has_completion(&self, queue: u64) -> bool {
        let ring = self.rings[&queue];
        self.guest.read(ring.used + 2, 2) != ring.completed.to_le_bytes()[..2]
    }

    /// Waits for the next used chain. Returns how many bytes the device wrote.
    pub(super) fn complete(&mut self, queue: u64) -> usize {
        wait("a used buffer", || self.has_completion(queue));
        fence(Ordering::SeqCst);
        assert_eq!(self.get(STATUS) & 0x40, 0, "the device needs a reset");
        let ring = self.rings.get_mut(&queue).unwrap();
        let written = self.guest.read(ring.used + 8 + 8 * ring.completed, 4);
        ring.completed += 1;
        u32::from_le_bytes(written.try_into().unwrap()) as usize
    }

    /// Submits a chain and polls for it.
    pub(super) fn request(&mut self, queue: u64, parts: &[Part]) -> usize {
        self.submit(queue, parts);
        self.complete(queue)
    }
}
