//! Where the guard's watchdogs come from: the machine's devices, or a test's.

use std::io;
use std::path::Path;
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use ha_manager::Timing;

use crate::config::Watchdog as Choice;
use crate::host::watchdog::{self, Candidate, Watchdog, WatchdogError};

/// How long a new member waits for `modprobe softdog`. A later device is still picked up.
const LOAD_LIMIT: Duration = Duration::from_secs(10);

/// An open, running watchdog.
pub(in crate::lease) trait Device {
    /// Restarts its timer.
    fn pet(&self) -> io::Result<()>;
    /// Stops it; `false`: it cannot be stopped while it is open.
    fn stop(&self) -> bool;
    /// Stops and closes it.
    fn disarm(self);
    fn identity(&self) -> String;
}

/// The outcome of opening a device.
pub(in crate::lease) enum Opened<D> {
    /// It resets the machine in time for the lease.
    Fit(D),
    /// It does not, for this reason. If it was opened, it is running.
    Unfit(Option<D>, String),
    /// It could not be opened, usually because another process has it.
    Unavailable(String),
}

/// Finds and opens watchdogs. No method waits for another process.
pub(in crate::lease) trait Source {
    type Device: Device;
    /// Whether the configuration asks for a watchdog.
    fn is_enabled(&self) -> bool;
    /// The devices that exist now, softdog last. Starts none.
    fn candidates(&self) -> Vec<Candidate>;
    /// Opens a device, which starts it.
    fn open(&self, candidate: &Candidate) -> Opened<Self::Device>;
    /// Starts loading softdog, once. `true`: list the devices again soon.
    fn load_softdog(&mut self) -> bool;
}

impl Device for Watchdog {
    fn pet(&self) -> io::Result<()> {
        Self::pet(self)
    }
    fn stop(&self) -> bool {
        Self::stop(self)
    }
    fn disarm(self) {
        Self::disarm(self);
    }
    fn identity(&self) -> String {
        Self::identity(self)
    }
}

#[derive(Debug)]
enum Softdog {
    NotTried,
    Loading(JoinHandle<()>, Instant),
    Tried,
}

/// The watchdogs that the configuration allows.
#[derive(Debug)]
pub(in crate::lease) struct Configured {
    choice: Choice,
    timing: Timing,
    softdog: Softdog,
}

impl Configured {
    pub(in crate::lease) fn new(choice: Choice, timing: Timing) -> Self {
        Self { choice, timing, softdog: Softdog::NotTried }
    }

    fn device(&self) -> Option<&Path> {
        match &self.choice {
            Choice::Device(path) => Some(path),
            Choice::None | Choice::Auto => None,
        }
    }

    fn start_loading(&self) -> Softdog {
        if let Some(path) = self.device() {
            if !path.exists() {
                tracing::warn!("watchdog {} does not exist; load its driver", path.display());
            }
            return Softdog::Tried;
        }
        // On its own thread: this one may have a watchdog to pet meanwhile.
        let load = || watchdog::load_softdog().unwrap_or_else(|error| tracing::warn!("{error}"));
        match std::thread::Builder::new().name("modprobe".to_owned()).spawn(load) {
            Ok(thread) => Softdog::Loading(thread, Instant::now()),
            Err(error) => {
                tracing::warn!("cannot run `modprobe softdog`: {error}");
                Softdog::Tried
            }
        }
    }
}

impl Source for Configured {
    type Device = Watchdog;

    fn is_enabled(&self) -> bool {
        self.choice != Choice::None
    }

    fn candidates(&self) -> Vec<Candidate> {
        watchdog::candidates(self.device())
    }

    fn open(&self, candidate: &Candidate) -> Opened<Watchdog> {
        match Watchdog::try_candidate(candidate, self.timing) {
            Ok(watchdog) => {
                let (identity, path) = (watchdog.identity(), candidate.path.display());
                let seconds = watchdog.timeout().as_secs();
                tracing::info!(
                    "watchdog {path} ({identity}) resets this node at most {seconds} s after its last keepalive"
                );
                if watchdog.has_reset_this_machine() {
                    tracing::warn!("this machine's last start was a reset by its watchdog");
                }
                Opened::Fit(watchdog)
            }
            Err((None, error @ WatchdogError::Io { action: watchdog::OPENING, .. })) => {
                Opened::Unavailable(error.to_string())
            }
            Err((running, error)) => Opened::Unfit(running.map(|open| *open), error.to_string()),
        }
    }

    fn load_softdog(&mut self) -> bool {
        match &self.softdog {
            Softdog::NotTried => self.softdog = self.start_loading(),
            Softdog::Loading(thread, since) => {
                if thread.is_finished() || since.elapsed() > LOAD_LIMIT {
                    self.softdog = Softdog::Tried;
                }
            }
            Softdog::Tried => return false,
        }
        true
    }
}
