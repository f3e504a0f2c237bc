//! Disks that move with their VM, since they are on storage that only the source reaches.
//!
//! Their pages are copied as those of memory are, over the same connections, in the same rounds: page `p`
//! of disk `d` has the frame number `(d + 1) << 48 | p`. Guest memory has no such frames: a physical
//! address of x86 has 52 bits, its frame number 40.
//!
//! Rounds of the disks alone come first, since they can take hours. What is written meanwhile, and later,
//! goes with the rounds of memory; what is written last with stop-and-copy. Holes are never sent: the target's
//! images begin empty.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use super::{DirtyPages, PAGE_BYTES, PageRun, StreamError};
use crate::virtio::Image;

/// Bits of a page's number on its disk: 2^48 pages, more than a file can have.
const PAGE_BITS: u32 = 48;
/// Pages read at once: 256 KiB.
const READ_PAGES: u64 = 64;
/// So many bytes at most wait in the target's page cache for their storage: a round's end, and above all
/// the last one's, must not have to wait for more.
const SYNC_BYTES: u64 = 64 << 20;

/// A disk that moves with its VM.
#[derive(Debug, Clone)]
pub struct MovedDisk {
    /// Its number among the VM's disks; the first is 0.
    pub index: u16,
    /// The source's image, or the target's: of the same size, and empty. Its file may have a rest that is no whole
    /// sector, which goes once all of the disk is there: so an unfinished copy is told from a disk.
    pub image: Arc<Image>,
}

impl MovedDisk {
    fn first_frame(&self) -> u64 {
        (u64::from(self.index) + 1) << PAGE_BITS
    }

    fn failed(&self, doing: &'static str) -> impl FnOnce(std::io::Error) -> StreamError {
        let path = self.image.path().to_owned();
        move |source| StreamError::Disk { doing, path, source }
    }
}

/// Whether a frame number is that of a disk's page.
pub(super) fn is_disk(frame: u64) -> bool {
    frame >> PAGE_BITS != 0
}

/// The disk that a run lies on as a whole, and the number of the run's first page there.
fn find(disks: &[MovedDisk], run: PageRun) -> Result<(&MovedDisk, u64), StreamError> {
    let on = |disk: &MovedDisk| {
        let first = run.first.checked_sub(disk.first_frame())?;
        (first.checked_add(run.count)? <= disk.image.pages()).then_some(first)
    };
    disks.iter().find_map(|disk| Some((disk, on(disk)?))).ok_or_else(|| {
        let PageRun { first, count } = run;
        StreamError::protocol(format!("pages {first:#x}+{count:#x} are not on a migrated disk"))
    })
}

/// How many pages they have.
pub(super) fn pages(disks: &[MovedDisk]) -> u64 {
    disks.iter().map(|disk| disk.image.pages()).sum()
}

/// Begins to record what is written to them.
pub(super) fn start_tracking(disks: &[MovedDisk]) {
    disks.iter().for_each(|disk| disk.image.start_tracking());
}

/// Ends it; a second call does nothing.
pub(super) fn stop_tracking(disks: &[MovedDisk]) {
    disks.iter().for_each(|disk| disk.image.stop_tracking());
}

/// The pages written since the recording began or this was last called.
pub(super) fn take_written(disks: &[MovedDisk]) -> DirtyPages {
    let mut pages = DirtyPages::default();
    for disk in disks {
        pages.add_sparse(disk.first_frame(), disk.image.take_written_words());
    }
    pages
}

/// The pages that may hold data. All others are zero.
pub(super) fn used(disks: &[MovedDisk]) -> DirtyPages {
    let mut pages = DirtyPages::default();
    for disk in disks {
        pages.add_sparse(disk.first_frame(), disk.image.used_words());
    }
    pages
}

/// Reads disks in larger pieces than single pages. What it holds is as old as its round: a later one needs
/// another reader.
#[derive(Debug, Default)]
pub(super) struct Reader {
    first: u64,
    bytes: Vec<u8>,
}

impl Reader {
    /// The page `frame`, the first of a run that ends before `end`.
    pub(super) fn page(
        &mut self,
        disks: &[MovedDisk],
        frame: u64,
        end: u64,
    ) -> Result<&[u8], StreamError> {
        let held = (self.bytes.len() / PAGE_BYTES) as u64;
        if !(self.first..self.first.saturating_add(held)).contains(&frame) {
            let run = PageRun { first: frame, count: (end - frame).clamp(1, READ_PAGES) };
            let (disk, page) = find(disks, run)?;
            self.bytes.resize(usize::try_from(run.count).unwrap_or(1) * PAGE_BYTES, 0);
            self.first = frame;
            disk.image.read_pages(page, &mut self.bytes).map_err(disk.failed("read"))?;
        }
        let at = usize::try_from(frame - self.first).unwrap_or(0) * PAGE_BYTES;
        Ok(&self.bytes[at..at + PAGE_BYTES])
    }
}

/// Writes what arrives for disks, from several threads.
#[derive(Debug)]
pub(super) struct Writer<'a> {
    disks: &'a [MovedDisk],
    unsynced_bytes: AtomicU64,
}

impl<'a> Writer<'a> {
    pub(super) fn new(disks: &'a [MovedDisk]) -> Self {
        Self { disks, unsynced_bytes: AtomicU64::new(0) }
    }

    pub(super) fn write(&self, run: PageRun, data: &[u8]) -> Result<(), StreamError> {
        let (disk, page) = find(self.disks, run)?;
        disk.image.write_at(page * PAGE_BYTES as u64, data).map_err(disk.failed("write"))?;
        let bytes = data.len() as u64;
        if self.unsynced_bytes.fetch_add(bytes, Ordering::Relaxed) + bytes >= SYNC_BYTES {
            self.sync()?;
        }
        Ok(())
    }

    /// Pages that are zero. On disks that are `fresh` all are that were not written.
    pub(super) fn clear(&self, run: PageRun, fresh: bool) -> Result<(), StreamError> {
        let (disk, page) = find(self.disks, run)?;
        if fresh {
            return Ok(());
        }
        disk.image.clear_pages(page, run.count).map_err(disk.failed("write"))
    }

    /// All of them is there: makes them disks, durably.
    pub(super) fn complete(&self) -> Result<(), StreamError> {
        for disk in self.disks {
            disk.image.cut_rest().map_err(disk.failed("complete"))?;
        }
        self.sync()
    }

    /// Waits until all that was written is on the storage.
    pub(super) fn sync(&self) -> Result<(), StreamError> {
        self.unsynced_bytes.store(0, Ordering::Relaxed);
        self.disks.iter().try_for_each(|disk| disk.image.flush().map_err(disk.failed("flush")))
    }
}
