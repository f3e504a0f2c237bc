//! Keeps a disk as it was at one instant while the guest writes on: old bytes are copied to a scratch file before they
//! are overwritten.
//!
//! Invariants: a writer never waits for a reader, and never fails because of a capture. A writer marks a chunk as saved,
//! or the scratch file as failed, before it changes the chunk. A reader looks at both marks after it has read the disk.

use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::fd::AsRawFd;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering, fence};
use std::sync::{Arc, Mutex, OnceLock, PoisonError};

use super::sparse::file_system;
use super::{Image, SEGMENT_BYTES, SparseReader, Versions};

/// The unit that is copied.
const CHUNK: usize = 64 << 10;
const CHUNK_BYTES: u64 = CHUNK as u64;
const _: () = assert!(64 * CHUNK_BYTES == SEGMENT_BYTES);
/// Writers of different chunks rarely share one of these locks.
const LOCKS: usize = 61;
/// Half of the file system's free space is left to others, but no more than this.
const RESERVE_MAX_BYTES: u64 = 16 << 30;
/// A file on tmpfs counts against the VM's memory limit, which has 256 MiB of headroom.
const TMPFS_MAX_BYTES: u64 = 96 << 20;
/// A longer discard is ignored during a capture: it is only a hint, and saving its range would stall the guest.
const DISCARD_MAX_BYTES: u64 = 4 << 20;

/// The sparse file that holds the old bytes of all disks of one instant.
#[derive(Debug)]
pub struct Scratch {
    file: File,
    reserve_bytes: u64,
    max_bytes: u64,
    used_bytes: AtomicU64,
    /// Where the next disk's range of the file begins.
    end: AtomicU64,
    failure: OnceLock<String>,
}

impl Scratch {
    /// `file` must be empty, and on local storage.
    ///
    /// # Errors
    /// What fstatfs says.
    pub fn new(file: File) -> io::Result<Self> {
        let (free_bytes, is_tmpfs) = space(&file)?;
        Ok(Self {
            file,
            reserve_bytes: (free_bytes / 2).min(RESERVE_MAX_BYTES),
            max_bytes: if is_tmpfs { TMPFS_MAX_BYTES } else { u64::MAX },
            used_bytes: AtomicU64::new(0),
            end: AtomicU64::new(0),
            failure: OnceLock::new(),
        })
    }

    /// Ends the instant: nothing more is saved, and reads fail. Returns the first reason that was given.
    pub fn fail(&self, reason: &str) -> &str {
        self.failure.get_or_init(|| reason.to_owned())
    }

    /// Gives the space of a failed instant back. May take long.
    pub fn release(&self) {
        if self.has_failed() {
            // Closing the file does the same.
            let _ = self.file.set_len(0);
        }
    }

    fn has_failed(&self) -> bool {
        self.failure.get().is_some()
    }

    fn write(&self, at: u64, data: &[u8]) -> io::Result<()> {
        let used = self.used_bytes.fetch_add(CHUNK_BYTES, Ordering::Relaxed);
        if used >= self.max_bytes || space(&self.file)?.0 < self.reserve_bytes {
            return Err(io::Error::other(format!(
                "it is full at {} MiB; free space there, set `scratch_dir` in backups.toml, or back up when the guest writes less",
                used >> 20
            )));
        }
        self.file.write_all_at(data, at)
    }

    /// Frees a range. Where that fails, it stays in use until the backup ends.
    fn punch(&self, at: u64, length: u64) {
        let mode = libc::FALLOC_FL_PUNCH_HOLE | libc::FALLOC_FL_KEEP_SIZE;
        // SAFETY: the call takes only numbers, and the descriptor is open.
        unsafe {
            libc::fallocate(self.file.as_raw_fd(), mode, at.cast_signed(), length.cast_signed())
        };
        if let Ok(found) = self.file.metadata() {
            self.used_bytes.store(found.blocks() * 512, Ordering::Relaxed);
        }
    }

    /// Chunks of zeros are not written, so the file may end early.
    fn read(&self, mut at: u64, mut buffer: &mut [u8]) -> io::Result<()> {
        while !buffer.is_empty() {
            match self.file.read_at(buffer, at) {
                Ok(0) => break,
                Ok(count) => {
                    at += count as u64;
                    buffer = &mut buffer[count..];
                }
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
        buffer.fill(0);
        Ok(())
    }
}

/// The free bytes of a file's file system, and whether that is tmpfs.
fn space(file: &File) -> io::Result<(u64, bool)> {
    let found = file_system(file)?;
    let free_bytes = found.f_bavail.saturating_mul(u64::try_from(found.f_bsize).unwrap_or(0));
    Ok((free_bytes, found.f_type == libc::TMPFS_MAGIC))
}

/// One disk at one instant. Copying ends when this is dropped.
#[derive(Debug)]
pub struct Capture {
    image: Arc<Image>,
    /// A chunk of a hole that it knows was zero at the instant, or is saved.
    reader: SparseReader,
    bytes: u64,
    scratch: Arc<Scratch>,
    /// Where the disk begins in the scratch file.
    base: u64,
    /// A bit for each chunk, and so a word for each segment.
    saved: Vec<AtomicU64>,
    /// The segments that the backup no longer needs. They count as saved.
    released: Vec<AtomicBool>,
    locks: [Mutex<()>; LOCKS],
}

impl Capture {
    /// Captures the disk of a paused machine. Changed segments get `version`; with `all_changed`, all segments do.
    #[must_use]
    pub fn begin(
        image: &Arc<Image>,
        scratch: &Arc<Scratch>,
        version: u64,
        all_changed: bool,
    ) -> (Arc<Self>, Versions) {
        let _no_writes = image.writing.write().unwrap_or_else(PoisonError::into_inner);
        let bytes = image.bytes();
        let known = image.versions().filter(|_| !all_changed);
        let mut versions = known.unwrap_or_else(|| Versions::unknown(bytes));
        versions.settle(version);
        image.set_versions(&versions);
        let chunks = bytes.div_ceil(CHUNK_BYTES);
        let capture = Arc::new(Self {
            image: Arc::clone(image),
            reader: SparseReader::default(),
            bytes,
            scratch: Arc::clone(scratch),
            base: scratch.end.fetch_add(bytes.next_multiple_of(SEGMENT_BYTES), Ordering::Relaxed),
            saved: (0..chunks.div_ceil(64)).map(|_| AtomicU64::new(0)).collect(),
            released: (0..chunks.div_ceil(64)).map(|_| AtomicBool::new(false)).collect(),
            locks: std::array::from_fn(|_| Mutex::new(())),
        });
        let before = std::mem::replace(&mut image.tracking_mut().capture, Arc::downgrade(&capture));
        if let Some(before) = before.upgrade() {
            before.scratch.fail("another backup of the VM has begun");
        }
        (capture, versions)
    }

    /// The size of the disk at the instant.
    #[must_use]
    pub fn size_bytes(&self) -> u64 {
        self.bytes
    }

    /// Reads bytes as they were at the instant.
    ///
    /// # Errors
    /// The range is not on the disk, the storage fails, or the instant is lost.
    pub fn read_at(&self, offset: u64, buffer: &mut [u8]) -> io::Result<()> {
        let length = buffer.len() as u64;
        let end = offset.checked_add(length).filter(|end| *end <= self.bytes);
        let end = end.ok_or_else(|| io::Error::other("the range is not on the disk"))?;
        self.reader.read_at(&self.image, offset, buffer)?;
        fence(Ordering::SeqCst);
        for chunk in self.chunks(offset, length).filter(|chunk| self.is_saved(*chunk)) {
            let (from, to) =
                ((chunk * CHUNK_BYTES).max(offset), ((chunk + 1) * CHUNK_BYTES).min(end));
            let part = &mut buffer[index(from - offset)..index(to - offset)];
            self.scratch.read(self.base + from, part)?;
        }
        fence(Ordering::SeqCst);
        let segments = index(offset / SEGMENT_BYTES)..index(end.div_ceil(SEGMENT_BYTES));
        if self.released[segments].iter().any(|it| it.load(Ordering::SeqCst)) {
            return Err(io::Error::other("a segment was read after its release"));
        }
        self.check()
    }

    fn check(&self) -> io::Result<()> {
        self.scratch.failure.get().map_or(Ok(()), |reason| Err(io::Error::other(reason.clone())))
    }

    /// For each of these segments: whether it is [allocated](Image::allocated_segments) now, and whether the guest has
    /// changed it since the instant. One that is neither was all zeros at the instant.
    ///
    /// # Errors
    /// The storage fails, or the instant is lost.
    pub fn map(&self, segments: Range<u64>) -> io::Result<Vec<(bool, bool)>> {
        let saved = self.saved.iter().skip(index(segments.start));
        let allocated = self.image.allocated_segments(segments)?;
        fence(Ordering::SeqCst);
        let map =
            allocated.into_iter().zip(saved.map(|it| it.load(Ordering::SeqCst) != 0)).collect();
        fence(Ordering::SeqCst);
        self.check().map(|()| map)
    }

    /// Stops keeping these segments, and frees their scratch space. Reading them fails from now on.
    pub fn release(&self, segments: Range<u64>) {
        for segment in segments.start..segments.end.min(self.saved.len() as u64) {
            if !self.released[index(segment)].swap(true, Ordering::SeqCst)
                && self.saved[index(segment)].swap(u64::MAX, Ordering::SeqCst) != 0
            {
                self.scratch.punch(self.base + segment * SEGMENT_BYTES, SEGMENT_BYTES);
            }
        }
    }

    fn chunks(&self, offset: u64, length: u64) -> Range<u64> {
        offset / CHUNK_BYTES..offset.saturating_add(length).min(self.bytes).div_ceil(CHUNK_BYTES)
    }

    fn is_saved(&self, chunk: u64) -> bool {
        (self.saved[index(chunk / 64)].load(Ordering::SeqCst) >> (chunk % 64)) & 1 == 1
    }

    fn needs_saving(&self, chunk: u64) -> bool {
        !self.scratch.has_failed() && !self.is_saved(chunk)
    }

    /// Saves the old bytes of a range that is about to change.
    pub(super) fn preserve(&self, offset: u64, length: u64) {
        for chunk in self.chunks(offset, length).filter(|chunk| self.needs_saving(*chunk)) {
            let lock = &self.locks[index(chunk) % LOCKS];
            let _saving = lock.lock().unwrap_or_else(PoisonError::into_inner);
            if self.needs_saving(chunk)
                && let Err(reason) = self.save(chunk)
            {
                self.scratch.fail(&reason);
            }
        }
        fence(Ordering::SeqCst);
    }

    fn save(&self, chunk: u64) -> Result<(), String> {
        let (offset, mut old) = (chunk * CHUNK_BYTES, vec![0_u8; CHUNK]);
        let read = self.image.read_at(offset, &mut old);
        read.map_err(|error| format!("cannot read {}: {error}", self.image.path().display()))?;
        if old.iter().any(|byte| *byte != 0) {
            let written = self.scratch.write(self.base + offset, &old);
            written.map_err(|error| format!("cannot write the scratch file: {error}"))?;
        }
        self.saved[index(chunk / 64)].fetch_or(1 << (chunk % 64), Ordering::SeqCst);
        Ok(())
    }
}

fn index(number: u64) -> usize {
    usize::try_from(number).unwrap_or(usize::MAX)
}

impl Image {
    /// Whether a change of this range must first wait for its old bytes to be saved.
    pub(crate) fn must_preserve(&self, offset: u64, length: u64) -> bool {
        let capture = self.tracking().capture.upgrade();
        capture.is_some_and(|it| it.chunks(offset, length).any(|chunk| it.needs_saving(chunk)))
    }

    /// Whether a discard of this range is to be ignored.
    pub(crate) fn ignores_discard(&self, offset: u64, length: u64) -> bool {
        length > DISCARD_MAX_BYTES && self.must_preserve(offset, length)
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::super::sparse;
    use super::*;

    const BYTES: u64 = 5 * SEGMENT_BYTES + 512;

    /// A disk with ones at the start of each segment.
    fn image() -> Arc<Image> {
        let file = sparse::tests::file();
        file.set_len(BYTES).unwrap();
        let image = Image::from_file(file, Path::new("disk"), false).unwrap();
        (0..6).for_each(|at| image.write_at(at * SEGMENT_BYTES, &vec![1; 2 * CHUNK]).unwrap());
        Arc::new(image)
    }

    fn scratch() -> Arc<Scratch> {
        Arc::new(Scratch::new(tempfile::tempfile().unwrap()).unwrap())
    }

    fn content(read: impl FnOnce(&mut [u8]) -> io::Result<()>) -> Vec<u8> {
        let mut bytes = vec![7; index(BYTES)];
        read(&mut bytes).unwrap();
        bytes
    }

    fn settled(image: &Arc<Image>, version: u64) -> Vec<u64> {
        Capture::begin(image, &scratch(), version, false).1.into_settled().unwrap()
    }

    #[test]
    fn every_kind_of_change_keeps_the_instant_and_gets_a_new_version() {
        let (first, image, scratch) = (image(), image(), scratch());
        let before = content(|to| image.read_at(0, to));
        let (other, _) = Capture::begin(&first, &scratch, 9, false);
        let (capture, _) = Capture::begin(&image, &scratch, 10, false);
        image.write_at(SEGMENT_BYTES - 1, &[2; 2]).unwrap();
        image.punch(2 * SEGMENT_BYTES, 8192, || Ok(())).unwrap();
        image.zero(3 * SEGMENT_BYTES + 512, 512, false, || Ok(())).unwrap();
        image.write_durably(BYTES - 512, &[3; 512]).unwrap();
        first.write_at(0, &[4; 512]).unwrap();
        assert!(content(|to| image.read_at(0, to)) != before);
        assert!(content(|to| capture.read_at(0, to)) == before);
        assert!(content(|to| other.read_at(0, to)) == before);
        capture.read_at(BYTES - 1, &mut [0; 2]).unwrap_err();
        assert_eq!(settled(&image, 11), [11, 11, 11, 11, 10, 11]);
        capture.read_at(0, &mut [0]).unwrap_err();
        assert_eq!(settled(&image, 12), [11, 11, 11, 11, 10, 11]);
    }

    #[test]
    fn a_hole_that_the_guest_makes_keeps_the_instant() {
        let image = image();
        let before = content(|to| image.read_at(0, to));
        let (capture, _) = Capture::begin(&image, &scratch(), 1, false);
        image.punch(SEGMENT_BYTES, SEGMENT_BYTES, || Ok(())).unwrap();
        let after = content(|to| {
            (0..)
                .step_by(CHUNK)
                .zip(to.chunks_mut(CHUNK))
                .try_for_each(|(offset, part)| capture.read_at(offset, part))
        });
        assert!(after == before);
        assert_eq!(capture.map(0..2).unwrap(), [(true, false), (false, true)]);
    }

    #[test]
    fn a_released_segment_takes_no_scratch_space_and_cannot_be_read() {
        let scratch =
            Scratch { max_bytes: CHUNK_BYTES, ..Scratch::new(sparse::tests::file()).unwrap() };
        let (image, mut byte) = (image(), [0]);
        let (capture, _) = Capture::begin(&image, &Arc::new(scratch), 1, false);
        image.write_at(0, &[2; 512]).unwrap();
        capture.release(0..2);
        (0..3).for_each(|at| image.write_at(at * SEGMENT_BYTES, &[3; 512]).unwrap());
        capture.read_at(2 * SEGMENT_BYTES, &mut byte).unwrap();
        assert_eq!(byte, [1]);
        capture.read_at(SEGMENT_BYTES, &mut byte).unwrap_err();
        assert_eq!(settled(&image, 2), [2, 2, 2, 1, 1, 1]);
    }

    #[test]
    fn a_reader_sees_the_instant_while_writers_race() {
        let image = image();
        let before = content(|to| image.read_at(0, to));
        let (capture, _) = Capture::begin(&image, &scratch(), 1, false);
        std::thread::scope(|scope| {
            for writer in 0..3 {
                let image = &image;
                scope.spawn(move || {
                    for chunk in 0..BYTES / CHUNK_BYTES {
                        image.write_at(chunk * CHUNK_BYTES + writer * 512, &[5; 512]).unwrap();
                    }
                });
            }
            (0..3).for_each(|_| assert!(content(|to| capture.read_at(0, to)) == before));
        });
        assert!(content(|to| capture.read_at(0, to)) == before);
    }

    #[test]
    fn a_full_scratch_file_fails_the_backup_and_not_the_write() {
        let (image, file) = (image(), tempfile::tempfile().unwrap());
        let scratch = Arc::new(Scratch { max_bytes: CHUNK_BYTES, ..Scratch::new(file).unwrap() });
        let (capture, _) = Capture::begin(&image, &scratch, 1, false);
        assert!(image.ignores_discard(0, BYTES) && !image.ignores_discard(0, 4096));
        image.write_at(0, &[2; 512]).unwrap();
        capture.read_at(0, &mut [0]).unwrap();
        image.write_at(SEGMENT_BYTES, &[2; 512]).unwrap();
        assert!(capture.read_at(0, &mut [0]).unwrap_err().to_string().contains("full"));
        assert!(!image.must_preserve(0, BYTES));
        assert_eq!(settled(&image, 2), [2, 2, 1, 1, 1, 1]);
    }

    #[test]
    fn a_lost_write_forgets_all_versions_and_a_resize_only_the_last() {
        let image = image();
        settled(&image, 1);
        image.heed(|| Err(io::ErrorKind::StorageFull.into())).unwrap_err();
        assert_eq!(settled(&image, 2), [2; 6]);
        let stamp = image.stamp().unwrap();
        image.file.set_len(BYTES + 512).unwrap();
        image.grow(BYTES + 512).unwrap();
        assert_eq!(settled(&image, 3), [2, 2, 2, 2, 2, 3]);
        assert_ne!(image.stamp().unwrap(), stamp);
    }
}
