//! The HA VM processes that an earlier agent left running, for who must know of them before the
//! supervisor adopts them: the keeper of the watchdog.
//!
//! Never: takes one for gone that may run. A state file that cannot be read stands for a process.

use std::path::Path;

use nix::sys::signal::Signal;
use proto::Name;
use vm_process::IsolationMark;

use super::in_flight::InFlight;
use super::process::ProcessHandle;
use super::{Exempt, Files, adopt};

/// What was found in the run folder. Processes leave it when they have ended; none comes to it.
#[derive(Debug)]
pub struct LeftRunning {
    processes: Vec<(Name, ProcessHandle, Files)>,
    in_flight: InFlight,
    /// How many may run although nothing certain is known of them.
    unknown: usize,
}

impl LeftRunning {
    /// Looks once: an agent that is not a member yet starts none.
    pub fn find(run_dir: &Path) -> Self {
        let mut left = Self { processes: Vec::new(), in_flight: InFlight::default(), unknown: 0 };
        match Files::all_if_any(run_dir) {
            Ok(found) => found.iter().for_each(|(name, files)| left.look_at(name, files)),
            Err(error) => left.note_unknown(&error),
        }
        left
    }

    fn look_at(&mut self, name: &Name, files: &Files) {
        let process = files.read_state_if_any().and_then(|state| match state {
            Some(state) if state.ha => adopt::reopen(files, &state),
            Some(_) | None => Ok(None),
        });
        match process {
            Ok(Some(process)) => self.processes.push((name.clone(), process, files.clone())),
            Ok(None) => self.in_flight.after_restart(files),
            Err(error) => self.note_unknown(&error),
        }
    }

    fn note_unknown(&mut self, error: &super::VmError) {
        tracing::error!("an unknown HA VM may be running on this node: {error}");
        self.unknown += 1;
    }

    /// How many may still run.
    pub fn alive(&mut self) -> usize {
        for (.., files) in self.processes.extract_if(.., |(_, process, _)| process.has_ended()) {
            self.in_flight.after_end(&files);
        }
        self.processes.len() + self.unknown + self.in_flight.count()
    }

    /// How many of those that [`Self::alive`] counted last have isolated their guests and need no reset.
    pub fn quiet(&self) -> usize {
        self.processes.len() - self.except(Exempt::Quiet).count()
    }

    fn except(&self, exempt: Exempt) -> impl Iterator<Item = &(Name, ProcessHandle, Files)> {
        let processes = self.processes.iter();
        processes.filter(move |(_, process, files)| {
            !exempt.covers(IsolationMark::read(files, process.pid()))
        })
    }

    /// Kills those that are not exempt, and returns their names. They are gone when [`Self::alive`] says so.
    pub fn kill_except(&self, exempt: Exempt) -> Vec<Name> {
        let told = self.except(exempt).filter(|(name, process, _)| {
            let told = process.signal(Signal::SIGKILL);
            told.inspect_err(|errno| tracing::error!(vm = %name, %errno, "cannot be killed"))
                .is_ok()
        });
        told.map(|(name, ..)| name.clone()).collect()
    }
}
