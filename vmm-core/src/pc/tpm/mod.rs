//! A TPM 2.0: CRB registers for the guest, swtpm behind them, and a file for the permanent state.
//!
//! ```text
//!  vCPU ─► registers ─► thread ─► swtpm
//!                          └────► state file, through the write gate
//! ```
//! The file is one of the machine's images: it is locked, copied and moved as they are. A saved
//! state has the registers and all of swtpm's state.

mod backend;
mod crb;
mod file;
mod swtpm;
#[cfg(test)]
mod tests;

use std::io;
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::thread::JoinHandle;

pub use crb::Crb;
pub use file::STATE_BYTES;
pub use swtpm::Swtpm;

use self::backend::{Backend, Blobs};
use super::{Board, Device, DeviceState, PcConfig, layout};
use crate::bus::BusDevice;
use crate::gate::WriteGate;
use crate::machine::MachineError;
use crate::threads::{self, Kind};
use crate::virtio::{DeviceError, Image, ImageError};

const NAME: &str = "tpm";
const VERSION: u16 = 1;

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

#[derive(Default)]
struct Front {
    crb: Crb,
    is_running: bool,
    is_executing: bool,
    is_over: bool,
}

/// A TPM, for one machine.
pub struct Tpm {
    front: Mutex<Front>,
    changed: Condvar,
    /// Held while a command executes, which can take seconds.
    backend: Mutex<Backend>,
    image: Mutex<Arc<Image>>,
}

/// Without its buffer and state, which hold the guest's secrets.
impl std::fmt::Debug for Tpm {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Tpm").finish_non_exhaustive()
    }
}

impl Tpm {
    /// A TPM whose state is in `image`, of [`STATE_BYTES`]; zeros are a new one. The image is read
    /// by `Machine::lock_images`, and written while `gate` is open.
    #[must_use]
    pub fn new(swtpm: Swtpm, image: Image, gate: WriteGate) -> Arc<Self> {
        let image = Arc::new(image);
        Arc::new(Self {
            front: Mutex::default(),
            changed: Condvar::new(),
            backend: Mutex::new(Backend::new(swtpm, Arc::clone(&image), gate)),
            image: Mutex::new(image),
        })
    }

    pub(crate) fn image(&self) -> Arc<Image> {
        Arc::clone(&lock(&self.image))
    }

    /// Replaces the file by a locked copy of it, while the machine is paused.
    pub(crate) fn replace_image(&self, image: Arc<Image>) {
        lock(&self.backend).image = Arc::clone(&image);
        *lock(&self.image) = image;
    }

    pub(crate) fn lock_image(&self) -> Result<(), ImageError> {
        lock(&self.backend).lock()
    }

    pub(crate) fn unlock_image(&self) -> Result<(), ImageError> {
        lock(&self.backend).unlock()
    }

    fn wait_while(&self, waits: impl FnMut(&mut Front) -> bool) -> MutexGuard<'_, Front> {
        self.changed.wait_while(lock(&self.front), waits).unwrap_or_else(PoisonError::into_inner)
    }

    fn change(&self, change: impl FnOnce(&mut Front)) {
        change(&mut lock(&self.front));
        self.changed.notify_all();
    }

    fn serve(&self) {
        loop {
            let has_work = |front: &Front| front.is_running && front.crb.command().is_some();
            let mut front = self.wait_while(|front| !front.is_over && !has_work(front));
            let command = front.crb.command().filter(|_| !front.is_over);
            let Some(command) = command.map(<[u8]>::to_vec) else { return };
            front.is_executing = true;
            drop(front);
            let response = lock(&self.backend).execute(&command);
            self.change(|front| {
                front.crb.respond(&response);
                front.is_executing = false;
            });
        }
    }
}

pub(crate) fn attach(board: &mut Board<'_>, config: &mut PcConfig) -> Result<(), MachineError> {
    let Some(tpm) = config.tpm.clone() else { return Ok(()) };
    board.publish(Arc::clone(&tpm));
    let device = board.add_device(layout::section::TPM, TpmDevice { tpm, thread: None });
    Ok(board.mmio.insert(layout::TPM_START, 0x1000, device)?)
}

#[derive(Debug)]
struct TpmDevice {
    tpm: Arc<Tpm>,
    thread: Option<JoinHandle<()>>,
}

impl BusDevice for TpmDevice {
    fn read(&mut self, offset: u64, data: &mut [u8]) {
        lock(&self.tpm.front).crb.read(offset, data);
    }

    fn write(&mut self, offset: u64, data: &[u8]) {
        let mut front = lock(&self.tpm.front);
        front.crb.write(offset, data);
        if front.crb.command().is_some() {
            self.tpm.changed.notify_all();
        }
    }
}

fn failed(what: &'static str) -> impl FnOnce(io::Error) -> DeviceError {
    move |source| DeviceError::Backend { device: NAME.to_owned(), what, source }
}

impl Device for TpmDevice {
    fn name(&self) -> &'static str {
        NAME
    }

    fn start_threads(&mut self) -> Result<(), DeviceError> {
        let tpm = Arc::clone(&self.tpm);
        let thread = threads::spawn(Kind::Device, NAME, move || tpm.serve());
        let failed = |source| DeviceError::Worker { device: NAME.to_owned(), source };
        self.thread = Some(thread.map_err(failed)?);
        Ok(())
    }

    /// A command that has not begun stays in the buffer.
    fn pause(&mut self) {
        self.tpm.change(|front| front.is_running = false);
        drop(self.tpm.wait_while(|front| front.is_executing));
    }

    fn resume(&mut self) -> Result<(), DeviceError> {
        self.tpm.change(|front| front.is_running = true);
        Ok(())
    }

    fn reset(&mut self) {
        lock(&self.tpm.front).crb.reset();
        lock(&self.tpm.backend).reset();
    }

    fn save(&self) -> Result<DeviceState, DeviceError> {
        let registers = lock(&self.tpm.front).crb.save()?;
        let blobs = lock(&self.tpm.backend).save().map_err(failed("saving the state"))?;
        DeviceState::encode(NAME, VERSION, &(registers, blobs))
    }

    fn restore(&mut self, state: &DeviceState) -> Result<(), DeviceError> {
        let (registers, blobs): (DeviceState, Blobs) = state.decode(NAME, VERSION)?;
        lock(&self.tpm.front).crb.restore(&registers)?;
        lock(&self.tpm.backend).restore(&blobs).map_err(failed("restoring the state"))
    }
}

impl Drop for TpmDevice {
    fn drop(&mut self) {
        self.tpm.change(|front| front.is_over = true);
        if self.thread.take().is_some_and(|thread| thread.join().is_err()) {
            tracing::error!("the thread of the TPM panicked");
        }
    }
}
