//! All disks of a VM as they were at one instant, for a backup.
//!
//! Each segment of a disk has a version. A segment with the same version in two instants has the same bytes in both.
//! After any doubt all versions are new.
//!
//! Invariant: an instant never holds up a migration, a stop or a start. It is lost instead, and lets go of the disks.

pub(super) mod resized;
mod running;
mod stopped;

use std::fmt::Display;
use std::io;
use std::ops::Range;
use std::path::Path;
use std::sync::{Arc, PoisonError, RwLock, Weak};
use std::time::Duration;

use cluster::Consistency;
use futures::future::BoxFuture;
use proto::record::{Phase, Placement};
use proto::{Name, Reason, VmId};
use tokio::sync::watch;
use tokio::task::JoinHandle;

use self::stopped::{OpenDisk, Untouched};
use super::Vms;
use super::copying::{blocking, parse};
use crate::failure::Failure;
use crate::failure::vm::restore_in_progress;
use crate::host::clock::unix_ms;
use crate::storage::Pools;
use crate::store::Versioned;
use crate::supervisor::BackupReader;

/// The unit that has a version.
pub(crate) const SEGMENT_BYTES: u64 = vmm_core::virtio::SEGMENT_BYTES;
/// How long the end of an instant waits for reads that are under way.
const END_LIMIT: Duration = Duration::from_secs(10);

/// What an image is to its VM.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Part {
    /// By its index in the document.
    Disk(usize),
    Variables,
    Tpm,
}

/// The state of the guest's file systems at the instant.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Quiescence {
    Stopped,
    /// By the guest agent.
    Frozen,
    /// As after a power cut.
    Crash,
}

/// One image of an instant.
#[derive(Debug, Clone)]
pub(crate) struct InstantDisk {
    pub(crate) part: Part,
    /// `pool/name`.
    pub(crate) image: String,
    /// As the guest sees it.
    pub(crate) size_bytes: u64,
    /// Of each segment: about when an instant first had these bytes, in Unix nanoseconds.
    pub(crate) versions: Vec<u64>,
}

/// A VM's disks at one instant. Dropping it ends the instant.
#[derive(Debug)]
pub(crate) struct DiskInstant {
    pub(crate) vm_id: VmId,
    pub(crate) document: String,
    pub(crate) at_unix_ms: u64,
    pub(crate) quiescence: Quiescence,
    /// The document's disks, then the UEFI variables and the TPM state if they exist.
    pub(crate) disks: Vec<InstantDisk>,
    vm: Name,
    shared: Arc<Shared>,
    /// Only for a stopped VM.
    untouched: Option<Untouched>,
    watcher: JoinHandle<()>,
}

#[derive(Debug)]
struct Shared {
    /// `None`: the instant is lost.
    source: RwLock<Option<Source>>,
    lost: watch::Sender<Option<Failure>>,
}

#[derive(Debug)]
enum Source {
    Process(BackupReader),
    Images(Vec<OpenDisk>),
}

/// What differs between a running and a stopped VM.
struct Taken {
    at_unix_ms: u64,
    quiescence: Quiescence,
    disks: Vec<InstantDisk>,
    source: Source,
    untouched: Option<Untouched>,
    /// Resolves when the instant is lost.
    end: BoxFuture<'static, Failure>,
}

impl DiskInstant {
    /// Takes the instant, on the VM's owner. A running VM keeps overwritten data in a file in `scratch_dir`. With `full`
    /// all segments get new versions. The caller's operation has locked the VM.
    pub(crate) async fn take(
        vms: &Vms,
        vm: &Name,
        scratch_dir: &Path,
        full: bool,
    ) -> Result<Self, Failure> {
        // Also before the job, which a migration or a shutdown holds for long.
        settled_here(vms, vm).await?;
        let job = vms.jobs.begin(vm).await;
        let placement = settled_here(vms, vm).await?;
        let document = vms.store.document(vm, Consistency::Stale).await?;
        let document = document.ok_or_else(|| Failure::vm_not_found(vm))?.value;
        let spec = parse(vm, &document)?;
        let Taken { at_unix_ms, quiescence, disks, source, untouched, end } =
            match placement.value.phase {
                Phase::Started => running::take(vms, &spec, job, scratch_dir, full).await?,
                _ => stopped::take(vms, &spec, job, &placement, full).await?,
            };
        let source = RwLock::new(Some(source));
        let shared = Arc::new(Shared { source, lost: watch::Sender::new(None) });
        let watcher = tokio::spawn(let_go_at(end, Arc::downgrade(&shared)));
        let (vm, vm_id) = (vm.clone(), placement.value.vm_id);
        Ok(Self { vm_id, document, at_unix_ms, quiescence, disks, vm, shared, untouched, watcher })
    }

    /// Fills `buffer` from `self.disks[disk]`. Blocks. After an error the instant is lost.
    pub(crate) fn read_at(&self, disk: usize, offset: u64, buffer: &mut [u8]) -> io::Result<()> {
        let end = offset.saturating_add(buffer.len() as u64);
        let Some(described) = self.disks.get(disk).filter(|it| end <= it.size_bytes) else {
            return Err(io::ErrorKind::InvalidInput.into());
        };
        let source = self.shared.source.read().unwrap_or_else(PoisonError::into_inner);
        let read = match source.as_ref() {
            Some(Source::Process(reader)) => reader.read_at(disk, offset, buffer),
            Some(Source::Images(images)) => {
                let OpenDisk { image, reader, .. } = &images[disk];
                reader.read_at(image, offset, buffer).map_err(|error| {
                    io::Error::other(format!("cannot read disk `{}`: {error}", described.image))
                })
            }
            None => Err(io::Error::other("the backup has failed")),
        };
        read.inspect_err(|error| self.shared.lose(failed(&self.vm, error)))
    }

    /// For each segment of `self.disks[disk]`, whether it may hold anything but zeros. Blocks.
    pub(crate) fn data_segments(&self, disk: usize, pools: &Pools) -> Result<Vec<bool>, Failure> {
        let InstantDisk { image, versions, .. } = &self.disks[disk];
        // First: the VM's process adds what the guest has discarded up to then.
        let ranges = pools.data_ranges(image).unwrap_or_else(|error| {
            tracing::warn!(%image, "the backup reads the disk's holes too: {error}");
            None
        });
        let mut data = vec![ranges.is_none(); versions.len()];
        let index =
            |segment: u64| usize::try_from(segment).unwrap_or(usize::MAX).min(versions.len());
        for Range { start, end } in ranges.unwrap_or_default() {
            data[index(start / SEGMENT_BYTES)..index(end.div_ceil(SEGMENT_BYTES))].fill(true);
        }
        let source = self.shared.source.read().unwrap_or_else(PoisonError::into_inner);
        let mapped = match source.as_ref() {
            Some(Source::Process(reader)) => reader.map(disk, &mut data),
            Some(Source::Images(images)) => {
                let allocated = images[disk].image.allocated_segments(0..u64::MAX);
                allocated
                    .map(|found| data.iter_mut().zip(found).for_each(|(it, found)| *it &= found))
            }
            None => Ok(()),
        };
        mapped.map_err(|error| failed(&self.vm, error))?;
        let lost = self.shared.lost.borrow().clone();
        lost.map_or(Ok(data), Err)
    }

    /// Says that these segments will not be read, so that a running VM need not keep them. Blocks.
    pub(crate) fn release(&self, disk: usize, segments: Range<u64>) {
        let source = self.shared.source.read().unwrap_or_else(PoisonError::into_inner);
        if let Some(Source::Process(reader)) = source.as_ref() {
            reader.release(disk, segments);
        }
    }

    /// Resolves when the instant is lost.
    pub(crate) async fn lost(&self) -> Failure {
        let mut lost = self.shared.lost.subscribe();
        let failure = lost.wait_for(Option::is_some).await.ok().and_then(|failure| failure.clone());
        failure.unwrap_or_else(|| Failure::internal("an instant ended without a reason"))
    }

    /// Checks that all bytes that were read so far are those of the instant.
    pub(crate) async fn confirm(&self) -> Result<(), Failure> {
        // A VM process checks each read itself.
        if let Some(untouched) = &self.untouched {
            untouched.check(Consistency::Linearizable).await?;
            let (shared, vm) = (Arc::clone(&self.shared), self.vm.clone());
            let check_stamps = move || {
                let source = shared.source.read().unwrap_or_else(PoisonError::into_inner);
                match source.as_ref() {
                    Some(Source::Images(images)) => stopped::check_stamps(&vm, images),
                    _ => Ok(()),
                }
            };
            blocking(check_stamps).await??;
        }
        let lost = self.shared.lost.borrow().clone();
        lost.map_or(Ok(()), Err)
    }

    /// Closes the disks, even if a reader still has the instant.
    pub(crate) async fn end(&self) {
        let failure = failed(&self.vm, "its instant has ended");
        let _ = tokio::time::timeout(END_LIMIT, let_go(Arc::clone(&self.shared), failure)).await;
    }
}

impl Drop for DiskInstant {
    fn drop(&mut self) {
        self.watcher.abort();
    }
}

impl Shared {
    /// The first reason counts.
    fn lose(&self, failure: Failure) {
        self.lost.send_modify(|lost| {
            lost.get_or_insert(failure);
        });
    }
}

async fn let_go_at(end: BoxFuture<'static, Failure>, shared: Weak<Shared>) {
    let failure = end.await;
    let Some(shared) = shared.upgrade() else { return };
    let_go(shared, failure).await;
}

async fn let_go(shared: Arc<Shared>, failure: Failure) {
    shared.lose(failure);
    let close = move || *shared.source.write().unwrap_or_else(PoisonError::into_inner) = None;
    let _ = blocking(close).await;
}

/// The placement of a VM that runs on this node, or is stopped and owned by it.
async fn settled_here(vms: &Vms, vm: &Name) -> Result<Versioned<Placement>, Failure> {
    let placement = vms.store.placement(vm).await?.ok_or_else(|| Failure::vm_not_found(vm))?;
    if let Some(snapshot) = placement.value.restoring() {
        return Err(restore_in_progress(vm, snapshot));
    }
    let phase = placement.value.phase;
    if !matches!(phase, Phase::Started | Phase::Stopped | Phase::Error | Phase::Unplaceable) {
        let cause = format!("VM `{vm}` is {}", phase.word());
        let remedy = "back it up when it is running or stopped";
        return Err(Failure::new(Reason::WrongState, cause).with_remedy(remedy));
    }
    if placement.value.owner != vms.node_id {
        let failure = Failure::new(Reason::Conflict, format!("VM `{vm}` has moved"));
        return Err(failure.with_remedy("try again"));
    }
    Ok(placement)
}

/// The version of an instant's first disk; the others count up from it. The digits below the millisecond are random, in
/// case a clock is set back.
fn new_version() -> u64 {
    let random = u64::from(uuid::Uuid::new_v4().as_fields().0) % 999_000;
    unix_ms().saturating_mul(1_000_000).saturating_add(1 + random)
}

fn failed(vm: &Name, reason: impl Display) -> Failure {
    Failure::new(Reason::BackupFailed, format!("the backup of VM `{vm}` failed: {reason}"))
        .with_remedy_after(". ", "Earlier backups are not affected; run the backup again")
}
