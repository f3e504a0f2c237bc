//! A Q35 bus with one virtio device, as firmware leaves it, and the guest's memory.

use std::cell::Cell;
use std::time::{Duration, Instant};

use tempfile::NamedTempFile;
use vm_memory::{Bytes, GuestAddress};
use vmm_core::bus::Bus;
use vmm_core::pc::fake::FakeBoard;
use vmm_core::pc::{Resources, Version, layout};
use vmm_core::pci::{PciError, PciRoot};
use vmm_core::state::Section;
use vmm_core::virtio::{BlockConfig, Image};

pub(super) const MSIX: u64 = 0x11;
pub(super) const VENDOR: u64 = 0x09;
pub(super) const PAGE: usize = 4096;

const SLOT: u8 = layout::SLOTS_PLUGGABLE.start;
/// The message data of vector 0.
const FIRST_MESSAGE: u64 = 0x40;

type Add = dyn Fn(&PciRoot, &Resources) -> Result<u8, PciError>;

/// A buffer in guest memory.
#[derive(Debug, Clone, Copy)]
pub(super) struct Part {
    pub(super) address: u64,
    pub(super) bytes: usize,
    pub(super) is_writable: bool,
}

pub(super) struct Guest {
    pub(super) root: PciRoot,
    pub(super) ports: Bus,
    pub(super) mmio: Bus,
    board: FakeBoard,
    version: Version,
    add: Box<Add>,
    free: Cell<u64>,
}

pub(super) fn get(bus: &Bus, address: u64, bytes: usize) -> u64 {
    let mut data = [0; 8];
    bus.read(address, &mut data[..bytes]);
    u64::from_le_bytes(data)
}

pub(super) fn set(bus: &Bus, address: u64, value: u64, bytes: usize) {
    bus.write(address, &value.to_le_bytes()[..bytes]);
}

pub(super) fn wait(what: &str, condition: impl Fn() -> bool) {
    let end = Instant::now() + Duration::from_secs(10);
    while !condition() {
        assert!(Instant::now() < end, "timed out waiting for {what}");
        std::thread::sleep(Duration::from_millis(1));
    }
}

/// Bytes that do not repeat from page to page.
pub(super) fn pattern(bytes: usize) -> Vec<u8> {
    (0..=250).cycle().take(bytes).collect()
}

/// A sparse image of 4 MiB, and a function that opens it.
pub(super) fn disk() -> (NamedTempFile, impl Fn() -> BlockConfig + 'static) {
    let file = NamedTempFile::new().unwrap();
    file.as_file().set_len(4 << 20).unwrap();
    let path = file.path().to_owned();
    let open =
        move || BlockConfig { image: Image::open(&path, false).unwrap(), serial: "disk0".into() };
    (file, open)
}

impl Guest {
    /// `add` adds the device, here and on the target of each migration.
    pub(super) fn new(
        version: Version,
        add: impl Fn(&PciRoot, &Resources) -> Result<u8, PciError> + 'static,
    ) -> Self {
        let board = FakeBoard::new(32 << 20).unwrap();
        let (root, ports, mmio) = board.pci_bus(version).unwrap();
        let free = Cell::new(2 << 20);
        let guest = Self { root, ports, mmio, board, version, add: Box::new(add), free };
        guest.add_device();
        for index in 0..6 {
            let register = 0x10 + 4 * index;
            guest.set_config(register, 0xffff_ffff, 4);
            let is_io = guest.config(register, 4) & 1 != 0;
            guest.set_config(register, if is_io { 0xc000 } else { 0xc000_0000 + (index << 20) }, 4);
        }
        guest.set_config(0x04, 0b111, 2);
        guest
    }

    fn add_device(&self) {
        assert_eq!((self.add)(&self.root, &self.board.resources).unwrap(), SLOT);
        self.root.lock_disks().unwrap();
    }

    pub(super) fn save(&self) -> Vec<Section> {
        self.root.pause().unwrap();
        self.root.save().unwrap()
    }

    /// Moves the device's state to a new bus and a new device.
    pub(super) fn migrate(&mut self) {
        let state = self.save();
        self.root.unlock_disks().unwrap();
        self.root.stop();
        (self.root, self.ports, self.mmio) = self.board.pci_bus(self.version).unwrap();
        self.add_device();
        self.root.restore(&state).unwrap();
        self.root.prepare_resume();
        self.root.resume().unwrap();
    }

    pub(super) fn config(&self, register: u64, bytes: usize) -> u64 {
        get(&self.mmio, layout::ECAM_START + (u64::from(SLOT) << 15) + register, bytes)
    }

    pub(super) fn set_config(&self, register: u64, value: u64, bytes: usize) {
        set(&self.mmio, layout::ECAM_START + (u64::from(SLOT) << 15) + register, value, bytes);
    }

    /// A BAR's address or first port.
    pub(super) fn bar(&self, index: u64) -> u64 {
        self.config(0x10 + 4 * index, 4) & !0xf
    }

    /// The offset of a capability; `kind` is the type of a virtio structure.
    pub(super) fn capability(&self, id: u64, kind: u64) -> u64 {
        let mut at = self.config(0x34, 1);
        while self.config(at, 1) != id || (id == VENDOR && self.config(at + 3, 1) != kind) {
            at = self.config(at + 1, 1);
            assert_ne!(at, 0, "no capability {id:#x} of type {kind}");
        }
        at
    }

    /// The address of a virtio structure.
    pub(super) fn structure(&self, kind: u64) -> u64 {
        let capability = self.capability(VENDOR, kind);
        self.bar(self.config(capability + 4, 1)) + self.config(capability + 8, 4)
    }

    pub(super) fn has_msix(&self) -> bool {
        self.config(self.capability(MSIX, 0) + 2, 2) & 0x8000 != 0
    }

    /// Programs and unmasks all vectors.
    pub(super) fn enable_msix(&self) {
        let capability = self.capability(MSIX, 0);
        let place = self.config(capability + 4, 4);
        let table = self.bar(place & 7) + (place & !7);
        for vector in 0..=(self.config(capability + 2, 2) & 0x7ff) {
            for (field, value) in [(0, 0xfee0_0000), (8, FIRST_MESSAGE + vector), (12, 0)] {
                set(&self.mmio, table + 16 * vector + field, value, 4);
            }
        }
        self.set_config(capability + 2, 0x8000, 2);
    }

    pub(super) fn wait_for_vector(&self, vector: u64) {
        wait("an MSI-X message", || {
            let messages = self.board.take_messages();
            messages.iter().any(|(_, data)| u64::from(*data) == FIRST_MESSAGE + vector)
        });
    }

    pub(super) fn intx(&self) -> bool {
        self.board.is_high(layout::PIRQ_GSI + u32::from(layout::pirq(SLOT, 0)))
    }

    /// Unused memory, which begins with a page and adjoins no other.
    pub(super) fn allocate(&self, bytes: usize) -> u64 {
        let taken = (bytes + 1).next_multiple_of(PAGE) as u64;
        self.free.replace(self.free.get() + taken)
    }

    pub(super) fn write(&self, address: u64, bytes: &[u8]) {
        self.board.resources.memory.write_slice(bytes, GuestAddress(address)).unwrap();
    }

    pub(super) fn read(&self, address: u64, bytes: usize) -> Vec<u8> {
        let mut data = vec![0; bytes];
        self.board.resources.memory.read_slice(&mut data, GuestAddress(address)).unwrap();
        data
    }

    /// A buffer for the device to read.
    pub(super) fn data(&self, bytes: &[u8]) -> Part {
        let address = self.allocate(bytes.len());
        self.write(address, bytes);
        Part { address, bytes: bytes.len(), is_writable: false }
    }

    /// A buffer for the device to fill. It holds bytes that no status has.
    pub(super) fn room(&self, bytes: usize) -> Part {
        Part { is_writable: true, ..self.data(&vec![0xee; bytes]) }
    }

    pub(super) fn content(&self, part: Part) -> Vec<u8> {
        self.read(part.address, part.bytes)
    }
}
