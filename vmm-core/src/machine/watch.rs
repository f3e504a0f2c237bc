//! Gets vCPUs out of the guest when the deadline passes while they are in it, when a device holds them, or when the
//! guest does not pet its watchdog.

use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use super::{MachineEvent, ResetCause};
use crate::gate::{WriteGate, boottime_ns};
use crate::legacy::Notify;
use crate::legacy::watchdog::Watchdog;
use crate::pci::PciRoot;
use crate::threads::{self, Kind};
use crate::vcpu::VcpuControl;

/// Between two checks while the watchdog runs or the gate stops the vCPUs. It also bounds how long a vCPU computes
/// after the deadline. Its disk writes are refused from the deadline on.
const PERIOD: Duration = Duration::from_millis(50);
/// Otherwise. A watchdog begins to count at most this long after the guest has started it.
///
/// The wait omits a suspend of the host. The vCPUs check the gate when the host resumes, but a deadline just after that
/// is noticed up to this much late. A VM's process has a thread of its own, which bounds that to 250 ms.
const IDLE_PERIOD: Duration = Duration::from_secs(1);
/// This thread did not run for longer: nor did the guest, most likely, and it is not held against it.
const LOOKED_AWAY: Duration = Duration::from_millis(500);

#[derive(Debug)]
pub(super) struct DeadlineWatch {
    gate: WriteGate,
    stopped: Arc<AtomicBool>,
    thread: Option<JoinHandle<()>>,
}

impl DeadlineWatch {
    pub(super) fn start(
        gate: WriteGate,
        control: VcpuControl,
        notify: Notify,
        reported: Arc<AtomicBool>,
        watchdog: Arc<Mutex<Watchdog>>,
        bus: PciRoot,
    ) -> io::Result<Self> {
        let stopped = Arc::new(AtomicBool::new(false));
        let (flag, own_gate) = (Arc::clone(&stopped), gate.clone());
        let mut seen = gate.changes().count();
        let thread = threads::spawn(Kind::Helper, "deadline", move || {
            let mut looked = Instant::now();
            let mut disks = Vec::new();
            let mut watchdog_runs = false;
            loop {
                gate.changes().wait(seen, pause(&gate, watchdog_runs));
                seen = gate.changes().count();
                if flag.load(Ordering::SeqCst) {
                    return;
                }
                let since = looked.elapsed().min(LOOKED_AWAY);
                looked = Instant::now();
                // A guest that waits for the host's storage may be unable to pet its watchdog.
                disks = bus.disk_health().unwrap_or(disks);
                let refused = gate.check().err();
                let counts = watchdog_runs
                    && control.is_running()
                    && refused.is_none()
                    && !disks.iter().any(|disk| disk.is_stalled());
                let mut watchdog = watchdog.lock().unwrap_or_else(PoisonError::into_inner);
                let expired = counts && watchdog.pass(control.ran(since));
                watchdog_runs = watchdog.runs();
                drop(watchdog);
                if expired {
                    notify(MachineEvent::Reset(ResetCause::Watchdog));
                }
                if gate.holds_vcpus() {
                    control.kick();
                }
                let Some(refused) = refused.filter(|_| control.is_running()) else { continue };
                if gate.holds(refused) {
                    control.kick();
                } else {
                    if !reported.swap(true, Ordering::SeqCst) {
                        notify(MachineEvent::DeadlinePassed);
                    }
                    control.request_pause();
                }
            }
        })?;
        Ok(Self { gate: own_gate, stopped, thread: Some(thread) })
    }

    pub(super) fn stop(&mut self) {
        self.stopped.store(true, Ordering::SeqCst);
        self.gate.changes().notify();
        if let Some(thread) = self.thread.take() {
            let _ = thread.join();
        }
    }
}

/// How long the thread may sleep unless the gate changes.
fn pause(gate: &WriteGate, watchdog_runs: bool) -> Duration {
    let is_busy = watchdog_runs || gate.holds_vcpus();
    let longest = if is_busy { PERIOD } else { IDLE_PERIOD };
    let left_ns = gate.deadline_ns().map(|at| at.saturating_sub(boottime_ns()));
    match gate.check() {
        Ok(()) => left_ns.map_or(longest, Duration::from_nanos).min(longest),
        Err(_) => PERIOD,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::gate::NO_DEADLINE;

    #[test]
    fn the_thread_sleeps_long_only_while_nothing_is_due() {
        for deadline_ns in [NO_DEADLINE, NO_DEADLINE - 1] {
            let gate = WriteGate::new(deadline_ns);
            assert_eq!((pause(&gate, false), pause(&gate, true)), (IDLE_PERIOD, PERIOD));
            let hold = gate.hold_vcpus();
            assert_eq!(pause(&gate, false), PERIOD);
            drop(hold);
            gate.isolate();
            assert_eq!(pause(&gate, false), PERIOD);
        }
    }

    #[test]
    fn the_thread_wakes_at_the_deadline_and_does_not_spin_after_it() {
        let soon = WriteGate::new(boottime_ns() + 300_000_000);
        assert!(pause(&soon, false) <= Duration::from_millis(300));
        assert_eq!(pause(&WriteGate::new(1), false), PERIOD);
    }
}
