//! An image as whoever copies it sees it while it is written: what is on it, where it is empty, and what was written since.
//! A live migration copies the disk, a snapshot the file: of a raw disk that is the same.
//!
//! Invariant: a write is recorded once it is in the file, never before. So whoever takes the record first
//! and reads the pages then misses no write.

use std::io;
use std::ops::Range;
use std::sync::{Mutex, MutexGuard, PoisonError};

use super::pages::PageSet;
use super::parts::Part;
use super::qcow2::{self, Qcow2};
use super::{Image, SECTOR};
use crate::memory::PAGE_SIZE;

/// What was written while somebody copies.
#[derive(Debug)]
pub(super) struct Written {
    pages: Mutex<PageSet>,
    /// The most that the disk, or its file, can have.
    bytes: u64,
    /// The pages are those of the file, not those of the disk.
    of_file: bool,
    /// `pages` has all that may hold data: see [`Image::declare_data`].
    covers_data: bool,
    /// The pages that may have held data when the recording began, if that is known.
    used: Mutex<Option<PageSet>>,
}

impl Written {
    fn pages(&self) -> MutexGuard<'_, PageSet> {
        self.pages.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Image {
    pub(crate) fn bytes(&self) -> u64 {
        self.sectors().saturating_mul(SECTOR)
    }

    /// Pages of the disk; the last one may be cut.
    pub(crate) fn pages(&self) -> u64 {
        self.bytes().div_ceil(PAGE_SIZE)
    }

    /// Begins to record which pages of the disk are written; what was recorded before is forgotten.
    pub fn start_tracking(&self) {
        self.record(self.bytes(), false);
    }

    /// The same of the pages of its file, however long that becomes.
    pub fn start_tracking_file(&self) {
        let bytes = self.qcow2.as_ref().map_or(self.bytes(), Qcow2::longest);
        self.record(bytes, true);
    }

    fn record(&self, bytes: u64, of_file: bool) {
        let mut written = self.written.write().unwrap_or_else(PoisonError::into_inner);
        let covering = written.take().filter(|it| it.covers_data && !of_file);
        let used = Mutex::new(covering.map(|it| std::mem::take(&mut *it.pages())));
        let pages = Mutex::default();
        *written = Some(Written { pages, bytes, of_file, covers_data: false, used });
    }

    /// Says where a block device had data at some time since [`start_tracking`](Self::start_tracking). A migration that
    /// begins the next recording reads only those ranges and what was written meanwhile, so nothing may be taken from
    /// this one. `bounds` has the start and the end of each range in bytes.
    pub fn declare_data(&self, bounds: &[u64]) {
        let mut written = self.written.write().unwrap_or_else(PoisonError::into_inner);
        let Some(record) = written.as_mut().filter(|it| !it.of_file) else { return };
        for &[start, end] in bounds.as_chunks::<2>().0 {
            record.pages().add(start, end.min(self.bytes()).saturating_sub(start));
        }
        record.covers_data = true;
    }

    /// Whether it is a block device, which cannot report its holes.
    #[must_use]
    pub fn is_device(&self) -> bool {
        self.is_device
    }

    fn take_declared(&self) -> Option<PageSet> {
        let written = self.written.read().unwrap_or_else(PoisonError::into_inner);
        let mut used = written.as_ref()?.used.lock().unwrap_or_else(PoisonError::into_inner);
        used.take()
    }

    /// Ends it; a second call does nothing.
    pub fn stop_tracking(&self) {
        *self.written.write().unwrap_or_else(PoisonError::into_inner) = None;
    }

    /// The pages written since the recording began or this was last called: bit `i` of word `w` is page
    /// `64 w + i`.
    #[must_use]
    pub fn take_written(&self) -> Vec<u64> {
        let (pages, bytes) = self.take_pages();
        let mut words = vec![0; size(bytes.div_ceil(64 * PAGE_SIZE))];
        for (index, bits) in pages.into_words() {
            if let Some(word) = words.get_mut(size(index)) {
                *word = bits;
            }
        }
        words
    }

    /// The same as ascending runs of pages. The cost follows the writes, not the disk's size.
    #[must_use]
    pub fn take_written_runs(&self) -> Vec<Range<u64>> {
        self.take_pages().0.into_runs()
    }

    /// The same as the words that are not zero, with their indexes, ascending.
    pub(crate) fn take_written_words(&self) -> impl Iterator<Item = (u64, u64)> {
        self.take_pages().0.into_words()
    }

    fn take_pages(&self) -> (PageSet, u64) {
        let written = self.written.read().unwrap_or_else(PoisonError::into_inner);
        written.as_ref().map(|it| (std::mem::take(&mut *it.pages()), it.bytes)).unwrap_or_default()
    }

    /// Records a write to the disk that has ended, however much of it came to the file.
    pub(super) fn touched(&self, offset: u64, length: u64) {
        let written = self.written.read().unwrap_or_else(PoisonError::into_inner);
        let Some(written) = written.as_ref() else { return };
        if !written.of_file {
            written.pages().add(offset, length);
            return;
        }
        // What is written has its place, which is known.
        let _ = self.each_part(offset, length, |_, part| {
            if let Some(at) = part.at {
                written.pages().add(at, part.length);
            }
            Ok(())
        });
    }

    /// Records a write to the file that was none to the disk.
    pub(super) fn touched_table(&self, at: u64, length: usize) {
        let written = self.written.read().unwrap_or_else(PoisonError::into_inner);
        if let Some(written) = written.as_ref().filter(|written| written.of_file) {
            written.pages().add(at, length as u64);
        }
    }

    /// Writes bytes; what is beyond the disk's end is left out.
    ///
    /// # Errors
    /// What pwrite says.
    pub fn write_at(&self, offset: u64, data: &[u8]) -> io::Result<()> {
        let data = &data[..data.len().min(size(self.bytes().saturating_sub(offset)))];
        let length = data.len() as u64;
        self.before_change(offset, length);
        self.make_places(offset, length, false, &|| Ok(()))?;
        let written = self.each_part(offset, length, |from, part| {
            let at = part.at.ok_or(io::ErrorKind::NotFound)?;
            self.write_file(at, &data[range(from - offset, part.length)])
        });
        self.touched(offset, length);
        written
    }

    /// Reads whole pages from page `first` on; zeros stand for what is beyond the disk's end.
    ///
    /// # Errors
    /// What pread says.
    pub fn read_pages(&self, first: u64, buffer: &mut [u8]) -> io::Result<()> {
        self.read_at(first.saturating_mul(PAGE_SIZE), buffer)
    }

    /// The same of bytes from any offset on.
    ///
    /// # Errors
    /// What pread says.
    pub fn read_at(&self, offset: u64, buffer: &mut [u8]) -> io::Result<()> {
        let left = size(self.bytes().saturating_sub(offset));
        let (disk, beyond) = buffer.split_at_mut(left.min(buffer.len()));
        beyond.fill(0);
        self.each_part(offset, disk.len() as u64, |from, part| {
            let piece = &mut disk[range(from - offset, part.length)];
            match part.at {
                Some(at) => self.read_file(at, piece),
                None => {
                    piece.fill(0);
                    Ok(())
                }
            }
        })
    }

    /// Makes pages zero, without space where the storage can.
    ///
    /// # Errors
    /// What fallocate or pwrite say.
    pub(crate) fn clear_pages(&self, first: u64, count: u64) -> io::Result<()> {
        let offset = first.saturating_mul(PAGE_SIZE);
        let length = count.saturating_mul(PAGE_SIZE).min(self.bytes().saturating_sub(offset));
        let clear = |offset, length| {
            self.on_both_copies(|| self.punch_or_zero(offset, length, false, || Ok(())))
        };
        // Zeros take space on a thin volume, and a discard on the source can cover the whole disk.
        if self.is_device {
            self.each_nonzero(offset, length, clear)
        } else {
            clear(offset, length)
        }
    }

    /// Cuts off what tells an unfinished copy from a disk: of a raw one, what is no whole sector at the file's end.
    ///
    /// # Errors
    /// What ftruncate says.
    pub(crate) fn cut_rest(&self) -> io::Result<()> {
        if self.is_device {
            return Ok(());
        }
        let length = self.file.metadata()?.len();
        let rest = if self.qcow2.is_some() { qcow2::rest(length) } else { length % SECTOR };
        self.file.set_len(length - rest)
    }

    /// The pages that have no place in the file, or lie in holes of it, which are zero without being read; in words as
    /// those of [`take_written`](Self::take_written).
    ///
    /// # Errors
    /// What lseek says: a block device knows no holes.
    pub fn holes(&self) -> io::Result<Vec<u64>> {
        let mut words = vec![0; size(self.pages().div_ceil(64))];
        self.each_hole(|hole| set_range(&mut words, hole.start, hole.end))?;
        Ok(words)
    }

    /// The pages that are in no [hole](Self::holes), as in [`take_written_words`](Self::take_written_words). The cost
    /// follows the data, not the disk's size.
    pub(crate) fn used_words(&self) -> impl Iterator<Item = (u64, u64)> {
        if let Some(declared) = self.take_declared() {
            return declared.into_words();
        }
        let (mut used, mut next) = (PageSet::default(), 0_u64);
        let found = self.each_hole(|hole| {
            used.add(next * PAGE_SIZE, hole.start.saturating_sub(next) * PAGE_SIZE);
            next = hole.end;
        });
        if let Err(error) = found {
            let path = self.path().display();
            tracing::debug!(%path, %error, "its holes are not known: all the rest is read");
        }
        used.add(next * PAGE_SIZE, self.bytes().saturating_sub(next * PAGE_SIZE));
        used.into_words()
    }

    /// Calls `found` with each run of pages that [`holes`](Self::holes) has, ascending.
    fn each_hole(&self, mut found: impl FnMut(Range<u64>)) -> io::Result<()> {
        let (bytes, pages) = (self.bytes(), self.pages());
        let mut add = |from: u64, end: u64| {
            // Whole pages only, of which the disk's last may be cut.
            let end = if end == bytes { pages } else { end / PAGE_SIZE };
            let hole = from.div_ceil(PAGE_SIZE)..end;
            if !hole.is_empty() {
                found(hole);
            }
        };
        // Before 2.2.2, ZFS can report data that was just written as a hole, and a copy would lose it.
        const ZFS_MAGIC: libc::__fsword_t = 0x2fc1_2fc1;
        let found_on = super::sparse::file_system(&self.file)?.f_type;
        // An SMB server may use ZFS.
        let hides_data = found_on == ZFS_MAGIC || super::lock::SMB_MAGICS.contains(&found_on);
        self.each_part(0, bytes, |offset, Part { at, length }| {
            let Some(at) = at else {
                add(offset, offset + length);
                return Ok(());
            };
            let mut done = 0;
            while done < length && !hides_data {
                let data = self.seek_from(at + done, libc::SEEK_DATA)?;
                let data = data.map_or(length, |data| (data - at).min(length));
                add(offset + done, offset + data);
                let hole = self.seek_from(at + data, libc::SEEK_HOLE)?;
                done = hole.map_or(length, |hole| (hole - at).max(data + 1));
            }
            Ok(())
        })
    }

    /// lseek(2) for SEEK_DATA and SEEK_HOLE; `None`: there is none up to the file's end. Nothing here uses the
    /// position that it leaves.
    pub(super) fn seek_from(&self, offset: u64, whence: libc::c_int) -> io::Result<Option<u64>> {
        let offset = i64::try_from(offset).map_err(io::Error::other)?;
        // SAFETY: lseek touches no memory of ours.
        let found = unsafe { libc::lseek64(self.fd(), offset, whence) };
        match u64::try_from(found) {
            Ok(found) => Ok(Some(found)),
            Err(_) => match io::Error::last_os_error() {
                error if error.raw_os_error() == Some(libc::ENXIO) => Ok(None),
                error => Err(error),
            },
        }
    }
}

fn size(bytes: u64) -> usize {
    usize::try_from(bytes).unwrap_or(usize::MAX)
}

fn range(from: u64, length: u64) -> Range<usize> {
    size(from)..size(from + length)
}

/// Sets the bits `from` to `to`, less the last.
pub(super) fn set_range(words: &mut [u64], from: u64, to: u64) {
    let mut at = from;
    while at < to {
        let Some(word) = usize::try_from(at / 64).ok().and_then(|word| words.get_mut(word)) else {
            return;
        };
        let (first, count) = (at % 64, (64 - at % 64).min(to - at));
        *word |= (u64::MAX >> (64 - count)) << first;
        at += count;
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn a_range_of_bits_is_that_range(from in 0..200_u64, length in 0..200_u64) {
            let mut words = vec![0; 4];
            set_range(&mut words, from, from + length);
            for bit in 0..256 {
                let set = words[usize::try_from(bit / 64).unwrap()] >> (bit % 64) & 1 == 1;
                prop_assert_eq!(set, (from..from + length).contains(&bit), "bit {}", bit);
            }
        }
    }

    fn image(bytes: u64) -> Image {
        let file = tempfile::tempfile().unwrap();
        file.set_len(bytes).unwrap();
        Image::from_file(file, Path::new("disk"), false).unwrap()
    }

    #[test]
    fn declared_data_and_later_writes_are_the_used_pages_of_the_next_recording() {
        let image = image(9 * PAGE_SIZE);
        image.write_at(0, &[1; 9 * 4096]).unwrap();
        let used = || image.used_words().collect::<Vec<_>>();
        image.start_tracking();
        image.write_at(2 * PAGE_SIZE, &[2]).unwrap();
        image.declare_data(&[0, 1, 8 * PAGE_SIZE, u64::MAX]);
        image.write_at(4 * PAGE_SIZE, &[2]).unwrap();
        image.start_tracking();
        assert_eq!(used(), [(0, 0b1_0001_0101)]);
        assert!(image.take_written_runs().is_empty());
        // Writes after the end of a recording are unknown.
        image.declare_data(&[]);
        image.stop_tracking();
        image.start_tracking();
        assert_eq!(used(), [(0, 0b1_1111_1111)]);
    }

    #[test]
    fn holes_are_found_up_to_a_last_page_that_is_cut() {
        // 70 pages and a sector, with data in pages 3 and 65.
        let image = image(70 * PAGE_SIZE + 512);
        let all = (1_u128 << 71) - 1;
        let words = |image: &Image| {
            let holes = image.holes().unwrap();
            u128::from(holes[0]) | u128::from(holes[1]) << 64
        };
        assert_eq!(words(&image), all);
        image.write_at(3 * PAGE_SIZE, &[1; 4096]).unwrap();
        image.write_at(65 * PAGE_SIZE + 17, &[1]).unwrap();
        assert_eq!(words(&image), all & !(1 << 3) & !(1 << 65));
        assert_eq!(image.used_words().collect::<Vec<_>>(), [(0, 1 << 3), (1, 1 << 1)]);
        image.write_at(70 * PAGE_SIZE, &[1; 4096]).unwrap();
        assert_eq!(image.file.metadata().unwrap().len(), 70 * PAGE_SIZE + 512);
        let mut page = [7; 4096];
        image.read_pages(70, &mut page).unwrap();
        assert!(page[..512] == [1; 512] && page[512..].iter().all(|byte| *byte == 0));
        image.clear_pages(3, 68).unwrap();
        // Not every file system gives back a block that the file ends in.
        assert_eq!(words(&image) | 1 << 70, all);
        image.read_pages(70, &mut page).unwrap();
        assert_eq!(page, [0; 4096]);
    }
}
