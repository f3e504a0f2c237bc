//! Moves disks to other images while the VM runs.
//!
//! ```text
//!  copy in rounds ─► pause, copy the rest, flush ─► await the commit ─┬─ committed ─► resume on the copies
//!        └─ failed or cancelled ──────────────────────────────────────┴─ refused ───► resume on the originals
//! ```
//! Invariant: while the commit is awaited, the VM is paused and both images have the same durable content. Only the
//! agent's answer ends that, so either is right for whoever starts the VM next.

use std::io;
use std::os::fd::OwnedFd;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use proto_internal::v1::{
    DiskMoveRanges, DiskMoveStatus, MoveDisksRequest, MovedImage, ResolveDiskMoveRequest,
};
use proto_types::DiskFormat;
use tonic::Status;
use vmm_core::virtio::{Image, ImageTransfer};

use super::control::{Control, Copying, chain, internal, moved_on};
use super::exit::ExitRecord;
use super::handover;

/// With no more than this left to copy, the VM is paused at once.
const LAST_BYTES: u64 = 4 << 20;
/// Most rounds after the first.
const ROUNDS: usize = 12;
/// With more than this left after them, the pause would be too long.
const PAUSED_BYTES: u64 = 64 << 20;
/// How soon a move that awaits its ranges notices a cancellation.
const POLL_EVERY: Duration = Duration::from_millis(100);

/// The process's one disk move, if there is one.
#[derive(Debug, Default)]
pub(super) struct DiskMoves {
    present: Mutex<Option<Move>>,
    changed: Condvar,
}

#[derive(Debug)]
struct Move {
    status: DiskMoveStatus,
    cancelled: Arc<AtomicBool>,
    /// See [`DiskMoveRanges::bounds`].
    bounds: Option<Vec<u64>>,
    /// Set while the commit is awaited.
    ready: Option<Ready>,
}

impl Move {
    fn has_id(&self, id: &str) -> bool {
        self.status.request.as_ref().is_some_and(|asked| asked.id == id)
    }
}

#[derive(Debug, Clone, Copy)]
enum Round {
    /// Skips zeros. A rate of 0 is no limit.
    First { bytes_per_second: u64 },
    /// Has no limit, so that it catches up with the guest.
    Later,
}

#[derive(Debug)]
struct Ready {
    /// The number of the record of writes, whose end resumes the VM.
    record: u64,
    transfers: Vec<ImageTransfer>,
}

/// Cancels a move that still copies when it is dropped.
#[derive(Debug, Default)]
pub(super) struct CancelOnDrop(pub(super) Arc<AtomicBool>);

impl Drop for CancelOnDrop {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Release);
    }
}

impl DiskMoves {
    fn lock(&self) -> MutexGuard<'_, Option<Move>> {
        self.present.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn status(&self) -> DiskMoveStatus {
        self.lock().as_ref().map(|present| present.status.clone()).unwrap_or_default()
    }

    pub(super) fn awaits_commit(&self) -> bool {
        self.lock().as_ref().is_some_and(|present| present.status.awaits_commit)
    }

    pub(super) fn set_ranges(&self, ranges: DiskMoveRanges) -> Result<(), Status> {
        let mut slot = self.lock();
        let present = slot.as_mut().filter(|it| it.status.awaits_ranges && it.has_id(&ranges.id));
        let present = present
            .ok_or_else(|| Status::failed_precondition("no disk move awaits these ranges"))?;
        if !ranges.bounds.len().is_multiple_of(2) || !ranges.bounds.is_sorted() {
            return Err(Status::invalid_argument("the ranges are not ascending pairs"));
        }
        (present.bounds, present.status.awaits_ranges) = (Some(ranges.bounds), false);
        self.changed.notify_all();
        Ok(())
    }

    /// Called for each image in turn. Writes must be recorded already: the ranges cover only those before.
    fn await_ranges(&self, cancelled: &AtomicBool) -> Result<Vec<u64>, Status> {
        self.update(|present| present.status.awaits_ranges = true);
        let mut slot = self.lock();
        while !cancelled.load(Ordering::Acquire) {
            if let Some(bounds) = slot.as_mut().and_then(|present| present.bounds.take()) {
                return Ok(bounds);
            }
            let waited = self.changed.wait_timeout(slot, POLL_EVERY);
            (slot, _) = waited.unwrap_or_else(PoisonError::into_inner);
        }
        Err(Status::cancelled("the move was cancelled"))
    }

    fn update(&self, change: impl FnOnce(&mut Move)) {
        if let Some(present) = self.lock().as_mut() {
            change(present);
        }
        self.changed.notify_all();
    }

    fn end(&self) {
        *self.lock() = None;
        self.changed.notify_all();
    }
}

impl Control {
    /// Returns once the VM is paused and awaits the commit. After an error it runs on, and the copies are closed.
    pub(super) fn move_disks(
        &self,
        request: &MoveDisksRequest,
        cancelled: &Arc<AtomicBool>,
    ) -> Result<(), Status> {
        let files = handover::receive(&self.arrivals.files);
        {
            let mut present = self.disk_moves.lock();
            if present.is_some() {
                return Err(Status::failed_precondition("a disk of the VM is already being moved"));
            }
            let status = DiskMoveStatus { request: Some(request.clone()), ..Default::default() };
            *present =
                Some(Move { status, cancelled: Arc::clone(cancelled), bounds: None, ready: None });
        }
        let ready = self.make_ready(request, files, cancelled);
        let ready = ready.inspect_err(|_| self.disk_moves.end())?;
        self.disk_moves.update(|present| {
            present.status.awaits_commit = true;
            present.ready = Some(ready);
        });
        Ok(())
    }

    fn make_ready(
        &self,
        request: &MoveDisksRequest,
        files: Vec<OwnedFd>,
        cancelled: &AtomicBool,
    ) -> Result<Ready, Status> {
        let record = self.begin_copying()?;
        let mut files = files.into_iter();
        let transfers = request.images.iter().map(|moved| self.transfer(moved, &mut files));
        let transfers = transfers.collect::<Result<Vec<_>, Status>>();
        let copied = transfers.and_then(|transfers| {
            self.copy_and_pause(request, &transfers, cancelled)?;
            Ok(Ready { record, transfers })
        });
        copied.inspect_err(|_| self.end_copying(record))
    }

    fn transfer(
        &self,
        moved: &MovedImage,
        files: &mut impl Iterator<Item = OwnedFd>,
    ) -> Result<ImageTransfer, Status> {
        let source = self.image_at(&moved.from_path)?;
        let (Some(file), Some(reporter)) = (files.next(), files.next()) else {
            return Err(Status::failed_precondition(
                "the VM process did not receive the new disk's file descriptors",
            ));
        };
        let format = if moved.qcow2 { DiskFormat::Qcow2 } else { DiskFormat::Raw };
        let target = Image::from_file(file.into(), Path::new(&moved.to_path), false)
            .and_then(|image| image.with_writer(&self.writer).with_format(format))
            .map_err(|error| internal(&error))?
            .with_reporter(reporter.into());
        ImageTransfer::new(source, target).map_err(|error| internal(&error))
    }

    /// The image at `path` that the guest may write.
    pub(super) fn image_at(&self, path: &str) -> Result<Arc<Image>, Status> {
        let mut images = self.machine.images().into_iter().map(|(_, image)| image);
        images
            .find(|image| image.path() == Path::new(path) && !image.readonly())
            .ok_or_else(|| Status::not_found(format!("the VM has no writable disk {path}")))
    }

    fn copy_and_pause(
        &self,
        request: &MoveDisksRequest,
        transfers: &[ImageTransfer],
        cancelled: &AtomicBool,
    ) -> Result<(), Status> {
        // Pages of the disks, not of their files: the copy may have another format.
        self.with_sources(transfers, Image::start_tracking)?;
        let mut used: Vec<_> = transfers.iter().map(ImageTransfer::used_pages).collect();
        for pages in used.iter_mut().filter(|_| request.ranges_follow) {
            ImageTransfer::keep_ranges(pages, &self.disk_moves.await_ranges(cancelled)?);
        }
        let first = Round::First { bytes_per_second: request.bytes_per_second };
        self.copy_round(transfers, &used, first, cancelled)?;
        // 32 MiB for each TiB, which count against the VM's memory limit.
        drop(used);
        let mut last_bytes = u64::MAX;
        for _ in 0..ROUNDS {
            let written = self.with_sources(transfers, Image::take_written)?;
            last_bytes = self.copy_round(transfers, &written, Round::Later, cancelled)?;
            if last_bytes <= LAST_BYTES {
                break;
            }
        }
        if last_bytes > PAUSED_BYTES {
            return Err(Status::failed_precondition(
                "the guest writes faster than its disk is copied: try again when the guest is less \
                 busy, limit the disk's `bandwidth`, or stop the VM first",
            ));
        }
        self.hold()?;
        let written = self.with_sources(transfers, Image::take_written)?;
        self.copy_round(transfers, &written, Round::Later, cancelled).map(drop)
    }

    /// Uses the record of writes, unless a migration has taken it over.
    fn with_sources<T>(
        &self,
        transfers: &[ImageTransfer],
        action: impl Fn(&Image) -> T,
    ) -> Result<Vec<T>, Status> {
        let state = self.state();
        if state.copying == Copying::No {
            return Err(moved_on());
        }
        Ok(transfers.iter().map(|transfer| action(transfer.source().as_ref())).collect())
    }

    /// Copies a set of pages of each disk, durably. Returns their bytes.
    fn copy_round(
        &self,
        transfers: &[ImageTransfer],
        pages: &[Vec<u64>],
        round: Round,
        cancelled: &AtomicBool,
    ) -> Result<u64, Status> {
        let bytes: u64 = pages.iter().map(|pages| ImageTransfer::bytes_of(pages)).sum();
        self.disk_moves.update(|present| present.status.total_bytes += bytes);
        let (first_pass, rate) = match round {
            Round::First { bytes_per_second } => (true, bytes_per_second),
            Round::Later => (false, 0),
        };
        let mut due = Instant::now();
        let mut copied = |bytes: u64| -> io::Result<()> {
            if let Some(micros) = (bytes * 1_000_000).checked_div(rate) {
                let now = Instant::now();
                due = now.max(due + Duration::from_micros(micros));
                std::thread::sleep(due - now);
            }
            self.disk_moves.update(|present| present.status.copied_bytes += bytes);
            if cancelled.load(Ordering::Acquire) {
                return Err(io::Error::other("the move was cancelled"));
            }
            if self.state().copying == Copying::No {
                return Err(io::Error::other("a migration of the VM has begun"));
            }
            self.gate.check().map_err(io::Error::other)
        };
        for (transfer, pages) in transfers.iter().zip(pages) {
            transfer.copy(pages, first_pass, &mut copied).map_err(|error| internal(&error))?;
        }
        Ok(bytes)
    }

    /// Ends the move of this ID. When this returns, the images that the VM does not use are closed.
    pub(super) fn resolve_disk_move(&self, request: &ResolveDiskMoveRequest) -> Result<(), Status> {
        let mut slot = self.disk_moves.lock();
        let ready = loop {
            let Some(present) = slot.as_mut() else { return Ok(()) };
            if !present.has_id(&request.id) {
                return Ok(());
            }
            if let Some(ready) = present.ready.take() {
                break ready;
            }
            if request.committed && !present.status.awaits_commit {
                return Err(Status::failed_precondition("the disk's copy is not complete"));
            }
            present.cancelled.store(true, Ordering::Release);
            slot = self.disk_moves.changed.wait(slot).unwrap_or_else(PoisonError::into_inner);
        };
        drop(slot);
        if request.committed {
            self.switch_to(&ready.transfers);
        }
        self.end_copying(ready.record);
        drop(ready);
        self.disk_moves.end();
        Ok(())
    }

    fn switch_to(&self, transfers: &[ImageTransfer]) {
        self.backup.abort("a disk of the VM was moved");
        for transfer in transfers {
            if let Err(error) = self.machine.replace_image(transfer) {
                // The guest must not write to an image that its document no longer names.
                self.end(&ExitRecord::Error(format!(
                    "switching to a moved disk: {}",
                    chain(&error)
                )));
            }
        }
    }
}
