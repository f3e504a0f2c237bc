//! Virtio devices on the bus of `q35-2`: their addresses, hot-plug and ioeventfds.

use std::os::unix::net::UnixDatagram;
use std::sync::Arc;

use super::{ecam, read};
use crate::interrupt::fake::FakePlatform;
use crate::pc::fake::FakeBoard;
use crate::pc::{DriveBus, NicModel, Version};
use crate::pci::NewDevice;
use crate::virtio::{NetConfig, Tap};

#[test]
fn a_full_bus_has_ports_for_every_device() {
    let board = FakeBoard::new(1 << 20).unwrap();
    let (root, ports, mmio) = board.pci_bus(Version::V2).unwrap();
    let slots: Vec<u8> = std::iter::from_fn(|| root.add_rng().ok()).collect();
    assert_eq!(slots.len(), 26);
    root.assign_resources();
    for (slot, port) in slots.into_iter().zip((0x6000_u64..).step_by(128)) {
        let bar = |register: u64| u64::from(read(&mmio, ecam([0, slot.into(), 0], register)));
        assert_eq!(bar(0x10), port | 1);
        assert_eq!(read(&ports, port + 12), 64, "the queue's size");
        assert_eq!(read(&mmio, bar(0x20) + 0x18), 0xffff_0040, "the same, and no vector");
        assert_eq!(read(&mmio, bar(0x14) + 12), 1, "a masked vector");
    }
}

#[test]
fn a_hot_plugged_device_is_transitional_also_after_a_migration_and_a_reboot() {
    let board = FakeBoard::new(1 << 20).unwrap();
    let [(source, ..), (target, _, mmio)] = [(); 2].map(|()| board.pci_bus(Version::V2).unwrap());
    for root in [&source, &target] {
        let tap = Tap::stand_in(vec![UnixDatagram::unbound().unwrap().into()]);
        let nic = NetConfig { tap, vhost: Vec::new(), mac: [2, 0, 0, 0, 0, 1], mtu: None };
        let slot = root.plug_on(NewDevice::Nic(nic), DriveBus::Virtio, NicModel::Virtio);
        assert_eq!(slot.unwrap(), 3);
    }
    target.restore(&source.save().unwrap()).unwrap();
    target.reset();
    // The IDs, BAR 0, and the MSI-X table's place.
    let registers = [0x00, 0x10, 0x44].map(|register| read(&mmio, ecam([0, 3, 0], register)));
    assert_eq!(registers, [0x1000_1af4, 1, 1]);
}

#[test]
fn ioeventfds_are_on_the_interface_that_the_driver_uses() {
    let (mut board, platform) = (FakeBoard::new(1 << 20).unwrap(), FakePlatform::default());
    board.resources.platform = Arc::new(platform.clone());
    let (root, ports, mmio) = board.pci_bus(Version::V2).unwrap();
    root.add_rng().unwrap();
    root.assign_resources();
    let doorbells = || {
        let record = platform.record.lock().unwrap();
        let ports: Vec<(u64, u16)> = record.port_doorbells.iter().copied().collect();
        let addresses: Vec<u64> = record.doorbells.keys().copied().collect();
        (ports, addresses)
    };
    ports.write(0x6012, &[7]);
    assert_eq!(doorbells(), (vec![(0x6010, 0)], vec![]));
    ports.write(0x6012, &[0]);

    let base = u64::from(read(&mmio, ecam([0, 3, 0], 0x20)));
    // The second word of the features, and in it VERSION_1.
    mmio.write(base + 0x08, &1_u32.to_le_bytes());
    mmio.write(base + 0x0c, &1_u32.to_le_bytes());
    mmio.write(base + 0x14, &[0xf]);
    assert_eq!(doorbells(), (vec![], vec![base + 0x3000]));
}
