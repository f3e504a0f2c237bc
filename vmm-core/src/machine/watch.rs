//! Gets vCPUs out of the guest when the deadline passes while they are in it, when a device holds them, or when the
//! guest does not pet its watchdog.

use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Condvar, Mutex, PoisonError};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use super::{MachineEvent, ResetCause};
use crate::gate::WriteGate;
use crate::legacy::Notify;
use crate::legacy::watchdog::Watchdog;
use crate::pci::PciRoot;
use crate::threads::{self, Kind};
use crate::vcpu::VcpuControl;

/// How often the gate is looked at: bounds how long a vCPU computes on after the deadline. Its disk
/// writes are refused from the deadline on.
const PERIOD: Duration = Duration::from_millis(50);
/// This thread did not run for longer: nor did the guest, most likely, and it is not held against it.
const LOOKED_AWAY: Duration = Duration::from_millis(500);

#[derive(Debug)]
pub(super) struct DeadlineWatch {
    stopped: Arc<(Mutex<bool>, Condvar)>,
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
        let stopped = Arc::new((Mutex::new(false), Condvar::new()));
        let flag = Arc::clone(&stopped);
        let thread = threads::spawn(Kind::Helper, "deadline", move || {
            let mut looked = Instant::now();
            let mut disks = Vec::new();
            while !wait(&flag) {
                let since = looked.elapsed().min(LOOKED_AWAY);
                looked = Instant::now();
                // A guest that waits for the host's storage may be unable to pet its watchdog.
                disks = bus.disk_health().unwrap_or(disks);
                let refused = gate.check().err();
                let counts = control.is_running()
                    && refused.is_none()
                    && !disks.iter().any(|disk| disk.is_stalled());
                let mut watchdog = watchdog.lock().unwrap_or_else(PoisonError::into_inner);
                let expired = counts && watchdog.pass(control.ran(since));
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
        Ok(Self { stopped, thread: Some(thread) })
    }

    pub(super) fn stop(&mut self) {
        *self.stopped.0.lock().unwrap_or_else(PoisonError::into_inner) = true;
        self.stopped.1.notify_all();
        if let Some(thread) = self.thread.take() {
            let _ = thread.join();
        }
    }
}

/// Waits one period; true if it shall end.
fn wait(stopped: &(Mutex<bool>, Condvar)) -> bool {
    let guard = stopped.0.lock().unwrap_or_else(PoisonError::into_inner);
    let waited = stopped.1.wait_timeout_while(guard, PERIOD, |stopped| !*stopped);
    *waited.unwrap_or_else(PoisonError::into_inner).0
}
