//! The VM's life as its agent sees it: one state, changed here only.
//!
//! ```text
//!                            ┌────────────────────── handed over ──────────────────────┐
//!  Live ──migrate_out──► MovingOut ──commit wanted──► AwaitingCommit ──committed──► Migrated ─► end
//!   (Migrated lasts until the target has fetched all memory, if some was left out)
//!   ▲ ▲                      │ failed, cancelled            │ refused
//!   │ └──────────────────────┴──────────────────────────────┘
//!   └──run_incoming, take_over── IncomingComplete ◄──all received── Incoming
//! ```
//!
//! Invariant: a process that was told of a commit has closed its write gate for good. So it may outlive its node's lease
//! and give away memory, however long that takes: no deadline ends it, since it can do no harm. It writes to no disk, has
//! given up their locks, and no vCPU runs.

mod giving;
mod isolation;
mod moving;
mod relock;
mod state;

use std::error::Error;
use std::fs::File;
use std::io;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError, TryLockError};
use std::time::{Duration, Instant};

use proto_internal::v1::{PageRange, VmProcessStatus};
use proto_types::{Generation, GuestOs, LifeSign, Name, VmId};
use tonic::Status;
use vmm_core::gate::{WriteGate, boottime_ns};
use vmm_core::machine::{Machine, MachineError, MachineEvent, ResetCause};
use vmm_core::memory::fault::Userfault;
use vmm_core::migrate::tls::Identity;
use vmm_core::migrate::{Fetching, MigrationVm, Pagemap};
use vmm_core::virtio::{ConsolePort, SpaceWait, Writer};

use super::announce::Announcer;
use super::backup::{Backup, VersionFiles};
use super::crash::CrashWatch;
use super::data_ranges::DataRanges;
use super::deadline::{Alarm, Binding};
use super::disk_move::DiskMoves;
use super::disks::Disks;
use super::exit::ExitRecord;
use super::guest_agent::GuestAgent;
use super::handover::Arrivals;
use super::heartbeat::Heart;
use super::standby::Standby;

pub(super) use state::{Copying, Phase, State};

/// How long the disks' locks are waited for: the source of a migration lets go of them when it hears
/// of the commit, a process that was killed may take a moment to be gone, and a fenced generation's lock is passed
/// after a delay. The agent retries a start that needs longer.
const LOCK_LIMIT: Duration = Duration::from_secs(5);
/// The shortest and the longest pause between two tries. The first ones are a migration's downtime; on NFS each try is
/// several calls to the server.
const LOCK_AGAIN: Duration = Duration::from_millis(1);
const LOCK_AGAIN_MAX: Duration = Duration::from_millis(100);
/// At a boot, no try begins this shortly before a fenced lock may be passed: on a slow server it would delay the one
/// that succeeds. A migration has no such pause, because it waits for its source's lock.
const LOCK_QUIET: Duration = Duration::from_secs(1);
/// How long a status waits for a change that is under way.
const STATUS_LIMIT: Duration = Duration::from_secs(1);
const STATUS_AGAIN: Duration = Duration::from_millis(5);
/// How long a pause, or the end, waits for the console's log on disk.
const LOG_LIMIT: Duration = Duration::from_millis(200);

/// One VM, under its agent's command.
#[derive(Debug)]
pub(super) struct Control {
    pub(super) name: Name,
    pub(super) vm_id: VmId,
    /// In whose name its disks are locked.
    pub(super) writer: Writer,
    pub(super) machine: Arc<Machine>,
    pub(super) gate: WriteGate,
    pub(super) binding: Binding,
    pub(super) identity: Mutex<Option<Identity>>,
    pub(super) pagemap: Option<Arc<Pagemap>>,
    /// Open until the process ends: without it, memory that is missing would read as zero.
    pub(super) faults: Option<Arc<Userfault>>,
    /// What is missing of the VM's memory, if it ran here before all of it had come.
    fetching: Mutex<Option<Fetching>>,
    pub(super) announcer: Announcer,
    /// On a migration's target, until the VM runs.
    standby: Mutex<Option<Standby>>,
    /// Where files for new devices come in.
    pub(super) arrivals: Arrivals,
    pub(super) guest_agent: GuestAgent,
    pub(super) heart: Mutex<Heart>,
    pub(super) crash_watch: Mutex<CrashWatch>,
    /// How often the guest has begun anew here.
    pub(super) boots: AtomicU64,
    /// The sign of life that the guest gave where it comes from.
    pub(super) heard_before: Option<LifeSign>,
    exit_file: File,
    isolation: isolation::Isolation,
    ending: AtomicBool,
    state: Mutex<State>,
    changed: Condvar,
    handover: giving::Decision,
    /// The last status, for when a change under way takes long.
    told: Mutex<VmProcessStatus>,
    pub(super) disks: Disks,
    pub(super) space: Arc<SpaceWait>,
    pub(super) disk_moves: DiskMoves,
    pub(super) data_ranges: DataRanges,
    pub(super) backup: Backup,
    pub(super) version_files: VersionFiles,
}

/// What the machine's guest and this process's VM are made of.
#[derive(Debug)]
pub(super) struct Parts {
    pub(super) name: Name,
    pub(super) vm_id: VmId,
    /// In whose name its disks are locked.
    pub(super) writer: Writer,
    pub(super) generation: Generation,
    pub(super) ha: bool,
    pub(super) machine: Arc<Machine>,
    pub(super) gate: WriteGate,
    pub(super) alarm: Arc<Alarm>,
    pub(super) pagemap: Option<Arc<Pagemap>>,
    pub(super) faults: Option<Arc<Userfault>>,
    pub(super) announcer: Announcer,
    pub(super) exit_file: File,
    pub(super) mark_file: File,
    pub(super) space: Arc<SpaceWait>,
    pub(super) arrivals: Arrivals,
    pub(super) version_files: VersionFiles,
    pub(super) guest_agent: Arc<ConsolePort>,
    pub(super) os: Option<GuestOs>,
    /// It is to be received.
    pub(super) incoming: bool,
    /// Its guest has run before, elsewhere or then.
    pub(super) goes_on: bool,
    pub(super) heard_before: Option<LifeSign>,
}

impl Control {
    pub(super) fn new(parts: Parts) -> Self {
        let phase = if parts.incoming { Phase::Incoming } else { Phase::Live };
        let state = State::new(phase, parts.generation, parts.ha);
        Self {
            name: parts.name,
            vm_id: parts.vm_id,
            writer: parts.writer,
            machine: parts.machine,
            gate: parts.gate,
            binding: Binding::new(parts.ha, parts.alarm),
            identity: Mutex::default(),
            pagemap: parts.pagemap,
            faults: parts.faults,
            fetching: Mutex::default(),
            announcer: parts.announcer,
            standby: Mutex::default(),
            arrivals: parts.arrivals,
            guest_agent: GuestAgent::new(parts.guest_agent, parts.goes_on, parts.os),
            heart: Mutex::default(),
            crash_watch: Mutex::default(),
            boots: AtomicU64::new(0),
            heard_before: parts.heard_before,
            exit_file: parts.exit_file,
            isolation: isolation::Isolation::new(parts.mark_file),
            ending: AtomicBool::new(false),
            state: Mutex::new(state),
            changed: Condvar::new(),
            handover: giving::Decision::default(),
            told: Mutex::default(),
            disks: Disks::default(),
            space: parts.space,
            disk_moves: DiskMoves::default(),
            data_ranges: DataRanges::default(),
            backup: Backup::default(),
            version_files: parts.version_files,
        }
    }

    pub(super) fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Goes on to another phase. `false`: the end has begun, or the VM is another node's; nothing
    /// leads away from either.
    pub(super) fn set_phase(&self, phase: Phase) -> bool {
        let mut state = self.state();
        let over = matches!(state.phase, Phase::Ending | Phase::Migrated { .. });
        if !over {
            state.phase = phase;
        }
        drop(state);
        self.changed.notify_all();
        !over
    }

    /// The state, unless a change under way (a flush to storage that hangs, say) holds it for long.
    fn state_soon(&self) -> Option<MutexGuard<'_, State>> {
        let begin = Instant::now();
        loop {
            match self.state.try_lock() {
                Ok(state) => return Some(state),
                Err(TryLockError::Poisoned(poisoned)) => return Some(poisoned.into_inner()),
                Err(TryLockError::WouldBlock) if begin.elapsed() >= STATUS_LIMIT => return None,
                Err(TryLockError::WouldBlock) => std::thread::sleep(STATUS_AGAIN),
            }
        }
    }

    /// What the process is doing. Answers also while a change takes long, with what was before it:
    /// this is how the agent tells a process that is slow from one that hangs.
    pub(super) fn status(&self) -> VmProcessStatus {
        let now = self.state_soon().map(|state| self.describe(&state));
        let mut told = self.told.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(now) = now {
            *told = now;
        }
        // Some kernels let a vCPU out that waits for memory, so that it seems to live.
        let waits = self.fetching().as_ref().map(Fetching::longest_wait).unwrap_or_default();
        let silent = self.machine.silence().max(waits);
        told.silent_ms = u64::try_from(silent.as_millis()).unwrap_or(u64::MAX);
        told.missing_bytes = self.missing_bytes();
        told.failing_disks = self.disks.failing(self.machine.pci(), told.missing_bytes > 0);
        self.excuse_isolation(&mut told);
        told.guest_memory = self.guest_memory();
        told.disk_transfers = Some(self.disks.transfers());
        told.disk_bytes = self.disks.size_bytes();
        told.network_cards = self.network_cards();
        self.describe_guest(&mut told);
        told.guest_crash = self.guest_crash();
        told.clone()
    }

    pub(super) fn standby(&self) -> MutexGuard<'_, Option<Standby>> {
        self.standby.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn fetching(&self) -> MutexGuard<'_, Option<Fetching>> {
        self.fetching.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The VM may run before all of its memory has come.
    pub(super) fn set_fetching(&self, fetching: Fetching) {
        self.machine.set_fetching(&fetching);
        *self.fetching() = Some(fetching);
    }

    /// Of its memory: what is still on the node that it came from, or in its snapshot.
    pub(super) fn missing_bytes(&self) -> u64 {
        self.fetching().as_ref().map_or(0, Fetching::missing_bytes)
    }

    /// What is not here cannot be sent on. And whoever waits for it may do so for an hour, in the middle of a write to a
    /// disk: nothing is begun that has to wait for those.
    pub(super) fn must_have_its_memory(&self) -> Result<(), Status> {
        match self.missing_bytes() {
            0 => Ok(()),
            missing_bytes => Err(Status::unavailable(format!(
                "{} MiB of the VM's memory are still being loaded from another node or a snapshot: \
                 try again when that has finished",
                missing_bytes.div_ceil(1 << 20)
            ))),
        }
    }

    fn describe(&self, state: &State) -> VmProcessStatus {
        let awaits_disk_move = self.disk_moves.awaits_commit();
        let shortage = self.space.shortage();
        // Nothing is retried during a user's pause, so it is not known whether space is still lacking.
        let full_path = self.space.full_path().filter(|_| !state.paused);
        let lacks_space = shortage.is_some() || full_path.is_some();
        let word = match &state.phase {
            Phase::Live | Phase::MovingOut { .. } if self.gate.is_isolated() => "paused",
            Phase::Live if state.paused || awaits_disk_move || lacks_space => "paused",
            Phase::Live | Phase::MovingOut { .. } => "running",
            Phase::AwaitingCommit { .. } => "awaiting-commit",
            Phase::Migrated { serves: true, .. } => "serving",
            Phase::Migrated { serves: false, .. } => "migrated",
            Phase::Incoming => "incoming",
            Phase::IncomingComplete { .. } => "incoming-complete",
            Phase::Ending => "stopped",
        };
        VmProcessStatus {
            vm: self.name.to_string(),
            generation: state.generation.0,
            state: word.to_owned(),
            boot_time_ns: state.started_ns,
            deadline_ns: self.gate.deadline_ns(),
            awaits_disk_move,
            shortage: shortage.unwrap_or_default(),
            full_path: full_path.unwrap_or_default().display().to_string(),
            ..VmProcessStatus::default()
        }
    }

    /// Locks the disks and lets the VM run from its beginning.
    pub(super) fn boot(&self) -> Result<(), Box<dyn Error + Send + Sync>> {
        self.run(&mut self.state(), LOCK_QUIET)?;
        tracing::info!("the guest is running");
        Ok(())
    }

    /// Returns how long the locks took.
    fn run(
        &self,
        state: &mut State,
        quiet: Duration,
    ) -> Result<Duration, Box<dyn Error + Send + Sync>> {
        let begin = Instant::now();
        self.lock_images(quiet)?;
        let locking = begin.elapsed();
        self.load_versions();
        if !self.writer.fenced.is_empty() {
            tracing::info!("locked the disks");
        }
        self.gate.check()?;
        if let Some(standby) = self.standby().as_ref() {
            let bus = self.machine.pci().clone();
            standby.call(move || bus.resume()).transpose()?;
        }
        self.machine.resume()?;
        state.started_ns = boottime_ns();
        Ok(locking)
    }

    /// `quiet`: see [`LOCK_QUIET`].
    fn lock_images(&self, quiet: Duration) -> Result<(), MachineError> {
        let begin = Instant::now();
        loop {
            let tried_ns = boottime_ns();
            match self.machine.lock_images() {
                Err(error) if error.is_in_use() && begin.elapsed() < LOCK_LIMIT => {
                    let until_pass = self.writer.passes_all_at_ns().checked_sub(tried_ns);
                    std::thread::sleep(match until_pass.map(Duration::from_nanos) {
                        Some(left) if left < quiet => {
                            left.saturating_sub(Duration::from_nanos(boottime_ns() - tried_ns))
                        }
                        _ => (begin.elapsed() / 16).clamp(LOCK_AGAIN, LOCK_AGAIN_MAX),
                    });
                }
                outcome => return outcome,
            }
        }
    }

    pub(super) fn pause(&self) -> Result<(), Status> {
        let mut state = self.state();
        state.must_be_live("paused")?;
        self.machine.pause().map_err(|error| internal(&error))?;
        state.paused = true;
        drop(state);
        self.machine.serial().output().flush(LOG_LIMIT);
        Ok(())
    }

    pub(super) fn resume(&self) -> Result<(), Status> {
        let mut state = self.state();
        state.must_be_live("resumed")?;
        if !state.paused {
            self.must_have_space()?;
        }
        self.machine.resume().map_err(|error| internal(&error))?;
        state.paused = false;
        Ok(())
    }

    pub(super) fn reset(&self) -> Result<(), Status> {
        let mut state = self.state();
        state.must_be_live("reset")?;
        self.machine.reset().map_err(|error| internal(&error))?;
        (state.paused, state.button_at) = (false, None);
        self.forget_guest();
        Ok(())
    }

    /// Begins to record what is written to the disks' images; gives the record's number.
    pub(super) fn begin_copying(&self) -> Result<u64, Status> {
        self.begin_copy(true)
    }

    /// The same without the record of written pages.
    pub(super) fn begin_capturing(&self) -> Result<u64, Status> {
        self.begin_copy(false)
    }

    fn begin_copy(&self, records_pages: bool) -> Result<u64, Status> {
        self.must_have_its_memory()?;
        // What has piled up reaches the storage without the state's lock: images may wait for it once more below.
        self.machine.flush_images().map_err(|error| internal(&error))?;
        let mut state = self.state();
        state.must_be_live("copied")?;
        if state.copying != Copying::No {
            return Err(Status::failed_precondition("the VM's disks are being copied already"));
        }
        // With the lock: no migration may begin meanwhile, and give the disks away.
        let gate = || self.gate.check().map_err(io::Error::other);
        let images = self.machine.images();
        let settled = images.iter().try_for_each(|(_, image)| image.settle_file(&gate));
        settled.map_err(|error| internal(&error))?;
        state.copying = Copying::Recorded;
        state.copies += 1;
        if records_pages {
            images.iter().for_each(|(_, image)| image.start_tracking_file());
        }
        Ok(state.copies)
    }

    /// Stands still, with all that was written in the files, until the copying ends.
    pub(super) fn hold(&self) -> Result<(), Status> {
        // What has piled up reaches the storage while the VM still runs.
        self.machine.flush_images().map_err(|error| internal(&error))?;
        let mut state = self.state();
        match state.copying {
            Copying::Held => return Ok(()),
            Copying::No => return Err(moved_on()),
            Copying::Recorded | Copying::Frozen => {}
        }
        state.must_be_here("copied")?;
        // First: whatever comes of the pause, the copying's end undoes it.
        state.copying = Copying::Held;
        self.machine.pause().map_err(|error| internal(&error))
    }

    /// What was written to the images since this was last called.
    pub(super) fn written(&self) -> Result<Vec<PageRange>, Status> {
        let state = self.state();
        if state.copying == Copying::No {
            return Err(moved_on());
        }
        let ranges = self.machine.images().into_iter().flat_map(|(number, image)| {
            let (disk, runs) = (u32::from(number), image.take_written_runs().into_iter());
            runs.map(move |run| PageRange { disk, first: run.start, count: run.end - run.start })
        });
        Ok(ranges.collect())
    }

    /// Has what is written to the disks be on the storage when it is complete, or not any more; also to disks that come
    /// later. If so, it waits for the writes that are under way.
    pub(super) fn write_through(&self, state: &mut State, through: bool) {
        state.writes_through = through;
        self.machine.pci().images().iter().for_each(|image| image.write_through(through));
    }

    /// Ends the record although somebody copies.
    pub(super) fn forget_copying(&self, state: &mut State) {
        state.copying = Copying::No;
        self.machine.images().iter().for_each(|(_, image)| image.stop_tracking());
        if std::mem::take(&mut state.saves_memory) {
            // The migration that gives it up records for itself, and not yet if it fails early.
            self.stop_recording_memory();
        }
    }

    fn stop_recording_memory(&self) {
        if let Err(error) = self.machine.stop_dirty_tracking() {
            tracing::warn!(%error, "cannot stop dirty page tracking");
        }
    }

    /// Ends the record of this number, and lets a VM run on that was held for it.
    pub(super) fn end_copying(&self, number: u64) {
        let mut state = self.state();
        if state.copying == Copying::No || state.copies != number {
            // A migration has ended it before, and may record by now, or another copy after it.
            return;
        }
        self.machine.images().iter().for_each(|(_, image)| image.stop_tracking());
        // Nothing else is begun with it before its guest has its file systems back.
        let held = std::mem::replace(&mut state.copying, Copying::Frozen) == Copying::Held;
        let saved_memory = std::mem::take(&mut state.saves_memory);
        if held
            && !state.paused
            && matches!(state.phase, Phase::Live)
            && !self.machine.is_halted()
            && let Err(error) = self.machine.resume()
        {
            tracing::error!(error = chain(&error), "cannot resume the VM after copying its disks");
            state.paused = true;
        }
        drop(state);
        self.changed.notify_all();
        if saved_memory {
            self.stop_recording_memory();
        }
        self.guest_agent.thaw();
        self.state().copying = Copying::No;
    }

    pub(super) fn press_power_button(&self) -> Result<(), Status> {
        let mut state = self.state();
        state.must_be_live("shut down")?;
        if self.machine.press_power_button() {
            state.button_at = Some(Instant::now());
            return Ok(());
        }
        Err(Status::unavailable("the guest does not handle the power button (yet)"))
    }

    /// Stands still with all disk writes durable, ready for [`Control::end`].
    pub(super) fn quiesce(&self) -> Result<(), Status> {
        let mut state = self.state();
        let owns_disks = matches!(state.phase, Phase::Live | Phase::MovingOut { .. });
        let generation = state.generation;
        state.begin_ending()?;
        drop(state);
        self.backup.abort("the VM was stopped");
        if self.gate.is_isolated() {
            // A pause would wait for the held writes. Those that the guest saw complete are on the storage.
            return Ok(());
        }
        self.machine.pause().map_err(|error| internal(&error))?;
        self.machine.flush_images().map_err(|error| internal(&error))?;
        if owns_disks {
            self.save_versions(generation);
        }
        Ok(())
    }

    /// What the guest did by itself.
    pub(super) fn handle_event(&self, event: MachineEvent) {
        if self.ending.load(Ordering::SeqCst) {
            return;
        }
        tracing::info!("the machine stopped: {event}");
        match event {
            MachineEvent::DeadlinePassed => self.end(&ExitRecord::Lease),
            // Overtaken by what was done about an earlier one: the guest runs on already, or is
            // being moved by now, and is not touched.
            _ if !self.machine.is_halted() => {
                tracing::info!("ignoring the event: the guest is no longer halted")
            }
            MachineEvent::Shutdown => {
                // Devices are drained and flushed by the pause.
                let record = match self.quiesce() {
                    Ok(()) => ExitRecord::GuestShutdown,
                    Err(status) => ExitRecord::Error(status.message().to_owned()),
                };
                self.end(&record);
            }
            // HA decides what becomes of it: started again here, and elsewhere if that does not help.
            MachineEvent::Reset(ResetCause::Watchdog) if self.binding.is_ha() => {
                self.end(&ExitRecord::GuestHung("its watchdog expired".to_owned()))
            }
            MachineEvent::Reset(_) => {
                // It would run on while its disks are copied.
                let held = |state: &mut State| state.copying == Copying::Held;
                let state = self.changed.wait_while(self.state(), held);
                let mut state = state.unwrap_or_else(PoisonError::into_inner);
                // While a commit is awaited, and after it, nothing may run, by whatever event.
                if !matches!(state.phase, Phase::Live | Phase::MovingOut { .. }) {
                    return;
                }
                // Again, under the lock: somebody may have reset it since, and a migration may have
                // saved the state of what runs now.
                if !self.machine.is_halted() {
                    return;
                }
                if let Err(error) = self.machine.reset() {
                    self.end(&ExitRecord::Error(format!("reset: {}", chain(&error))));
                }
                state.button_at = None;
                self.forget_guest();
            }
            MachineEvent::Crashed { reason } => self.end(&ExitRecord::Error(reason)),
        }
    }

    /// Ends the process. The first reason counts; later callers wait for the end.
    pub(super) fn end(&self, record: &ExitRecord) -> ! {
        // Before the gate closes, which the machine reports as a passed deadline.
        let is_later = self.ending.swap(true, Ordering::SeqCst);
        self.gate.close();
        if is_later {
            loop {
                std::thread::park();
            }
        }
        tracing::info!("exiting: {record}");
        self.machine.serial().output().flush(LOG_LIMIT);
        record.write(&self.exit_file);
        // SAFETY: ends the process at once without running anything else in it, which is wanted:
        // no destructor may wait for a guest or a peer.
        unsafe { libc::_exit(0) }
    }
}

pub(super) fn moved_on() -> Status {
    Status::aborted("the VM is being migrated: copy its disks after the migration")
}

pub(super) fn internal(error: &(dyn Error + 'static)) -> Status {
    Status::internal(chain(error))
}

/// An error with all its causes, each once.
pub(super) fn chain(error: &(dyn Error + 'static)) -> String {
    let mut text = error.to_string();
    let mut cause = error.source();
    while let Some(error) = cause {
        let next = error.to_string();
        if !text.ends_with(&next) {
            text = format!("{text}: {next}");
        }
        cause = error.source();
    }
    text
}
