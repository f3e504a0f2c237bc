//! Copies a disk to another image of the same size, which may have another format, and which then takes its place.

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use super::Image;
use crate::memory::PAGE_SIZE;

const PAGE: usize = 4096;
/// Pages that are read at once: 1 MiB.
const READ_PAGES: usize = 256;
/// Pieces that are written to DRBD at once. Each waits for the disks of both nodes.
const DRBD_WRITERS: usize = 16;
/// Fewer pages of zeros do not split a write to DRBD: they could not spare a dm-thin chunk.
const DRBD_GAP_PAGES: usize = 16;
/// Most bytes that wait in the page cache for the target's storage. They count against a VM's memory limit.
const UNFLUSHED_BYTES: u64 = 8 << 20;

/// A disk and its copy. Sets of pages are words as those of [`Image::take_written`].
#[derive(Debug)]
pub struct ImageTransfer {
    source: Arc<Image>,
    target: Arc<Image>,
}

impl ImageTransfer {
    /// Locks `target`, which must read as zeros. The tables of a qcow2 `source` must be loaded.
    ///
    /// # Errors
    /// The target has another size, or cannot be locked.
    pub fn new(source: Arc<Image>, target: Image) -> io::Result<Self> {
        if source.sectors() != target.sectors() {
            let (path, found, needed) = (target.path().display(), target.bytes(), source.bytes());
            return Err(io::Error::other(format!("{path} has {found} bytes instead of {needed}")));
        }
        target.lock().map_err(io::Error::other)?;
        if target.provisioning.is_drbd {
            target.bypass_cache();
        }
        let target = if source.always_through { target.always_through() } else { target };
        Ok(Self { source, target: Arc::new(target) })
    }

    /// The disk that is copied.
    #[must_use]
    pub fn source(&self) -> &Arc<Image> {
        &self.source
    }

    /// The copy, once it is to replace the source. It is written through as the source is, and owes the guest the
    /// same flush error.
    pub(crate) fn successor(&self) -> Arc<Image> {
        let (source, target) = (&self.source, &self.target);
        target.write_through(source.through.load(Ordering::SeqCst));
        target.untold.fetch_or(source.untold.load(Ordering::Acquire), Ordering::AcqRel);
        if let Some(space) = source.space.get() {
            target.serve_guest(space);
        }
        Arc::clone(target)
    }

    /// The source's pages that may hold data. On a block device these are all.
    #[must_use]
    pub fn used_pages(&self) -> Vec<u64> {
        let (holes, pages) = (self.source.holes().unwrap_or_default(), self.source.pages());
        let word = |(index, first): (usize, u64)| {
            let on_disk = u64::MAX >> (64 - (pages - first).min(64));
            on_disk & !holes.get(index).copied().unwrap_or(0)
        };
        (0..pages).step_by(64).enumerate().map(word).collect()
    }

    /// Removes the pages that no range touches. `bounds` has the start and the end of each range in bytes, ascending.
    pub fn keep_ranges(pages: &mut [u64], bounds: &[u64]) {
        let mut gap = 0;
        for &[start, end] in bounds.as_chunks().0 {
            remove_pages(pages, gap, start / PAGE_SIZE);
            gap = end.div_ceil(PAGE_SIZE);
        }
        remove_pages(pages, gap, u64::MAX);
    }

    /// The size of a set of pages.
    #[must_use]
    pub fn bytes_of(pages: &[u64]) -> u64 {
        pages.iter().map(|word| u64::from(word.count_ones()) * PAGE_SIZE).sum()
    }

    /// Copies pages, durably. `first_pass`: nothing was copied before, so zeros need not be. `copied` is told the bytes
    /// of each piece, and its error ends the copying.
    ///
    /// # Errors
    /// Those of the storage, with the image's path, and those of `copied`.
    pub fn copy(
        &self,
        pages: &[u64],
        first_pass: bool,
        copied: &mut dyn FnMut(u64) -> io::Result<()>,
    ) -> io::Result<()> {
        let writers = if self.target.provisioning.is_drbd { DRBD_WRITERS } else { 1 };
        let mut buffer = vec![0; READ_PAGES * PAGE];
        let (mut runs, mut unflushed) = (runs(pages).peekable(), 0);
        while runs.peek().is_some() {
            let (mut pieces, mut free) = (Vec::new(), buffer.as_mut_slice());
            while pieces.len() < writers
                && let Some((first, count)) = runs.next_if(|run| run.1 * PAGE <= free.len())
            {
                let (data, rest) = free.split_at_mut(count * PAGE);
                self.source.read_pages(first, data).map_err(failed("read", &self.source))?;
                pieces.push((first, &*data));
                free = rest;
            }
            let written = self.write_together(&pieces, first_pass);
            unflushed += written.map_err(failed("write", &self.target))?;
            if unflushed >= UNFLUSHED_BYTES {
                self.flush()?;
                unflushed = 0;
            }
            copied(pieces.iter().map(|(_, data)| data.len() as u64).sum())?;
        }
        self.flush()
    }

    fn write_together(&self, pieces: &[(u64, &[u8])], first_pass: bool) -> io::Result<u64> {
        if let [(first, data)] = pieces {
            return self.write(*first, data, first_pass);
        }
        std::thread::scope(|scope| {
            let writers = pieces.iter().map(|&(first, data)| {
                let write = move || self.write(first, data, first_pass);
                std::thread::Builder::new().spawn_scoped(scope, write)
            });
            let writers = writers.collect::<io::Result<Vec<_>>>()?;
            let panicked = |_| io::Error::other("a thread panicked");
            writers.into_iter().map(|writer| writer.join().map_err(panicked)?).sum()
        })
    }

    /// Writes whole pages; those of zeros take no space. Returns the bytes that may be in the page cache now.
    fn write(&self, first: u64, data: &[u8], first_pass: bool) -> io::Result<u64> {
        let mut is_zero: Vec<bool> = data.chunks(PAGE).map(|page| *page == [0; PAGE]).collect();
        if self.target.provisioning.is_drbd && is_zero.contains(&false) {
            let runs = is_zero.chunk_by_mut(|left, right| left == right);
            runs.filter(|run| run.len() < DRBD_GAP_PAGES).for_each(|run| run.fill(false));
        }
        let (mut at, mut written) = (0, 0);
        for run in is_zero.chunk_by(|left, right| left == right) {
            let (page, part) = (first + at as u64, &data[at * PAGE..(at + run.len()) * PAGE]);
            at += run.len();
            match (run[0], first_pass) {
                (true, true) => continue,
                (true, false) => self.target.clear_pages(page, run.len() as u64)?,
                (false, _) => self.target.write_at(page * PAGE_SIZE, part)?,
            }
            written += part.len() as u64;
        }
        Ok(written)
    }

    fn flush(&self) -> io::Result<()> {
        self.target.flush().map_err(failed("flush", &self.target))?;
        self.target.drop_cache();
        Ok(())
    }
}

fn remove_pages(pages: &mut [u64], mut first: u64, end: u64) {
    while first < end
        && let Some(word) = usize::try_from(first / 64).ok().and_then(|word| pages.get_mut(word))
    {
        let count = (64 - first % 64).min(end - first);
        *word &= !((u64::MAX >> (64 - count)) << (first % 64));
        first += count;
    }
}

fn failed(doing: &'static str, image: &Image) -> impl FnOnce(io::Error) -> io::Error {
    move |error| {
        io::Error::new(error.kind(), format!("cannot {doing} {}: {error}", image.path().display()))
    }
}

/// The first page and the length of each run of pages, in pieces of at most [`READ_PAGES`].
fn runs(words: &[u64]) -> impl Iterator<Item = (u64, usize)> {
    let set = (0_u64..).zip(words).filter(|(_, word)| **word != 0).flat_map(|(index, word)| {
        (0..64_u64).filter(move |bit| (*word >> bit) & 1 == 1).map(move |bit| index * 64 + bit)
    });
    let mut set = set.peekable();
    std::iter::from_fn(move || {
        let first = set.next()?;
        let mut count = 1;
        while count < READ_PAGES && set.next_if_eq(&(first + count as u64)).is_some() {
            count += 1;
        }
        Some((first, count))
    })
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;

    /// More than one piece, and a last page that is cut.
    const BYTES: u64 = 700 * PAGE_SIZE + 512;

    fn image(bytes: u64) -> Image {
        let file = tempfile::tempfile().unwrap();
        file.set_len(bytes).unwrap();
        Image::from_file(file, Path::new("disk"), false).unwrap()
    }

    fn content(image: &Image) -> Vec<u8> {
        let mut bytes = vec![7; usize::try_from(BYTES).unwrap()];
        image.read_at(0, &mut bytes).unwrap();
        bytes
    }

    #[test]
    fn every_page_that_a_range_touches_is_kept() {
        let kept = |bounds: &[u64]| {
            let mut pages = [u64::MAX, u64::MAX, 0b111];
            ImageTransfer::keep_ranges(&mut pages, bounds);
            pages
        };
        assert_eq!(kept(&[]), [0; 3]);
        assert_eq!(kept(&[0, u64::MAX]), [u64::MAX, u64::MAX, 0b111]);
        let (page, word) = (PAGE_SIZE, 64 * PAGE_SIZE);
        let bounds = [page, page + 1, page + 9, 2 * page, word - 1, word + 1];
        assert_eq!(kept(&bounds), [(1 << 63) | 0b10, 1, 0]);
    }

    #[test]
    fn a_copy_follows_writes_and_discards() {
        let source = Arc::new(image(BYTES));
        source.write_at(3 * PAGE_SIZE + 9, &vec![1; 300 * PAGE]).unwrap();
        source.write_at(BYTES - 512, &[2; 512]).unwrap();
        let transfer = ImageTransfer::new(Arc::clone(&source), image(BYTES)).unwrap();
        source.start_tracking();
        let (used, mut told) = (transfer.used_pages(), 0);
        let mut count = |bytes: u64| -> io::Result<()> {
            told += bytes;
            Ok(())
        };
        transfer.copy(&used, true, &mut count).unwrap();
        assert_eq!(told, ImageTransfer::bytes_of(&used));
        assert!(content(&transfer.target) == content(&source));

        source.clear_pages(10, 100).unwrap();
        source.write_at(500 * PAGE_SIZE - 1, &[3; 2]).unwrap();
        assert!(content(&transfer.target) != content(&source));
        let written = source.take_written();
        assert_eq!(ImageTransfer::bytes_of(&written), 102 * PAGE_SIZE);
        transfer.copy(&written, false, &mut |_| Ok(())).unwrap();
        assert!(content(&transfer.target) == content(&source));
    }

    /// DRBD does not resynchronize what its peer had completed, but not flushed, before a power cut.
    #[test]
    fn writes_and_erases_on_drbd_are_durable_without_a_flush() {
        for (is_drbd, expected_erases) in [(false, 1), (true, 2)] {
            let mut disk = image(BYTES);
            disk.provisioning.is_drbd = is_drbd;
            assert_eq!(disk.begin_write().1, is_drbd);
            let erases = std::cell::Cell::new(0);
            let erase = || {
                erases.set(erases.get() + 1);
                Ok(())
            };
            disk.on_both_copies(erase).unwrap();
            assert_eq!(erases.get(), expected_erases);
        }
    }

    #[test]
    fn scattered_pages_reach_a_drbd_target_in_batches() {
        let (source, mut target) = (Arc::new(image(BYTES)), image(BYTES));
        target.provisioning.is_drbd = true;
        let transfer = ImageTransfer::new(Arc::clone(&source), target).unwrap();
        source.start_tracking();
        for page in (1..40_u8).step_by(2) {
            source.write_at(u64::from(page) * PAGE_SIZE, &[page; PAGE]).unwrap();
        }
        source.write_at(100 * PAGE_SIZE, &vec![9; 300 * PAGE]).unwrap();
        let mut batches = Vec::new();
        let mut count = |bytes: u64| -> io::Result<()> {
            batches.push(bytes / PAGE_SIZE);
            Ok(())
        };
        transfer.copy(&source.take_written(), false, &mut count).unwrap();
        assert_eq!(batches, [16, 4, 256, 44]);
        assert!(content(&transfer.target) == content(&source));
    }

    #[test]
    fn a_copy_has_the_size_and_the_cache_mode_of_its_source() {
        let source = Arc::new(image(BYTES));
        ImageTransfer::new(Arc::clone(&source), image(BYTES + 512)).unwrap_err();
        let transfer = ImageTransfer::new(Arc::clone(&source), image(BYTES)).unwrap();
        source.write_through(true);
        assert!(transfer.successor().begin_write().1);
        source.write_through(false);
        assert!(!transfer.successor().begin_write().1);

        let always = Arc::new(image(BYTES).always_through());
        let successor = ImageTransfer::new(always, image(BYTES)).unwrap().successor();
        successor.write_through(false);
        assert!(successor.begin_write().1);
    }
}
