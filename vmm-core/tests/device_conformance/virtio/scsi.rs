//! Drivers of virtio-scsi.

use tempfile::NamedTempFile;
use vmm_core::pc::Version;
use vmm_core::virtio::scsi_disk;

use super::driver::{Driver, EVENT_IDX, INDIRECT, Interface};
use super::guest::{Guest, PAGE, Part, disk, pattern};

const F_HOTPLUG: u64 = 1 << 1;
const F_CHANGE: u64 = 1 << 2;

const CONTROL: u64 = 0;
const EVENTS: u64 = 1;
const REQUESTS: u64 = 2;

const SENSE_SIZE: u64 = 20;
const CDB_SIZE: u64 = 24;

pub(super) fn guest(version: Version) -> (Guest, NamedTempFile) {
    let (file, open) = disk();
    let guest = Guest::new(version, move |root, resources| {
        root.add("scsi", scsi_disk(open(), resources.gate.clone()))
    });
    (guest, file)
}

/// Sends a command to the disk, which must succeed.
fn command(driver: &mut Driver, cdb: &[u8], data_out: &[Part], data_in: &[Part]) {
    let size = |field: u64| usize::try_from(driver.config(field, 4)).unwrap();
    let mut request = vec![0_u8; 19 + size(CDB_SIZE)];
    request[..4].copy_from_slice(&[1, 0, 0x40, 0]);
    request[19..19 + cdb.len()].copy_from_slice(cdb);
    let response = driver.guest.room(12 + size(SENSE_SIZE));
    let request = driver.guest.data(&request);
    driver.request(REQUESTS, &[&[request][..], data_out, &[response][..], data_in].concat());
    assert_eq!(driver.guest.content(response)[10..12], [0, 0], "command {:#x}", cdb[0]);
}

fn check_capacity(driver: &mut Driver) {
    let data = driver.guest.room(8);
    command(driver, &[0x25], &[], &[data]);
    assert_eq!(driver.guest.content(data), [0, 0, 0x1f, 0xff, 0, 0, 2, 0]);
}

/// It ignores `seg_max`: 2 MiB that do not begin with a page are 513 pieces. Its only recovery is a LUN reset.
#[test]
fn vioscsi_writes_its_largest_request_and_resets_the_lun() {
    for version in [Version::V1, Version::V2] {
        let (guest, file) = guest(version);
        let mut driver = Driver::new(guest, Interface::Modern);
        driver.negotiate(INDIRECT | EVENT_IDX | F_HOTPLUG | F_CHANGE);
        driver.add_queues(4);
        driver.use_msix();
        driver.set_driver_ok();
        let bytes = pattern(2 << 20);
        let pieces = std::iter::once(&bytes[..512]).chain(bytes[512..].chunks(PAGE));
        let pieces: Vec<Part> = pieces.map(|piece| driver.guest.data(piece)).collect();
        assert_eq!(pieces.len(), 513);
        command(&mut driver, &[0x2a, 0, 0, 0, 0, 0, 0, 0x10, 0], &pieces, &[]);
        assert!(std::fs::read(file.path()).unwrap().starts_with(&bytes));

        // The subtype, and the first byte of the LUN.
        let mut reset = [0_u8; 24];
        (reset[4], reset[8]) = (5, 1);
        let parts = [driver.guest.data(&reset), driver.guest.room(1)];
        driver.submit(CONTROL, &parts);
        driver.guest.wait_for_vector(CONTROL + 1);
        assert_eq!(driver.complete(CONTROL), 1);
        assert_eq!(driver.guest.content(parts[1]), [0], "function complete");
        check_capacity(&mut driver);
    }
}

/// It writes the sizes, through the legacy interface a byte at a time, and posts event buffers before DRIVER_OK. To
/// reset the bus it does all that again. Its sizes are the defaults; the second round's show that the writes arrive.
#[test]
fn freebsd_starts_and_resets_the_scsi_bus() {
    for (interface, width) in [(Interface::Modern, 4), (Interface::Legacy, 1)] {
        let (guest, _file) = guest(Version::V2);
        let mut driver = Driver::new(guest, interface);
        for sizes in [[96_u64, 32], [64, 16]] {
            driver.reset();
            driver.negotiate(INDIRECT | F_HOTPLUG);
            for (field, size) in [SENSE_SIZE, CDB_SIZE].into_iter().zip(sizes) {
                for at in (0..4_u64).step_by(width) {
                    driver.set_config(field + at, size >> (8 * at), width);
                }
            }
            (0..3).for_each(|queue| driver.describe_queue(queue));
            let event = driver.guest.room(16);
            driver.submit(EVENTS, &[event]);
            driver.use_msix();
            (0..3).for_each(|queue| driver.enable_queue(queue));
            driver.set_driver_ok();
            assert_eq!([SENSE_SIZE, CDB_SIZE].map(|field| driver.config(field, 4)), sizes);
            check_capacity(&mut driver);
            driver.guest.wait_for_vector(REQUESTS + 1);
        }
    }
}

/// It attaches the bus's devices before it sets up interrupts and DRIVER_OK.
#[test]
fn openbsd_probes_the_scsi_bus_before_driver_ok() {
    for interface in [Interface::Modern, Interface::Legacy] {
        let (guest, _file) = guest(Version::V2);
        let mut driver = Driver::new(guest, interface);
        driver.negotiate(INDIRECT);
        driver.add_queues(3);
        check_capacity(&mut driver);
        driver.use_msix();
        driver.set_driver_ok();
        check_capacity(&mut driver);
        driver.guest.wait_for_vector(REQUESTS + 1);
    }
}

/// It uses the legacy interface of a transitional device and enables only its ports. It sets up only the request queue,
/// and writes features and sizes afterwards. The operating system then finds a device that was reset.
#[test]
fn edk2_boots_from_a_scsi_disk_and_hands_it_over() {
    let (guest, _file) = guest(Version::V2);
    guest.set_config(0x04, 1, 2);
    let mut driver = Driver::new(guest, Interface::Legacy);
    assert_eq!([driver.config(28, 2), driver.config(30, 2)], [0, 1], "highest channel and target");
    driver.describe_queue(REQUESTS);
    driver.negotiate(0);
    driver.set_config(CDB_SIZE, 32, 4);
    driver.set_config(SENSE_SIZE, 96, 4);
    driver.set_driver_ok();
    check_capacity(&mut driver);
    driver.reset();

    driver.guest.set_config(0x04, 0b110, 2);
    let mut driver = Driver::new(driver.guest, Interface::Modern);
    driver.negotiate(INDIRECT | EVENT_IDX);
    driver.add_queues(3);
    driver.set_driver_ok();
    check_capacity(&mut driver);
}
