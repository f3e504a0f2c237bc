//! The host's end of a port: a bounded buffer each way.

use std::collections::VecDeque;
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use vmm_sys_util::eventfd::EventFd;

use crate::virtio::queue::doorbell;

/// Bytes that wait for the guest at most.
pub(super) const INPUT_BYTES: usize = 64 << 10;
/// The newest bytes of the guest that are kept.
pub(super) const OUTPUT_BYTES: usize = 256 << 10;
/// The longest single write of the guest that is taken whole while no output may be lost.
const LOSSLESS_WRITE_BYTES: usize = 64 << 20;

#[derive(Debug, Default)]
struct PortBuffers {
    /// Somebody in the guest has the port open.
    open: bool,
    /// The guest waits for room instead of displacing its oldest output.
    lossless: bool,
    input: VecDeque<u8>,
    output: VecDeque<u8>,
}

/// The host's end of a port. Shared with the device, it survives resets of the guest.
#[derive(Debug)]
pub struct ConsolePort {
    buffers: Mutex<PortBuffers>,
    /// Rung when there is input for the guest.
    input_ready: EventFd,
    /// Told when the guest has opened the port, or written.
    changed: Condvar,
}

impl ConsolePort {
    /// A port with empty buffers.
    ///
    /// # Errors
    /// When no eventfd can be made.
    pub fn new() -> std::io::Result<Arc<Self>> {
        let input_ready = doorbell()?;
        Ok(Arc::new(Self { buffers: Mutex::default(), input_ready, changed: Condvar::new() }))
    }

    fn lock(&self) -> MutexGuard<'_, PortBuffers> {
        self.buffers.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Hands bytes to the guest; gives how many were taken: fewer when it does not read, none while it has
    /// not opened the port. What it has not read when it closes the port is lost: whoever opens it next did
    /// not ask for that.
    pub fn write_input(&self, bytes: &[u8]) -> usize {
        let mut buffers = self.lock();
        let room = INPUT_BYTES.saturating_sub(buffers.input.len());
        let taken = if buffers.open { bytes.len().min(room) } else { 0 };
        buffers.input.extend(&bytes[..taken]);
        drop(buffers);
        // Fails only when the counter is full, which is a bell that rings.
        let _ = self.input_ready.write(1);
        taken
    }

    /// Takes what the guest wrote, oldest first, and waits for it, for `limit` at most; gives how many bytes.
    /// When nobody takes them, the oldest are lost.
    pub fn read_output(&self, bytes: &mut [u8], limit: Duration) -> usize {
        let silent = |buffers: &mut PortBuffers| buffers.output.is_empty();
        let waited = self.changed.wait_timeout_while(self.lock(), limit, silent);
        let (mut buffers, _) = waited.unwrap_or_else(PoisonError::into_inner);
        let count = bytes.len().min(buffers.output.len());
        for (target, byte) in bytes.iter_mut().zip(buffers.output.drain(..count)) {
            *target = byte;
        }
        if buffers.lossless {
            self.changed.notify_all();
        }
        count
    }

    /// Runs `read`, during which none of the guest's output is lost. The device waits for room meanwhile, so
    /// `read` must keep reading, and must end in bounded time.
    pub fn without_loss<T>(&self, read: impl FnOnce() -> T) -> T {
        self.lock().lossless = true;
        let result = read();
        self.lock().lossless = false;
        self.changed.notify_all();
        result
    }

    /// How many of the last bytes of one write of the guest are worth copying.
    pub(super) fn useful_bytes(&self) -> usize {
        if self.lock().lossless { LOSSLESS_WRITE_BYTES } else { OUTPUT_BYTES }
    }

    /// Whether the guest has the port open; waits for that, for `limit` at most.
    pub fn wait_open(&self, limit: Duration) -> bool {
        let closed = |buffers: &mut PortBuffers| !buffers.open;
        let waited = self.changed.wait_timeout_while(self.lock(), limit, closed);
        waited.unwrap_or_else(PoisonError::into_inner).0.open
    }

    pub(super) fn is_open(&self) -> bool {
        self.lock().open
    }

    pub(super) fn set_open(&self, open: bool) {
        let mut buffers = self.lock();
        buffers.open = open;
        if !open {
            buffers.input.clear();
        }
        drop(buffers);
        self.changed.notify_all();
    }

    pub(super) fn input_ready(&self) -> &EventFd {
        &self.input_ready
    }

    pub(super) fn has_input(&self) -> bool {
        !self.lock().input.is_empty()
    }

    pub(super) fn take_input(&self, most: usize) -> Vec<u8> {
        let mut buffers = self.lock();
        let count = most.min(buffers.input.len());
        buffers.input.drain(..count).collect()
    }

    pub(super) fn put_output(&self, bytes: &[u8]) {
        let is_full = |buffers: &mut PortBuffers| {
            let held = buffers.output.len();
            buffers.lossless && held > 0 && held + bytes.len() > OUTPUT_BYTES
        };
        let waited = self.changed.wait_while(self.lock(), is_full);
        let mut buffers = waited.unwrap_or_else(PoisonError::into_inner);
        buffers.output.extend(bytes);
        let excess = buffers.output.len().saturating_sub(OUTPUT_BYTES);
        buffers.output.drain(..excess);
        drop(buffers);
        self.changed.notify_all();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_fast_guest_waits_for_a_reader_that_wants_everything() {
        let port = ConsolePort::new().unwrap();
        let written: Vec<u8> = (0..=250).cycle().take(4 * OUTPUT_BYTES).collect();
        let mut read = Vec::new();
        std::thread::scope(|scope| {
            port.without_loss(|| {
                scope.spawn(|| written.chunks(4096).for_each(|chunk| port.put_output(chunk)));
                let mut bytes = [0; 64];
                while read.len() < written.len() {
                    let count = port.read_output(&mut bytes, Duration::from_secs(30));
                    if count == 0 {
                        break;
                    }
                    read.extend_from_slice(&bytes[..count]);
                }
            });
        });
        assert!(read == written, "{} of {} bytes arrived", read.len(), written.len());
    }
}
