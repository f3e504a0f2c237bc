use std::fs::File;
use std::num::NonZeroU64;
use std::os::unix::fs::FileExt;
use std::path::Path;

use vm_memory::{Bytes, GuestAddress};

use super::hba::reg;
use super::*;
use crate::pc::fake::FakeBoard;
use crate::virtio::testing::wait;

const LIST: u32 = 0x1000;
const RECEIVED: u32 = 0x2000;
const TABLES: u64 = 0x3000;
const DATA: u64 = 0x1_0000;
const TASK_FILE_ERROR: u32 = 1 << 30;
const FLUSH: [u8; 16] = fis(0xea, 0, 0, 0);

/// A command with a 24-bit LBA.
const fn fis(code: u8, features: u8, lba: u32, count: u8) -> [u8; 16] {
    let [low, middle, high, _] = lba.to_le_bytes();
    [0x27, 0x80, code, features, low, middle, high, 0x40, 0, 0, 0, 0, count, 0, 0, 0]
}

/// A file whose sector N is filled with N + 1.
fn file(sectors: u8) -> File {
    let file = tempfile::tempfile().unwrap();
    for sector in 0..sectors {
        file.write_all_at(&[sector + 1; 512], u64::from(sector) * 512).unwrap();
    }
    file
}

fn image(file: &File, path: &str, readonly: bool) -> Image {
    Image::from_file(file.try_clone().unwrap(), Path::new(path), readonly).unwrap()
}

fn disk_of(board: &FakeBoard, file: &File) -> Box<dyn PciFunction> {
    let config = BlockConfig { image: image(file, "disk", false), serial: "disk2".to_owned() };
    disk(&board.resources, config).unwrap()
}

struct Rig {
    board: FakeBoard,
    function: Box<dyn PciFunction>,
    file: File,
}

impl Rig {
    /// A started port whose image has 64 sectors.
    fn new(is_cdrom: bool) -> Self {
        let (board, file) = (FakeBoard::new(16 << 20).unwrap(), file(64));
        let mut function = match is_cdrom {
            true => cdrom(&board.resources, image(&file, "disc", true)).unwrap(),
            false => disk_of(&board, &file),
        };
        board.connect(function.as_mut());
        function.resume().unwrap();
        let mut rig = Self { board, function, file };
        rig.start();
        rig
    }

    fn start(&mut self) {
        self.set(reg::CLB, LIST);
        self.set(reg::FB, RECEIVED);
        self.set(reg::IE, u32::MAX);
        self.set(reg::GHC, 2);
        self.set(reg::CMD, 0x10);
        self.set(reg::CMD, 0x11);
    }

    fn get(&mut self, register: u64) -> u32 {
        let mut bytes = [0; 4];
        self.function.bus_read(5, register, &mut bytes);
        u32::from_le_bytes(bytes)
    }

    fn set(&mut self, register: u64, value: u32) {
        self.function.bus_write(5, register, &value.to_le_bytes());
    }

    fn wait_for(&mut self, register: u64, condition: impl Fn(u32) -> bool) {
        let rig = std::cell::RefCell::new(self);
        wait("a register", || condition(rig.borrow_mut().get(register)));
    }

    fn write(&self, address: u64, bytes: &[u8]) {
        self.board.resources.memory.write_slice(bytes, GuestAddress(address)).unwrap();
    }

    fn read(&self, address: u64, length: usize) -> Vec<u8> {
        let mut bytes = vec![0; length];
        self.board.resources.memory.read_slice(&mut bytes, GuestAddress(address)).unwrap();
        bytes
    }

    /// Issues a command whose buffer is 8 KiB in two regions, at `DATA` + 8 KiB for each slot.
    fn issue(&mut self, slot: u8, fis: [u8; 16], packet: &[u8]) {
        let (table, data) = (TABLES + u64::from(slot) * 0x100, DATA + u64::from(slot) * 0x2000);
        let header = [0x2_0005, table].map(u64::to_le_bytes).concat();
        self.write(u64::from(LIST) + u64::from(slot) * 32, &header);
        self.write(table, &[0; 0x80]);
        self.write(table, &fis);
        self.write(table + 0x40, packet);
        let regions = [data, 0xff << 32, data + 0x100, 0x1eff << 32];
        self.write(table + 0x80, &regions.map(u64::to_le_bytes).concat());
        self.set(reg::CI, 1 << slot);
    }

    fn queue(&mut self, tag: u8, writes: bool, lba: u32) {
        self.set(reg::SACT, 1 << tag);
        self.issue(tag, fis(0x60 + u8::from(writes), 1, lba, tag << 3), &[]);
    }

    /// Waits for an event, acknowledges it, and restarts the port after an error. Gives the error register.
    fn complete(&mut self) -> u32 {
        self.wait_for(reg::PORT_IS, |events| events != 0);
        assert!(self.board.intx());
        let (events, task_file) = (self.get(reg::PORT_IS), self.get(reg::TFD));
        assert_eq!(events & TASK_FILE_ERROR != 0, task_file & 1 != 0);
        self.set(reg::PORT_IS, events);
        self.set(reg::IS, 1);
        assert!(!self.board.intx());
        if events & TASK_FILE_ERROR != 0 {
            self.start();
        }
        task_file >> 8
    }

    fn run(&mut self, fis: [u8; 16]) -> u32 {
        self.issue(0, fis, &[]);
        self.complete()
    }

    fn packet(&mut self, packet: &[u8]) -> u32 {
        self.issue(0, fis(0xa0, 1, 0, 0), packet);
        self.complete()
    }

    fn sector(&self, sector: u64) -> u8 {
        let mut byte = [0];
        self.file.read_exact_at(&mut byte, sector * 512 + 511).unwrap();
        byte[0]
    }

    fn image(&mut self) -> Arc<Image> {
        self.function.backend().unwrap().image().unwrap()
    }
}

#[test]
fn a_disk_identifies_itself_after_either_reset() {
    let mut rig = Rig::new(false);
    assert_eq!([reg::PI, reg::SSTS, reg::SIG].map(|at| rig.get(at)), [1, 0x133, 0x101]);
    rig.set(reg::SCTL, 1);
    assert_eq!((rig.get(reg::SSTS), rig.get(reg::TFD) & 0x80), (0, 0x80));
    rig.set(reg::SCTL, 0);
    assert_eq!(rig.read(u64::from(RECEIVED) + 0x40, 7), [0x34, 0x40, 0x50, 1, 1, 0, 0]);
    let mut control = [0; 16];
    (control[0], control[15]) = (0x27, 4);
    rig.issue(0, control, &[]);
    rig.wait_for(reg::CI, |issued| issued == 0);
    control[15] = 0;
    assert_eq!(rig.run(control), 1, "diagnostics passed");

    assert_eq!(rig.run(fis(0xa1, 0, 0, 0)), 4, "it is no ATAPI drive");
    assert_eq!(rig.run(fis(0xec, 0, 0, 0)), 0);
    let page = rig.read(DATA, 512);
    assert_eq!((&page[20..26], page[200], page[170] & 0x20), (b"idks 2".as_slice(), 64, 0x20));
    assert_eq!(page.iter().fold(0_u8, |sum, byte| sum.wrapping_add(*byte)), 0);
    assert_eq!(rig.read(u64::from(LIST) + 4, 4), 512_u32.to_le_bytes());
    assert_eq!(rig.read(u64::from(RECEIVED) + 0x20, 16)[15], 0x50, "the PIO setup's final status");
}

#[test]
fn sectors_are_written_read_and_trimmed() {
    let mut rig = Rig::new(false);
    rig.write(DATA, &[0xaa; 1024]);
    assert_eq!(rig.run(fis(0x3d, 0, 3, 2)), 0);
    assert_eq!(rig.run(FLUSH), 0);
    assert_eq!(rig.run(fis(0xc8, 0, 4, 2)), 0);
    assert_eq!(rig.read(DATA, 1024), [[0xaa; 512], [6; 512]].concat());
    assert_eq!(rig.run(fis(0x25, 0, 63, 2)), 0x10, "beyond the end");
    assert_eq!(rig.run(fis(0x35, 0, 0, 17)), 4, "the scatter list is too short");
    rig.write(DATA, &[0; 512]);
    rig.write(DATA, &[16, 0, 0, 0, 0, 0, 8, 0]);
    assert_eq!(rig.run(fis(0x06, 1, 0, 1)), 0);
    assert_eq!([0, 3, 15, 16, 23, 24].map(|at| rig.sector(at)), [1, 0xaa, 16, 0, 0, 25]);
    let health = rig.function.backend().unwrap().health().unwrap();
    assert_eq!((health.reads(), health.writes()), ((1, 1024), (1, 1024)));
}

#[test]
fn a_closed_gate_stops_every_kind_of_write() {
    let mut rig = Rig::new(false);
    rig.board.resources.gate.close();
    rig.write(DATA, &[0, 0, 0, 0, 0, 0, 8, 0]);
    for code in [0x30, 0x34, 0x35, 0x39, 0x3d, 0xc5, 0xca, 0xce, 0x06] {
        assert_eq!(rig.run(fis(code, 1, 0, 1)), 4, "{code:#x}");
    }
    rig.queue(0, true, 0);
    assert_eq!(rig.complete(), 4);
    assert_eq!(rig.sector(0), 1);
}

#[test]
fn a_queued_read_passes_a_write_that_waits_and_a_failure_is_logged() {
    let mut rig = Rig::new(false);
    assert_eq!(rig.run(fis(0xef, 0x82, 0, 0)), 0, "without the write cache, each write flushes");
    let image = rig.image();
    let stall = image.stall.lock().unwrap();
    rig.queue(1, true, 9);
    rig.queue(31, false, 5);
    rig.wait_for(reg::SACT, |active| active == 0b10);
    assert_eq!((rig.complete(), rig.read(DATA + 31 * 0x2000, 512)), (0, vec![6; 512]));
    rig.queue(7, false, 64);
    rig.wait_for(reg::CI, |issued| issued == 0);
    assert_eq!(rig.get(reg::PORT_IS), 0, "the failure waits for the write");
    drop(stall);
    rig.wait_for(reg::PORT_IS, |events| events & TASK_FILE_ERROR != 0);
    assert_eq!((rig.get(reg::SACT), rig.complete(), rig.sector(9)), (1 << 7, 0x10, 0));
    assert_eq!(rig.run(fis(0x2f, 0, 0x10, 1)), 0);
    assert_eq!(rig.read(DATA, 4), [7, 0, 0x51, 0x10]);
}

#[test]
fn a_reset_ends_only_after_the_command_in_flight() {
    let mut rig = Rig::new(false);
    let image = rig.image();
    let stall = image.stall.lock().unwrap();
    rig.issue(0, FLUSH, &[]);
    wait("the flush to begin", || !image.health().oldest().is_zero());
    rig.set(reg::GHC, 1);
    let busy = (rig.get(reg::GHC) & 1, rig.get(reg::CMD) & 0x8000);
    drop(stall);
    assert_eq!(busy, (1, 0x8000));
    rig.wait_for(reg::GHC, |control| control & 1 == 0);
    assert_eq!((rig.get(reg::PORT_IS), rig.get(reg::CMD) & 0x8000), (0, 0));
}

/// After a timeout, Windows' storahci stops the port, and gives the disk up if PxCMD.CR stays set for a second.
#[test]
fn a_driver_that_stops_a_stalled_port_runs_again_only_when_the_port_has_stopped() {
    for (register, value) in [(reg::CMD, 0x10), (reg::SCTL, 1), (reg::GHC, 1)] {
        let mut rig = Rig::new(false);
        let (image, gate) = (rig.image(), rig.board.resources.gate.clone());
        let stall = image.stall.lock().unwrap();
        rig.issue(0, FLUSH, &[]);
        wait("the flush to begin", || !image.health().oldest().is_zero());
        let before = gate.holds_vcpus();
        rig.set(register, value);
        let after = gate.holds_vcpus();
        drop(stall);
        assert_eq!((before, after), (false, true), "register {register:#x}");
        wait("the vCPUs' release", || !gate.holds_vcpus());
        rig.set(reg::CMD, 0x10);
        assert_eq!(rig.get(reg::CMD) & 0x8000, 0, "the first poll finds the port stopped");
        assert!(!gate.holds_vcpus(), "an idle port stops at once");
        rig.set(reg::SCTL, 1);
        rig.set(reg::SCTL, 0);
        assert_eq!((rig.get(reg::SSTS), rig.get(reg::TFD) & 0x89), (0x133, 0));
        rig.start();
        assert_eq!((rig.run(fis(0x25, 0, 4, 1)), rig.read(DATA, 512)), (0, vec![5; 512]));
    }
}

#[test]
fn a_throttled_command_is_saved_and_runs_after_the_restore_with_an_msi() {
    let mut rig = Rig::new(false);
    let limits = RateLimits { iops: None, bandwidth: NonZeroU64::new(1) };
    rig.function.backend().unwrap().limit(limits);
    assert_eq!(rig.run(fis(0x25, 0, 0, 1)), 0);
    rig.function.bus_write_config(0x84, &0xfee0_0000_u32.to_le_bytes());
    rig.function.bus_write_config(0x8c, &[0x41, 0]);
    rig.function.bus_write_config(0x82, &[1, 0]);
    rig.queue(4, true, 2);
    rig.function.pause();
    assert_eq!((rig.get(reg::SACT), rig.sector(2)), (1 << 4, 3));
    let state = rig.function.bus_save().unwrap();
    assert!(disk_of(&rig.board, &file(8)).bus_restore(&state).is_err(), "that image is smaller");

    rig.function = disk_of(&rig.board, &rig.file);
    rig.function.bus_restore(&state).unwrap();
    rig.function.resume().unwrap();
    rig.wait_for(reg::SACT, |active| active == 0);
    assert_eq!(rig.sector(2), 0);
    assert_eq!(rig.board.take_messages().first(), Some(&(0xfee0_0000, 0x41)));
}

#[test]
fn a_larger_image_shows_after_a_controller_reset() {
    let mut rig = Rig::new(false);
    rig.file.set_len(128 * 512).unwrap();
    rig.image().grow(0).unwrap();
    assert_eq!((rig.run(fis(0xec, 0, 0, 0)), rig.read(DATA + 200, 1)), (0, vec![64]));
    rig.set(reg::GHC, 1);
    rig.start();
    assert_eq!((rig.run(fis(0xec, 0, 0, 0)), rig.read(DATA + 200, 1)), (0, vec![128]));
}

#[test]
fn a_cdrom_is_read_and_reports_a_change_of_the_disc() {
    const READ: [u8; 9] = [0x28, 0, 0, 0, 0, 1, 0, 0, 1];
    let mut rig = Rig::new(true);
    let sense = |rig: &mut Rig| {
        assert_eq!(rig.packet(&[0x03, 0, 0, 0, 18]), 0);
        let sense = rig.read(DATA, 18);
        (sense[2], sense[12])
    };
    assert_eq!(rig.get(reg::SIG), 0xeb14_0101);
    assert_eq!((rig.run(fis(0xec, 0, 0, 0)), rig.run(fis(0xa1, 0, 0, 0))), (4, 0));
    assert_eq!(rig.read(DATA, 2), [0xc0, 0x85]);
    assert_eq!((rig.packet(&READ), rig.read(DATA + 2047, 2)), (0, vec![8, 0]));

    let other = file(8);
    other.write_all_at(&[0xcd], 2048).unwrap();
    rig.function.backend().unwrap().change_disc(image(&other, "other", true)).unwrap();
    assert_eq!((rig.packet(&READ), sense(&mut rig)), (0x60, (6, 0x28)));
    assert_eq!(sense(&mut rig), (0, 0));
    assert_eq!((rig.packet(&READ), rig.read(DATA, 1)), (0, vec![0xcd]));
    rig.function.backend().unwrap().change_disc(image(&other, "", true)).unwrap();
    assert_eq!((rig.packet(&READ), sense(&mut rig)), (0x20, (2, 0x3a)));
}

#[test]
fn a_write_that_finds_no_space_stays_issued_until_it_succeeds() {
    let switch_to = |rig: &mut Rig, image| {
        rig.function.pause();
        rig.function.backend().unwrap().replace_image(image);
        rig.function.resume().unwrap();
    };
    for is_queued in [false, true] {
        let (mut rig, space) = (Rig::new(false), Arc::default());
        let roomy = rig.image();
        switch_to(&mut rig, Arc::new(Image::full_for_test(&space)));
        rig.write(DATA, &[0x77; 512]);
        match is_queued {
            true => rig.queue(0, true, 9),
            false => rig.issue(0, fis(0x35, 0, 9, 1), &[]),
        }
        wait("a postponed write", || space.is_waiting());
        assert_eq!(rig.get(reg::PORT_IS), 0);
        switch_to(&mut rig, roomy);
        assert_eq!((rig.complete(), rig.sector(9)), (0, 0x77));
        assert_eq!((rig.get(reg::CI), rig.get(reg::SACT), space.is_waiting()), (0, 0, false));
    }
}
