//! A machine is saved to files, and another one goes on from there.

use std::fs::File;
use std::io;
use std::sync::Arc;

use super::{Machine, MachineError, RunState};
use crate::memory::fault::Userfault;
use crate::migrate::{DirtyPages, Fetching, Pagemap};
use crate::saved::{Loading, Saved, SavedFiles, SavedMemory};
use crate::state::read_sections;

/// A machine that is being saved, and may run until the last of its memory is copied.
#[derive(Debug)]
pub struct Saving {
    memory: SavedMemory,
    state: File,
}

fn not_written(source: io::Error) -> MachineError {
    MachineError::Saved { action: "written", source }
}

fn not_read(source: io::Error) -> MachineError {
    MachineError::Saved { action: "read", source }
}

impl Machine {
    /// Saves a machine that is paused, and stays so, with its memory. The files are empty; they are written, and not
    /// synced. `pagemap`: this process's; without it memory that was never touched is looked through.
    ///
    /// # Errors
    /// [`MachineError::WrongState`] if it is not paused; [`MachineError::Saved`] if a file fails.
    pub fn save(&self, files: SavedFiles, pagemap: Option<&Pagemap>) -> Result<(), MachineError> {
        let is = self.state();
        if is != RunState::Paused {
            return Err(MachineError::WrongState { is, wanted: "paused" });
        }
        let saving = self.begin_saving(files)?;
        self.save_pages(&saving, &self.used_pages(pagemap))?;
        self.finish_saving(saving)
    }

    /// Begins to save a machine that may run: first its [`used_pages`](Self::used_pages), by
    /// [`save_pages`](Self::save_pages), then what was written meanwhile, again and again, and the last of it when the
    /// machine is paused.
    ///
    /// # Errors
    /// [`MachineError::Saved`] without files for memory.
    pub fn begin_saving(&self, files: SavedFiles) -> Result<Saving, MachineError> {
        self.check_saveable()?;
        let memory = SavedMemory::new(self.memory(), files.memory).map_err(not_written)?;
        Ok(Saving { memory, state: files.state })
    }

    /// The pages that may hold something. All others are zero, unless the guest touches them meanwhile.
    #[must_use]
    pub fn used_pages(&self, pagemap: Option<&Pagemap>) -> DirtyPages {
        let mut pages = self.pages();
        if let Some(untouched) = pagemap.and_then(|map| map.untouched(self.memory()).ok()) {
            pages.remove(&untouched);
        }
        pages
    }

    /// Copies pages to the files.
    ///
    /// # Errors
    /// [`MachineError::Saved`] if one fails.
    pub fn save_pages(&self, saving: &Saving, pages: &DirtyPages) -> Result<(), MachineError> {
        saving.memory.write(self.memory(), pages).map_err(not_written)
    }

    /// Saves the machine's state, when the last of its pages are copied. The machine is paused.
    ///
    /// # Errors
    /// As [`save`](Self::save).
    pub fn finish_saving(&self, saving: Saving) -> Result<(), MachineError> {
        let state = self.save_state()?;
        saving.memory.finish(state, &saving.state).map_err(not_written)
    }

    /// Takes over what was saved of a machine with the same shape and devices. This one was made by
    /// [`create_incoming`](Self::create_incoming), and is paused afterwards.
    ///
    /// With `faults` it may go on at once: its memory comes when it is needed, and by and by, until
    /// [`wait_loaded`](Self::wait_loaded) returns. Without, all of it is there when this returns.
    ///
    /// # Errors
    /// [`MachineError`] with what is wrong with the files, or does not fit; drop the machine then.
    pub fn restore(
        &self,
        files: SavedFiles,
        faults: Option<Arc<Userfault>>,
    ) -> Result<Option<Loading>, MachineError> {
        let is = self.state();
        if is != RunState::Created {
            return Err(MachineError::WrongState { is, wanted: "not started yet" });
        }
        let mut saved = Saved::read(&files.state, self.memory()).map_err(not_read)?;
        let state = std::mem::take(&mut saved.state);
        self.check_shape(&read_sections(&state)?)?;
        let memory = SavedMemory::open(saved, files.memory, self.memory()).map_err(not_read)?;
        let Some(faults) = faults else {
            memory.load(self.memory()).map_err(not_read)?;
            self.restore_state(&state)?;
            return Ok(None);
        };
        let loading = Loading::begin(self.memory(), memory, faults).map_err(not_read)?;
        let restored = self.restore_state(&state);
        // First: without memory that it needs, it may have failed for that.
        let loading = loading.keep().map_err(not_read)?;
        restored?;
        self.set_fetching(&loading.status());
        self.pci.let_kernel(false);
        Ok(Some(loading))
    }

    /// The guest may run before all of its memory has come. To be said before it does.
    pub fn set_fetching(&self, fetching: &Fetching) {
        if let Some(balloon) = self.balloon() {
            balloon.set_fetching(fetching.clone());
        }
        if let Some(more) = self.more_memory() {
            more.set_fetching(fetching.clone());
        }
    }

    /// Returns when all memory is there of a machine that was restored and may run already.
    ///
    /// # Errors
    /// [`MachineError::Saved`] if it cannot be read: the machine cannot go on, and its process is to end.
    pub fn wait_loaded(&self, loading: Loading) -> Result<(), MachineError> {
        loading.wait().map_err(not_read)?;
        self.pci.let_kernel(true);
        Ok(())
    }
}
