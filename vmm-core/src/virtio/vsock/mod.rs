//! The socket device (virtio 1.2 §5.10): the host connects to ports of the guest's, without any network.
//!
//! ```text
//! VsockStream ─► VsockHost (one lock) ◄─ engine ─► queues   0 to the driver   1 from the driver   2 events
//!                   └ connections.rs ► connection.rs: credit, order of events; pure
//! ```
//! All of it is in this process: no kernel of the host's knows the guest's address, which is the same in each. Only
//! streams, and only towards the guest: what it asks of the host is answered with a reset.
//!
//! A guest that goes on in another process has lost its connections, and is told so.

mod connection;
mod connections;
mod engine;
mod host;
mod packet;
#[cfg(test)]
mod tests;

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use self::engine::VsockEngine;
use self::packet::GUEST_CID;
use super::worker::Worker;
use super::{DeviceError, DeviceQueue, Run, VirtioDevice};

pub use self::host::{VsockError, VsockHost, VsockStream};

const ID: u16 = 19;
/// Stream sockets.
const F_STREAM: u64 = 1 << 0;
/// Linux fills the first one with buffers of 4 KiB.
const QUEUE_SIZES: [u16; 3] = [64, 64, 16];

/// What is saved.
#[derive(Debug, Serialize, Deserialize)]
struct VsockState {
    /// The guest knows of connections, which it then has no more.
    interrupted: bool,
}

/// The device.
#[derive(Debug)]
pub(crate) struct Vsock {
    host: Arc<VsockHost>,
    worker: Option<Worker<VsockEngine>>,
}

impl Vsock {
    pub(crate) fn new(host: Arc<VsockHost>) -> Self {
        Self { host, worker: None }
    }
}

impl VirtioDevice for Vsock {
    fn id(&self) -> u16 {
        ID
    }

    fn class(&self) -> [u8; 3] {
        [0x07, 0x80, 0x00]
    }

    fn features(&self) -> u64 {
        F_STREAM
    }

    fn queue_sizes(&self) -> Vec<u16> {
        QUEUE_SIZES.to_vec()
    }

    fn config(&self) -> Vec<u8> {
        GUEST_CID.to_le_bytes().to_vec()
    }

    fn start(&mut self, run: Run) -> Result<(), DeviceError> {
        let device = run.signal.name().to_owned();
        let mut queues = run.queues.into_iter();
        let queues = [(); 3].map(|()| queues.next().flatten());
        let worker = Worker::start("vsock", VsockEngine::new(Arc::clone(&self.host), queues))
            .map_err(|source| DeviceError::Worker { device, source })?;
        self.worker = Some(worker);
        self.host.begin();
        Ok(())
    }

    fn stop(&mut self) -> Vec<DeviceQueue> {
        let engine = self.worker.take().and_then(Worker::stop);
        engine.map(|engine| engine.into_queues()).unwrap_or_default()
    }

    fn reset(&mut self) {
        self.host.break_off();
    }

    fn save(&self) -> Vec<u8> {
        // A plain value always encodes.
        postcard::to_vec(&VsockState { interrupted: self.host.is_known() }).unwrap_or_default()
    }

    fn restore(&mut self, _version: u16, state: &[u8]) -> Result<(), DeviceError> {
        let (state, _) = crate::decode::first::<VsockState>(state)
            .map_err(|reason| DeviceError::State { device: "vsock".to_owned(), reason })?;
        self.host.set_interrupted(state.interrupted);
        Ok(())
    }
}
