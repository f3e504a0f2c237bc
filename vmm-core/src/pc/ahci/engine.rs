//! The threads that execute a port's commands.
//!
//! One thread does what the page cache answers. Before an NCQ command waits for the storage, another thread takes over,
//! which is started if necessary and ends when it is idle.

use std::io;
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::thread::JoinHandle;
use std::time::Duration;

use super::ata;
use super::atapi::Atapi;
use super::command::{Command, DriveState, Frames, Reply};
use super::hba::Hba;
use crate::gate::{VcpuHold, WriteGate, boottime_ns};
use crate::memory::GuestMemory;
use crate::pci::PciIrq;
use crate::threads::{self, Kind};
use crate::virtio::{Access, Postponed, RETRY_NS, Spare};

const THREADS_MAX: usize = 16;
/// A thread other than the first ends after it was idle for this long.
const SPARE_TIME: Duration = Duration::from_secs(10);
/// In the device control register.
const SOFTWARE_RESET: u8 = 0x04;

/// What executes commands.
#[derive(Debug)]
pub(super) enum Target {
    Disk(Arc<Access>),
    Cdrom(Atapi),
}

#[derive(Debug)]
pub(super) struct State {
    pub(super) hba: Hba,
    running: bool,
    threads: Vec<JoinHandle<()>>,
    /// Threads that wait for a command.
    idle: usize,
    /// No command starts before this time, because one found no space.
    retry_ns: u64,
    /// Set while abandoned commands are in flight. Windows gives a disk up if its port does not stop within a second.
    hold: Option<VcpuHold>,
}

impl State {
    fn retry_delay(&self) -> Option<Duration> {
        self.retry_ns.checked_sub(boottime_ns()).map(Duration::from_nanos)
    }
}

/// The controller's state, shared by the vCPUs and its threads.
#[derive(Debug)]
pub(super) struct Port {
    state: Mutex<State>,
    wake: Condvar,
    irq: PciIrq,
    memory: GuestMemory,
    gate: WriteGate,
}

impl Port {
    pub(super) fn new(hba: Hba, irq: PciIrq, memory: GuestMemory, gate: WriteGate) -> Arc<Self> {
        let threads = Vec::new();
        let state = State { hba, running: false, threads, idle: 0, retry_ns: 0, hold: None };
        Arc::new(Self { state: Mutex::new(state), wake: Condvar::new(), irq, memory, gate })
    }

    pub(super) fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Changes the registers, then updates the interrupt and wakes a thread if there is work.
    pub(super) fn change(&self, change: impl FnOnce(&mut Hba, Option<&GuestMemory>)) {
        let mut state = self.lock();
        change(&mut state.hba, self.irq.bus_master().then_some(&self.memory));
        self.publish(&mut state);
        if state.hba.has_work() {
            self.wake.notify_one();
        }
    }

    /// Updates the interrupt and the hold on the vCPUs.
    fn publish(&self, state: &mut State) {
        let stalls = state.hba.stalls_guest();
        if stalls != state.hold.is_some() {
            tracing::info!(held = stalls, "the vCPUs wait for the I/O of a stopped SATA port");
            state.hold = stalls.then(|| self.gate.hold_vcpus());
        }
        let (level, is_due) = state.hba.take_interrupt();
        self.irq.set_level(level);
        if is_due {
            self.irq.send(0);
        }
    }

    /// Starts to execute commands, unless it does already.
    pub(super) fn start(self: &Arc<Self>, target: Target) -> io::Result<()> {
        let mut state = self.lock();
        if !state.running {
            self.add_thread(&mut state, Arc::new(target), None)?;
            state.running = true;
        }
        Ok(())
    }

    /// Waits for the commands in flight; the others stay in their slots. Gives whether it was running.
    pub(super) fn stop(&self) -> bool {
        let mut state = self.lock();
        let was_running = std::mem::take(&mut state.running);
        let threads = std::mem::take(&mut state.threads);
        drop(state);
        self.wake.notify_all();
        for thread in threads {
            let _ = thread.join();
        }
        was_running
    }

    fn add_thread(
        self: &Arc<Self>,
        state: &mut State,
        target: Arc<Target>,
        spare: Option<Spare>,
    ) -> io::Result<()> {
        let port = self.clone();
        let serve = move || port.serve(&target, spare.as_ref());
        state.threads.push(threads::spawn(Kind::Device, "ahci", serve)?);
        Ok(())
    }

    /// Makes sure that another thread takes the next command, if there can be one.
    fn leave_to_others(self: &Arc<Self>, target: &Arc<Target>) {
        let mut state = self.lock();
        if state.idle > 0 {
            if state.hba.has_work() {
                self.wake.notify_one();
            }
            return;
        }
        state.threads.retain(|thread| !thread.is_finished());
        let may_add = state.running && state.threads.len() < THREADS_MAX;
        if let Some(spare) = may_add.then(Spare::take).flatten()
            && let Err(error) = self.add_thread(&mut state, target.clone(), Some(spare))
        {
            tracing::debug!(%error, "cannot start another thread for a SATA disk");
        }
    }

    fn serve(self: &Arc<Self>, target: &Arc<Target>, spare: Option<&Spare>) {
        let mut state = self.lock();
        while state.running {
            let may_start = state.hba.has_work() && self.irq.bus_master();
            let delay = may_start.then(|| state.retry_delay().or_else(|| target.delay())).flatten();
            if may_start && delay.is_none() {
                if let Some(command) = state.hba.start_next(&self.memory) {
                    target.charge(&command);
                    let mut drive = state.hba.registers.drive;
                    drop(state);
                    let reply = self.execute(target, &command, &mut drive);
                    state = self.lock();
                    if let Some(reply) = reply {
                        state.hba.finish(&self.memory, command, reply, drive);
                    } else {
                        state.hba.postpone(&self.memory, &command, target.postpone());
                        state.retry_ns = boottime_ns().saturating_add(RETRY_NS);
                    }
                    self.publish(&mut state);
                    continue;
                }
                self.publish(&mut state);
            }
            state.idle += 1;
            let mut has_expired = false;
            state = match delay.or(spare.map(|_| SPARE_TIME)) {
                None => self.wake.wait(state).unwrap_or_else(PoisonError::into_inner),
                Some(time) => {
                    let woken = self.wake.wait_timeout(state, time);
                    let (state, timeout) = woken.unwrap_or_else(PoisonError::into_inner);
                    has_expired = timeout.timed_out() && delay.is_none();
                    state
                }
            };
            state.idle -= 1;
            if has_expired && state.idle > 0 && !state.hba.has_work() {
                return;
            }
        }
    }

    fn execute(
        self: &Arc<Self>,
        target: &Arc<Target>,
        command: &Command,
        drive: &mut DriveState,
    ) -> Option<Reply> {
        Some(match (command.code(), target.as_ref()) {
            (None, _) if command.fis[15] & SOFTWARE_RESET != 0 => {
                Reply { frames: Frames::None, ..Reply::DONE }
            }
            (None, target) => Reply::signature(matches!(target, Target::Cdrom(_))),
            (Some(_), Target::Cdrom(cdrom)) => cdrom.execute(&self.memory, command, drive),
            (Some(_), Target::Disk(disk)) => {
                let before_waiting = || {
                    if command.tag().is_some() {
                        self.leave_to_others(target);
                    }
                };
                ata::execute(disk, &self.memory, command, drive, &before_waiting)?
            }
        })
    }
}

impl Target {
    /// How long the disk's rate limits hold the next command back.
    fn delay(&self) -> Option<Duration> {
        let Self::Disk(disk) = self else { return None };
        let opens_ns = disk.throttle.closed_until(boottime_ns)?;
        Some(Duration::from_nanos(opens_ns.saturating_sub(boottime_ns())))
    }

    fn postpone(&self) -> Option<Postponed> {
        let Self::Disk(disk) = self else { return None };
        disk.image.postpone()
    }

    fn charge(&self, command: &Command) {
        if let Self::Disk(disk) = self {
            disk.throttle.take(ata::bytes(command), boottime_ns);
        }
    }
}
