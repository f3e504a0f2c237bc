//! IDs, BARs and saved state, by machine type.

use proptest::prelude::*;
use vmm_core::pc::Version;
use vmm_core::virtio::{BalloonControl, ConsolePort, VsockHost};

use super::driver::{Driver, Interface, QUEUE_ADDRESS, STATUS};
use super::guest::{Guest, MSIX, VENDOR, get, set};
use super::{block, net, scsi};

fn rng(version: Version) -> Guest {
    Guest::new(version, |root, _| root.add_rng())
}

fn vsock(version: Version) -> Guest {
    Guest::new(version, |root, _| root.add_vsock(VsockHost::new().unwrap()))
}

fn console() -> Guest {
    Guest::new(Version::V2, |root, _| root.add_console(Some(ConsolePort::new().unwrap()), None))
}

/// FreeBSD takes the BARs of the virtio structures without mapping them. It then takes the BAR of the MSI-X table,
/// and only that one, which fails if it has it already.
fn freebsd_can_map_msix(guest: &Guest) -> bool {
    let msix = guest.capability(MSIX, 0);
    let [table, pending] = [4, 8].map(|field| guest.config(msix + field, 4) & 7);
    let mut taken = (1..=4).map(|kind| guest.config(guest.capability(VENDOR, kind) + 4, 1));
    table == pending && !taken.any(|bar| bar == table)
}

#[test]
fn freebsd_can_map_the_msix_table_on_q35_2_but_not_on_q35_1() {
    assert!(freebsd_can_map_msix(&rng(Version::V2)) && freebsd_can_map_msix(&vsock(Version::V2)));
    assert!(!freebsd_can_map_msix(&rng(Version::V1)));
}

/// Device ID, revision, subsystem ID, and the BARs' registers.
fn identity(guest: &Guest) -> ([u64; 3], [u64; 6]) {
    assert_eq!([guest.config(0x00, 2), guest.config(0x2c, 2)], [0x1af4; 2]);
    let ids = [guest.config(0x02, 2), guest.config(0x08, 1), guest.config(0x2e, 2)];
    (ids, [0x10, 0x14, 0x18, 0x1c, 0x20, 0x24].map(|register| guest.config(register, 4)))
}

#[test]
fn legacy_drivers_find_every_kind_that_they_know() {
    let balloon =
        Guest::new(Version::V2, |root, _| root.add_balloon(BalloonControl::new().unwrap()));
    let bars = [0xc001, 0xc010_0000, 0, 0, 0xc040_0000, 0];
    for (guest, device, subsystem) in [
        (net::nic(Version::V2, 1).0, 0x1000, 1),
        (block::guest(Version::V2).0, 0x1001, 2),
        (balloon, 0x1002, 5),
        (console(), 0x1003, 3),
        (scsi::guest(Version::V2).0, 0x1004, 8),
        (rng(Version::V2), 0x1005, 4),
    ] {
        assert_eq!(identity(&guest), ([device, 0, subsystem], bars));
    }
    let modern = ([0x1053, 1, 0x1100], [0, 0xc010_0000, 0, 0, 0xc040_0000, 0]);
    assert_eq!(identity(&vsock(Version::V2)), modern);
}

#[test]
fn q35_1_keeps_its_one_bar() {
    let guest = rng(Version::V1);
    assert_eq!(identity(&guest), ([0x1044, 1, 0x1044], [0xc000_0000, 0, 0, 0, 0, 0]));
    let msix = guest.capability(MSIX, 0);
    assert_eq!([4, 8].map(|field| guest.config(msix + field, 4)), [0x4000, 0x5000]);
    assert_eq!(guest.config(0x04, 2), 0b110, "it decodes no ports");
}

#[test]
fn a_state_fits_only_its_version_of_the_machine() {
    for saved in [Version::V1, Version::V2] {
        let state = rng(saved).save();
        for here in [Version::V1, Version::V2] {
            assert_eq!(rng(here).root.restore(&state).is_ok(), saved == here, "{saved:?} {here:?}");
        }
    }
}

#[test]
fn the_pci_access_capability_reaches_the_bar_that_it_names() {
    let guest = rng(Version::V2);
    let access = guest.capability(VENDOR, 5);
    let through = |bar: u64, offset: u64| {
        guest.set_config(access + 4, bar, 1);
        guest.set_config(access + 8, offset, 4);
        guest.set_config(access + 12, 2, 4);
        guest.config(access + 16, 2)
    };
    // The queue's size in both interfaces, and a BAR that does not exist.
    assert_eq!([through(4, 0x18), through(0, 12), through(2, 0x18)], [64, 64, 0]);
}

#[test]
fn msix_moves_the_legacy_device_configuration() {
    let (guest, _file) = block::guest(Version::V2);
    let port = |at: u64| get(&guest.ports, guest.bar(0) + at, 4);
    assert_eq!(port(20), 8192, "the capacity");
    guest.enable_msix();
    assert_eq!([port(20), port(24)], [0xffff_ffff, 8192]);
    assert_eq!(port(24 + 56), 1, "the last field");
}

#[test]
fn a_legacy_queue_address_of_zero_resets_the_device() {
    let mut driver = Driver::new(rng(Version::V2), Interface::Legacy);
    let address = |driver: &Driver| driver.get((0, QUEUE_ADDRESS, 4));
    assert_eq!(address(&driver), 0, "a driver takes any other queue to be in use");
    driver.add_queues(1);
    driver.set_driver_ok();
    assert_ne!(address(&driver), 0);
    driver.set_legacy(QUEUE_ADDRESS, 0, 4);
    assert_eq!((address(&driver), driver.get(STATUS)), (0, 0));
    // Saving is refused while a worker runs.
    driver.guest.root.save().unwrap();
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(32))]

    #[test]
    fn a_guest_that_mixes_the_interfaces_can_migrate(
        writes in proptest::collection::vec(
            (any::<bool>(), 0..20_u64, 0..3_u32, prop_oneof![0..16_u64, any::<u64>()]),
            0..60,
        ),
    ) {
        let mut guest = console();
        for (is_legacy, register, order, value) in writes {
            let (bus, base) = match is_legacy {
                true => (&guest.ports, guest.bar(0)),
                false => (&guest.mmio, guest.structure(1)),
            };
            set(bus, base + 2 * register, value, 1_usize << order);
        }
        let header = |guest: &Guest| [0, 4, 8, 12].map(|at| get(&guest.ports, guest.bar(0) + at, 4));
        let before = header(&guest);
        guest.migrate();
        prop_assert_eq!(header(&guest), before);
    }
}
