//! The interrupts of one PCI function: INTx, MSI or MSI-X, whichever the guest has enabled.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use vmm_sys_util::eventfd::EventFd;

use super::Msix;
use crate::interrupt::{InterruptError, IrqLine, MsiVector};

/// How a function interrupts at present.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum IrqMode {
    /// By its pin.
    #[default]
    Intx,
    /// By MSI, with so many vectors.
    Msi(u16),
    /// By MSI-X.
    Msix,
}

#[derive(Debug, Default)]
pub(super) struct Interrupts {
    pub(super) mode: IrqMode,
    /// The device wants service.
    pub(super) level: bool,
    pub(super) intx_disabled: bool,
    pub(super) bus_master: bool,
    pub(super) msi: Vec<Box<dyn MsiVector>>,
    pub(super) msix: Option<Msix>,
    line: Option<IrqLine>,
    complained: bool,
}

impl Interrupts {
    pub(super) fn drive_pin(&self) {
        if let Some(line) = &self.line {
            line.set(self.level && !self.intx_disabled && self.mode == IrqMode::Intx);
        }
    }

    pub(super) fn complain(&mut self, result: Result<(), InterruptError>) {
        if let Err(error) = result
            && !std::mem::replace(&mut self.complained, true)
        {
            let error: &dyn std::error::Error = &error;
            tracing::error!(error, "an interrupt is lost (further ones are not reported)");
        }
    }

    fn send(&mut self, vector: u16) -> bool {
        match (self.mode, &mut self.msix) {
            (IrqMode::Msix, Some(msix)) => msix.trigger(vector),
            (IrqMode::Msi(count), _) => {
                // With fewer vectors than it asked for, a function shares them.
                let vector = self.msi.get(usize::from(vector % count.max(1)));
                let sent = vector.map_or(Ok(()), |vector| vector.signal());
                self.complain(sent);
            }
            _ => return false,
        }
        true
    }
}

/// A function's interrupts and its permission for DMA, for any thread. Clones are the same. Its
/// methods take only locks of their own, so a device may call them under any lock.
#[derive(Debug, Clone, Default)]
pub struct PciIrq(Arc<Mutex<Interrupts>>);

impl PciIrq {
    pub(super) fn lock(&self) -> MutexGuard<'_, Interrupts> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Says whether the device wants service. The pin follows, unless the guest has disabled INTx
    /// or enabled MSI or MSI-X. Sends no message. The bus saves, restores and resets the level.
    pub fn set_level(&self, high: bool) {
        let mut interrupts = self.lock();
        interrupts.level = high;
        interrupts.drive_pin();
    }

    /// Sends an MSI or MSI-X message. False if the guest has enabled neither.
    pub fn send(&self, vector: u16) -> bool {
        self.lock().send(vector)
    }

    /// How the function interrupts at present.
    #[must_use]
    pub fn mode(&self) -> IrqMode {
        self.lock().mode
    }

    /// Whether the guest lets the function do DMA.
    #[must_use]
    pub fn bus_master(&self) -> bool {
        self.lock().bus_master
    }

    /// The I/O APIC pin of its INTx, once the function is on the bus.
    #[must_use]
    pub fn gsi(&self) -> Option<u32> {
        self.lock().line.as_ref().map(IrqLine::gsi)
    }

    /// An eventfd that sends a vector of the present mode, for the kernel to write to. MSI-X masks
    /// apply to it. `None` if there is no such vector.
    #[must_use]
    pub fn event(&self, vector: u16) -> Option<EventFd> {
        let mut interrupts = self.lock();
        match interrupts.mode {
            IrqMode::Intx => None,
            IrqMode::Msix => interrupts.msix.as_mut()?.event(vector),
            IrqMode::Msi(_) => {
                let event = interrupts.msi.get_mut(usize::from(vector))?.event();
                event.unwrap_or_else(|error| {
                    interrupts.complain(Err(error));
                    None
                })
            }
        }
    }

    /// Wires the pin to a line.
    pub(crate) fn connect(&self, line: IrqLine) {
        let mut interrupts = self.lock();
        interrupts.line = Some(line);
        interrupts.drive_pin();
    }

    /// Takes the INTx disable bit of a function that has no [`PciConfig`](super::PciConfig).
    pub(crate) fn disable_intx(&self, disabled: bool) {
        let mut interrupts = self.lock();
        interrupts.intx_disabled = disabled;
        interrupts.drive_pin();
    }

    /// Sets the interrupt status bit in a read of configuration space.
    pub(crate) fn show_status(&self, offset: usize, data: &mut [u8]) {
        const STATUS: usize = 0x06;
        if let Some(status) = STATUS.checked_sub(offset).and_then(|at| data.get_mut(at)) {
            let interrupts = self.lock();
            *status |= u8::from(interrupts.level && interrupts.mode == IrqMode::Intx) << 3;
        }
    }
}
