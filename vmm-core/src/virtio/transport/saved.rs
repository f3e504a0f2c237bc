//! The saved state of the transport.
//!
//! It does not name the layout or the interface in use. Configuration space differs in read-only bits between layouts,
//! and a legacy driver is one without `VIRTIO_F_VERSION_1`.

use serde::{Deserialize, Serialize};

use super::{Phase, VirtioPci};
use crate::pci::{ConfigState, MsixState};
use crate::virtio::DeviceError;
use crate::virtio::common::{CommonConfig, STATUS_FEATURES_OK};

/// A function's transport state, to save.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TransportState {
    /// Virtio device id, to notice a machine with other devices.
    device_id: u16,
    config: ConfigState,
    msix: MsixState,
    common: CommonConfig,
    config_vector: u16,
    queue_vectors: Vec<u16>,
    isr: u8,
    status: u8,
    generation: u8,
    running: bool,
}

impl TransportState {
    /// Virtio device id.
    pub(crate) fn device_id(&self) -> u16 {
        self.device_id
    }
}

impl VirtioPci {
    /// The transport's state; only meaningful while [`Self::is_quiet`].
    #[must_use]
    pub fn save(&self) -> TransportState {
        let queues = u16::try_from(self.max_sizes.len()).unwrap_or(u16::MAX);
        TransportState {
            device_id: self.device.id(),
            config: self.config.save(),
            msix: self.signal.with_msix(|msix| msix.save()),
            common: self.common.clone(),
            config_vector: self.signal.config_vector(),
            queue_vectors: (0..queues).map(|index| self.signal.queue_vector(index)).collect(),
            isr: self.signal.isr(),
            status: self.signal.status(),
            generation: self.signal.generation(),
            running: self.phase != Phase::SetUp,
        }
    }

    /// The device's own state and its version.
    #[must_use]
    pub fn save_device(&self) -> (u16, Vec<u8>) {
        (self.device.state_version(), self.device.save())
    }

    /// Announces the interrupt routes that [`Self::restore`] will program.
    pub(crate) fn stage_routes(&self, state: &TransportState) {
        self.signal.with_msix(|msix| msix.stage(&state.msix));
    }

    /// Takes a saved state. A device that ran is paused afterwards.
    ///
    /// # Errors
    /// [`DeviceError::State`] when it does not fit this device.
    pub fn restore(
        &mut self,
        state: &TransportState,
        device_version: u16,
        device: &[u8],
    ) -> Result<(), DeviceError> {
        // Doorbells that were registered ahead stay if the BAR is at the same place in the state.
        let ahead = self.doorbells_at.take();
        self.reset();
        self.doorbells_at = ahead;
        let known = self.device.state_version();
        if device_version > known {
            let reason = format!(
                "it has version {device_version}, but this release reads version {known}; use a \
                 node with the release that saved it"
            );
            return Err(DeviceError::State { device: self.signal.name().to_owned(), reason });
        }
        self.restore_checked(state)?;
        let is_being_set_up = !state.running && state.status != 0;
        if is_being_set_up || ahead != self.doorbell_place() {
            self.move_doorbells(None);
        }
        if !device.is_empty() {
            self.device.restore(device_version, device)?;
        }
        // Checked last: the features that a device offers can be part of its state.
        // What a driver has only written counts for nothing before it was agreed to.
        let agreed = state.running || state.status & STATUS_FEATURES_OK != 0;
        let missing = state.common.driver_features & !self.offered();
        if agreed && missing != 0 {
            let reason =
                format!("the guest uses features {missing:#x} that this device does not offer");
            self.reset();
            return Err(DeviceError::State { device: self.signal.name().to_owned(), reason });
        }
        Ok(())
    }

    fn restore_checked(&mut self, state: &TransportState) -> Result<(), DeviceError> {
        let refuse =
            |reason: String| DeviceError::State { device: self.signal.name().to_owned(), reason };
        if state.device_id != self.device.id() {
            let (saved, here) = (state.device_id, self.device.id());
            return Err(refuse(format!(
                "it is for virtio device {saved}, but this device is {here}"
            )));
        }
        let queues = &state.common.queues;
        if queues.len() != self.max_sizes.len() || state.queue_vectors.len() != queues.len() {
            return Err(refuse(format!("it has {} queues", queues.len())));
        }
        for (queue, max_size) in queues.iter().zip(&self.max_sizes) {
            if !queue.size.is_power_of_two() || queue.size > *max_size {
                return Err(refuse(format!("a queue has {} entries", queue.size)));
            }
        }
        if !self.config.restore(&state.config) {
            return Err(refuse(
                "its configuration space belongs to another PCI function".to_owned(),
            ));
        }
        if !self.signal.with_msix(|msix| msix.restore(&state.msix)) {
            let count = state.msix.entries.len();
            return Err(refuse(format!("it has {count} interrupt vectors")));
        }
        self.apply_intx_disable();
        self.common = state.common.clone();
        self.signal.set_config_vector(state.config_vector);
        for (index, vector) in (0_u16..).zip(&state.queue_vectors) {
            self.signal.set_queue_vector(index, *vector);
        }
        self.signal.set_isr(state.isr);
        self.signal.set_status(state.status);
        self.signal.set_generation(state.generation);
        self.phase = if state.running { Phase::Paused } else { Phase::SetUp };
        Ok(())
    }
}
