//! Frames on their way from the tap into the guest's buffers.
//!
//! The kernel writes a frame right there, as far as buffers are at hand for one as long as the last few were. What is
//! longer is copied once more, into buffers that are taken for it. So a frame is read whole, however long it is.
//!
//! Invariant: the guest gets all buffers of a frame at once, or none of them.

use std::collections::VecDeque;
use std::io::ErrorKind;

use vm_memory::{Bytes, GuestAddress};

use super::framing::{Framing, NUM_BUFFERS};
use super::tap::{HEADER_BYTES, TapQueue};
use crate::virtio::DeviceQueue;
use crate::virtio::buffers::receive_packet;
use crate::virtio::queue::{QueueBroken, Request};

/// Header and the largest frame a tap gives: a 64 KiB segment with its Ethernet header and tags.
pub(super) const FRAME_BYTES: usize = HEADER_BYTES + 65_535 + 18;
/// What a frame is taken to have before one has come.
const USUAL_BYTES: usize = HEADER_BYTES + 1514;
/// Parts of buffers that the kernel is given at once, well below `IOV_MAX`. The rest of a frame is copied.
const PARTS_MAX: usize = 512;

/// What came of an attempt to hand a frame to the guest.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Received {
    /// One of so many bytes is done, with its header.
    Frame(usize),
    /// There is none now.
    Nothing,
    /// The guest offers too few buffers now.
    NoBuffers,
    /// There will be no more: the tap's interface is gone.
    Gone,
}

/// A frame that was read.
#[derive(Debug, Clone, Copy)]
struct Frame {
    length: usize,
    /// How much of it is in the first buffers; the others are in [`Receiver::rest`].
    placed: usize,
}

#[derive(Debug)]
pub(super) struct Receiver {
    framing: Framing,
    /// Chains that were taken and not given back yet, in order.
    chains: VecDeque<Request>,
    /// Their bytes.
    room: usize,
    expected: usize,
    /// It waits for more buffers.
    waiting: Option<Frame>,
    rest: Box<[u8]>,
    /// What is given back; here so that its memory is used again.
    used: Vec<(u16, u32)>,
}

impl Receiver {
    pub(super) fn new(framing: Framing) -> Self {
        Self {
            framing,
            chains: VecDeque::new(),
            room: 0,
            expected: USUAL_BYTES,
            waiting: None,
            rest: vec![0; FRAME_BYTES].into_boxed_slice(),
            used: Vec::new(),
        }
    }

    /// Hands one frame over. The driver is told by [`DeviceQueue::notify`].
    pub(super) fn receive(
        &mut self,
        queue: &mut DeviceQueue,
        tap: &TapQueue,
    ) -> Result<Received, QueueBroken> {
        let frame = match self.waiting.take() {
            Some(frame) => frame,
            None => {
                self.take_buffers(queue, self.expected)?;
                if self.chains.is_empty() {
                    return Ok(Received::NoBuffers);
                }
                match self.read(queue, tap)? {
                    Ok(frame) => frame,
                    Err(none) => return Ok(none),
                }
            }
        };
        self.take_buffers(queue, frame.length)?;
        if frame.length <= self.room {
            self.give(queue, frame)?;
        } else if self.framing == Framing::Mergeable {
            self.waiting = Some(frame);
            return Ok(Received::NoBuffers);
        }
        // One for which the driver's buffers are too small is dropped.
        Ok(Received::Frame(frame.length))
    }

    /// Takes buffers for so many bytes, as far as they are there.
    fn take_buffers(&mut self, queue: &mut DeviceQueue, wanted: usize) -> Result<(), QueueBroken> {
        let is_mergeable = self.framing == Framing::Mergeable;
        while self.room < wanted && (is_mergeable || self.chains.is_empty()) {
            let Some(mut chain) = queue.pop()? else { break };
            if chain.writable.is_empty() || !chain.readable.is_empty() {
                return Err(queue.fail("a receive buffer cannot be written to"));
            }
            self.framing.fit(&mut chain.writable);
            self.room += chain.writable.len();
            self.chains.push_back(chain);
        }
        Ok(())
    }

    /// Reads a frame into the buffers that there are.
    fn read(
        &mut self,
        queue: &mut DeviceQueue,
        tap: &TapQueue,
    ) -> Result<Result<Frame, Received>, QueueBroken> {
        let (expected, mut parts, mut room) = (self.expected, 0, 0);
        let buffers = self.chains.iter().map(|chain| &chain.writable).take_while(|buffers| {
            parts += buffers.ranges().count();
            let given = room < expected && parts <= PARTS_MAX;
            room += if given { buffers.len() } else { 0 };
            given
        });
        let length = match receive_packet(buffers, &mut self.rest, queue.memory(), tap.fd()) {
            Ok(length) => length,
            Err(error)
                if matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::Interrupted) =>
            {
                return Ok(Err(Received::Nothing));
            }
            // The tap has dropped a frame that its header has no words for; there will be others.
            Err(error) if error.raw_os_error() == Some(libc::EINVAL) => {
                tracing::debug!(%error, "a frame for the guest is dropped");
                return Ok(Err(Received::Nothing));
            }
            // The guest's fault, not the system's word.
            Err(error) if error.raw_os_error().is_none() => {
                return Err(queue.fail(&error.to_string()));
            }
            Err(error) => {
                tracing::error!(%error, "a tap interface cannot be read any more");
                return Ok(Err(Received::Gone));
            }
        };
        if length < HEADER_BYTES {
            return Ok(Err(Received::Nothing));
        }
        self.expected = length.max(self.expected / 2);
        Ok(Ok(Frame { length, placed: length.min(room) }))
    }

    /// Gives the guest a frame for which there is room.
    fn give(&mut self, queue: &mut DeviceQueue, frame: Frame) -> Result<(), QueueBroken> {
        let (mut at, mut taken) = (0, 0);
        self.used.clear();
        for chain in &self.chains {
            let part = chain.writable.len().min(frame.length - at);
            let written = part - self.framing.missing_bytes();
            self.used.push((chain.head, u32::try_from(written).unwrap_or(0)));
            taken += chain.writable.len();
            at += part;
            if at == frame.length {
                break;
            }
        }
        if self.framing != Framing::ShortHeader {
            let count = u16::try_from(self.used.len()).unwrap_or(u16::MAX);
            for (at, byte) in (NUM_BUFFERS..).zip(count.to_le_bytes()) {
                self.put_byte(queue, frame, at, byte)?;
            }
        }
        let mut at = 0;
        for chain in self.chains.drain(..self.used.len()) {
            let (mut buffers, part) = (chain.writable, frame.length - at);
            let part = part.min(buffers.len());
            // What is placed ends with a buffer, or with the frame.
            if let Some(begin) = at.checked_sub(frame.placed) {
                let rest = &self.rest[begin..begin + part];
                if let Err(error) = buffers.write(queue.memory(), rest) {
                    return Err(queue.fail(&error.to_string()));
                }
            }
            at += part;
        }
        self.room -= taken;
        queue.complete_all(&self.used)
    }

    /// Puts a byte of a frame where it is now.
    fn put_byte(
        &mut self,
        queue: &mut DeviceQueue,
        frame: Frame,
        at: usize,
        byte: u8,
    ) -> Result<(), QueueBroken> {
        if let Some(at) = at.checked_sub(frame.placed) {
            self.rest[at] = byte;
            return Ok(());
        }
        let mut left = at;
        for (address, length) in self.chains.iter().flat_map(|chain| chain.writable.ranges()) {
            let Some(behind) = left.checked_sub(length) else {
                let address = GuestAddress(address.0.wrapping_add(left as u64));
                let written = queue.memory().write_obj(byte, address);
                return written.map_err(|error| queue.fail(&error.to_string()));
            };
            left = behind;
        }
        Ok(())
    }

    /// How many buffers were taken and are to be put back into the queue, when nothing is received any more. A frame
    /// that waits is lost, as on a wire.
    pub(super) fn unused(&self) -> u16 {
        u16::try_from(self.chains.len()).unwrap_or(u16::MAX)
    }
}
