//! The console device (virtio 1.2 §5.3): a console, and a port by which the guest's agent is reached.
//!
//! ```text
//! queues   0, 1   port 0: the console
//!          2, 3   control messages: control.rs
//!          4, 5   port 1: org.qemu.guest_agent.0
//! ```
//! A driver that knows of one port only (without `VIRTIO_CONSOLE_F_MULTIPORT`) has port 0, and never sets up the
//! other queues.

mod control;
mod port;
#[cfg(test)]
mod tests;

use std::os::fd::AsRawFd;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use self::control::{MESSAGE_BYTES, Message, WAITING_MAX, Waiting};
use super::queue::QueueBroken;
use super::worker::{Engine, Source, Worker};
use super::{DeviceError, DeviceQueue, Run, VirtioDevice};

pub use self::port::ConsolePort;

const ID: u16 = 3;
const F_MULTIPORT: u64 = 1 << 1;
const PORTS: usize = 2;
const CONSOLE: usize = 0;
const QUEUE_SIZES: [u16; 6] = [64, 64, 16, 16, 16, 16];
/// The receive queue of each port; its transmit queue comes next.
const RECEIVE: [usize; PORTS] = [0, 4];
const CONTROL_RECEIVE: usize = 2;
const CONTROL_TRANSMIT: usize = 3;
/// Bytes moved with one request.
const CHUNK: usize = 4096;

/// The host's ends, by port number. One that is not there is not announced; what a driver without multiport writes to
/// it is lost.
type Ports = [Option<Arc<ConsolePort>>; PORTS];

/// What is saved. What waits in the ports' buffers is the host's, and not part of it.
#[derive(Debug, Serialize, Deserialize)]
struct ConsoleState {
    open: [bool; PORTS],
    waiting: Waiting,
}

/// The device.
#[derive(Debug)]
pub(crate) struct Console {
    ports: Ports,
    /// While it does not run; the engine has it else.
    waiting: Waiting,
    worker: Option<Worker<ConsoleEngine>>,
}

impl Console {
    pub(crate) fn new(
        console: Option<Arc<ConsolePort>>,
        guest_agent: Option<Arc<ConsolePort>>,
    ) -> Self {
        Self { ports: [console, guest_agent], waiting: Waiting::default(), worker: None }
    }
}

impl VirtioDevice for Console {
    fn id(&self) -> u16 {
        ID
    }

    fn class(&self) -> [u8; 3] {
        [0x07, 0x80, 0x00]
    }

    fn features(&self) -> u64 {
        F_MULTIPORT
    }

    fn queue_sizes(&self) -> Vec<u16> {
        QUEUE_SIZES.to_vec()
    }

    fn config(&self) -> Vec<u8> {
        // Columns and rows (16 bit each), ports, emergency write: the features of the others are not offered.
        let ports = u32::try_from(PORTS).unwrap_or(1).to_le_bytes();
        [[0; 4], ports, [0; 4]].concat()
    }

    fn start(&mut self, run: Run) -> Result<(), DeviceError> {
        let device = run.signal.name().to_owned();
        if run.features & F_MULTIPORT == 0
            && let Some(console) = &self.ports[CONSOLE]
        {
            // Such a driver does not say so.
            console.set_open(true);
        }
        let waiting = std::mem::take(&mut self.waiting);
        let engine = ConsoleEngine { ports: self.ports.clone(), waiting, queues: run.queues };
        let worker = Worker::start("console", engine)
            .map_err(|source| DeviceError::Worker { device, source })?;
        self.worker = Some(worker);
        Ok(())
    }

    fn stop(&mut self) -> Vec<DeviceQueue> {
        let Some(engine) = self.worker.take().and_then(Worker::stop) else { return Vec::new() };
        let ConsoleEngine { waiting, queues, .. } = *engine;
        self.waiting = waiting;
        queues.into_iter().flatten().collect()
    }

    fn reset(&mut self) {
        self.waiting = Waiting::default();
        self.ports.iter().flatten().for_each(|port| port.set_open(false));
    }

    fn save(&self) -> Vec<u8> {
        let is_open =
            |port: &Option<Arc<ConsolePort>>| port.as_ref().is_some_and(|it| it.is_open());
        let open = self.ports.each_ref().map(is_open);
        let state = ConsoleState { open, waiting: self.waiting.clone() };
        // Plain numbers always encode.
        postcard::to_vec(&state).unwrap_or_default()
    }

    fn restore(&mut self, _version: u16, state: &[u8]) -> Result<(), DeviceError> {
        let refuse = |reason| DeviceError::State { device: "console".to_owned(), reason };
        let (state, _) = crate::decode::first::<ConsoleState>(state).map_err(refuse)?;
        if state.waiting.0.len() > WAITING_MAX {
            return Err(refuse(format!("{} control messages are pending", state.waiting.0.len())));
        }
        self.waiting = state.waiting;
        for (port, open) in self.ports.iter().zip(state.open) {
            if let Some(port) = port {
                port.set_open(open);
            }
        }
        Ok(())
    }
}

#[derive(Debug)]
struct ConsoleEngine {
    ports: Ports,
    waiting: Waiting,
    queues: Vec<Option<DeviceQueue>>,
}

/// Wakes with the input of port 0, the next with that of port 1. Below are the queues, by their numbers.
const TOKEN_INPUT: usize = 16;

impl Engine for ConsoleEngine {
    fn sources(&self) -> Vec<Source> {
        let doorbells = self.queues.iter().enumerate().filter_map(|(token, queue)| {
            let fd = queue.as_ref()?.doorbell().as_raw_fd();
            Some(Source { fd, token: token as u64 })
        });
        let inputs = self.ports.iter().enumerate().filter_map(|(port, it)| {
            let fd = it.as_ref()?.input_ready().as_raw_fd();
            Some(Source { fd, token: (TOKEN_INPUT + port) as u64 })
        });
        doorbells.chain(inputs).collect()
    }

    fn handle(&mut self, token: u64) {
        let token = usize::try_from(token).unwrap_or(usize::MAX);
        match token {
            CONTROL_RECEIVE => self.tell(),
            CONTROL_TRANSMIT => {
                self.hear();
                self.tell();
            }
            _ => {
                for (port, receive) in RECEIVE.into_iter().enumerate() {
                    if token == receive || token == TOKEN_INPUT + port {
                        self.give_input(port, receive);
                    } else if token == receive + 1 {
                        self.take_output(port, token);
                    }
                }
            }
        }
    }
}

fn queue(queues: &mut [Option<DeviceQueue>], index: usize) -> Option<&mut DeviceQueue> {
    queues.get_mut(index)?.as_mut()
}

impl ConsoleEngine {
    fn give_input(&mut self, port: usize, receive: usize) {
        let queue = queue(&mut self.queues, receive);
        // Also for a port that is not there: Linux sets up the queues of all, and a doorbell rings until it is answered.
        if let Some(queue) = &queue {
            queue.acknowledge();
        }
        let Some(port) = &self.ports[port] else { return };
        // Empty is what it shall be.
        let _ = port.input_ready().read();
        if let Some(queue) = queue
            && give_input(port, queue) == Err(QueueBroken)
        {
            tracing::debug!("a console's receive queue rests until the device's reset");
        }
    }

    fn take_output(&mut self, port: usize, transmit: usize) {
        let Some(queue) = queue(&mut self.queues, transmit) else { return };
        let port = self.ports[port].as_deref();
        queue.drain(|memory, mut request| {
            let Some(port) = port else { return Ok(0) };
            let mut chunk = [0; CHUNK];
            // A chain may be as long as a ring of large buffers: only the newest bytes would be
            // kept of it anyway.
            let skip = request.readable.len().saturating_sub(port.useful_bytes());
            request.readable.take(skip).map_err(|error| error.to_string())?;
            while !request.readable.is_empty() {
                let part = request.readable.len().min(CHUNK);
                let bytes = &mut chunk[..part];
                request.readable.read(memory, bytes).map_err(|error| error.to_string())?;
                port.put_output(bytes);
            }
            Ok(0)
        });
    }

    /// Takes the driver's control messages.
    fn hear(&mut self) {
        let Some(queue) = queue(&mut self.queues, CONTROL_TRANSMIT) else { return };
        let (ports, waiting) = (&self.ports, &mut self.waiting);
        queue.drain(|memory, mut request| {
            let mut message = [0; MESSAGE_BYTES];
            // What is too short for one is none.
            if request.readable.len() >= MESSAGE_BYTES {
                request.readable.read(memory, &mut message).map_err(|error| error.to_string())?;
                waiting.answer(Message::read(message), ports);
            }
            Ok(0)
        });
    }

    /// Sends what the driver is to be told, as far as it has made room for it.
    fn tell(&mut self) {
        let Some(queue) = queue(&mut self.queues, CONTROL_RECEIVE) else { return };
        queue.acknowledge();
        if tell(&mut self.waiting, queue) == Err(QueueBroken) {
            tracing::debug!("a console's control queue rests until the device's reset");
        }
    }
}

fn tell(waiting: &mut Waiting, queue: &mut DeviceQueue) -> Result<(), QueueBroken> {
    let memory = queue.memory().clone();
    while let Some(message) = waiting.0.front().copied() {
        let Some(mut request) = queue.pop()? else { break };
        let bytes = message.bytes();
        if let Err(error) = request.writable.write(&memory, &bytes) {
            return Err(queue.fail(&error.to_string()));
        }
        queue.complete(request.head, u32::try_from(bytes.len()).unwrap_or(0))?;
        waiting.0.pop_front();
    }
    queue.notify()?;
    if queue.wait_for_doorbell()? && !waiting.0.is_empty() {
        queue.ring_again();
    }
    Ok(())
}

/// Fills the guest's buffers with what waits for it.
fn give_input(port: &ConsolePort, queue: &mut DeviceQueue) -> Result<(), QueueBroken> {
    let memory = queue.memory().clone();
    for _ in 0..queue.size() {
        if !port.has_input() {
            break;
        }
        let Some(mut request) = queue.pop()? else { break };
        let bytes = port.take_input(request.writable.len().min(CHUNK));
        if let Err(error) = request.writable.write(&memory, &bytes) {
            return Err(queue.fail(&error.to_string()));
        }
        queue.complete(request.head, u32::try_from(bytes.len()).unwrap_or(0))?;
    }
    queue.notify()?;
    // Buffers that came in meanwhile ring the doorbell; input that is left waits for them.
    if queue.wait_for_doorbell()? && port.has_input() {
        queue.ring_again();
    }
    Ok(())
}
