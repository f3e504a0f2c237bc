//! A PCI function of the Q35 machine other than a virtio device.

use serde::{Deserialize, Serialize};

use super::PciConfig;
use super::header::HeaderState;
use crate::pc::{Backend, Device, DeviceState};
use crate::virtio::DeviceError;

/// A PCI function. The bus decodes its BARs, and resets, saves and restores its [`PciConfig`]
/// before it calls [`Device::reset`] or [`Device::restore`] for the rest.
///
/// All calls hold the one lock of the bus, mostly on a vCPU thread: they must not block on I/O.
pub trait PciFunction: Device {
    /// Its configuration space.
    fn config(&self) -> &PciConfig;

    /// Its configuration space.
    fn config_mut(&mut self) -> &mut PciConfig;

    /// The guest reads 1, 2 or 4 bytes of configuration space, within one dword below 4096.
    fn read_config(&mut self, offset: usize, data: &mut [u8]) {
        self.config().read(offset, data);
    }

    /// The guest writes 1, 2 or 4 bytes of configuration space, within one dword below 4096.
    fn write_config(&mut self, offset: usize, data: &[u8]) {
        self.config_mut().write(offset, data);
    }

    /// Called after each write to configuration space, reset and restore: BARs, bus mastering or
    /// the interrupt mode may have changed.
    fn config_changed(&mut self) {}

    /// The guest reads 1 to 8 bytes, at any alignment, inside BAR `bar`. `data` is all ones.
    fn read_bar(&mut self, bar: usize, offset: u64, data: &mut [u8]);

    /// The guest writes 1 to 8 bytes, at any alignment, inside BAR `bar`.
    fn write_bar(&mut self, bar: usize, offset: u64, data: &[u8]);

    /// Offers an option ROM for functions with this vendor and device ID, before the machine runs.
    fn offer_rom(&mut self, _ids: (u16, u16), _rom: &[u8]) {}

    /// Its disk, CD-ROM drive or NIC.
    fn backend(&mut self) -> Option<&mut dyn Backend> {
        None
    }
}

#[derive(Serialize, Deserialize)]
struct FunctionState {
    header: HeaderState,
    device: DeviceState,
}

const VERSION: u16 = 1;

/// What the bus does with a function. Tests and fuzzers do the same.
impl dyn PciFunction + '_ {
    /// A write of the guest to configuration space.
    pub fn bus_write_config(&mut self, offset: usize, data: &[u8]) {
        self.write_config(offset, data);
        self.config_changed();
    }

    /// A read of the guest inside a BAR, MSI-X included.
    pub fn bus_read(&mut self, bar: usize, offset: u64, data: &mut [u8]) {
        data.fill(0xff);
        if !self.config().read_msix(bar, offset, data) {
            self.read_bar(bar, offset, data);
        }
    }

    /// A write of the guest inside a BAR, MSI-X included.
    pub fn bus_write(&mut self, bar: usize, offset: u64, data: &[u8]) {
        if !self.config().write_msix(bar, offset, data) {
            self.write_bar(bar, offset, data);
        }
    }

    /// Resets configuration space and the device, which is paused.
    pub fn bus_reset(&mut self) {
        self.config_mut().reset();
        self.reset();
        self.config_changed();
    }

    /// Saves configuration space and the device, which is paused.
    ///
    /// # Errors
    /// As [`Device::save`].
    pub fn bus_save(&self) -> Result<DeviceState, DeviceError> {
        let state = FunctionState { header: self.config().save(), device: self.save()? };
        DeviceState::encode(self.name(), VERSION, &state)
    }

    /// Restores what [`Self::bus_save`] gave.
    ///
    /// # Errors
    /// As [`Device::restore`].
    pub fn bus_restore(&mut self, state: &DeviceState) -> Result<(), DeviceError> {
        let state: FunctionState = state.decode(self.name(), VERSION)?;
        if !self.config_mut().restore(&state.header) {
            let reason = "its configuration space belongs to another PCI function";
            return Err(DeviceState::invalid(self.name(), reason));
        }
        self.restore(&state.device)?;
        self.config_changed();
        Ok(())
    }
}
