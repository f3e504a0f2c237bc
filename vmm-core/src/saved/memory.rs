//! Guest memory in files, which several threads write and read.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, ErrorKind};
use std::os::unix::fs::FileExt;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{PoisonError, RwLock};
use std::thread;

use serde::{Deserialize, Serialize};
use vm_memory::{Bytes, GuestAddress, GuestMemoryBackend, GuestMemoryRegion};

use super::{Saved, damaged};
use crate::memory::{GuestMemory, PAGE_SIZE};
use crate::migrate::{DirtyPages, PageRun, is_zero};

const PAGE: usize = 4096;
/// Pages of a span.
const SPAN_PAGES: usize = 512;
/// Pages that are copied, checked and written at once: a core's cache holds them from the first to the last.
const PIECE_PAGES: usize = 64;

/// A region of guest memory.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Region {
    /// Its first frame's number.
    first: u64,
    pages: u64,
    /// The number of its first span.
    span: u64,
}

/// What a span has in its file.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct Span {
    /// A bit for each page that is not zero.
    has: [u64; SPAN_PAGES / 64],
    /// The checksum of each page; of others 0.
    sums: Vec<u32>,
}

impl Default for Span {
    fn default() -> Self {
        Self { has: [0; SPAN_PAGES / 64], sums: vec![0; SPAN_PAGES] }
    }
}

impl Span {
    fn sum(&self, page: usize) -> Option<u32> {
        let word = self.has.get(page / 64)?;
        self.sums.get(page).copied().filter(|_| word >> (page % 64) & 1 == 1)
    }

    /// `None`: the page is zero.
    fn set(&mut self, page: usize, sum: Option<u32>) {
        let (word, bit) = (&mut self.has[page / 64], 1 << (page % 64));
        match sum {
            Some(_) => *word |= bit,
            None => *word &= !bit,
        }
        self.sums[page] = sum.unwrap_or(0);
    }
}

/// Neighbouring pages of a span, with their place.
struct Piece<'a> {
    run: PageRun,
    span: u64,
    /// The first one's number in the span.
    page: usize,
    file: &'a File,
    offset: u64,
}

/// For a piece, at an address that direct access to files takes.
pub(super) struct Buffer(Vec<u8>);

impl Buffer {
    pub(super) fn new() -> Self {
        Self(vec![0; (PIECE_PAGES + 1) * PAGE])
    }

    pub(super) fn bytes(&mut self) -> &mut [u8] {
        let begin = self.0.as_ptr().align_offset(PAGE).min(PAGE);
        &mut self.0[begin..begin + PIECE_PAGES * PAGE]
    }
}

/// A VM's memory in files.
#[derive(Debug)]
pub(crate) struct SavedMemory {
    regions: Vec<Region>,
    files: Vec<File>,
    spans: RwLock<BTreeMap<u64, Span>>,
}

fn regions(memory: &GuestMemory) -> Vec<Region> {
    let mut span = 0;
    let region = |region: &<GuestMemory as GuestMemoryBackend>::R| {
        let (first, pages) = (region.start_addr().0 / PAGE_SIZE, region.len() / PAGE_SIZE);
        let region = Region { first, pages, span };
        span += pages.div_ceil(SPAN_PAGES as u64);
        region
    };
    memory.iter().map(region).collect()
}

/// How many spans memory has.
pub(super) fn spans(memory: &GuestMemory) -> u64 {
    regions(memory).last().map_or(0, |last| last.span + last.pages.div_ceil(SPAN_PAGES as u64))
}

/// Of a page and where it belongs.
fn checksum(frame: u64, page: &[u8]) -> u32 {
    let mut sum = crc32fast::Hasher::new();
    sum.update(page);
    sum.update(&frame.to_le_bytes());
    sum.finalize()
}

impl SavedMemory {
    /// For memory that is to be written to these files, which are empty.
    pub(crate) fn new(memory: &GuestMemory, files: Vec<File>) -> io::Result<Self> {
        if files.is_empty() {
            return Err(io::Error::new(ErrorKind::InvalidInput, "no files for its memory"));
        }
        Ok(Self { regions: regions(memory), files, spans: RwLock::default() })
    }

    /// What was saved, for a VM with `memory`.
    pub(crate) fn open(saved: Saved, files: Vec<File>, memory: &GuestMemory) -> io::Result<Self> {
        if saved.files != files.len() as u64 {
            let wanted = saved.files;
            let what =
                format!("its memory was saved in {wanted} files, but {} were given", files.len());
            return Err(io::Error::new(ErrorKind::InvalidInput, what));
        }
        let own = Self::new(memory, files)?;
        if saved.regions != own.regions {
            let what =
                "its memory layout differs from this VM's: both need firmware of the same size";
            return Err(io::Error::new(ErrorKind::InvalidInput, what));
        }
        if saved.spans.values().any(|span| span.sums.len() != SPAN_PAGES) {
            return Err(damaged("its state lacks checksums"));
        }
        Ok(Self { spans: RwLock::new(saved.spans), ..own })
    }

    /// Copies pages to the files. Those that the guest writes to meanwhile are to be copied again.
    pub(crate) fn write(&self, memory: &GuestMemory, pages: &DirtyPages) -> io::Result<()> {
        share_out(pages, self.files.len(), |run, buffer| {
            self.pieces(run).try_for_each(|piece| self.write_piece(memory, &piece, buffer))
        })
    }

    fn write_piece(
        &self,
        memory: &GuestMemory,
        piece: &Piece<'_>,
        buffer: &mut [u8],
    ) -> io::Result<()> {
        let address = GuestAddress(piece.run.first * PAGE_SIZE);
        let bytes = &mut buffer[..piece.bytes()];
        // Volatile: the guest may write there.
        memory.get_slice(address, bytes.len()).map_err(io::Error::other)?.copy_to(bytes);
        let (pages, _) = bytes.as_chunks::<PAGE>();
        let sum = |(frame, page): (u64, &[u8; PAGE])| {
            if is_zero(page) { None } else { Some(checksum(frame, page)) }
        };
        let sums: Vec<Option<u32>> = (piece.run.first..).zip(pages).map(sum).collect();
        let mut at = 0;
        for group in sums.chunk_by(|a, b| a.is_some() == b.is_some()) {
            let begin = at * PAGE;
            at += group.len();
            if let [Some(_), ..] = group {
                piece.file.write_all_at(&bytes[begin..at * PAGE], piece.offset + begin as u64)?;
            }
        }
        let mut spans = self.spans.write().unwrap_or_else(PoisonError::into_inner);
        let span = spans.entry(piece.span).or_default();
        for (page, sum) in (piece.page..).zip(sums) {
            span.set(page, sum);
        }
        Ok(())
    }

    /// Writes down what the files hold, with the machine's state.
    pub(crate) fn finish(self, state: Vec<u8>, file: &File) -> io::Result<()> {
        let spans = self.spans.into_inner().unwrap_or_else(PoisonError::into_inner);
        let files = self.files.len() as u64;
        Saved { state, regions: self.regions, files, spans }.write(file)
    }

    /// The pages that are in the files; all others are zero.
    pub(super) fn pages(&self) -> DirtyPages {
        let spans = self.spans.read().unwrap_or_else(PoisonError::into_inner);
        let mut pages = DirtyPages::default();
        for region in &self.regions {
            let numbers = region.span..region.span + region.pages.div_ceil(SPAN_PAGES as u64);
            let words = numbers.flat_map(|number| {
                spans.get(&number).map_or([0; SPAN_PAGES / 64], |span| span.has)
            });
            pages.add_region(region.first, region.pages, words.collect());
        }
        pages
    }

    /// Copies all of them to the memory of a VM that has not run yet.
    pub(crate) fn load(&self, memory: &GuestMemory) -> io::Result<()> {
        self.share_out(|run, buffer| {
            self.read(run, buffer, |run, bytes| {
                let written = memory.write_slice(bytes, GuestAddress(run.first * PAGE_SIZE));
                written.map_err(io::Error::other)
            })
        })
    }

    /// Has several threads do something with all of them, run by run, each with a buffer of its own.
    pub(super) fn share_out(
        &self,
        work: impl Fn(PageRun, &mut [u8]) -> io::Result<()> + Sync,
    ) -> io::Result<()> {
        share_out(&self.pages(), self.files.len(), work)
    }

    /// Reads pages of a run that are all in the files, and gives them piece by piece.
    pub(super) fn read(
        &self,
        run: PageRun,
        buffer: &mut [u8],
        mut take: impl FnMut(PageRun, &[u8]) -> io::Result<()>,
    ) -> io::Result<()> {
        for piece in self.pieces(run) {
            let bytes = &mut buffer[..piece.bytes()];
            piece.file.read_exact_at(bytes, piece.offset).map_err(|error| match error.kind() {
                ErrorKind::UnexpectedEof => damaged("one of its memory files is truncated"),
                _ => error,
            })?;
            self.check(&piece, bytes)?;
            take(piece.run, bytes)?;
        }
        Ok(())
    }

    fn check(&self, piece: &Piece<'_>, bytes: &[u8]) -> io::Result<()> {
        let spans = self.spans.read().unwrap_or_else(PoisonError::into_inner);
        let span = spans.get(&piece.span);
        let (pages, _) = bytes.as_chunks::<PAGE>();
        for ((frame, number), page) in (piece.run.first..).zip(piece.page..).zip(pages) {
            if span.and_then(|span| span.sum(number)) != Some(checksum(frame, page)) {
                return Err(damaged(format!(
                    "page {frame:#x} of its memory has the wrong checksum"
                )));
            }
        }
        Ok(())
    }

    /// A run that lies in guest memory, in pieces that fit a buffer.
    fn pieces(&self, run: PageRun) -> impl Iterator<Item = Piece<'_>> {
        let mut first = run.first;
        std::iter::from_fn(move || {
            let piece = self.piece(first, run.end())?;
            first = piece.run.end();
            Some(piece)
        })
    }

    /// The piece that begins with frame `first`, and ends before `end`.
    fn piece(&self, first: u64, end: u64) -> Option<Piece<'_>> {
        let wanted = end.checked_sub(first).filter(|pages| *pages > 0)?;
        let region = self.regions.iter().find(|region| {
            first.checked_sub(region.first).is_some_and(|page| page < region.pages)
        })?;
        let at = first - region.first;
        let (span, page) = (region.span + at / SPAN_PAGES as u64, at % SPAN_PAGES as u64);
        // Up to where the next one begins if all are written: so file systems find large pieces at round places.
        let piece = PIECE_PAGES as u64 - page % PIECE_PAGES as u64;
        let files = self.files.len() as u64;
        let file = self.files.get(usize::try_from(span % files).ok()?)?;
        Some(Piece {
            run: PageRun { first, count: wanted.min(region.pages - at).min(piece) },
            span,
            page: usize::try_from(page).ok()?,
            file,
            offset: (span / files * SPAN_PAGES as u64 + page) * PAGE_SIZE,
        })
    }
}

impl Piece<'_> {
    fn bytes(&self) -> usize {
        usize::try_from(self.run.count).unwrap_or(PIECE_PAGES).min(PIECE_PAGES) * PAGE
    }
}

/// Has as many threads as there are processors, and `threads` at most, work off a set of pages, run by run, until one fails.
/// Each has a buffer for a piece.
fn share_out(
    pages: &DirtyPages,
    threads: usize,
    work: impl Fn(PageRun, &mut [u8]) -> io::Result<()> + Sync,
) -> io::Result<()> {
    let next = AtomicU64::new(0);
    let take_spans = || {
        let mut buffer = Buffer::new();
        while let Some(mut runs) = pages.span(next.fetch_add(1, Ordering::Relaxed)) {
            if let Err(error) = runs.try_for_each(|run| work(run, buffer.bytes())) {
                // The others find no more.
                next.store(u64::MAX / 2, Ordering::Relaxed);
                return Err(error);
            }
        }
        Ok(())
    };
    let processors = thread::available_parallelism().map_or(1, usize::from);
    thread::scope(|scope| {
        let begun = (0..threads.min(processors)).map(|_| scope.spawn(take_spans));
        // All of them begin before the first is waited for.
        let begun: Vec<_> = begun.collect();
        begun.into_iter().try_for_each(|thread| match thread.join() {
            Ok(result) => result,
            Err(panic) => std::panic::resume_unwind(panic),
        })
    })
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// Right below 4 GiB, as a firmware image.
    const HIGH: u64 = (1 << 20) - 40;

    /// Three spans: 900 pages, and 40 others.
    fn memory() -> GuestMemory {
        let ranges = [(GuestAddress(0), 900 * PAGE), (GuestAddress(HIGH * PAGE_SIZE), 40 * PAGE)];
        GuestMemory::from_ranges(&ranges).unwrap()
    }

    fn content(memory: &GuestMemory) -> Vec<u8> {
        let mut bytes = vec![0; 940 * PAGE];
        memory.read_slice(&mut bytes[..900 * PAGE], GuestAddress(0)).unwrap();
        let high = GuestAddress(HIGH * PAGE_SIZE);
        memory.read_slice(&mut bytes[900 * PAGE..], high).unwrap();
        bytes
    }

    /// Fills a page with a byte.
    fn fill(memory: &GuestMemory, (page, byte): (u64, u8)) {
        let frame = if page < 900 { page } else { HIGH + page - 900 };
        memory.write_slice(&[byte; PAGE], GuestAddress(frame * PAGE_SIZE)).unwrap();
    }

    fn files(count: usize) -> Vec<File> {
        (0..count).map(|_| tempfile::tempfile().unwrap()).collect()
    }

    fn again(files: &[File]) -> Vec<File> {
        files.iter().map(|file| file.try_clone().unwrap()).collect()
    }

    /// What new memory has when it was loaded.
    fn loaded(state: &File, files: Vec<File>) -> io::Result<Vec<u8>> {
        let memory = memory();
        let saved = Saved::read(state, &memory)?;
        assert_eq!(saved.state, b"state");
        SavedMemory::open(saved, files, &memory)?.load(&memory)?;
        Ok(content(&memory))
    }

    fn writes() -> impl Strategy<Value = Vec<(u64, u8)>> {
        proptest::collection::vec((0..940_u64, 0..3_u8), 0..200)
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(64))]

        #[test]
        fn memory_is_what_it_was_when_it_was_written_last(
            first in writes(),
            later in writes(),
            count in 1..6_usize,
        ) {
            let (memory, files, state) = (memory(), files(count), tempfile::tempfile().unwrap());
            first.into_iter().for_each(|write| fill(&memory, write));
            let saved = SavedMemory::new(&memory, again(&files)).unwrap();
            saved.write(&memory, &DirtyPages::all(&memory)).unwrap();
            let _written = DirtyPages::take_vmm_writes(&memory);
            later.into_iter().for_each(|write| fill(&memory, write));
            saved.write(&memory, &DirtyPages::take_vmm_writes(&memory)).unwrap();
            saved.finish(b"state".to_vec(), &state).unwrap();
            prop_assert!(loaded(&state, files).unwrap() == content(&memory));
        }
    }

    #[test]
    fn pages_that_were_exchanged_are_noticed() {
        let (memory, files, state) = (memory(), files(1), tempfile::tempfile().unwrap());
        [(3, 1), (4, 2), (939, 3)].into_iter().for_each(|write| fill(&memory, write));
        let saved = SavedMemory::new(&memory, again(&files)).unwrap();
        saved.write(&memory, &DirtyPages::all(&memory)).unwrap();
        assert_eq!(saved.pages().count(), 3, "pages of zeros take no room");
        saved.finish(b"state".to_vec(), &state).unwrap();
        assert!(loaded(&state, again(&files)).is_ok());
        for (page, byte) in [(3, 2), (4, 1)] {
            files[0].write_all_at(&[byte; PAGE], page * PAGE_SIZE).unwrap();
        }
        let refused = loaded(&state, files).unwrap_err().to_string();
        assert!(refused.contains("page 0x3 of its memory"), "{refused}");
    }
}
