//! A VM's memory for a snapshot: copied to files of the agent's while the VM runs, the last of it when it stands still, with
//! the machine's state; and a VM that goes on from there.

use std::fs::File;
use std::sync::Arc;

use tonic::Status;
use vmm_core::machine::Saving;
use vmm_core::migrate::{DirtyPages, MigrationVm};
use vmm_core::saved::SavedFiles;
use vmm_core::threads::{self, Kind};

use super::control::{Control, Copying, chain, internal, moved_on};
use super::exit::ExitRecord;
use super::{BoxError, handover};

impl Control {
    /// Copies memory: first all of it, to the files that have come by the socket, then what was written since. If the VM is
    /// held by now that is the last of it, and the machine's state follows. Gives how many bytes there were, and with what
    /// it goes on.
    pub(super) fn save_memory(
        &self,
        saving: Option<Saving>,
    ) -> Result<(u64, Option<Saving>), Status> {
        let (saving, pages, is_last) = match saving {
            None => self.begin_saving()?,
            Some(saving) => {
                let (pages, is_last) = self.written_memory()?;
                (saving, pages, is_last)
            }
        };
        self.machine.save_pages(&saving, &pages).map_err(|error| internal(&error))?;
        if !is_last {
            return Ok((pages.bytes(), Some(saving)));
        }
        // What has halted it is no part of its state: it would go on over that, as if nothing had been.
        if self.machine.is_halted() {
            return Err(Status::unavailable("the guest is powering off or restarting: try again"));
        }
        self.machine.finish_saving(saving).map_err(|error| internal(&error))?;
        Ok((pages.bytes(), None))
    }

    fn begin_saving(&self) -> Result<(Saving, DirtyPages, bool), Status> {
        self.must_have_space()?;
        let mut state = self.state();
        if !matches!(state.copying, Copying::Recorded | Copying::Frozen) {
            return Err(moved_on());
        }
        // Others are those of a device that was to come at the same time, such as a disk, which must not be written over.
        let is_new = |file: &File| file.metadata().is_ok_and(|it| it.is_file() && it.len() == 0);
        let files = handover::receive(&self.arrivals.files).into_iter().map(File::from);
        let mut files = files.filter(is_new);
        let first = files.next();
        let first = first.ok_or_else(|| {
            Status::unavailable("the VM process did not receive the snapshot's files: try again")
        })?;
        let files = SavedFiles { state: first, memory: files.collect() };
        let saving = self.machine.begin_saving(files).map_err(|error| internal(&error))?;
        // Before it is looked at: what is written from here on is copied later.
        state.saves_memory = true;
        self.machine.start_dirty_tracking().map_err(|error| internal(error.as_ref()))?;
        drop(state);
        Ok((saving, self.machine.used_pages(self.pagemap.as_deref()), false))
    }

    /// The pages that were written to since this was last called, and whether the VM stands still.
    fn written_memory(&self) -> Result<(DirtyPages, bool), Status> {
        let state = self.state();
        if state.copying == Copying::No || !state.saves_memory {
            // A migration has begun, and records writes for itself.
            return Err(moved_on());
        }
        let pages = self.machine.take_dirty().map_err(|error| internal(error.as_ref()))?;
        Ok((pages, state.copying == Copying::Held))
    }

    /// Takes over what was saved of the VM. Its memory may still be on its way when this returns; should it not come, the
    /// process ends.
    pub(super) fn go_on_from(self: &Arc<Self>, files: SavedFiles) -> Result<(), BoxError> {
        let loading = self.machine.restore(files, self.faults.clone())?;
        if let Some(loading) = &loading {
            self.set_fetching(loading.status());
        }
        let control = Arc::clone(self);
        threads::spawn(Kind::Helper, "load", move || {
            control.guest_agent.set_time();
            if let Some(loading) = loading
                && let Err(error) = control.machine.wait_loaded(loading)
            {
                control.end(&ExitRecord::Error(chain(&error)));
            }
            tracing::info!("all guest memory has been loaded");
        })?;
        Ok(())
    }
}
