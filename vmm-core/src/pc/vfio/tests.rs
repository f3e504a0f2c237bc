//! What reaches the device, which is a file here, and what is emulated.

mod gpu;

use std::os::unix::fs::FileExt;

use super::windows::direct_ranges;
use super::*;
use crate::pc::fake::FakeBoard;
use crate::pci::{Bar, IrqMode};

/// A 64-bit BAR; power management, MSI and MSI-X with 2048 vectors; AER, then SR-IOV.
const REGISTERS: [(u64, u32); 14] = [
    (0x00, 0x10d3_8086),
    (0x04, 0x0010_0000),
    (0x10, 0xfe80_0004),
    (0x34, 0xc8),
    (0x3c, 0x0200),
    (0xc8, 0x0022_d001),
    (0xcc, 0x2000),
    (0xd0, 0x0080_a005),
    (0xa0, 0x07ff_0011),
    (0xa4, 0x2000),
    (0xa8, 0x1000),
    (0x100, 0x1401_0001),
    (0x140, 0x0001_0010),
    (0x1010, 0x1234_5678),
];

fn device() -> (File, Box<dyn PciFunction>) {
    let file = tempfile::tempfile().unwrap();
    file.set_len(0x5000).unwrap();
    for (offset, value) in REGISTERS {
        file.write_all_at(&value.to_le_bytes(), offset).unwrap();
    }
    let board = FakeBoard::new(1 << 20).unwrap();
    let function = Vfio::of_file(&board.resources, file.try_clone().unwrap()).unwrap();
    (file, Box::new(function))
}

fn word(read: impl FnOnce(&mut [u8])) -> u32 {
    let mut data = [0; 4];
    read(&mut data);
    u32::from_le_bytes(data)
}

#[test]
fn the_guest_sees_the_device_without_the_hosts_addresses() {
    let (_, mut function) = device();
    let bar = Bar::Memory64 { bytes: 0x4000, prefetchable: false };
    assert!(function.config().bars().eq([(0, bar)]));
    for (offset, expected) in [
        (0x00, 0x10d3_8086),
        (0x10, 4),
        (0x34, 0xc8),
        (0x3c, 0x0100),
        (0xc8, 0x0022_d001),
        (0xcc, 0x2000),
        (0xd0, 0x0080_a005),
        (0xa0, 0x007f_0011),
        (0x100, 0x1401_0001),
        (0x140, 0x0001_0000),
    ] {
        assert_eq!(word(|data| function.read_config(offset, data)), expected, "{offset:#x}");
    }
    assert_eq!(word(|data| function.bus_read(0, 0x10, data)), 0x1234_5678);
    assert_eq!(word(|data| function.bus_read(0, 0x3ffe, data)), u32::MAX);
    assert!(function.unsaveable().is_some() && function.bus_save().is_err());
}

#[test]
fn addresses_and_messages_never_reach_the_device() {
    let (file, mut function) = device();
    let held = |offset| word(|data| file.read_exact_at(data, offset).unwrap());
    function.bus_write_config(0x04, &[6, 0]);
    function.bus_write_config(0xcc, &[3]);
    function.bus_write_config(0x10, &0xc000_0000_u32.to_le_bytes());
    function.bus_write_config(0xd4, &0xfee0_0000_u32.to_le_bytes());
    function.bus_write_config(0xa2, &[0, 0x80]);
    function.bus_write(0, 0x2000, &0xfee0_0000_u32.to_le_bytes());
    function.bus_write(0, 0x20, &[9]);
    assert_eq!([0x04, 0xcc, 0x1020].map(held), [0x0010_0006, 0x2003, 9]);
    assert_eq!([0x10, 0xd4, 0xa0, 0x3000].map(held), [0xfe80_0004, 0, 0x07ff_0011, 0]);
    assert_eq!(function.config().bar_address(0), Some(0xc000_0000));
    assert_eq!(function.config().irq().mode(), IrqMode::Msix);
    function.bus_reset();
    assert_eq!(held(0x04), 0x0010_0000);
}

#[test]
fn pages_with_msix_structures_are_not_mapped() {
    let ranges = direct_ranges(0x8000, vec![0x5ff0..0x6010, 0x2000..0x2410]);
    assert_eq!(ranges, [0..0x2000, 0x3000..0x5000, 0x7000..0x8000]);
    assert!(direct_ranges(0x800, Vec::new()).is_empty());
    assert!(direct_ranges(0x2000, vec![0..0x50, 0x1000..0x1008]).is_empty());
}
