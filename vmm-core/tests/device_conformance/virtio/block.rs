//! Drivers of virtio-blk.

use tempfile::NamedTempFile;
use vmm_core::pc::Version;

use super::driver::{Driver, INDIRECT, Interface};
use super::guest::{Guest, PAGE, Part, disk, pattern, wait};

const F_SEG_MAX: u64 = 1 << 2;
const F_FLUSH: u64 = 1 << 9;
const F_CONFIG_WCE: u64 = 1 << 11;
const F_MQ: u64 = 1 << 12;

const READ: u64 = 0;
const WRITE: u64 = 1;
const FLUSH: u64 = 4;
const GET_ID: u64 = 8;

pub(super) fn guest(version: Version) -> (Guest, NamedTempFile) {
    let (file, open) = disk();
    (Guest::new(version, move |root, _| root.add_block(open())), file)
}

/// Submits a request for sector 0. Returns its status byte.
fn submit(driver: &mut Driver, queue: u64, kind: u64, data: &[Part]) -> Part {
    let header = driver.guest.data(&[kind.to_le_bytes(), [0; 8]].concat());
    let status = driver.guest.room(1);
    driver.submit(queue, &[&[header][..], data, &[status][..]].concat());
    status
}

fn succeed(driver: &mut Driver, queue: u64, kind: u64, data: &[Part]) {
    let status = submit(driver, queue, kind, data);
    driver.complete(queue);
    assert_eq!(driver.guest.content(status), [0], "request type {kind}");
}

/// Writes as many scattered pages as `seg_max` allows, and flushes.
fn write_the_most(driver: &mut Driver, queue: u64, file: &NamedTempFile) {
    let bytes = pattern(usize::try_from(driver.config(12, 4)).unwrap() * PAGE);
    let pages: Vec<Part> = bytes.chunks(PAGE).map(|page| driver.guest.data(page)).collect();
    succeed(driver, queue, WRITE, &pages);
    succeed(driver, queue, FLUSH, &[]);
    assert!(std::fs::read(file.path()).unwrap().starts_with(&bytes));
}

fn check_serial(driver: &mut Driver) {
    let serial = driver.guest.room(20);
    succeed(driver, 0, GET_ID, &[serial]);
    assert!(driver.guest.content(serial).starts_with(b"disk0\0"));
}

/// It sets up a queue for each CPU, and so not all. For a crash dump it starts again with one queue, no indirect
/// descriptors, and polls.
#[test]
fn viostor_writes_its_largest_request_and_a_crash_dump() {
    for version in [Version::V1, Version::V2] {
        let (guest, file) = guest(version);
        let mut driver = Driver::new(guest, Interface::Modern);
        driver.negotiate(INDIRECT | F_SEG_MAX | F_FLUSH | F_MQ);
        assert_eq!(driver.config(34, 2), 4, "queues");
        driver.add_queues(2);
        driver.use_msix();
        driver.set_driver_ok();
        check_serial(&mut driver);
        write_the_most(&mut driver, 1, &file);
        driver.guest.wait_for_vector(2);

        driver.reset();
        driver.negotiate(F_SEG_MAX | F_FLUSH | F_MQ);
        driver.add_queues(1);
        driver.set_driver_ok();
        let dump = driver.guest.data(&[7; 512]);
        succeed(&mut driver, 0, WRITE, &[dump]);
        assert!(std::fs::read(file.path()).unwrap().starts_with(&[7; 512]));
    }
}

/// It assigns the vectors after it has described the queue, and enables the queue last.
#[test]
fn freebsd_gets_disk_interrupts_also_after_a_migration() {
    for interface in [Interface::Modern, Interface::Legacy] {
        let (guest, file) = guest(Version::V2);
        let mut driver = Driver::new(guest, interface);
        driver.negotiate(INDIRECT | F_SEG_MAX | F_FLUSH | F_CONFIG_WCE);
        assert_eq!([driver.config(0, 4), driver.config(32, 1)], [8192, 1]);
        driver.describe_queue(0);
        driver.use_msix();
        driver.enable_queue(0);
        driver.set_driver_ok();
        check_serial(&mut driver);
        driver.guest.wait_for_vector(1);
        // `sysctl dev.vtblk.0.writecache_mode=0`
        driver.set_config(32, 0, 1);

        driver.guest.migrate();
        // The interrupt of the resume.
        driver.guest.wait_for_vector(1);
        assert_eq!(driver.config(32, 1), 0);
        write_the_most(&mut driver, 0, &file);
        driver.guest.wait_for_vector(1);
    }
}

#[test]
fn a_legacy_driver_gets_its_serial_number_before_driver_ok() {
    let (guest, _file) = guest(Version::V2);
    let mut driver = Driver::new(guest, Interface::Legacy);
    driver.negotiate(F_FLUSH);
    driver.add_queues(1);
    check_serial(&mut driver);
    driver.guest.migrate();
    driver.set_driver_ok();
    check_serial(&mut driver);
}

/// It polls the ISR. After a timeout it resets the device with the request outstanding, and starts it again.
#[test]
fn openbsd_recovers_from_a_disk_timeout() {
    for interface in [Interface::Modern, Interface::Legacy] {
        let (guest, _file) = guest(Version::V2);
        let mut driver = Driver::new(guest, interface);
        for times_out in [true, false] {
            driver.reset();
            assert!(!driver.guest.intx());
            driver.negotiate(INDIRECT | F_SEG_MAX | F_FLUSH);
            driver.add_queues(1);
            driver.set_driver_ok();
            let data = driver.guest.room(64 << 10);
            let status = submit(&mut driver, 0, READ, &[data]);
            if !times_out {
                wait("INTx", || driver.guest.intx());
                assert_eq!((driver.take_isr(), driver.guest.intx()), (1, false));
                assert_eq!(driver.complete(0), data.bytes + 1);
                assert_eq!(driver.guest.content(status), [0]);
            }
        }
    }
}
