//! Copies of a VM's disks, all of one moment, for snapshots and clones.
//!
//! A running VM runs on meanwhile. Its process records what is written; that is copied again, until little is
//! left, and for the last of it the VM stands still for a moment. Whoever begins with the copies finds what a
//! power cut leaves; or whole file systems, where the guest's agent had them written out before. With its memory the guest
//! goes on as if nothing had been: that is copied in the same way, by the VM's process.

use std::io;
use std::sync::Arc;

use cluster::Consistency;
use proto::record::{Phase, SnapshotMemory};
use proto::v1::PageRange;
use proto::{Generation, Name, Reason, VmSpec};
use vmm_core::machine::{TPM_IMAGE, VARIABLES_IMAGE};

use super::Vms;
use crate::failure::Failure;
use crate::failure::vm::restore_in_progress;
use crate::host::clock::unix_ms;
use crate::migration::Manifest;
use crate::storage::block::{Role, User};
use crate::storage::{Copied, DiskCopy, MemoryCopy, Pools, StorageError};
use crate::store::Versioned;
use crate::supervisor::{Launch, Writes};
use crate::task::{TaskContext, TaskError};

/// Bytes of a page in what a VM's process says.
const PAGE: u64 = 4096;
/// So much may be left for the moment in which the VM stands still.
const LAST_BYTES: u64 = 16 << 20;
/// How often what was written meanwhile is copied again, if it does not become less.
const ROUNDS: usize = 8;
/// How often the guest writes out its file systems: what it writes then, and that is much the first time, is copied
/// while it runs.
const FREEZES: usize = 2;
/// With more than this left after them the VM would stand still for too long.
const HELD_BYTES: u64 = 256 << 20;

/// A VM whose disks are to be copied.
pub(super) struct Source {
    pub(super) vm: Name,
    pub(super) running: bool,
    /// Each start raises it.
    generation: Generation,
    pub(super) document: Versioned<String>,
    /// Those that it writes, and the variables of its firmware: the numbers that its process knows them by, and
    /// `pool/name`.
    pub(super) disks: Vec<(u32, String)>,
    /// Other copies may run at the same time. Only for clones of a template.
    pub(super) concurrent: bool,
}

/// All copies, with the numbers of their disks.
type Copies = Vec<(u32, DiskCopy)>;

/// The moment that copies are of.
#[derive(Debug, Default)]
pub(super) struct Moment {
    /// In Unix milliseconds.
    pub(super) at_unix_ms: u64,
    /// The guest had written out its file systems, and held them still.
    pub(super) frozen: bool,
    /// Its memory was copied, too.
    pub(super) memory: Option<SnapshotMemory>,
}

/// Copies that are complete but for their names.
pub(super) struct Copy {
    pub(super) disks: Vec<DiskCopy>,
    memory: Option<MemoryCopy>,
    pub(super) moment: Moment,
}

impl Copy {
    /// Makes them durable under their names.
    pub(super) async fn commit(self) -> Result<(), TaskError> {
        let commit = move || {
            self.disks.into_iter().try_for_each(DiskCopy::commit)?;
            self.memory.map_or(Ok(()), MemoryCopy::commit)
        };
        blocking(commit).await?.map_err(TaskError::from)
    }
}

impl Source {
    #[cfg(test)]
    pub(super) fn of(
        vm: Name,
        running: bool,
        generation: Generation,
        document: Versioned<String>,
        disks: Vec<(u32, String)>,
    ) -> Self {
        Self { vm, running, generation, document, disks, concurrent: false }
    }

    /// # Errors
    /// `NOT_FOUND`; `FAILED_PRECONDITION` of a VM that neither runs nor is stopped, or writes no disk.
    pub(super) async fn find(vms: &Vms, vm: &Name) -> Result<Self, Failure> {
        let placement =
            vms.store.placement(vm).await?.ok_or_else(|| Failure::vm_not_found(vm))?.value;
        if let Some(snapshot) = placement.restoring() {
            return Err(restore_in_progress(vm, snapshot));
        }
        let running = match placement.phase {
            Phase::Started => true,
            Phase::Stopped | Phase::Error | Phase::Unplaceable => false,
            phase => {
                let cause = format!(
                    "VM `{vm}` is {}: its disks can be copied only while it is running or stopped",
                    phase.word()
                );
                return Err(Failure::new(Reason::WrongState, cause)
                    .with_remedy_after("; ", "try again later"));
            }
        };
        let document = vms.store.document(vm, Consistency::Linearizable).await?;
        let document = document.ok_or_else(|| Failure::vm_not_found(vm))?;
        let spec = parse(vm, &document.value)?;
        let variables = if_created(vms, spec.uefi_variables()).await?;
        let tpm = if_created(vms, spec.tpm_state()).await?;
        let written = (0..).zip(spec.disks).filter(|(_, disk)| !disk.readonly);
        let mut disks: Vec<_> = written.map(|(index, disk)| (index, disk.image)).collect();
        if disks.is_empty() {
            let cause = format!("VM `{vm}` has no writable disks");
            return Err(Failure::new(Reason::FailedPrecondition, cause));
        }
        disks.extend(variables.map(|image| (u32::from(VARIABLES_IMAGE), image)));
        disks.extend(tpm.map(|image| (u32::from(TPM_IMAGE), image)));
        let generation = placement.generation;
        Ok(Self { vm: vm.clone(), running, generation, document, disks, concurrent: false })
    }

    /// The pools, which attach the VM's volumes on this node, its owner.
    pub(super) async fn pools(&self, vms: &Vms) -> Result<Pools, Failure> {
        let owner = User { vm: self.vm.clone(), generation: self.generation, role: Role::Owner };
        Ok(vms.store.open_pools(Consistency::Stale).await?.for_user(owner))
    }

    /// Copies the disks, `begin` begins the copy of one; and the memory of a VM that runs, if there are files for it.
    pub(super) async fn copy(
        &self,
        vms: &Vms,
        task: &Arc<TaskContext>,
        begin: impl Fn(&str) -> Result<DiskCopy, StorageError> + Send + 'static,
        memory: Option<MemoryCopy>,
    ) -> Result<Copy, TaskError> {
        if !self.running {
            self.create_missing(vms).await?;
        }
        let disks = self.disks.clone();
        let begin = move || {
            let begun = disks.into_iter().map(|(index, image)| Ok((index, begin(&image)?)));
            let copies = begun.collect::<Result<Copies, StorageError>>()?;
            DiskCopy::check_room(copies.iter().map(|(_, copy)| copy)).map(|()| copies)
        };
        let copies = Arc::new(blocking(begin).await??);
        let moment = match self.running {
            true => self.copy_running(vms, task, &copies, memory.as_ref()).await?,
            false => {
                let at_unix_ms = self.copy_stopped(vms, task, &copies).await?;
                Moment { at_unix_ms, ..Moment::default() }
            }
        };
        let copies =
            Arc::into_inner(copies).ok_or_else(|| Failure::internal("a copy is in use"))?;
        let disks = copies.into_iter().map(|(_, copy)| copy).collect();
        Ok(Copy { disks, memory, moment })
    }

    /// Creates the disks that the VM's first start would create.
    async fn create_missing(&self, vms: &Vms) -> Result<(), Failure> {
        let mut disks = parse(&self.vm, &self.document.value)?.disks;
        let pools = self.pools(vms).await?;
        let look = move || {
            disks.retain(|disk| {
                let found = || pools.existing_as(&disk.image, crate::storage::ImageKind::Disk);
                disk.size.is_some() && matches!(found(), Err(StorageError::MissingImage { .. }))
            });
            (pools, disks)
        };
        let (pools, missing) = blocking(look).await?;
        if missing.is_empty() {
            return Ok(());
        }
        let _job = vms.jobs.begin(&self.vm).await;
        let create = move || missing.iter().try_for_each(|disk| pools.boot_disk(disk).map(drop));
        Ok(blocking(create).await??)
    }

    async fn copy_running(
        &self,
        vms: &Vms,
        task: &Arc<TaskContext>,
        copies: &Arc<Copies>,
        memory: Option<&MemoryCopy>,
    ) -> Result<Moment, TaskError> {
        let mut writes = vms.supervisor.record_writes(&self.vm).await?;
        // From here on it is given no disk and loses none. Its process counts those that it has.
        let has = vms.supervisor.launch_of(&self.vm).await?;
        let is_there = |(number, image): &(u32, String)| {
            has.images().any(|(index, disk)| u32::from(index) == *number && disk.image == *image)
        };
        if !self.disks.iter().all(is_there) {
            let cause = "the running VM's disks differ from its document";
            let failure = Failure::new(Reason::RestartRequired, cause);
            return Err(failure.with_remedy("try again, or stop it first").into());
        }
        if !copies.iter().all(|(_, copy)| copy.is_native()) {
            copy_in_rounds(task, copies, &mut writes).await?;
        }
        if let Some(memory) = memory {
            vms.supervisor.give_files(&self.vm, memory.files())?;
            copy_memory(task, copies, &mut writes).await?;
        }
        // What was copied must not have to reach the storage while the guest waits, or the VM stands still.
        sync(task, copies).await?;
        // One that goes on with its memory needs no whole file systems on its disks, and would find them held still.
        let freezes = if memory.is_some() { 0 } else { FREEZES };
        for _ in 0..freezes {
            let ranges = writes.freeze().await?;
            let little = bytes_of(copies, &ranges) <= LAST_BYTES;
            copy_ranges(task, copies, ranges).await?;
            sync(task, copies).await?;
            if little {
                break;
            }
        }
        let ranges = writes.take(true).await?;
        let (at_unix_ms, frozen) = (unix_ms(), writes.is_frozen());
        copy_ranges(task, copies, ranges).await?;
        capture(copies).await?;
        writes.end().await?;
        let memory = memory.map(|_| described(has)).transpose()?;
        Ok(Moment { at_unix_ms, frozen, memory })
    }

    async fn copy_stopped(
        &self,
        vms: &Vms,
        task: &Arc<TaskContext>,
        copies: &Arc<Copies>,
    ) -> Result<u64, TaskError> {
        let at_unix_ms = unix_ms();
        copy_all(task, copies).await?;
        capture(copies).await?;
        let placement = vms.store.placement(&self.vm).await?;
        if placement.is_none_or(|now| now.value.generation != self.generation) {
            let failure = Failure::new(Reason::Conflict, "the VM was started during the copy");
            return Err(failure.with_remedy("try again").into());
        }
        if self.concurrent {
            // It may have stopped being a template, and been restored.
            let document = vms.store.document(&self.vm, Consistency::Stale).await?;
            if document.is_none_or(|now| now.revision != self.document.revision) {
                let cause = "the template was changed during the copy";
                return Err(Failure::new(Reason::Conflict, cause).with_remedy("try again").into());
            }
        }
        Ok(at_unix_ms)
    }
}

/// The image with a VM's UEFI variables or TPM state, if it exists. The first start creates it.
async fn if_created(vms: &Vms, image: Option<String>) -> Result<Option<String>, Failure> {
    let Some(image) = image else { return Ok(None) };
    let pools = vms.store.open_pools(Consistency::Stale).await?;
    let look = move || match pools.existing(&image) {
        Err(StorageError::MissingImage { .. }) => Ok(None),
        found => found.map(|_| Some(image)),
    };
    blocking(look).await?.map_err(Failure::from)
}

/// A VM's document.
///
/// # Errors
/// `FAILED_PRECONDITION` of one that does not hold.
pub(super) fn parse(vm: &Name, document: &str) -> Result<VmSpec, Failure> {
    let spec = VmSpec::parse(document).map_err(|error| {
        Failure::new(
            Reason::UnreadableDocument,
            format!("the document of VM `{vm}` is invalid: {error}"),
        )
    })?;
    Ok(spec.get().clone())
}

/// Copies everything, then what was written meanwhile, until little is left.
async fn copy_in_rounds(
    task: &Arc<TaskContext>,
    copies: &Arc<Copies>,
    writes: &mut Writes,
) -> Result<(), TaskError> {
    copy_all(task, copies).await?;
    let mut bytes = u64::MAX;
    for _ in 0..ROUNDS {
        let ranges = writes.take(false).await?;
        bytes = bytes_of(copies, &ranges);
        copy_ranges(task, copies, ranges).await?;
        if bytes <= LAST_BYTES {
            break;
        }
    }
    if bytes > HELD_BYTES {
        let cause = "the guest writes faster than its disks are copied";
        let failure = Failure::new(Reason::CopyFailed, cause);
        return Err(failure
            .with_remedy("try again when the guest is less busy, or stop the VM first")
            .into());
    }
    Ok(())
}

async fn copy_all(task: &Arc<TaskContext>, copies: &Arc<Copies>) -> Result<(), TaskError> {
    let total: u64 = copies.iter().map(|(_, copy)| copy.used_bytes()).sum();
    let task_ = task.clone();
    copying(task, copies, move |copies, copied| {
        let mut done = 0;
        for (_, copy) in copies {
            if copy.share()? {
                continue;
            }
            copy.copy_all(&mut |bytes| {
                done += bytes;
                task_.progress("copying", done, total.max(done));
                copied(bytes)
            })?;
        }
        Ok(())
    })
    .await
}

/// Has the storage take its own snapshots: all at once, because a running VM is held meanwhile.
async fn capture(copies: &Arc<Copies>) -> Result<(), TaskError> {
    let native = (0..copies.len()).filter(|index| copies[*index].1.is_native());
    let captures: Vec<_> = native
        .map(|index| {
            let copies = copies.clone();
            blocking(move || copies[index].1.capture())
        })
        .collect();
    for captured in futures::future::join_all(captures).await {
        captured??;
    }
    Ok(())
}

/// The bytes of these ranges that the agent has to copy.
fn bytes_of(copies: &Copies, ranges: &[PageRange]) -> u64 {
    let is_copied = |disk| copies.iter().any(|(index, copy)| *index == disk && !copy.is_native());
    ranges.iter().filter(|range| is_copied(range.disk)).map(|range| range.count * PAGE).sum()
}

async fn sync(task: &Arc<TaskContext>, copies: &Arc<Copies>) -> Result<(), TaskError> {
    // The VM's process flushes the disks of native copies.
    copying(task, copies, |copies, _| {
        copies.iter().filter(|(_, copy)| !copy.is_native()).try_for_each(|(_, copy)| copy.sync())
    })
    .await
}

/// Has the VM's process copy its memory until little of it is written meanwhile; with it goes what is written to its disks.
async fn copy_memory(
    task: &Arc<TaskContext>,
    copies: &Arc<Copies>,
    writes: &mut Writes,
) -> Result<(), TaskError> {
    for round in 0..=ROUNDS {
        let ranges = tokio::select! {
            ranges = writes.copy_memory() => ranges?,
            () = task.cancel().cancelled() => return Err(TaskError::Cancelled),
        };
        copy_ranges(task, copies, ranges).await?;
        let mib = writes.memory_bytes() >> 20;
        task.log(format!("copied {mib} MiB of memory, round {}", round + 1));
        // The first has copied all that there is.
        if round > 0 && writes.memory_bytes() <= LAST_BYTES {
            return Ok(());
        }
    }
    if writes.memory_bytes() <= HELD_BYTES {
        return Ok(());
    }
    let cause = "the guest writes to its memory faster than it can be copied";
    let remedy = "try again when the guest is less busy, or take a snapshot without memory";
    Err(Failure::new(Reason::CopyFailed, cause).with_remedy(remedy).into())
}

/// What there has to be for a VM that goes on with this one's memory.
fn described(launch: Launch) -> Result<SnapshotMemory, TaskError> {
    let size_bytes = launch.spec.memory.0;
    let machine = serde_json::to_string(&Manifest::of(launch)).map_err(Failure::internal)?;
    Ok(SnapshotMemory { size_bytes, machine, unknown: Default::default() })
}

async fn copy_ranges(
    task: &Arc<TaskContext>,
    copies: &Arc<Copies>,
    ranges: Vec<PageRange>,
) -> Result<(), TaskError> {
    copying(task, copies, move |copies, copied| {
        for range in ranges {
            // Disks that the VM only reads are not copied.
            if let Some((_, copy)) = copies.iter().find(|(index, _)| *index == range.disk) {
                copy.copy(range.first * PAGE, range.count * PAGE, copied)?;
            }
        }
        Ok(())
    })
    .await
}

/// Copies in a thread of its own, until the task is cancelled.
async fn copying(
    task: &Arc<TaskContext>,
    copies: &Arc<Copies>,
    work: impl FnOnce(&Copies, Copied<'_>) -> io::Result<()> + Send + 'static,
) -> Result<(), TaskError> {
    let (task_, copies) = (task.clone(), copies.clone());
    let done = blocking(move || work(&copies, &mut |_| go_on(&task_))).await?;
    ended(task, done)
}

fn go_on(task: &TaskContext) -> io::Result<()> {
    if task.cancel().is_cancelled() { Err(io::Error::other("cancelled")) } else { Ok(()) }
}

fn ended(task: &TaskContext, done: io::Result<()>) -> Result<(), TaskError> {
    done.map_err(|error| match task.cancel().is_cancelled() {
        true => TaskError::Cancelled,
        false => {
            Failure::new(copy_reason(&error), format!("the disks cannot be copied: {error}")).into()
        }
    })
}

/// Tells a block pool that has filled up from other failures of a [`DiskCopy`].
pub(super) fn copy_reason(error: &io::Error) -> Reason {
    let inner = error.get_ref().and_then(|inner| inner.downcast_ref::<StorageError>());
    let is_full = inner.is_some_and(|inner| inner.reason() == Reason::StorageFull);
    if is_full { Reason::StorageFull } else { Reason::CopyFailed }
}

/// Does what blocks in a thread of its own.
pub(super) async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, Failure> {
    tokio::task::spawn_blocking(work).await.map_err(Failure::from)
}
