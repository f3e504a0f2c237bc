//! The VM moves: what becomes of it here, by the agent's word on the commit. See the states in [`super`].

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use proto_types::Generation;
use tonic::Status;
use vmm_core::gate::boottime_ns;
use vmm_core::memory::GuestMemory;
use vmm_core::migrate::{DirtyPages, MigrationVm, VmError};
use vmm_core::virtio::Image;

use super::giving::Permit;
use super::{Control, Phase, State, internal};
use crate::deadline::renew;
use crate::exit::ExitRecord;

/// How long a migration that was refused may take to let the VM run on.
const RESUME_LIMIT: Duration = Duration::from_secs(20);
/// How long the receiving thread may take to record that it has told the source that the VM is complete.
const COMPLETE_LIMIT: Duration = Duration::from_secs(2);

impl Control {
    /// Source side: the outcome of the commit. `id` empty: of whichever commit is awaited.
    pub(crate) fn resolve_commit(&self, id: &str, committed: bool) -> Result<(), Status> {
        let mut state = self.state();
        let same = |known: &str| id.is_empty() || id == known;
        match &state.phase {
            Phase::AwaitingCommit { id: known, .. } if same(known) => {}
            Phase::Migrated { id: known, .. } if committed && same(known) => return Ok(()),
            Phase::Live if !committed => return Ok(()),
            _ => {
                return Err(Status::failed_precondition(
                    "the VM is not waiting for this migration's commit",
                ));
            }
        }
        if !committed {
            return self.run_on(state);
        }
        self.release();
        let phase = std::mem::replace(&mut state.phase, Phase::Ending);
        if let Phase::AwaitingCommit { id, decide, serves } = phase {
            state.phase = Phase::Migrated { id, serves };
            // The migration's thread waits for this; if it is gone, the process ends anyway.
            let _ = decide.send(true);
        }
        Ok(())
    }

    /// Source side: gives up the disks and the connections to the guest.
    pub(super) fn release(&self) {
        // First nothing can write any more, then the target may take the locks.
        self.gate.close();
        let unlocked = self.machine.unlock_images();
        if let Some(vsock) = self.machine.vsock() {
            vsock.break_off();
        }
        // Viewers reconnect to the target, while this process may still serve memory.
        if let Some(display) = self.machine.display() {
            display.close();
        }
        if let Err(error) = unlocked {
            tracing::error!(%error, "cannot release the disk locks; exiting to release them");
            self.end(&ExitRecord::Migrated);
        }
    }

    /// The commit was refused: wait until the migration's thread has let the VM run on.
    fn run_on(&self, state: MutexGuard<'_, State>) -> Result<(), Status> {
        if let Phase::AwaitingCommit { decide, .. } = &state.phase {
            let _ = decide.try_send(false);
        }
        let waiting = |state: &mut State| matches!(state.phase, Phase::AwaitingCommit { .. });
        let waited = self.changed.wait_timeout_while(state, RESUME_LIMIT, waiting);
        let (state, timeout) = waited.unwrap_or_else(PoisonError::into_inner);
        drop(state);
        if timeout.timed_out() {
            return Err(Status::deadline_exceeded("the VM has not resumed yet"));
        }
        Ok(())
    }

    /// Target side: the agent has read the commit.
    pub(crate) fn run_incoming(
        &self,
        id: &str,
        generation: Generation,
        deadline_ns: Option<u64>,
    ) -> Result<(), Status> {
        // The commit can be faster than that thread.
        let receiving = |state: &mut State| matches!(state.phase, Phase::Incoming);
        let waited = self.changed.wait_timeout_while(self.state(), COMPLETE_LIMIT, receiving);
        let (state, _) = waited.unwrap_or_else(PoisonError::into_inner);
        match &state.phase {
            Phase::IncomingComplete { id: known, .. } if known == id => {}
            Phase::Live if state.generation == generation => return Ok(()),
            _ => return Err(Status::failed_precondition("no VM was received in that migration")),
        }
        let ha = self.binding.is_ha();
        match deadline_ns {
            // Both the lease that the agent read the commit under and this process's own must last. One
            // that was lifted then may bind by now: it lifts nothing here.
            Some(deadline_ns)
                if ha && (deadline_ns <= boottime_ns() || !renew(&self.gate, deadline_ns)) =>
            {
                return Err(Status::failed_precondition("the node's lease has expired"));
            }
            None if ha => {
                return Err(Status::failed_precondition("an HA VM needs its node's lease to run"));
            }
            _ => {}
        }
        self.start_received(state, generation)
    }

    /// Target side: the source has handed the VM over. The lease has bound this process since its start.
    pub(crate) fn take_over(&self) -> Result<(), Status> {
        let state = self.state();
        if !matches!(state.phase, Phase::IncomingComplete { .. }) {
            // The agent was faster, or is stopping the process.
            return Ok(());
        }
        let generation = state.generation.next();
        self.start_received(state, generation)
    }

    fn start_received(
        &self,
        mut state: MutexGuard<'_, State>,
        generation: Generation,
    ) -> Result<(), Status> {
        let begin = Instant::now();
        self.announcer.redirect();
        let locking =
            self.run(&mut state, Duration::ZERO).map_err(|error| internal(error.as_ref()))?;
        let starting = begin.elapsed().saturating_sub(locking);
        state.generation = generation;
        let phase = std::mem::replace(&mut state.phase, Phase::Live);
        drop(state);
        if let Phase::IncomingComplete { running, .. } = phase {
            // The receiving thread tells the source; it may be gone with the connection.
            let _ = running.try_send(());
        }
        let standby = self.standby().take();
        self.announcer.announce(&self.machine, standby);
        let (lock_us, start_us) = (locking.as_micros(), starting.as_micros());
        tracing::info!(lock_us, start_us, "resumed the migrated VM");
        Ok(())
    }

    pub(crate) fn moving(&self) -> Moving<'_> {
        Moving { vm: self.machine.as_ref(), state: &self.state, disks: self.machine.pci().images() }
    }

    /// The migration has failed, and the VM runs on here (`resumed`: it does), unless its agent has
    /// learnt meanwhile that it is another node's.
    pub(crate) fn runs_on(&self, resumed: bool) {
        self.state().permit = Permit::No;
        // Before the phase changes: until then nothing else switches the disks' mode.
        let writes_through = self.state().writes_through;
        if !writes_through {
            self.machine.pci().images().iter().for_each(|image| image.write_through(false));
        }
        if self.set_phase(Phase::Live) {
            self.state().paused = !resumed;
        } else if matches!(self.state().phase, Phase::Migrated { .. }) {
            self.end(&ExitRecord::Migrated);
        }
    }
}

/// The machine, as a migration sees it: one whose end has begun is not resumed any more, however
/// the migration ends.
pub(crate) struct Moving<'a> {
    vm: &'a dyn MigrationVm,
    state: &'a Mutex<State>,
    disks: Vec<Arc<Image>>,
}

impl MigrationVm for Moving<'_> {
    fn memory(&self) -> &GuestMemory {
        self.vm.memory()
    }
    fn pages(&self) -> DirtyPages {
        self.vm.pages()
    }
    fn start_dirty_tracking(&self) -> Result<(), VmError> {
        self.vm.start_dirty_tracking()
    }
    fn take_dirty(&self) -> Result<DirtyPages, VmError> {
        self.vm.take_dirty()
    }
    fn forget_writes(&self, frames: &[u64]) -> Result<(), VmError> {
        self.vm.forget_writes(frames)
    }
    fn stop_dirty_tracking(&self) -> Result<(), VmError> {
        self.vm.stop_dirty_tracking()
    }
    fn throttle(&self, percent: u8) -> Result<(), VmError> {
        self.vm.throttle(percent)
    }
    /// Writes go through from now on, so that the flush in the pause finds nothing. [`Control::runs_on`] undoes that.
    fn flush_disks(&self) -> Result<(), VmError> {
        self.disks.iter().for_each(|image| image.write_through(true));
        self.vm.flush_disks()
    }
    fn pause(&self) -> Result<(), VmError> {
        self.vm.pause()
    }
    fn save_state(&self) -> Result<Vec<u8>, VmError> {
        self.vm.save_state()
    }

    /// Under the state's lock: a stop is accepted before this, or after and then pauses the VM.
    fn resume(&self) -> Result<(), VmError> {
        let state = self.state.lock().unwrap_or_else(PoisonError::into_inner);
        if state.may_run() { self.vm.resume() } else { Ok(()) }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};
    use std::sync::mpsc::sync_channel;

    use vmm_core::migrate::CancelToken;

    use super::*;

    /// A VM that counts how often it was let run, and notes at each flush which of its disks write through.
    #[derive(Debug, Default)]
    struct Counting(AtomicUsize, Vec<Arc<Image>>, Mutex<Vec<bool>>);

    impl MigrationVm for Counting {
        fn memory(&self) -> &GuestMemory {
            unreachable!("only pausing and resuming are asked for here")
        }
        fn start_dirty_tracking(&self) -> Result<(), VmError> {
            Ok(())
        }
        fn take_dirty(&self) -> Result<DirtyPages, VmError> {
            unreachable!("only pausing and resuming are asked for here")
        }
        fn stop_dirty_tracking(&self) -> Result<(), VmError> {
            Ok(())
        }
        fn throttle(&self, _: u8) -> Result<(), VmError> {
            Ok(())
        }
        fn flush_disks(&self) -> Result<(), VmError> {
            self.2.lock().unwrap().extend(self.1.iter().map(|disk| disk.writes_through()));
            Ok(())
        }
        fn pause(&self) -> Result<(), VmError> {
            Ok(())
        }
        fn save_state(&self) -> Result<Vec<u8>, VmError> {
            Ok(Vec::new())
        }
        fn resume(&self) -> Result<(), VmError> {
            self.0.fetch_add(1, Ordering::SeqCst);
            Ok(())
        }
    }

    fn state(phase: Phase) -> Mutex<State> {
        Mutex::new(State::new(phase, Generation(1), false))
    }

    /// vmm-core's migration tests check that this call precedes the pause.
    #[test]
    fn disks_write_through_before_they_are_flushed_for_the_pause() {
        let files = [(); 2].map(|()| tempfile::NamedTempFile::new().unwrap());
        let open = |file: &tempfile::NamedTempFile| {
            file.as_file().set_len(1 << 20).unwrap();
            Arc::new(Image::open(file.path(), false).unwrap())
        };
        let disks: Vec<_> = files.iter().map(open).collect();
        assert!(!disks.iter().any(|disk| disk.writes_through()));
        let vm = Counting(AtomicUsize::new(0), disks.clone(), Mutex::default());
        let state = state(Phase::MovingOut { cancel: CancelToken::default() });
        Moving { vm: &vm, state: &state, disks }.flush_disks().unwrap();
        assert_eq!(*vm.2.lock().unwrap(), [true, true]);
    }

    #[test]
    fn a_stop_that_was_accepted_in_the_middle_of_a_move_is_the_end() {
        let vm = Counting::default();
        let resumed = || vm.0.load(Ordering::SeqCst);
        let (decide, _decision) = sync_channel(1);
        let awaiting = Phase::AwaitingCommit { id: "m".into(), decide, serves: false };
        for (phase, times) in
            [(Phase::MovingOut { cancel: CancelToken::default() }, 1), (awaiting, 2)]
        {
            let state = state(phase);
            Moving { vm: &vm, state: &state, disks: Vec::new() }.resume().unwrap();
            assert_eq!(resumed(), times, "a failed or refused migration runs on");
        }
        let state = state(Phase::MovingOut { cancel: CancelToken::default() });
        state.lock().unwrap().begin_ending().unwrap();
        Moving { vm: &vm, state: &state, disks: Vec::new() }.resume().unwrap();
        assert_eq!(resumed(), 2, "it ran after its stop was accepted");
    }
}
