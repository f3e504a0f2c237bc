//! Devices that come and go while the machine runs, and how its guest hears of that.

use super::build::lock;
use super::{Machine, MachineError};
use crate::pc::{DriveBus, NicModel};
use crate::pci::NewDevice;

impl Machine {
    /// Plugs a device in and tells the guest. One that does not listen finds it when it boots.
    ///
    /// # Errors
    /// [`MachineError::Pci`]: no slot is free, or its image is in use.
    pub fn plug(&self, device: NewDevice) -> Result<(), MachineError> {
        self.plug_on(device, DriveBus::Virtio, NicModel::Virtio)
    }

    /// As [`plug`](Self::plug), with the bus of a drive or the model of a NIC.
    ///
    /// # Errors
    /// [`MachineError::Pci`], also if only a Q35 machine can have such a device.
    pub fn plug_on(
        &self,
        device: NewDevice,
        bus: DriveBus,
        model: NicModel,
    ) -> Result<(), MachineError> {
        let slot = self.pci.plug_on(device, bus, model)?;
        lock(&self.legacy.power).with_slots(|slots| slots.fill(slot));
        Ok(())
    }

    /// Asks the guest to let go of the device in a slot. False if it does not listen to that (yet).
    #[must_use]
    pub fn ask_for(&self, slot: u8) -> bool {
        lock(&self.legacy.power).with_slots(|slots| slots.ask_for(slot))
    }

    /// Whether it has let go of it since it was last asked.
    #[must_use]
    pub fn has_let_go(&self, slot: u8) -> bool {
        lock(&self.legacy.power).with_slots(|slots| slots.is_free(slot))
    }

    /// Takes a device out; its image is free then.
    ///
    /// # Errors
    /// [`MachineError::Pci`] if what the guest wrote cannot be made durable: the device is still there.
    pub fn take_out(&self, slot: u8) -> Result<(), MachineError> {
        Ok(self.pci.take_out(slot)?)
    }
}
