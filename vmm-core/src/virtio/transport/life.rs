//! Starts, pauses and resets the device behind the transport.
//!
//! States: set up (the registers are the driver's) → running (the worker owns the queues) ⇄ paused
//! (the queues are back in the registers) → set up, by a reset.

use super::{Phase, VirtioPci};
use crate::pci::Msix;
use crate::virtio::common::CommonConfig;
use crate::virtio::signal::{STATUS_DRIVER_OK, STATUS_NEEDS_RESET};
use crate::virtio::{DeviceError, DeviceQueue, Run, feature};

impl VirtioPci {
    /// Makes a change that the worker must not see: a device that runs is stopped for it, and started again.
    pub(super) fn reconfigure(&mut self, change: impl FnOnce(&mut Self)) {
        if self.phase != Phase::Running {
            return change(self);
        }
        self.stop();
        change(self);
        if self.signal.status() & STATUS_NEEDS_RESET == 0 {
            self.activate();
            // The worker may have left requests behind.
            (0..self.doorbells.len()).for_each(|index| self.ring(index));
        }
    }

    pub(super) fn activate(&mut self) {
        // Without FEATURES_OK nothing has checked them.
        self.common.driver_features &= self.offered();
        self.phase = Phase::Running;
        if let Err(error) = self.start() {
            let error: &dyn std::error::Error = &error;
            tracing::error!(device = self.name(), error, "cannot start a virtio device");
            self.signal.backend_failed(&error.to_string());
            self.signal.needs_reset("the device did not start");
        }
        self.place_doorbells();
    }

    /// Hands the queues to the device. A queue that is not in guest memory breaks the device, as
    /// the guest's own fault; only a failure of the host is an error.
    fn start(&mut self) -> Result<(), DeviceError> {
        let features = self.common.driver_features;
        let event_idx = features & feature::EVENT_IDX != 0;
        let is_early = self.signal.status() & STATUS_DRIVER_OK == 0;
        let mut queues = Vec::with_capacity(self.max_sizes.len());
        for (index, max_size) in (0_u16..).zip(&self.max_sizes) {
            let at = usize::from(index);
            let state = &self.common.queues[at];
            if !state.enabled || (is_early && !self.device.serves_early(index, features)) {
                queues.push(None);
                continue;
            }
            let doorbell = self.doorbells[at]
                .try_clone()
                .map_err(|source| DeviceError::Worker { device: self.name().to_owned(), source })?;
            let (memory, signal) = (self.memory.clone(), self.signal.clone());
            let queue =
                DeviceQueue::new(index, *max_size, state, event_idx, memory, doorbell, signal);
            match queue {
                Ok(queue) => queues.push(Some(queue)),
                Err(reason) => {
                    self.signal.needs_reset(&reason);
                    return Ok(());
                }
            }
        }
        self.queues_given = queues.iter().flatten().count();
        let started = self.device.start(Run {
            memory: self.memory.clone(),
            features,
            queues,
            signal: self.signal.clone(),
        });
        if started.is_err() {
            // Some of them may have been worked on: nothing is done twice when it is started again.
            self.take_queues_back();
        }
        started
    }

    /// Stops the worker and takes its queues back into the registers.
    pub(super) fn stop(&mut self) {
        let count = self.take_queues_back();
        let healthy = self.signal.status() & STATUS_NEEDS_RESET == 0;
        if healthy && count != self.queues_given {
            self.signal.needs_reset("its worker failed");
        }
    }

    /// How many there were.
    fn take_queues_back(&mut self) -> usize {
        let queues = self.device.stop();
        for queue in &queues {
            if let Some(state) = self.common.queues.get_mut(usize::from(queue.index())) {
                *state = queue.state();
            }
        }
        queues.len()
    }

    /// Stops the worker; nothing is in flight and no guest memory is written until
    /// [`Self::resume`].
    pub fn pause(&mut self) {
        if self.phase == Phase::Running {
            self.stop();
            self.phase = Phase::Paused;
        }
    }

    /// Goes on after [`Self::pause`] or [`Self::restore`]: looks at every active queue, and
    /// interrupts the driver for each, since either side's last signal may be lost.
    ///
    /// # Errors
    /// [`DeviceError`] when the worker does not start.
    pub fn resume(&mut self) -> Result<(), DeviceError> {
        if self.phase != Phase::Paused {
            return Ok(());
        }
        if self.signal.status() & STATUS_NEEDS_RESET == 0 {
            self.start()?;
        }
        self.phase = Phase::Running;
        self.place_doorbells();
        for (index, state) in (0_u16..).zip(&self.common.queues) {
            if state.enabled {
                self.ring(index.into());
                self.signal.queue(index);
            }
        }
        Ok(())
    }

    /// Whether no worker runs.
    #[must_use]
    pub fn is_quiet(&self) -> bool {
        self.phase != Phase::Running
    }

    /// A reset by the driver (status 0): the PCI side stays as it is.
    pub(super) fn reset_device(&mut self) {
        if self.phase == Phase::Running {
            self.stop();
        }
        self.phase = Phase::SetUp;
        self.place_doorbells();
        for doorbell in &self.doorbells {
            // Empty is what it shall be.
            let _ = doorbell.read();
        }
        self.device.reset();
        self.signal.reset();
        self.common = CommonConfig::new(&self.max_sizes);
    }

    /// A reset of the machine.
    pub fn reset(&mut self) {
        self.reset_device();
        self.config.reset();
        self.signal.with_msix(Msix::reset);
        self.apply_intx_disable();
    }

    /// Does the part of [`Self::resume`] that touches no queue.
    pub(crate) fn prepare_resume(&mut self) {
        self.place_doorbells_ahead();
        self.device.prepare_start(self.common.driver_features);
    }

    /// Whether [`Self::resume`] would start it.
    pub(crate) fn is_paused(&self) -> bool {
        self.phase == Phase::Paused
    }
}
