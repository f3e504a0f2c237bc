//! The running half of the memory device.

use std::os::fd::AsRawFd;
use std::sync::Arc;

use super::MemControl;
use super::request::{MemRequest, REQUEST_BYTES};
use crate::memory::GuestMemory;
use crate::virtio::queue::{DeviceQueue, Request};
use crate::virtio::worker::{Engine, Source};

#[derive(Debug)]
pub(super) struct MemEngine {
    pub(super) control: Arc<MemControl>,
    pub(super) queue: DeviceQueue,
}

impl Engine for MemEngine {
    fn sources(&self) -> Vec<Source> {
        vec![Source { fd: self.queue.doorbell().as_raw_fd(), token: 0 }]
    }

    fn handle(&mut self, _token: u64) {
        let control = &self.control;
        self.queue.drain(|memory, request| answer(control, memory, request));
    }
}

fn answer(control: &MemControl, memory: &GuestMemory, mut request: Request) -> Result<u32, String> {
    let mut asked = [0; REQUEST_BYTES];
    request.readable.read(memory, &mut asked).map_err(|error| error.to_string())?;
    let asked = MemRequest::parse(&asked).ok_or("unknown request type")?;
    let response = control.answer(asked).bytes();
    request.writable.write(memory, &response).map_err(|error| error.to_string())?;
    u32::try_from(response.len()).map_err(|error| error.to_string())
}
