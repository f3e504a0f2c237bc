//! Queue notifications, and the ioeventfds that spare them an exit.

use vmm_sys_util::eventfd::EventFd;

use super::layout::{DOORBELL_STEP, DOORBELLS, LEGACY};
use super::legacy::QUEUE_NOTIFY;
use super::{Interface, Phase, VirtioPci};
use crate::interrupt::{InterruptError, Platform};
use crate::virtio::common::STATUS_FEATURES_OK;
use crate::virtio::feature;

/// Where a driver rings.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Place {
    /// The address of the first queue's doorbell.
    Memory(u64),
    /// The port that takes a queue's index.
    Port(u64),
}

impl Place {
    fn add(self, to: &dyn Platform, queue: u16, event: &EventFd) -> Result<(), InterruptError> {
        match self {
            Self::Memory(base) => to.add_doorbell(doorbell_address(base, queue), event),
            Self::Port(port) => to.add_port_doorbell(port, queue, event),
        }
    }

    fn remove(self, of: &dyn Platform, queue: u16, event: &EventFd) -> Result<(), InterruptError> {
        match self {
            Self::Memory(base) => of.remove_doorbell(doorbell_address(base, queue), event),
            Self::Port(port) => of.remove_port_doorbell(port, queue, event),
        }
    }
}

fn doorbell_address(base: u64, queue: u16) -> u64 {
    base + u64::from(queue) * u64::from(DOORBELL_STEP)
}

impl VirtioPci {
    /// A notification that did not come by ioeventfd. It can start the device before DRIVER_OK.
    pub(super) fn notify(&mut self, queue: u16, interface: Interface) {
        self.ring(queue.into());
        let has_features =
            interface == Interface::Legacy || self.signal.status() & STATUS_FEATURES_OK != 0;
        if self.phase == Phase::SetUp
            && has_features
            && self.common.queues.get(usize::from(queue)).is_some_and(|queue| queue.enabled)
            && self.device.serves_early(queue, self.common.driver_features)
        {
            self.activate();
        }
    }

    pub(super) fn ring(&self, index: usize) {
        if let Some(doorbell) = self.doorbells.get(index) {
            // Fails only when the counter is full, which is a doorbell that rings.
            let _ = doorbell.write(1);
        }
    }

    /// Where the driver's interface has its doorbells. `None` while that BAR does not answer.
    pub(super) fn doorbell_place(&self) -> Option<Place> {
        if self.layout.is_transitional() && self.common.driver_features & feature::VERSION_1 == 0 {
            self.layout.address_of(&self.config, LEGACY + QUEUE_NOTIFY).map(Place::Port)
        } else {
            self.layout.address_of(&self.config, DOORBELLS).map(Place::Memory)
        }
    }

    /// Registers the doorbells where the BAR is while the device runs, nowhere otherwise.
    pub(super) fn place_doorbells(&mut self) {
        self.move_doorbells(self.doorbell_place().filter(|_| self.phase == Phase::Running));
    }

    /// Registers the doorbells at the BAR's present place before the device runs. Each takes KVM an SRCU grace period.
    pub(crate) fn place_doorbells_ahead(&mut self) {
        self.move_doorbells(self.doorbell_place());
    }

    pub(super) fn move_doorbells(&mut self, wanted: Option<Place>) {
        if wanted == self.doorbells_at {
            return;
        }
        if let Some(place) = self.doorbells_at.take() {
            self.remove_doorbells(place, self.doorbells.len());
        }
        let Some(place) = wanted else { return };
        for (queue, doorbell) in (0_u16..).zip(&self.doorbells) {
            if let Err(error) = place.add(self.platform.as_ref(), queue, doorbell) {
                // The write then comes as an exit, to `notify`: slower, but it works.
                if !std::mem::replace(&mut self.complained, true) {
                    let error: &dyn std::error::Error = &error;
                    tracing::warn!(
                        device = self.name(),
                        error,
                        "cannot register an ioeventfd; queue notifications will be slower"
                    );
                }
                self.remove_doorbells(place, queue.into());
                return;
            }
        }
        self.doorbells_at = Some(place);
    }

    fn remove_doorbells(&self, place: Place, count: usize) {
        for (queue, doorbell) in (0_u16..).zip(&self.doorbells).take(count) {
            if let Err(error) = place.remove(self.platform.as_ref(), queue, doorbell) {
                let error: &dyn std::error::Error = &error;
                tracing::warn!(device = self.name(), error, "cannot unregister an ioeventfd");
            }
        }
    }
}
