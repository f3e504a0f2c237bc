//! One round on the source: reads pages, sends them, and ends the round on every data connection.
//!
//! Each connection has a thread of its own, which takes the next span of memory that nobody has taken,
//! copies its pages to the connection's batch, encrypts and sends it. So all cores read, encrypt and
//! send, a batch stays in its core's cache, and memory is bounded. The calling thread reports progress
//! meanwhile. Whoever fails raises a flag that all the others see within a tick.
//!
//! A round whose time is up ends early, as any other for the target. The span at which it did so is the first that may
//! not be there as a whole.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::mpsc::{RecvTimeoutError, channel};
use std::sync::{Mutex, PoisonError};
use std::thread;
use std::time::{Duration, Instant};

use vm_memory::{GuestAddress, GuestMemoryBackend};

use super::batch::Batch;
use super::compress::Compression;
use super::converge::MEASURABLE_BYTES;
use super::missing::MissingPages;
use super::pace::Pace;
use super::stream::{Patience, Stream, TICK, flush, write_all};
use super::wire::{self, Kind, RoundEnd};
use super::{DirtyPages, MigrationVm, MovedDisk, PAGE_SIZE, PageRun, StreamError, disks};
use crate::memory::GuestMemory;

/// How often progress is reported.
pub(super) const REPORT_INTERVAL: Duration = Duration::from_millis(200);
/// For fewer pages of a span it is not worth a call of KVM, which may have all vCPUs leave the guest.
const FORGOTTEN_PAGES_MIN: usize = 64;
/// A last round of at most this many pages is sent by the calling thread: starting threads would take longer.
const UNTHREADED_PAGES: u64 = 256;

/// A data connection, and what it sends next.
pub(super) struct Lane {
    stream: Box<dyn Stream>,
    batch: Batch,
    /// Absent: pages go as they are.
    compression: Option<Compression>,
}

impl Lane {
    /// `compresses`: where that gains time.
    pub(super) fn new(stream: Box<dyn Stream>, compresses: bool) -> Self {
        let compression = compresses.then(Compression::default);
        Self { stream, batch: Batch::new(), compression }
    }
}

/// What a round copies, and over what.
pub(super) struct RoundJob<'a> {
    pub(super) memory: &'a GuestMemory,
    pub(super) disks: &'a [MovedDisk],
    pub(super) pages: &'a DirtyPages,
    /// Pages that are known to be zero without reading them.
    pub(super) untouched: Option<&'a DirtyPages>,
    /// Pages that nobody else has sent yet: the others are left out.
    pub(super) missing: Option<&'a MissingPages>,
    /// The VM, if it runs and its writes are recorded.
    pub(super) running: Option<&'a dyn MigrationVm>,
    /// From then on no page of memory is read any more, once enough was sent to tell the bandwidth by.
    pub(super) until: Option<Instant>,
    pub(super) round: u32,
    pub(super) is_last: bool,
    pub(super) pace: &'a Mutex<Pace>,
    /// The migration's begin: the clock of `pace`.
    pub(super) epoch: Instant,
    pub(super) patience: Patience<'a>,
}

/// What a round has done so far.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct RoundCount {
    pub(super) pages: u64,
    pub(super) sent_bytes: u64,
    /// What that would have been without compression.
    pub(super) plain_bytes: u64,
    /// Its time was up: from this span on, only disks and the pages that are `untouched` were sent for certain.
    pub(super) cut_at: Option<u64>,
}

/// Shared by the threads of one round.
struct Shared<'a> {
    job: &'a RoundJob<'a>,
    /// The first span that nobody has taken.
    next_span: AtomicU64,
    /// The first one in which a thread found the time to be up; `u64::MAX`: none has.
    cut_at: AtomicU64,
    failed: AtomicBool,
    pages: AtomicU64,
    sent_bytes: AtomicU64,
    plain_bytes: AtomicU64,
}

impl RoundJob<'_> {
    fn is_untouched(&self, frame: u64) -> bool {
        self.untouched.is_some_and(|untouched| untouched.contains(frame))
    }

    /// A span's pages, if they are one run and all untouched. Most spans of a large, idle VM are.
    fn untouched_run(&self, span: u64) -> Option<PageRun> {
        let untouched = self.untouched.filter(|_| self.missing.is_none())?;
        let mut runs = self.pages.span(span)?;
        let run = runs.next()?;
        (runs.next().is_none() && untouched.region_contains(run)).then_some(run)
    }

    /// What the guest has written to a span's pages goes with them now: without this, a page that it changed before its
    /// turn came would be sent again. Not so those that count as untouched, which are not read.
    fn forget_writes(&self, span: u64) {
        let Some((vm, runs)) = self.running.zip(self.pages.span(span)) else { return };
        let frames = runs.flat_map(|run| run.first..run.end());
        let read = frames.filter(|frame| !disks::is_disk(*frame) && !self.is_untouched(*frame));
        let read: Vec<u64> = read.collect();
        if read.len() >= FORGOTTEN_PAGES_MIN
            && let Err(error) = vm.forget_writes(&read)
        {
            tracing::debug!(error, "pages may be sent once more");
        }
    }

    /// Sends the round, calling `report` now and then.
    pub(super) fn send(
        &self,
        lanes: &mut [Lane],
        report: &mut dyn FnMut(RoundCount),
    ) -> Result<RoundCount, StreamError> {
        let shared = &Shared {
            job: self,
            next_span: AtomicU64::new(0),
            cut_at: AtomicU64::new(u64::MAX),
            failed: AtomicBool::new(false),
            pages: AtomicU64::new(0),
            sent_bytes: AtomicU64::new(0),
            plain_bytes: AtomicU64::new(0),
        };
        if self.is_last && self.missing.is_none() && self.pages.count() <= UNTHREADED_PAGES {
            // The first connection takes all pages, and the others only end the round.
            lanes.iter_mut().try_for_each(|lane| shared.send_pages(lane))?;
            return Ok(shared.count());
        }
        thread::scope(|scope| {
            let (done, results) = channel();
            for lane in lanes {
                let done = done.clone();
                scope.spawn(move || done.send(shared.mark(shared.send_pages(lane))));
            }
            drop(done);
            let mut outcome = Ok(());
            loop {
                match results.recv_timeout(REPORT_INTERVAL) {
                    Ok(result) => outcome = outcome.and(result),
                    Err(RecvTimeoutError::Timeout) => report(shared.count()),
                    Err(RecvTimeoutError::Disconnected) => break,
                }
            }
            outcome.map(|()| shared.count())
        })
    }
}

impl Shared<'_> {
    fn count(&self) -> RoundCount {
        RoundCount {
            pages: self.pages.load(Ordering::Relaxed),
            sent_bytes: self.sent_bytes.load(Ordering::Relaxed),
            plain_bytes: self.plain_bytes.load(Ordering::Relaxed),
            cut_at: Some(self.cut_at.load(Ordering::Relaxed)).filter(|span| *span != u64::MAX),
        }
    }

    /// Raises the flag if a thread failed. Those that stop because of the flag return `Ok`.
    fn mark(&self, result: Result<(), StreamError>) -> Result<(), StreamError> {
        if result.is_err() {
            self.failed.store(true, Ordering::Release);
        }
        result
    }

    fn is_over(&self) -> Result<bool, StreamError> {
        if self.job.patience.cancel.is_cancelled() {
            return Err(StreamError::Cancelled);
        }
        Ok(self.failed.load(Ordering::Acquire))
    }

    /// The next span that nobody has taken: its number and its pages.
    fn take_span(&self) -> Option<(u64, impl Iterator<Item = PageRun> + '_)> {
        let span = self.next_span.fetch_add(1, Ordering::Relaxed);
        Some((span, self.job.pages.span(span)?))
    }

    /// Whether the time is up, for a thread that is in this span.
    fn is_late(&self, span: u64) -> bool {
        let is_late = self.job.until.is_some_and(|until| Instant::now() >= until)
            && self.plain_bytes.load(Ordering::Relaxed) >= MEASURABLE_BYTES;
        if is_late {
            self.cut_at.fetch_min(span, Ordering::Relaxed);
        }
        is_late
    }

    /// A connection's thread: sends spans until there are no more, then the round's end.
    fn send_pages(&self, lane: &mut Lane) -> Result<(), StreamError> {
        let mut carried = 0;
        let mut disk = disks::Reader::default();
        lane.batch.clear();
        let mut is_late = false;
        while let Some((span, runs)) = self.take_span() {
            if !lane.batch.is_full()
                && let Some(run) = self.job.untouched_run(span)
            {
                lane.batch.add_zero_run(run);
                continue;
            }
            if !is_late {
                self.job.forget_writes(span);
            }
            for (frame, end) in
                runs.flat_map(|run| (run.first..run.end()).map(move |f| (f, run.end())))
            {
                if lane.batch.is_full() {
                    carried += self.send_batch(lane)?;
                    if self.is_over()? {
                        return Ok(());
                    }
                    is_late = self.is_late(span);
                }
                // Untouched ones cost nothing now, and would count as so much more to be sent. Those of disks cannot be
                // fetched later.
                if !is_late || self.job.is_untouched(frame) || disks::is_disk(frame) {
                    self.add_page(&mut lane.batch, &mut disk, frame, end)?;
                }
            }
        }
        if !lane.batch.is_empty() {
            carried += self.send_batch(lane)?;
        }
        if self.is_over()? {
            return Ok(());
        }
        let RoundJob { round, is_last, patience, .. } = *self.job;
        let end = RoundEnd { round, is_last, pages: carried };
        wire::send(lane.stream.as_mut(), Kind::RoundEnd, &end.encode(), patience)
    }

    /// Adds the page `frame` of a run that ends before `end`.
    fn add_page(
        &self,
        batch: &mut Batch,
        disk: &mut disks::Reader,
        frame: u64,
        end: u64,
    ) -> Result<(), StreamError> {
        if self.job.missing.is_some_and(|missing| !missing.take(frame)) {
            return Ok(());
        }
        if self.job.is_untouched(frame) {
            batch.add_zero_run(PageRun { first: frame, count: 1 });
            return Ok(());
        }
        if disks::is_disk(frame) {
            let found = disk.page(self.job.disks, frame, end)?;
            return batch.add_page(frame, |page| {
                page.copy_from_slice(found);
                Ok(())
            });
        }
        batch.add_page(frame, |page| read_page(self.job.memory, frame, page))
    }

    /// Sends the lane's batch and empties it; how many pages that were.
    fn send_batch(&self, lane: &mut Lane) -> Result<u64, StreamError> {
        let Lane { stream, batch, compression } = lane;
        let (pages, doing) = (batch.pages(), "sending memory");
        let mut frame = batch.seal()?;
        let plain_bytes = frame.len() as u64;
        if let Some(compression) = compression {
            frame = compression.frame(frame)?;
        }
        let begin = Instant::now();
        write_all(stream.as_mut(), frame, self.job.patience, doing)?;
        flush(stream.as_mut(), self.job.patience, doing)?;
        let bytes = frame.len() as u64;
        batch.clear();
        self.pages.fetch_add(pages, Ordering::Relaxed);
        self.sent_bytes.fetch_add(bytes, Ordering::Relaxed);
        self.plain_bytes.fetch_add(plain_bytes, Ordering::Relaxed);
        let mut pace = self.job.pace.lock().unwrap_or_else(PoisonError::into_inner);
        let mut wait = pace.book(self.job.epoch.elapsed(), bytes);
        drop(pace);
        while !wait.is_zero() && !self.is_over()? {
            let step = wait.min(TICK);
            thread::sleep(step);
            wait -= step;
        }
        if let Some(compression) = compression {
            compression.sent(bytes, begin.elapsed());
        }
        Ok(pages)
    }
}

/// Copies a page of guest memory. The guest may write it meanwhile: a volatile copy, which may be torn. Its dirty bit
/// is set then, and a later round copies it again.
pub(super) fn read_page(
    memory: &GuestMemory,
    frame: u64,
    page: &mut [u8],
) -> Result<(), StreamError> {
    let address = GuestAddress(frame.saturating_mul(PAGE_SIZE));
    let slice = memory.get_slice(address, page.len()).map_err(|error| {
        StreamError::protocol(format!("page {frame:#x} is not guest memory: {error}"))
    })?;
    slice.copy_to(page);
    Ok(())
}
