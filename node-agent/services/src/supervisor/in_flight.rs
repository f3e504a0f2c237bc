//! Storage requests that may outlive the HA VM process that made them.
//!
//! A process cannot end during a write, but it can during a discard: the NFS client abandons the call, and TCP still
//! delivers it when a partition heals. Other nodes pass this node's disk locks on the promise that it has either no
//! request left or was reset. So until the storage has answered a later request, the watchdog treats the process as
//! alive.

use std::path::PathBuf;
use std::sync::Arc;

use super::Files;

/// Counts the ended processes whose storage has not answered since.
#[derive(Debug, Default)]
pub(super) struct InFlight(Arc<()>);

impl InFlight {
    pub(super) fn count(&self) -> usize {
        Arc::strong_count(&self.0) - 1
    }

    /// The process of this VM was ended at an unknown point.
    pub(super) fn after_end(&self, files: &Files) {
        let Ok(launch) = files.read_launch() else { return };
        let written = launch.disks.iter().filter(|disk| !disk.readonly);
        let directories: Vec<PathBuf> =
            written.filter_map(|disk| Some(disk.path.parent()?.to_owned())).collect();
        // Tells the next agent, should this one end first.
        let marker = marker(files);
        if let Err(error) = std::fs::write(&marker, "") {
            tracing::warn!("cannot write {}: {error}", marker.display());
        }
        self.until(move || {
            for directory in directories {
                // Never answered from a cache. An error is an answer too.
                let _ = nix::sys::statfs::statfs(&directory);
            }
            let _ = std::fs::remove_file(marker);
        });
    }

    /// The same for a VM that an earlier agent knew, if its process ended unseen or that agent was still waiting.
    pub(super) fn after_restart(&self, files: &Files) {
        let was_ha = files.read_state_if_any().is_ok_and(|state| state.is_some_and(|it| it.ha));
        if was_ha || marker(files).exists() {
            self.after_end(files);
        }
    }

    fn until(&self, answered: impl FnOnce() + Send + 'static) {
        let counted = Arc::clone(&self.0);
        let spawned = std::thread::Builder::new().name("in-flight".into()).spawn(move || {
            answered();
            drop(counted);
        });
        if let Err(error) = spawned {
            tracing::error!(%error, "cannot check whether an ended VM's storage answers");
            std::mem::forget(Arc::clone(&self.0));
        }
    }
}

fn marker(files: &Files) -> PathBuf {
    files.path().join("in-flight")
}

#[cfg(test)]
mod tests {
    use std::time::{Duration, Instant};

    use super::*;

    #[test]
    fn a_request_counts_until_the_storage_answers() {
        let in_flight = InFlight::default();
        let (answer, answered) = std::sync::mpsc::channel::<()>();
        in_flight.until(move || answered.recv().unwrap());
        assert_eq!(in_flight.count(), 1);
        answer.send(()).unwrap();
        let begin = Instant::now();
        while in_flight.count() > 0 {
            assert!(begin.elapsed() < Duration::from_secs(30));
            std::thread::yield_now();
        }
    }
}
