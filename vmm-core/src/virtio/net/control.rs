//! The control queue (virtio 1.2 §5.1.6.5), and what the kernel says of rings that it cannot go on with.

use std::os::fd::AsRawFd;
use std::sync::atomic::{AtomicU16, Ordering};
use std::sync::{Arc, Mutex};

use vmm_sys_util::eventfd::EventFd;

use super::pairs::Pairs;
use super::{S_ANNOUNCE, lock};
use crate::memory::GuestMemory;
use crate::virtio::queue::Request;
use crate::virtio::worker::{Engine, Source};
use crate::virtio::{DeviceQueue, Signal};

const COMMANDS: u64 = 0;
const ERRORS: u64 = 1;

const OK: u8 = 0;
const ERROR: u8 = 1;
/// Class and command of the announcement's acknowledgement (virtio 1.2 §5.1.6.5.4).
const ANNOUNCE_ACK: [u8; 2] = [3, 0];
/// The driver says how many pairs of queues it uses (virtio 1.2 §5.1.6.5.5).
const SET_PAIRS: [u8; 2] = [4, 0];

/// What the control queue acts on.
#[derive(Debug)]
pub(super) struct Controls {
    pub(super) pairs: Arc<Mutex<Pairs>>,
    pub(super) status: Arc<AtomicU16>,
    /// The driver may use several pairs.
    pub(super) several: bool,
}

#[derive(Debug)]
pub(super) struct ControlEngine {
    pub(super) queue: Option<DeviceQueue>,
    pub(super) controls: Controls,
    pub(super) errors: EventFd,
    pub(super) signal: Arc<Signal>,
}

impl Controls {
    /// Does a command, and answers it.
    fn handle(&self, memory: &GuestMemory, mut request: Request) -> Result<u32, String> {
        let mut command = [0; 2];
        let read = request.readable.read(memory, &mut command);
        let done = match (read, command) {
            (Ok(()), ANNOUNCE_ACK) => {
                self.status.fetch_and(!S_ANNOUNCE, Ordering::AcqRel);
                true
            }
            (Ok(()), SET_PAIRS) if self.several => {
                let mut count = [0; 2];
                let read = request.readable.read(memory, &mut count);
                read.is_ok() && lock(&self.pairs).set_used(u16::from_le_bytes(count))
            }
            _ => false,
        };
        let answer = if done { OK } else { ERROR };
        request.writable.write(memory, &[answer]).map_err(|error| error.to_string())?;
        Ok(1)
    }
}

impl Engine for ControlEngine {
    fn sources(&self) -> Vec<Source> {
        let commands = self.queue.as_ref().map(|queue| queue.doorbell().as_raw_fd());
        let commands = commands.map(|fd| Source { fd, token: COMMANDS });
        let errors = Source { fd: self.errors.as_raw_fd(), token: ERRORS };
        commands.into_iter().chain([errors]).collect()
    }

    fn handle(&mut self, token: u64) {
        if token == ERRORS {
            // How often does not matter.
            let _ = self.errors.read();
            self.signal.needs_reset("vhost-net reported an error on a queue");
            return;
        }
        let Some(queue) = &mut self.queue else { return };
        queue.drain(|memory, request| self.controls.handle(memory, request));
    }
}
