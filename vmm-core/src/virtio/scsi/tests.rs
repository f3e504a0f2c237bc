use std::io::Write;

use super::*;
use crate::virtio::DeviceEvent;
use crate::virtio::testing::{Bench, DESC_WRITE};

const REQUEST: u64 = 0x8000;
const RESPONSE: u64 = 0x9000;
const DATA: u64 = 0xa000;
const RESPONSE_BYTES: u32 = 108;

fn cdrom(blocks: u8) -> Cdrom {
    let mut file = tempfile::tempfile().unwrap();
    for block in 0..blocks {
        file.write_all(&[block; 2048]).unwrap();
    }
    Cdrom::new(Image::from_file(file, std::path::Path::new("disc"), true).unwrap())
}

/// Gives a command to the unit, with a buffer for so many bytes; gives its response and what was filled.
fn ask(bench: &mut Bench, unit: [u8; 4], command: &[u8], bytes: u32) -> (Vec<u8>, u32) {
    bench.write(REQUEST, &[0; 51]);
    bench.write(REQUEST, &unit);
    bench.write(REQUEST + 19, command);
    bench.write(RESPONSE, &[0xee; RESPONSE_BYTES as usize]);
    let mut parts = vec![(REQUEST, 51, 0), (RESPONSE, RESPONSE_BYTES, DESC_WRITE)];
    if bytes > 0 {
        parts.push((DATA, bytes, DESC_WRITE));
    }
    let head = bench.push(2, &parts);
    let used = bench.wait_used(2, 1)[0];
    assert_eq!(used.0, head);
    (bench.read(RESPONSE, RESPONSE_BYTES as usize), used.1 - RESPONSE_BYTES)
}

const FIRST: [u8; 4] = [1, 0, 0x40, 0];

#[test]
fn only_a_q35_drive_counts_its_target_and_lun() {
    assert_eq!(cdrom(1).config()[28..], [0; 8]);
    let file = tempfile::tempfile().unwrap();
    file.set_len(2048).unwrap();
    let disc = Image::from_file(file, std::path::Path::new("disc"), true).unwrap();
    assert_eq!(Cdrom::for_q35(disc).config()[28..], [0, 0, 1, 0, 1, 0, 0, 0]);
}

#[test]
fn blocks_are_read_and_what_is_left_is_told() {
    let mut bench = Bench::new(3);
    let mut device = cdrom(8);
    bench.start(&mut device, 0);
    let read = [0x28, 0, 0, 0, 0, 3, 0, 0, 2];
    let (response, filled) = ask(&mut bench, FIRST, &read, 5000);
    assert_eq!(
        (&response[..12], filled),
        ([0, 0, 0, 0, 0x88, 3, 0, 0, 0, 0, 0, 0].as_slice(), 4096)
    );
    assert_eq!(bench.read(DATA, 2048), [3; 2048]);
    assert_eq!(bench.read(DATA + 2048, 2049), [vec![4; 2048], vec![0]].concat());

    let (response, filled) = ask(&mut bench, FIRST, &read, 4095);
    assert_eq!((response[11], filled), (1, 0), "the buffer is too short");
    let (response, _) = ask(&mut bench, [1, 1, 0, 0], &read, 4096);
    assert_eq!(response[11], 3, "there is one target");
    let behind = [0x28, 0, 0, 0, 0, 7, 0, 0, 2];
    let (response, _) = ask(&mut bench, FIRST, &behind, 4096);
    assert_eq!((response[0], response[10], response[11]), (18, 2, 0));
    assert_eq!((response[12], response[14], response[24]), (0x70, 5, 0x21));
    assert_eq!(device.stop().len(), 3);
}

#[test]
fn tasks_are_managed_and_broken_requests_break_the_device_alone() {
    let mut bench = Bench::new(3);
    let mut device = cdrom(1);
    bench.start(&mut device, 0);
    bench.write(DATA, &[0xff; 8]);
    bench.push(0, &[(REQUEST, 24, 0), (DATA, 1, DESC_WRITE)]);
    assert_eq!(bench.wait_used(0, 1)[0].1, 1);
    assert_eq!(bench.read(DATA, 2), [0, 0xff]);
    bench.push(2, &[(REQUEST, 51, 0), (RESPONSE, 107, DESC_WRITE)]);
    bench.wait_needs_reset();
    assert!(matches!(&bench.events.lock().unwrap()[..], [DeviceEvent::NeedsReset { .. }]));
    assert_eq!(device.stop().len(), 3);
}

#[test]
fn an_image_that_shrinks_is_an_unreadable_disc() {
    let mut bench = Bench::new(3);
    let file = tempfile::tempfile().unwrap();
    file.set_len(4096).unwrap();
    let other = file.try_clone().unwrap();
    let image = Image::from_file(file, std::path::Path::new("disc"), true).unwrap();
    let mut device = Cdrom::new(image);
    bench.start(&mut device, 0);
    other.set_len(2048).unwrap();
    for _ in 0..2 {
        let (response, _) = ask(&mut bench, FIRST, &[0x28, 0, 0, 0, 0, 1, 0, 0, 1], 2048);
        assert_eq!((response[10], response[14]), (2, 3));
    }
    assert_eq!(bench.events.lock().unwrap().len(), 1, "it is said once");
    device.stop();
}

#[test]
fn the_driver_says_how_long_commands_and_sense_are() {
    let mut bench = Bench::new(3);
    let mut device = cdrom(1);
    device.write_config(COMMAND_BYTES, &16_u32.to_le_bytes());
    device.write_config(SENSE_BYTES, &20_u32.to_le_bytes());
    device.write_config(SENSE_BYTES, &(1_u32 << 20).to_le_bytes());
    device.write_config(0, &7_u32.to_le_bytes());
    let config = device.config();
    assert_eq!((config.len(), config[0], config[20], config[24]), (36, 1, 20, 16));
    bench.start(&mut device, 0);
    bench.write(REQUEST, &FIRST);
    bench.write(REQUEST + 19, &[0xff; 16]);
    bench.push(2, &[(REQUEST, 35, 0), (RESPONSE, 32, DESC_WRITE)]);
    assert_eq!(bench.wait_used(2, 1)[0].1, 32);
    assert_eq!(bench.read(RESPONSE, 15), [18, 0, 0, 0, 0, 0, 0, 0, 0, 0, 2, 0, 0x70, 0, 5]);
    device.stop();
}

#[test]
fn what_is_saved_comes_back_but_not_for_another_disc() {
    let mut bench = Bench::new(3);
    let mut device = cdrom(2);
    bench.start(&mut device, 0);
    ask(&mut bench, FIRST, &[0x1b, 0, 0, 0, 0b10], 0);
    device.stop();
    let saved = device.save();
    let mut same = cdrom(2);
    same.restore(1, &saved).unwrap();
    assert_eq!(same.save(), saved);
    assert!(same.drive.ejected.load(Ordering::Acquire));
    same.reset();
    assert!(!same.drive.ejected.load(Ordering::Acquire));
    assert!(cdrom(3).restore(1, &saved).unwrap_err().to_string().contains("8 sectors"));
    assert!(cdrom(2).restore(1, &[]).is_err());
}

fn disc(path: &str, byte: u8) -> Image {
    let mut file = tempfile::tempfile().unwrap();
    file.write_all(&[byte; 2048]).unwrap();
    Image::from_file(file, std::path::Path::new(path), true).unwrap()
}

const POLL_EVENTS: [u8; 9] = [0x4a, 1, 0, 0, 0x10, 0, 0, 0, 8];
const READ_FIRST: [u8; 9] = [0x28, 0, 0, 0, 0, 0, 0, 0, 1];

#[test]
fn a_new_disc_is_announced_once_also_after_a_migration() {
    let mut source = cdrom(8);
    let unchanged = source.save().len();
    source.change_disc(disc("new", 0x77));
    let mut device = Cdrom::new(disc("new", 0x77));
    device.restore(1, &source.save()).unwrap();

    let mut bench = Bench::new(3);
    bench.start(&mut device, 0);
    for event in [2, 0] {
        ask(&mut bench, FIRST, &POLL_EVENTS, 8);
        assert_eq!(bench.read(DATA + 4, 2), [event, 0b10]);
    }
    let (response, _) = ask(&mut bench, FIRST, &READ_FIRST, 2048);
    assert_eq!((response[10], response[14], response[24]), (2, 6, 0x28), "a unit attention");
    let (_, filled) = ask(&mut bench, FIRST, &READ_FIRST, 2048);
    assert_eq!((filled, bench.read(DATA, 2048)), (2048, vec![0x77; 2048]));
    assert_eq!(device.health().unwrap().reads(), (1, 2048));
    device.stop();
    assert_eq!(device.save().len(), unchanged);
}

#[test]
fn an_emptied_drive_stays_empty_after_a_reset() {
    let mut bench = Bench::new(3);
    let mut device = cdrom(8);
    device.change_disc(disc("", 0));
    bench.start(&mut device, 0);
    ask(&mut bench, FIRST, &POLL_EVENTS, 8);
    assert_eq!(bench.read(DATA + 4, 2), [3, 0]);
    let (response, _) = ask(&mut bench, FIRST, &READ_FIRST, 2048);
    assert_eq!((response[10], response[14], response[24]), (2, 2, 0x3a), "no medium");
    device.stop();
    device.reset();
    assert!(device.drive.answer(&READ_FIRST).is_err());
}
