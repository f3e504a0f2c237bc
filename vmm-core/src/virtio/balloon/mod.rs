//! The balloon device (virtio 1.2 §5.5): memory that the guest does not use goes back to the host, and the guest says how
//! much it uses.
//!
//! ```text
//! queues   0        pages that the driver has taken from the guest, into the balloon: their memory is the host's
//!          1        pages that the guest has again: nothing is to be done, memory comes when they are touched
//!          2        statistics: a buffer that the driver is given back when new ones are wanted
//!          3 or 4   pages that are free at the moment: their memory is the host's until they are touched
//! ```
//! The specification numbers the last one 4. Most versions of Linux leave no gap for the queue of a feature that is not
//! offered, and have it as 3.
//!
//! The balloon itself is to hold nothing: a guest that takes memory out of it again, or begins anew, would have more than
//! its host counts. How much memory a guest has is the memory device's matter (`virtio/mem`).
//!
//! Invariant: a page is thrown away only when the guest does not care what is in it. One that expects a pattern in free
//! pages (`poison_val`) is let keep them, unless that is zero, which they are then.

mod control;
mod engine;
mod stats;
#[cfg(test)]
mod tests;

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use self::engine::BalloonEngine;
use super::worker::Worker;
use super::{DeviceError, DeviceQueue, Run, VirtioDevice};

pub use self::control::BalloonControl;
pub use self::stats::GuestStats;

const ID: u16 = 5;
/// Linux reports up to 32 blocks of free pages at once, a descriptor each, and does without in a smaller queue.
const QUEUE_SIZES: [u16; 5] = [128; 5];

/// There are statistics.
const F_STATS_VQ: u64 = 1 << 1;
/// The driver says what free pages hold.
const F_PAGE_POISON: u64 = 1 << 4;
/// The driver reports free pages.
const F_REPORTING: u64 = 1 << 5;

/// Where the driver writes in the configuration: how many pages the balloon has, and what free pages hold.
const ACTUAL: u64 = 4;
const POISON: u64 = 12;

/// What is saved.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
struct BalloonState {
    /// What the balloon holds by the driver's word, pages.
    held_pages: u32,
    poison: u32,
}

/// The device.
#[derive(Debug)]
pub(crate) struct Balloon {
    control: Arc<BalloonControl>,
    worker: Option<Worker<BalloonEngine>>,
}

impl Balloon {
    pub(crate) fn new(control: Arc<BalloonControl>) -> Self {
        Self { control, worker: None }
    }
}

impl VirtioDevice for Balloon {
    fn id(&self) -> u16 {
        ID
    }

    fn class(&self) -> [u8; 3] {
        [0xff, 0x00, 0x00]
    }

    fn features(&self) -> u64 {
        F_STATS_VQ | F_PAGE_POISON | F_REPORTING
    }

    fn queue_sizes(&self) -> Vec<u16> {
        QUEUE_SIZES.to_vec()
    }

    fn config(&self) -> Vec<u8> {
        let state = self.control.state();
        // The first is what it is to hold, the third of a feature that is not offered.
        let words = [0, state.held_pages, 0, state.poison];
        words.map(u32::to_le_bytes).concat()
    }

    fn write_config(&mut self, offset: u64, data: &[u8]) {
        let Ok(bytes) = <[u8; 4]>::try_from(data) else { return };
        let value = u32::from_le_bytes(bytes);
        match offset {
            ACTUAL => self.control.set_state(|state| state.held_pages = value),
            POISON => self.control.set_state(|state| state.poison = value),
            _ => (),
        }
    }

    fn start(&mut self, run: Run) -> Result<(), DeviceError> {
        let device = run.signal.name().to_owned();
        let engine = BalloonEngine::new(self.control.clone(), run.features, run.queues);
        let worker = Worker::start("balloon", engine)
            .map_err(|source| DeviceError::Worker { device, source })?;
        self.worker = Some(worker);
        Ok(())
    }

    fn stop(&mut self) -> Vec<DeviceQueue> {
        let engine = self.worker.take().and_then(Worker::stop);
        engine.map(|engine| engine.into_queues()).unwrap_or_default()
    }

    fn reset(&mut self) {
        self.control.reset();
    }

    fn save(&self) -> Vec<u8> {
        // Plain numbers always encode.
        postcard::to_vec(&self.control.state()).unwrap_or_default()
    }

    fn restore(&mut self, _version: u16, state: &[u8]) -> Result<(), DeviceError> {
        let (saved, _) = crate::decode::first::<BalloonState>(state)
            .map_err(|reason| DeviceError::State { device: "balloon".to_owned(), reason })?;
        self.control.set_state(|state| *state = saved);
        Ok(())
    }
}
