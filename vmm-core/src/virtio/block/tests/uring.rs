//! Reads through io_uring. The image's own file cannot be read in most of these, so what succeeds came through a ring.

use std::fs::File;
use std::io::Write;
use std::os::fd::{AsRawFd, OwnedFd};

use vm_memory::bitmap::Bitmap;
use vm_memory::{GuestAddress, GuestMemoryBackend, GuestMemoryRegion};

use super::*;
use crate::virtio::block::uring::tests::is_there;

impl Rig {
    /// The same with another image.
    fn serve(&mut self, image: Image) {
        let queues = self.device.stop();
        self.bench.take_back(&queues);
        self.device = Block::new(BlockConfig { image, serial: String::new() }, self.gate.clone());
        self.bench.start(&mut self.device, ALL);
    }

    /// The same, where nothing but its rings can read that image.
    fn serve_by_rings(&mut self, image: Image) {
        let mut image = image.with_uring();
        image.replace_file_for_test(File::options().write(true).open(self.file.path()).unwrap());
        self.serve(image);
    }

    /// Does something while a flush waits for the storage: a read that is alone is its thread's.
    fn beside_a_flush<T>(&mut self, work: impl FnOnce(&mut Self) -> T) -> T {
        let image = self.device.image.clone();
        let stall = image.stall.lock().unwrap();
        let flush = self.flush(0);
        let done = work(self);
        drop(stall);
        assert_eq!(self.bench.wait_used(0, 1), [(flush, 1)]);
        done
    }

    fn read_beside(&mut self, sector: u64, data: (u64, u32, u16)) -> (u8, u32) {
        self.beside_a_flush(|rig| rig.request(0, sector, data))
    }

    fn image(&self) -> Image {
        Image::open(self.file.path(), false).unwrap()
    }
}

#[test]
fn a_ring_fills_all_buffers_and_marks_them_as_dirty() {
    if !is_there() {
        return;
    }
    let mut rig = Rig::new(false);
    rig.serve_by_rings(rig.image());
    let memory = rig.bench.memory.clone();
    let bitmap = memory.find_region(GuestAddress(0)).unwrap().bitmap();
    let pages = [0x2_0000, 0x3_0000, 0x4_0000];
    rig.header(0, 3);
    let data = [(0x2_0000, 700, DESC_WRITE), (0x4_0000, 324, DESC_WRITE)];
    rig.beside_a_flush(|rig| {
        let head = rig.bench.push(0, &[(HEADER, 16, 0), data[0], data[1], (STATUS, 1, DESC_WRITE)]);
        assert_eq!(rig.bench.wait_used(0, 1), [(head, 1025)]);
    });
    assert_eq!(pages.map(|page| bitmap.dirty_at(page)), [true, false, true]);
    let found = [rig.bench.read(0x2_0000, 700), rig.bench.read(0x4_0000, 324)].concat();
    assert_eq!(found, [[4; 512], [5; 512]].concat());
    // More than a ring has room for, and by the thread that follows a stop.
    for sector in 0..3 * u64::from(READS_MAX) {
        if sector == 50 {
            let queues = rig.device.stop();
            rig.bench.take_back(&queues);
            rig.bench.start(&mut rig.device, ALL);
        }
        assert_eq!(rig.read_beside(sector, (DATA, 512, DESC_WRITE)), (OK, 513));
        assert_eq!(u64::from(rig.bench.read(DATA, 1)[0]), sector + 1);
    }
    // Half of it is there.
    rig.file.as_file().set_len(512).unwrap();
    assert_eq!(rig.read_beside(0, (DATA, 1024, DESC_WRITE)), (IOERR, 1));
    let error = rig.device.image.health().error();
    assert_eq!(error.as_deref(), Some("the image is shorter than the disk"));
    assert_eq!(rig.request(0, 0, (DATA, 512, DESC_WRITE)).0, IOERR, "alone: by its thread");
    // Not while guest memory may be missing.
    for (allowed, status) in [(false, IOERR), (true, OK)] {
        rig.device.set_kernel_access(&KernelAccess { allowed, record: None });
        assert_eq!(rig.read_beside(0, (DATA, 512, DESC_WRITE)).0, status);
    }
}

#[test]
fn a_ring_reads_a_qcow2_disk_where_its_tables_say() {
    if !is_there() {
        return;
    }
    let mut rig = Rig::new(false);
    rig.file.as_file().set_len(0).unwrap();
    Qcow2Header::create(rig.file.as_file(), 4 << 20).unwrap();
    let image = rig.image().with_format(DiskFormat::Qcow2).unwrap();
    image.lock().unwrap();
    image.write_at(1 << 20, &[6; 512]).unwrap();
    image.write_at((1 << 20) - 512, &[5; 512]).unwrap();
    rig.serve_by_rings(image);
    for (sector, byte) in [(2047, 5), (2048, 6), (2049, 0), (8000, 0)] {
        assert_eq!(rig.read_beside(sector, (DATA, 512, DESC_WRITE)), (OK, 513));
        assert_eq!(rig.bench.read(DATA, 512), [byte; 512], "sector {sector}");
    }
    assert_eq!(rig.read_beside(2047, (DATA, 1024, DESC_WRITE)).0, IOERR, "two pieces: by a thread");
}

#[test]
fn a_read_that_waits_holds_up_nobody_but_a_stop() {
    if !is_there() {
        return;
    }
    let mut rig = Rig::new(false);
    // Storage that answers when the test says so.
    let (pipe, mut storage) = std::io::pipe().unwrap();
    let mut image = rig.image();
    image.replace_file_for_test(File::from(OwnedFd::from(pipe)));
    rig.serve_by_rings(image);
    let health = rig.device.image.health().clone();
    // A part of it: the rest is asked for.
    storage.write_all(&[8; 100]).unwrap();
    let read = rig.beside_a_flush(|rig| {
        let read = rig.read(0);
        wait("the first part", || rig.bench.read(DATA, 100) == [8; 100]);
        read
    });
    wait("the read to take long", || health.oldest().as_millis() > 20);
    let queues = std::thread::scope(|scope| {
        let stopping = scope.spawn(|| rig.device.stop());
        let before = health.oldest();
        wait("time to pass", || stopping.is_finished() || health.oldest() > 2 * before);
        assert!(!stopping.is_finished(), "a read is under way");
        storage.write_all(&[9; 412]).unwrap();
        stopping.join().unwrap()
    });
    assert_eq!((queues[0].state().next_available, queues[0].state().next_used), (2, 2));
    assert_eq!(rig.bench.wait_used(0, 1), [(read, 513)]);
    assert_eq!(rig.bench.read(STATUS, 1), [OK]);
    assert_eq!(rig.bench.read(DATA, 512), [&[8; 100][..], &[9; 412]].concat());
}

#[test]
fn what_is_not_in_the_cache_is_read_with_rings_or_without() {
    let mut rig = Rig::new(false);
    rig.file.as_file().sync_all().unwrap();
    for image in [rig.image(), rig.image().with_uring()] {
        rig.serve(image);
        for sector in [1000, 3, 500] {
            // SAFETY: plain advice on an open file.
            unsafe { libc::posix_fadvise(rig.file.as_raw_fd(), 0, 0, libc::POSIX_FADV_DONTNEED) };
            assert_eq!(rig.read_beside(sector, (DATA, 512, DESC_WRITE)), (OK, 513));
            assert_eq!(rig.bench.read(DATA, 512), [(sector + 1).to_le_bytes()[0]; 512]);
        }
    }
}
