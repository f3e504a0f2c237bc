//! A guest's disk on a block device: a loop device of the test's own.

use std::path::{Path, PathBuf};
use std::process::Command;

use super::*;
use crate::virtio::SEGMENT_BYTES;

/// Fields of a block device's `stat` file.
const WRITES: usize = 4;
const SECTORS_WRITTEN: usize = 6;
const SECTORS_DISCARDED: usize = 13;

struct LoopDevice(PathBuf);

impl LoopDevice {
    fn stat(&self, field: usize) -> u64 {
        let path = Path::new("/sys/block").join(self.0.file_name().unwrap()).join("stat");
        let text = std::fs::read_to_string(path).unwrap();
        text.split_whitespace().nth(field).unwrap().parse().unwrap()
    }
}

impl Drop for LoopDevice {
    fn drop(&mut self) {
        let _ = Command::new("losetup").arg("--detach").arg(&self.0).status();
    }
}

/// The rig's disk, extended by a hole to two backup segments.
fn on_device(sector_bytes: &str) -> Option<(Rig, LoopDevice)> {
    let mut rig = Rig::new(false);
    rig.file.as_file().set_len(2 * SEGMENT_BYTES).unwrap();
    let arguments = ["--find", "--show", "--sector-size", sector_bytes];
    let output = Command::new("losetup").args(arguments).arg(rig.file.path()).output();
    let Some(output) = output.ok().filter(|output| output.status.success()) else {
        crate::skip::this_test("it needs root and /dev/loop-control");
        return None;
    };
    let device = LoopDevice(String::from_utf8(output.stdout).unwrap().trim().into());
    rig.switch_to(Image::open(&device.0, false).unwrap().with_uring().for_guest(&Arc::default()));
    Some((rig, device))
}

#[test]
fn a_write_reaches_the_device_whole_and_only_under_the_lease() {
    let Some((mut rig, device)) = on_device("512") else { return };
    // As the agent reads a disk for a snapshot.
    let cached = Image::open(&device.0, true).unwrap();
    let mut byte = [0];
    cached.read_at(0, &mut byte).unwrap();
    rig.bench.write(DATA + 1, &vec![0x77; 256 << 10]);
    let before = device.stat(WRITES);
    assert_eq!(rig.request(1, 0, (DATA + 1, 256 << 10, 0)).0, OK);
    assert_eq!([0, 511, 512].map(|sector| rig.on_disk(sector)), [0x77, 0x77, 1]);
    wait("the write to be counted", || device.stat(WRITES) > before);
    assert_eq!(device.stat(WRITES), before + 1);
    cached.read_at(0, &mut byte).unwrap();
    assert_eq!(byte, [0x77]);

    assert_eq!(rig.request(1, 512, (1 << 40, 512, 0)).0, IOERR);
    rig.gate.close();
    assert_eq!(rig.request(1, 512, (DATA + 1, 512, 0)).0, IOERR);
    assert_eq!([11, 13].map(|kind| rig.segments(kind, &[(512, 8, 0)])), [IOERR; 2]);
    assert_eq!(rig.on_disk(512), 1);
}

#[test]
fn a_device_with_large_sectors_takes_requests_of_any_alignment() {
    let Some((mut rig, _device)) = on_device("4096") else { return };
    rig.device.image.write_through(true);
    rig.bench.write(DATA, &[0x77; 1024]);
    assert_eq!(rig.request(1, 7, (DATA, 1024, 0)).0, OK);
    assert_eq!(rig.segments(13, &[(10, 1, 1)]), OK);
    let expected = [7, 0x77, 0x77, 10, 0, 12];
    assert_eq!([6, 7, 8, 9, 10, 11].map(|sector| rig.on_disk(sector)), expected);
    assert_eq!(rig.request(0, 6, (DATA + 3, 6 * 512, DESC_WRITE)).0, OK);
    assert_eq!(rig.bench.read(DATA + 3, 6 * 512), expected.map(|byte| [byte; 512]).concat());
    assert_eq!(rig.request(0, 8, (DATA, 4096, DESC_WRITE)).0, OK);
    assert_eq!(rig.bench.read(DATA + 511, 2), [0x77, 10]);

    // As backups and moves do, in several pieces.
    let data: Vec<u8> = (0..251).cycle().take(3 << 20).collect();
    let mut read = vec![9; data.len() + 2];
    rig.device.image.write_at(13, &data).unwrap();
    rig.device.image.read_at(12, &mut read).unwrap();
    assert!(read == [&[1], data.as_slice(), &[0]].concat());
}

#[test]
fn a_discard_is_sent_as_one_and_counts_as_a_change() {
    let Some((mut rig, device)) = on_device("512") else { return };
    let image = rig.device.image.clone();
    let mut versions = Versions::unknown(image.bytes());
    versions.settle(1);
    image.set_versions(&versions);
    image.start_tracking();
    let before = [SECTORS_WRITTEN, SECTORS_DISCARDED].map(|field| device.stat(field));
    assert_eq!(rig.segments(11, &[(8, 16, 0)]), OK);
    image.declare_thin();
    assert_eq!(rig.segments(11, &[(120, 144, 0), (400, 64, 0)]), OK);
    let after = [SECTORS_WRITTEN, SECTORS_DISCARDED].map(|field| device.stat(field));
    assert_eq!(after, [before[0], before[1] + 16 + 128], "only whole chunks of a thin volume");
    assert_eq!(image.take_written_runs(), [1..3, 16..32]);
    let mut versions = image.versions().unwrap();
    versions.settle(2);
    assert_eq!(versions.into_settled().unwrap(), [2, 1]);
}

#[test]
fn zeros_are_written_to_a_thin_volume_only_over_data() {
    let Some((mut rig, device)) = on_device("512") else { return };
    rig.device.image.declare_thin();
    rig.device.image.write_at(8191 * 512, &[1; 512]).unwrap();
    let before = device.stat(SECTORS_WRITTEN);
    assert_eq!(rig.segments(13, &[(1000, 15_000, 0)]), OK);
    assert_eq!([999, 1000, 1023, 8191].map(|sector| rig.on_disk(sector)), [232, 0, 0, 0]);
    // A write-zeroes that the file system refuses counts, and is then written.
    assert!(device.stat(SECTORS_WRITTEN) - before <= 2 * (24 + 128));
}
