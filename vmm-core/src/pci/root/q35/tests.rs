//! The bus of a Q35 machine without KVM, with a function that has every kind of BAR and interrupt.

mod virtio;

use super::*;
use crate::legacy::watchdog::Watchdog;
use crate::pc::fake::FakeBoard;
use crate::pc::{Device, DeviceState};
use crate::pci::{Bar, Identity, PciConfig, PciIrq, PciLayout, ROM_BAR};
use crate::virtio::DeviceError;

const GIB: u64 = 1 << 30;
/// Bus, slot and function of the probe, and of its root port.
const PROBE: [u64; 3] = [1, 0, 0];
const PORT: [u64; 3] = [0, 30, 0];
const MSI: u64 = 0x40;
const MSIX: u64 = 0x50;

/// Each BAR reads as its index.
#[derive(Debug)]
struct Probe(PciConfig);

impl Device for Probe {
    fn name(&self) -> &'static str {
        "probe"
    }

    fn reset(&mut self) {}

    fn save(&self) -> Result<DeviceState, DeviceError> {
        DeviceState::encode("probe", 1, &())
    }

    fn restore(&mut self, state: &DeviceState) -> Result<(), DeviceError> {
        state.decode("probe", 1)
    }
}

impl PciFunction for Probe {
    fn config(&self) -> &PciConfig {
        &self.0
    }

    fn config_mut(&mut self) -> &mut PciConfig {
        &mut self.0
    }

    fn read_bar(&mut self, bar: usize, _: u64, data: &mut [u8]) {
        data.fill(u8::try_from(bar).unwrap());
    }

    fn write_bar(&mut self, _: usize, _: u64, _: &[u8]) {}
}

struct Rig {
    board: FakeBoard,
    root: PciRoot,
    pio: Bus,
    mmio: Bus,
    irq: PciIrq,
}

impl Rig {
    fn new() -> Self {
        let board = FakeBoard::new(1 << 20).unwrap();
        let it = board.resources.clone();
        let mut config = PciConfig::new(Identity {
            vendor: 0x1234,
            device: 0x5678,
            revision: 0,
            class: [0xff, 0, 0],
            subsystem_vendor: 0,
            subsystem: 0,
        });
        config.add_bar(0, Bar::Io(32));
        config.add_bar(1, Bar::Memory32 { bytes: 0x2000, prefetchable: false });
        config.add_bar(2, Bar::Memory64 { bytes: 8 * GIB, prefetchable: true });
        config.add_bar(ROM_BAR, Bar::Rom(0x1_0000));
        config.add_intx();
        config.add_msi(it.platform.as_ref(), 4).unwrap();
        config.add_msix(it.platform.as_ref(), 2, (1, 0x1000), (1, 0x1800)).unwrap();
        let irq = config.irq().clone();

        let root = PciRoot::new(PciLayout::default(), it.memory, it.platform, it.gate, it.events);
        root.use_q35(Version::V1, board.chipset.clone(), board.lines.clone(), 5 * GIB);
        let probe: Box<dyn PciFunction> = Box::new(Probe(config));
        root.add_behind_root_port(vec![probe], Link::SLOWEST).unwrap();
        let (mut pio, mut mmio) = (Bus::default(), Bus::default());
        let pm_ports = Arc::new(Mutex::new(Watchdog::default()));
        root.attach_q35(&mut pio, &mut mmio, board.notify(), pm_ports).unwrap();
        Self { board, root, pio, mmio, irq }
    }

    fn assigned() -> Self {
        let rig = Self::new();
        rig.root.assign_resources();
        rig
    }

    fn get(&self, function: [u64; 3], register: u64) -> u32 {
        read(&self.mmio, ecam(function, register))
    }

    fn set(&self, function: [u64; 3], register: u64, value: u32) {
        self.mmio.write(ecam(function, register), &value.to_le_bytes());
    }
}

fn ecam([bus, slot, function]: [u64; 3], register: u64) -> u64 {
    layout::ECAM_START + (bus << 20) + (slot << 15) + (function << 12) + register
}

fn read(bus: &Bus, address: u64) -> u32 {
    let mut data = [0; 4];
    bus.read(address, &mut data);
    u32::from_le_bytes(data)
}

#[test]
fn a_function_appears_on_the_bus_that_its_root_port_is_given() {
    let rig = Rig::new();
    assert_eq!((rig.get(PORT, 0), rig.get(PROBE, 0)), (0x000c_1b36, u32::MAX));
    rig.set(PORT, 0x18, 0x07_0700);
    let ids = [[7, 0, 0], [7, 1, 0], [7, 0, 1], PROBE].map(|function| rig.get(function, 0));
    assert_eq!(ids, [0x5678_1234, u32::MAX, u32::MAX, u32::MAX]);
    assert_eq!(rig.get(PORT, 0x100), 0, "no extended capabilities");
}

#[test]
fn bars_report_their_sizes() {
    let rig = Rig::new();
    rig.set(PORT, 0x18, 0x01_0100);
    let sized = [0x10, 0x14, 0x18, 0x1c, 0x20, 0x30].map(|register| {
        rig.set(PROBE, register, u32::MAX);
        rig.get(PROBE, register)
    });
    assert_eq!(sized, [0xffff_ffe1, 0xffff_e000, 0xc, 0xffff_fffe, 0, 0xffff_0001]);
}

#[test]
fn a_kernel_finds_all_bars_assigned_inside_the_windows() {
    assert_eq!(Rig::new().root.window64(), 5 * GIB..37 * GIB);
    let rig = Rig::assigned();
    let bars = [0x10, 0x14, 0x18, 0x1c, 0x30].map(|register| rig.get(PROBE, register));
    assert_eq!(bars, [0x6001, 0xc001_0000, 0xc, 2, 0xc000_0000]);
    let windows = [0x1c, 0x20, 0x24, 0x28, 0x2c].map(|register| rig.get(PORT, register));
    assert_eq!(windows, [0x6060, 0xc000_c000, 0xfff1_4001, 1, 3]);
    assert_eq!(rig.root.window64(), 5 * GIB..16 * GIB);

    assert_eq!([0x601c, 0x6020].map(|port| read(&rig.pio, port)), [0, u32::MAX]);
    let memory = [0xc001_0000, 16 * GIB - 4, 0xc000_0000].map(|at| read(&rig.mmio, at));
    assert_eq!(memory, [0x0101_0101, 0x0202_0202, u32::MAX], "the ROM is not enabled");
    rig.root.reset();
    assert_eq!([read(&rig.pio, 0x6000), read(&rig.mmio, 0xc001_0000)], [u32::MAX; 2]);
}

#[test]
fn messages_replace_the_pin() {
    let rig = Rig::assigned();
    rig.irq.set_level(true);
    assert!(rig.board.is_high(16) && !rig.irq.send(0));

    // Two of the four vectors.
    for (register, value) in [(4, 0xfee0_0000), (12, 0x60), (0, 0x11 << 16)] {
        rig.set(PROBE, MSI + register, value);
    }
    assert!(!rig.board.is_high(16) && rig.irq.send(1) && rig.irq.send(2));
    assert_eq!(rig.board.take_messages(), [(0xfee0_0000, 0x61), (0xfee0_0000, 0x60)]);

    rig.set(PROBE, MSI, 0);
    rig.set(PROBE, MSIX, 1 << 31);
    assert!(rig.irq.send(1));
    assert_eq!((rig.board.take_messages().len(), read(&rig.mmio, 0xc001_1800)), (0, 0b10));
    for (word, value) in [(0, 0xfee0_1000_u32), (8, 0x70), (12, 0)] {
        rig.mmio.write(0xc001_1010 + word, &value.to_le_bytes());
    }
    assert_eq!(rig.board.take_messages(), [(0xfee0_1000, 0x70)]);
}

#[test]
fn a_saved_bus_keeps_its_addresses_routes_and_levels() {
    let (source, target) = (Rig::assigned(), Rig::new());
    source.set([0, 31, 0], 0x60, 0x8080_800b);
    source.irq.set_level(true);
    source.root.resume().unwrap();
    assert!(matches!(source.root.save(), Err(PciError::NotPaused { .. })));
    source.root.pause().unwrap();
    let saved = source.root.save().unwrap();
    target.root.restore(&saved).unwrap();
    assert_eq!(read(&target.mmio, 8 * GIB), 0x0202_0202);
    assert!(target.board.is_high(16) && target.board.is_high(11));
    target.root.reset();
    assert!(!target.board.is_high(16) && !target.board.is_high(11));

    let other = Rig::new();
    other.root.add_rng().unwrap();
    assert!(other.root.restore(&saved).is_err());
}
