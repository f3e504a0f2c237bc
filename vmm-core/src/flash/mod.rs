//! The flash chip in which UEFI firmware keeps its variables: boot entries and their order, settings, keys.
//!
//! It lies where firmware such as OVMF was built to have it, right below its code, and its content is in a file.
//!
//! ```text
//!  guest reads  ◄── a read-only window on the cells, while the chip gives what is in them; else the status
//!  guest writes ──► exit ─► commands ─► cells
//!                                  └──► writes ─► file
//! ```
//! Invariants
//! - The file is read and written only by who has its lock, and written only while the gate is open.
//! - A guest that writes as fast as it can makes no more work than one write of the file for each time.

mod cells;
mod commands;
mod keys;
mod store;
mod writes;

use std::io;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

pub(crate) use cells::Cells;
pub(crate) use commands::Commands;

use self::commands::Change;
use self::writes::{BLOCK, Writes};
use crate::bus::BusDevice;
use crate::gate::WriteGate;
use crate::vcpu::smm;
use crate::virtio::{Image, ImageError};

const ERASED: [u8; BLOCK] = [0xff; BLOCK];

/// The chip, as the machine has it. Clones are the same.
#[derive(Debug, Clone)]
pub(crate) struct Flash {
    chip: Arc<Mutex<Chip>>,
    image: Arc<Mutex<Arc<Image>>>,
}

impl Flash {
    /// A chip whose content is in `image`, which is as large. It has none before [`Self::lock`], and nothing is written
    /// before [`Self::start`].
    pub(crate) fn new(image: Image, cells: Cells) -> Self {
        let (commands, writes) = (Commands::default(), Writes::default());
        let mut chip = Chip { commands, cells, writes, secure_boot: None };
        chip.cells.show(true);
        Self { chip: Arc::new(Mutex::new(chip)), image: Arc::new(Mutex::new(Arc::new(image))) }
    }

    /// Lets only system management mode write to the chip. Before the VM runs.
    pub(crate) fn protect(&self) {
        self.chip().cells.protect();
    }

    /// Makes the first [`lock`](Self::lock) turn Secure Boot on or off. For a VM that is to boot.
    pub(crate) fn set_secure_boot(&self, is_on: bool) {
        self.chip().secure_boot = Some(is_on);
    }

    /// Starts the thread that writes to the file as long as `gate` is open, unless there is one. Before the VM runs.
    ///
    /// # Errors
    /// If there is no thread for it.
    pub(crate) fn start(&self, gate: &WriteGate) -> io::Result<()> {
        let image = self.image();
        self.chip().writes.start(&image, gate)
    }

    fn chip(&self) -> MutexGuard<'_, Chip> {
        self.chip.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// What answers on the bus.
    pub(crate) fn device(&self) -> Arc<Mutex<dyn BusDevice>> {
        self.chip.clone()
    }

    pub(crate) fn image(&self) -> Arc<Image> {
        Arc::clone(&self.image.lock().unwrap_or_else(PoisonError::into_inner))
    }

    /// Replaces the file by a locked copy of it, after a [`flush`](Self::flush) and while no vCPU runs. Nothing is
    /// written before the next [`start`](Self::start).
    pub(crate) fn replace_image(&self, image: Arc<Image>) {
        // Ends the thread that writes to the old file.
        let writes = std::mem::take(&mut self.chip().writes);
        drop(writes);
        *self.image.lock().unwrap_or_else(PoisonError::into_inner) = image;
    }

    /// Locks the file, and reads it: another machine may have written to it until now. Before the VM runs.
    ///
    /// # Errors
    /// [`ImageError`]; it is not locked then.
    pub(crate) fn lock(&self) -> Result<(), ImageError> {
        let image = self.image();
        image.lock()?;
        let mut content = vec![0; usize::try_from(image.bytes()).unwrap_or(0)];
        let read = image.read_pages(0, &mut content);
        if let Err(source) = read.and_then(|()| self.chip().load(&content)) {
            image.unlock()?;
            return Err(ImageError::Read { path: image.path().to_owned(), source });
        }
        Ok(())
    }

    /// Gives the lock up.
    ///
    /// # Errors
    /// [`ImageError::Lock`].
    pub(crate) fn unlock(&self) -> Result<(), ImageError> {
        self.image().unlock()
    }

    /// Waits until all that the guest has written is on the storage.
    ///
    /// # Errors
    /// [`ImageError::Flush`].
    pub(crate) fn flush(&self) -> Result<(), ImageError> {
        // Not under the lock: the guest may run on.
        let waiting = Arc::clone(self.chip().writes.end());
        let flushed = waiting.flush();
        flushed.map_err(|source| ImageError::Flush { path: self.image().path().to_owned(), source })
    }

    /// The state to save; the content is in the file.
    pub(crate) fn save(&self) -> Commands {
        self.chip().commands
    }

    /// Takes over a saved state, or the one at power-on.
    pub(crate) fn restore(&self, saved: Commands) {
        let mut chip = self.chip();
        chip.commands = saved;
        chip.settle();
    }
}

/// What answers on the bus.
#[derive(Debug)]
struct Chip {
    commands: Commands,
    cells: Cells,
    writes: Writes,
    /// The setting that is yet to be applied to the variables.
    secure_boot: Option<bool>,
}

impl Chip {
    fn load(&mut self, content: &[u8]) -> io::Result<()> {
        self.cells.write(0, content);
        let Some(is_on) = self.secure_boot.take() else { return Ok(()) };
        for (offset, bytes) in keys::plan(content, is_on)? {
            if !self.change(offset as u64, &bytes) {
                return Err(io::ErrorKind::TimedOut.into());
            }
            self.writes.end();
        }
        Ok(())
    }

    fn take(&mut self, offset: u64, byte: u8) {
        if let Some(change) = self.commands.take(byte) {
            let is_made = match change {
                Change::Program => self.change(offset, &[byte]),
                Change::Erase => self.change(offset - offset % BLOCK as u64, &ERASED),
            };
            self.commands.finish(change, is_made);
        }
        self.settle();
    }

    fn change(&mut self, offset: u64, bytes: &[u8]) -> bool {
        self.cells.hold(offset, bytes.len())
            && self.writes.add(offset, bytes)
            && self.cells.write(offset, bytes)
    }

    /// Has the guest read what its last command asked for. Once that is the cells, it has written all that it
    /// wanted to.
    fn settle(&mut self) {
        let gives_cells = self.commands.answer().is_none();
        if gives_cells {
            self.writes.end();
        }
        self.cells.show(gives_cells);
    }
}

impl BusDevice for Chip {
    fn read(&mut self, offset: u64, data: &mut [u8]) {
        match self.commands.answer() {
            Some(status) => data.fill(status),
            None => self.cells.read(offset, data),
        }
    }

    /// The chip is one byte wide: what is wider comes to it in several writes.
    fn write(&mut self, offset: u64, data: &[u8]) {
        if self.cells.is_protected && !smm::in_smm() {
            return;
        }
        for (index, byte) in (0_u64..).zip(data) {
            self.take(offset.saturating_add(index), *byte);
        }
    }
}

#[cfg(test)]
mod tests;
