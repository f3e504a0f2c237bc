use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::Path;

use super::*;
use crate::virtio::DeviceEvent;
use crate::virtio::testing::{Bench, DESC_WRITE, wait};

const REQUEST: u64 = 0x1_0000;
const RESPONSE: u64 = 0x1_1000;
const DATA: u64 = 0x2_0000;
const GOOD: [u8; 3] = [0; 3];
const INVALID_FIELD: [u8; 3] = [5, 0x24, 0];
const OUT_OF_RANGE: [u8; 3] = [5, 0x21, 0];

struct Rig {
    bench: Bench,
    disk: ScsiDisk,
    file: File,
    gate: WriteGate,
}

impl Rig {
    /// A started disk of 64 sectors, filled with 0x55.
    fn new(readonly: bool) -> Self {
        Self::with(readonly, false, 64)
    }

    /// The disk of `q35-2`, with 512 sectors.
    fn extended(readonly: bool) -> Self {
        Self::with(readonly, true, 512)
    }

    fn with(readonly: bool, is_extended: bool, sectors: usize) -> Self {
        let file = tempfile::tempfile().unwrap();
        file.write_all_at(&vec![0x55; sectors * 512], 0).unwrap();
        let image = Image::from_file(file.try_clone().unwrap(), Path::new("disk"), readonly);
        let config = BlockConfig { image: image.unwrap(), serial: "disk3".to_owned() };
        let (bench, gate) = (Bench::new(6), WriteGate::default());
        let mut disk = ScsiDisk::new(config, gate.clone()).extended(is_extended);
        bench.start(&mut disk, F_HOTPLUG | F_CHANGE);
        Self { bench, disk, file, gate }
    }

    fn submit(&mut self, cdb: &[u8], data_out: &[u8], in_bytes: u32) {
        self.bench.write(REQUEST, &[0; 51]);
        self.bench.write(REQUEST, &[1, 0, 0x40, 0]);
        self.bench.write(REQUEST + 19, cdb);
        self.bench.write(REQUEST + 51, data_out);
        let out_bytes = 51 + u32::try_from(data_out.len()).unwrap();
        let parts =
            [(REQUEST, out_bytes, 0), (RESPONSE, 108, DESC_WRITE), (DATA, in_bytes, DESC_WRITE)];
        self.bench.push(5, &parts[..if in_bytes == 0 { 2 } else { 3 }]);
    }

    /// Gives the sense key and codes, and the data.
    fn ask(&mut self, cdb: &[u8], data_out: &[u8], in_bytes: u32) -> ([u8; 3], Vec<u8>) {
        self.submit(cdb, data_out, in_bytes);
        let filled = self.bench.wait_used(5, 1)[0].1 as usize - 108;
        let response = self.bench.read(RESPONSE, 108);
        assert_eq!(response[11], 0, "the transport's verdict");
        ([response[14], response[24], response[25]], self.bench.read(DATA, filled))
    }

    fn sector(&self, sector: u64) -> [u8; 512] {
        let mut bytes = [0; 512];
        self.file.read_exact_at(&mut bytes, sector * 512).unwrap();
        bytes
    }
}

#[test]
fn the_disk_describes_itself() {
    let mut rig = Rig::new(false);
    assert_eq!(&rig.ask(&[0x12, 0, 0, 0, 96], &[], 96).1[8..20], b"HOLDFASTDISK");
    assert_eq!(rig.ask(&[0x12, 1, 0x80, 0, 96], &[], 96).1, b"\0\x80\0\x05disk3");
    let limits = rig.ask(&[0x12, 1, 0xb0, 0, 96], &[], 96).1;
    assert_eq!(limits[20..28], [0, 0x40, 0, 0, 0, 0, 0, 16]);
    assert_eq!(limits[36..44], (1_u64 << 16).to_be_bytes());
    assert_eq!(rig.ask(&[0x25], &[], 8).1, [0, 0, 0, 63, 0, 0, 2, 0]);
    assert_eq!(rig.ask(&[0x1a, 0, 8, 0, 7], &[], 7).1, [23, 0, 0x10, 0, 8, 18, 4]);
    assert_eq!(rig.ask(&[0x15, 0x10, 0, 0, 7], &[0, 0, 0, 0, 8, 18, 0], 0).0, GOOD);
    assert_eq!(rig.ask(&[0x1a, 0, 8, 0, 7], &[], 7).1[6], 0, "the write cache is off");
    assert_eq!(rig.ask(&[0xff], &[], 0).0, [5, 0x20, 0]);
    assert_eq!(rig.disk.stop().len(), 6);
}

#[test]
fn sectors_are_written_read_and_erased() {
    let mut rig = Rig::new(false);
    assert_eq!(rig.ask(&[0x2a, 0x08, 0, 0, 0, 9, 0, 0, 1], &[7; 512], 0).0, GOOD);
    let read_16 = [0x88, 0, 0, 0, 0, 0, 0, 0, 0, 8, 0, 0, 0, 2];
    assert_eq!(rig.ask(&read_16, &[], 1024).1, [[0x55; 512], [7; 512]].concat());
    assert_eq!(rig.ask(&[0x28, 0, 0, 0, 0, 63, 0, 0, 2], &[], 1024).0, [5, 0x21, 0]);
    assert_eq!(rig.ask(&[0x35], &[], 0).0, GOOD);
    assert_eq!(rig.ask(&[0x41, 0, 0, 0, 0, 9, 0, 0, 1], &[0; 512], 0).0, GOOD);
    assert_eq!(rig.ask(&[0x41, 0, 0, 0, 0, 8, 0, 0, 1], &[1; 512], 0).0, [5, 0x24, 0]);
    let mut list = [0; 24];
    (list[1], list[3], list[15], list[19]) = (22, 16, 16, 8);
    assert_eq!(rig.ask(&[0x42, 0, 0, 0, 0, 0, 0, 0, 24], &list, 0).0, GOOD);
    assert_eq!([8, 9, 15, 16, 23, 24].map(|at| rig.sector(at)[0]), [0x55, 0, 0x55, 0, 0, 0x55]);
    let health = rig.disk.health().unwrap();
    assert_eq!((health.reads(), health.writes()), ((1, 1024), (1, 512)));
}

#[test]
fn protection_information_and_anchors_are_refused() {
    let mut rig = Rig::extended(false);
    // Each command, and where its sector count ends.
    let reads = [(0x28, 8), (0xa8, 9), (0x88, 13), (0x2f, 8), (0x8f, 13)];
    let writes = [(0x2a, 8), (0xaa, 9), (0x8a, 13), (0x41, 8), (0x93, 13)];
    for (code, count_at) in reads.into_iter().chain(writes) {
        for bits in [0x20, 0x40, 0x80] {
            let mut cdb = [0; 16];
            (cdb[0], cdb[1], cdb[count_at]) = (code, bits, 1);
            assert_eq!(rig.ask(&cdb, &[0; 512], 512).0, INVALID_FIELD, "{cdb:x?}");
        }
    }
    assert_eq!(rig.ask(&[0x41, 0x18, 0, 0, 0, 0, 0, 0, 1], &[0; 512], 0).0, INVALID_FIELD);
    assert_eq!(rig.ask(&[0x42, 0x01, 0, 0, 0, 0, 0, 0, 8], &[0; 8], 0).0, INVALID_FIELD);
    assert_eq!(rig.sector(0), [0x55; 512]);
}

#[test]
fn the_range_is_checked_even_without_sectors_or_with_a_comparison() {
    let mut rig = Rig::with(false, true, 64);
    for code in [0x28, 0x2a, 0x2f] {
        assert_eq!(rig.ask(&[code], &[], 0).0, GOOD);
        assert_eq!(rig.ask(&[code, 0, 0, 0, 0, 65], &[], 0).0, OUT_OF_RANGE);
    }
    assert_eq!(rig.ask(&[0x2f, 2, 0, 0, 0, 64, 0, 0, 1], &[0; 512], 0).0, OUT_OF_RANGE);
    assert_eq!(rig.ask(&[0x2f, 2, 0, 0, 0, 63, 0, 0, 1], &[0; 512], 0).0, INVALID_FIELD);
}

#[test]
fn the_disk_of_q35_1_answers_as_it_was_released() {
    let mut rig = Rig::new(false);
    assert_eq!(rig.ask(&[0x28, 0x20, 0, 0, 0, 0, 0, 0, 1], &[], 512).0, GOOD);
    assert_eq!(rig.ask(&[0x2f, 2, 0, 0, 0, 64, 0, 0, 1], &[0; 512], 0).0, INVALID_FIELD);
    assert_eq!(rig.ask(&[0x1a, 0, 8, 5, 255], &[], 255).0, GOOD);
}

#[test]
fn only_the_extended_disk_names_its_standards() {
    let old = Rig::new(false).ask(&[0x12, 0, 0, 0, 255], &[], 255).1;
    assert_eq!((old.len(), old[4]), (36, 31));
    let mut rig = Rig::extended(false);
    let new = rig.ask(&[0x12, 0, 0, 0, 255], &[], 255).1;
    assert_eq!((new.len(), new[4]), (96, 91));
    assert_eq!(new[5..36], old[5..]);
    assert_eq!(new[58..66], [0, 0x60, 3, 0, 4, 0xc0, 0, 0]);
    assert_eq!(rig.ask(&[0x12, 1, 0xb0, 0, 96], &[], 96).1[20..24], [0, 0x10, 0, 0]);
}

#[test]
fn only_the_extended_disk_has_a_control_page() {
    let sense = |rig: &mut Rig, page, subpage| rig.ask(&[0x1a, 0, page, subpage, 255], &[], 255);
    let (mut old, mut rig) = (Rig::new(false), Rig::extended(false));
    assert_eq!(sense(&mut old, 0x0a, 0).0, INVALID_FIELD);
    assert_eq!(sense(&mut old, 0x3f, 0).1.len(), 24);

    let (all, mut control) = (sense(&mut rig, 0x3f, 0).1, sense(&mut rig, 0x0a, 0).1);
    assert_eq!((all.len(), all[0], all[4]), (36, 35, 8));
    assert_eq!(control[..8], [15, 0, 0x10, 0, 0x0a, 10, 0, 0x10]);
    assert_eq!(all[24..], control[4..]);
    let long = rig.ask(&[0x5a, 0, 0x3f, 0xff, 0, 0, 0, 0, 255], &[], 255).1;
    assert_eq!((long[1], &long[8..]), (38, &all[4..]));
    assert_eq!(sense(&mut rig, 0x4a, 0).1[6..], [0; 10], "nothing is changeable");
    assert_eq!(sense(&mut rig, 0x0a, 5).0, INVALID_FIELD);

    let select = [0x15, 0x10, 0, 0, 16];
    assert_eq!(rig.ask(&select, &control, 0).0, GOOD);
    assert_eq!(sense(&mut rig, 8, 0).1[6], 4, "the write cache is still on");
    // Software write protection.
    control[8] = 0x08;
    assert_eq!(rig.ask(&select, &control, 0).0, [5, 0x26, 0]);
}

#[test]
fn the_extended_disk_writes_any_pattern_to_a_range() {
    let pattern: Vec<u8> = (1..=251).cycle().take(512).collect();
    // 300 sectors from the 7th on, which takes three writes. UNMAP must not lose the data.
    let same = [0x41, 0x08, 0, 0, 0, 7, 0, 1, 44];
    let mut rig = Rig::extended(false);
    assert_eq!(rig.ask(&same, &pattern, 0).0, GOOD);
    assert_eq!(rig.bench.read(RESPONSE + 4, 4), [0; 4], "the residue");
    assert!((7..307).all(|at| rig.sector(at)[..] == pattern[..]));
    assert_eq!([6, 307].map(|at| rig.sector(at)), [[0x55; 512]; 2]);
    assert_eq!(rig.disk.health().unwrap().writes(), (1, 300 * 512));

    assert_eq!(rig.ask(&[0x41, 0, 0, 0, 1, 255, 0, 0, 2], &pattern, 0).0, OUT_OF_RANGE);
    assert_eq!(rig.ask(&[0x41], &pattern, 0).0, INVALID_FIELD);
    assert_eq!(rig.ask(&same, &pattern[..256], 0).0, INVALID_FIELD);
    assert_eq!(Rig::extended(true).ask(&same, &pattern, 0).0, [7, 0x27, 0]);
    rig.gate.close();
    assert_eq!(rig.ask(&same, &[9; 512], 0).0, [3, 0x0c, 0]);
    assert_eq!(rig.sector(7)[..], pattern[..]);
}

#[test]
fn a_closed_gate_and_a_read_only_image_stop_writes() {
    let (write, zero) = ([0x2a, 0, 0, 0, 0, 1, 0, 0, 1], [0x41, 0, 0, 0, 0, 1, 0, 0, 1]);
    let mut rig = Rig::new(false);
    rig.gate.close();
    assert_eq!(rig.ask(&write, &[7; 512], 0).0, [3, 0x0c, 0]);
    assert_eq!(rig.ask(&zero, &[0; 512], 0).0, [3, 0x0c, 0]);
    assert_eq!(rig.sector(1), [0x55; 512]);
    let events = rig.bench.events.lock().unwrap().clone();
    assert!(matches!(events[..], [DeviceEvent::WriteRefused { .. }]), "{events:?}");
    assert_eq!(Rig::new(true).ask(&write, &[7; 512], 0).0, [7, 0x27, 0]);
}

#[test]
fn growth_is_reported_by_an_event_and_a_unit_attention_that_survives_a_restore() {
    let mut rig = Rig::new(false);
    rig.bench.push(1, &[(DATA, 16, DESC_WRITE)]);
    rig.file.set_len(128 * 512).unwrap();
    rig.disk.image().unwrap().grow(0).unwrap();
    rig.disk.size_changed();
    rig.bench.wait_used(1, 1);
    assert_eq!(rig.bench.read(DATA, 14), [3, 0, 0, 0, 1, 0, 0, 0, 0, 0, 0, 0, 0x2a, 9]);
    let queues = rig.disk.stop();
    rig.bench.take_back(&queues);
    let state = rig.disk.save();
    assert!(Rig::new(false).disk.restore(1, &state).is_err(), "that image is smaller");
    rig.disk.reset();
    rig.disk.restore(1, &state).unwrap();
    rig.bench.start(&mut rig.disk, F_CHANGE);
    assert_eq!(rig.ask(&[0x25], &[], 8).0, [6, 0x2a, 9]);
    assert_eq!(rig.ask(&[0x25], &[], 8).1[3], 127);
}

#[test]
fn an_abort_is_answered_after_the_command() {
    let mut rig = Rig::new(false);
    let image = rig.disk.image().unwrap();
    let stall = image.stall.lock().unwrap();
    rig.submit(&[0x35], &[], 0);
    rig.bench.push(0, &[(DATA, 24, 0), (DATA + 24, 1, DESC_WRITE)]);
    let long = std::time::Duration::from_nanos(5 * POLL_NS);
    wait("the flush to outlast several polls", || image.health().oldest() > long);
    let answered = rig.bench.used_index(0);
    drop(stall);
    assert_eq!(answered, 0);
    rig.bench.wait_used(0, 1);
    assert_eq!(rig.bench.used_index(5), 1);
}

#[test]
fn a_write_that_finds_no_space_stays_in_flight_until_it_succeeds() {
    let (mut rig, space) = (Rig::new(false), Arc::default());
    let switch_to = |rig: &mut Rig, image| {
        rig.bench.take_back(&rig.disk.stop());
        rig.disk.replace_image(image);
        rig.bench.start(&mut rig.disk, 0);
    };
    let (roomy, full) = (rig.disk.image().unwrap(), Arc::new(Image::full_for_test(&space)));
    switch_to(&mut rig, full.clone());
    rig.submit(&[0x2a, 0, 0, 0, 0, 9, 0, 0, 1], &[7; 512], 0);
    crate::virtio::testing::wait("a postponed write", || space.is_waiting());
    switch_to(&mut rig, full);
    assert_eq!((rig.bench.used_index(5), rig.disk.in_flight.load(Ordering::Acquire)), (0, 1));
    switch_to(&mut rig, roomy);
    rig.bench.wait_used(5, 1);
    assert_eq!((rig.bench.read(RESPONSE + 10, 2), rig.sector(9)), (vec![0, 0], [7; 512]));
}

/// Windows' vioscsi sends 2 MiB that start within a page as 513 pieces, whatever `seg_max` says.
#[test]
fn the_largest_request_of_vioscsi_is_written_and_read() {
    const TABLE: u64 = 0x4_0000;
    const PAGES: u64 = 0x10_0000;
    const BYTES: usize = 2 << 20;
    let file = tempfile::tempfile().unwrap();
    file.set_len(4 << 20).unwrap();
    let image = Image::from_file(file.try_clone().unwrap(), Path::new("disk"), false).unwrap();
    let config = BlockConfig { image, serial: String::new() };
    let (mut bench, mut disk) =
        (Bench::with_memory(6, 8 << 20), ScsiDisk::new(config, WriteGate::default()));
    bench.start(&mut disk, 0);
    // No two pages are adjacent.
    let pieces = (0..=512).map(|page| match page {
        0 => (PAGES + 512, 4096 - 512),
        512 => (PAGES + page * 8192, 512),
        _ => (PAGES + page * 8192, 4096),
    });
    let pieces: Vec<(u64, u32)> = pieces.collect();
    let run = |bench: &mut Bench, code: u8, flags: u16| {
        bench.write(REQUEST, &[1, 0, 0x40, 0]);
        bench.write(REQUEST + 19, &[code, 0, 0, 0, 0, 1, 0, 0x10, 0]);
        bench.write(RESPONSE, &[0xee; 108]);
        let mut parts = vec![(REQUEST, 51, 0), (RESPONSE, 108, DESC_WRITE)];
        let data = pieces.iter().map(|(address, length)| (*address, *length, flags));
        let at = if flags == 0 { 1 } else { 2 };
        parts.splice(at..at, data);
        bench.push_indirect(2, TABLE, &parts);
        bench.wait_used(2, 1);
        assert_eq!(bench.read(RESPONSE, 12), [0; 12], "no sense, no residue, good status");
    };
    let gather = |bench: &Bench| -> Vec<u8> {
        pieces.iter().flat_map(|(address, length)| bench.read(*address, *length as usize)).collect()
    };

    for (byte, (address, length)) in (1..=251).cycle().zip(&pieces) {
        bench.write(*address, &vec![byte; *length as usize]);
    }
    let sent = gather(&bench);
    run(&mut bench, 0x2a, 0);
    let mut stored = vec![0; BYTES];
    file.read_exact_at(&mut stored, 512).unwrap();
    assert!(stored == sent, "the disk has other bytes");

    bench.write(PAGES, &vec![0; 513 * 8192]);
    run(&mut bench, 0x28, DESC_WRITE);
    assert!(gather(&bench) == sent, "the guest got other bytes");
    assert_eq!(disk.stop().len(), 6);
}
