//! The memory device (virtio 1.2 §5.15, "virtio-mem"): a guest has more memory than it began with, or less again, while
//! it runs.
//!
//! ```text
//! queue 0   requests of the driver: to plug blocks, to unplug them, which are plugged
//! ```
//! The host says how much the guest is to have; which blocks it plugs, the driver chooses. What is unplugged takes no
//! memory of the host's. The blocks lie in a part of guest memory of their own, see [`hotplug`](crate::memory::hotplug).
//!
//! A guest cannot plug more than it is to have. But it can touch blocks without plugging them, or have another device
//! write there, as far as it has the addresses (KVM's slots: what it was ever to have since it began, rounded up). So how
//! much a VM takes is bounded by who runs its process, by a cgroup; the device only sees to it that a guest that keeps to
//! the rules never reaches that.
//!
//! Invariant: a plugged block is in a slot that the guest has.

mod blocks;
mod control;
mod engine;
mod request;
#[cfg(test)]
mod tests;

use std::sync::Arc;

use self::control::SavedMem;
use self::engine::MemEngine;
use super::worker::Worker;
use super::{DeviceError, DeviceQueue, Run, VirtioDevice};
use crate::memory::hotplug::BLOCK_BYTES;

pub use self::control::{GiveSlot, MemControl};

const ID: u16 = 24;
const QUEUE_SIZE: u16 = 128;

/// The driver leaves alone what is unplugged. One that does not know this may read it, and finds zeros, or what it left.
const F_UNPLUGGED_INACCESSIBLE: u64 = 1 << 1;

/// The device.
#[derive(Debug)]
pub(crate) struct Mem {
    control: Arc<MemControl>,
    worker: Option<Worker<MemEngine>>,
}

impl Mem {
    pub(crate) fn new(control: Arc<MemControl>) -> Self {
        Self { control, worker: None }
    }
}

impl VirtioDevice for Mem {
    fn id(&self) -> u16 {
        ID
    }

    fn class(&self) -> [u8; 3] {
        [0xff, 0x00, 0x00]
    }

    fn features(&self) -> u64 {
        F_UNPLUGGED_INACCESSIBLE
    }

    fn queue_sizes(&self) -> Vec<u16> {
        vec![QUEUE_SIZE]
    }

    fn config(&self) -> Vec<u8> {
        // The second is a NUMA node, by a feature that is not offered.
        let sizes = [BLOCK_BYTES, 0].into_iter().chain(self.control.sizes());
        sizes.flat_map(u64::to_le_bytes).collect()
    }

    fn start(&mut self, run: Run) -> Result<(), DeviceError> {
        let device = run.signal.name().to_owned();
        if let Some(queue) = run.queues.into_iter().next().flatten() {
            let engine = MemEngine { control: self.control.clone(), queue };
            let worker = Worker::start("mem", engine)
                .map_err(|source| DeviceError::Worker { device, source })?;
            self.worker = Some(worker);
        }
        self.control.attach(run.signal);
        Ok(())
    }

    fn stop(&mut self) -> Vec<DeviceQueue> {
        self.control.detach();
        let engine = self.worker.take().and_then(Worker::stop);
        engine.map(|engine| engine.queue).into_iter().collect()
    }

    fn reset(&mut self) {
        self.control.forget_driver();
    }

    fn save(&self) -> Vec<u8> {
        // Plain numbers always encode.
        postcard::to_vec(&self.control.save()).unwrap_or_default()
    }

    fn restore(&mut self, _version: u16, state: &[u8]) -> Result<(), DeviceError> {
        let refused = |reason| DeviceError::State { device: "mem".to_owned(), reason };
        let (saved, _) = crate::decode::first::<SavedMem>(state).map_err(refused)?;
        self.control.restore(saved).map_err(refused)
    }
}
