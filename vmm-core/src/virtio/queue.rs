//! One queue of a running device: the ring, its doorbell, and the interrupt for its used buffers.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{Ordering, fence};
use std::time::{Duration, Instant};

use virtio_queue::{Queue, QueueOwnedT, QueueT};
use vm_memory::{Bytes, GuestAddress, GuestMemoryError};
use vmm_sys_util::eventfd::EventFd;

use super::buffers::split_chain;
use super::{Buffers, QueueState, Signal};
use crate::memory::GuestMemory;

/// The ring cannot be used any more; the device was told to ask for its reset.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("the guest corrupted the virtqueue")]
pub struct QueueBroken;

/// How long a worker goes on with one queue before it looks whether it shall stop: a pause waits
/// for no more than this and one request, however many a slow disk has waiting. They stay in the
/// available ring.
pub(super) const DRAIN_LIMIT: Duration = Duration::from_millis(5);

/// Flag of the available ring: the driver wants no interrupts (virtio 1.2 §2.7.6).
const NO_INTERRUPT: u16 = 1;
/// Before the entries of either ring: flags and index.
const RING_HEADER_BYTES: u64 = 4;
/// An entry of the used ring: its head, and how many bytes were written.
const USED_BYTES: u64 = 8;

/// A chain that the driver made available.
#[derive(Debug)]
pub struct Request {
    /// Index of the chain's head descriptor: what goes back into the used ring.
    pub head: u16,
    /// What the driver wrote.
    pub readable: Buffers,
    /// What the device may fill.
    pub writable: Buffers,
}

/// A queue while its device runs.
#[derive(Debug)]
pub struct DeviceQueue {
    index: u16,
    queue: Queue,
    memory: GuestMemory,
    doorbell: EventFd,
    signal: Arc<Signal>,
    broken: bool,
    /// The used ring's index when the driver was last told of it, or did not want to be.
    told: u16,
}

impl DeviceQueue {
    /// Takes up a queue where `state` left it.
    ///
    /// # Errors
    /// Says what is wrong with the addresses or the size.
    pub fn new(
        index: u16,
        max_size: u16,
        state: &QueueState,
        event_idx: bool,
        memory: GuestMemory,
        doorbell: EventFd,
        signal: Arc<Signal>,
    ) -> Result<Self, String> {
        let queue = Queue::try_from(virtio_queue::QueueState {
            max_size,
            next_avail: state.next_available,
            next_used: state.next_used,
            event_idx_enabled: event_idx,
            size: state.size,
            ready: state.enabled,
            desc_table: state.descriptors,
            avail_ring: state.available,
            used_ring: state.used,
        })
        .map_err(|error| format!("queue {index}: {error}"))?;
        if !queue.is_valid(&memory) {
            return Err(format!("queue {index} is not in guest memory"));
        }
        let (broken, told) = (false, state.next_used);
        Ok(Self { index, queue, memory, doorbell, signal, broken, told })
    }

    /// The queue's number in its device.
    #[must_use]
    pub fn index(&self) -> u16 {
        self.index
    }

    /// Entries of the rings.
    #[must_use]
    pub fn size(&self) -> u16 {
        self.queue.size()
    }

    /// Guest memory that the queue's buffers are in.
    #[must_use]
    pub fn memory(&self) -> &GuestMemory {
        &self.memory
    }

    /// What the driver rings when it has made buffers available.
    #[must_use]
    pub fn doorbell(&self) -> &EventFd {
        &self.doorbell
    }

    /// Takes the doorbell's count.
    pub fn acknowledge(&self) {
        // An empty count means that somebody else took it; the ring is looked at anyway.
        let _ = self.doorbell.read();
    }

    /// Comes back to this queue with the next wake-up.
    pub fn ring_again(&self) {
        // Fails only when the counter is full, which is a doorbell that rings.
        let _ = self.doorbell.write(1);
    }

    /// Takes the next available chain; `None` when there is none.
    ///
    /// # Errors
    /// [`QueueBroken`] when the ring or the chain breaks the rules.
    pub fn pop(&mut self) -> Result<Option<Request>, QueueBroken> {
        if self.broken {
            return Err(QueueBroken);
        }
        let size = self.queue.size();
        let chain = match self.queue.iter(&self.memory) {
            Ok(mut available) => available.next(),
            Err(error) => return Err(self.fail(&error.to_string())),
        };
        let Some(chain) = chain else { return Ok(None) };
        let head = chain.head_index();
        if head >= size {
            return Err(self.fail("the available ring names a descriptor that does not exist"));
        }
        match split_chain(chain) {
            Ok((readable, writable)) => Ok(Some(Request { head, readable, writable })),
            Err(error) => Err(self.fail(&error.to_string())),
        }
    }

    /// Puts the last `count` chains that were taken back.
    pub fn put_back(&mut self, count: u16) {
        let next = self.queue.next_avail().wrapping_sub(count);
        self.queue.set_next_avail(next);
    }

    /// Gives a chain back with `written` bytes filled. The driver is told by [`Self::notify`].
    ///
    /// # Errors
    /// [`QueueBroken`] when the used ring cannot be written.
    pub fn complete(&mut self, head: u16, written: u32) -> Result<(), QueueBroken> {
        self.complete_all(&[(head, written)])
    }

    /// The same with several chains, which the driver sees all at once: it may look at any moment, and takes what it
    /// finds of a frame for all of it.
    ///
    /// # Errors
    /// [`QueueBroken`] when the used ring cannot be written.
    pub fn complete_all(&mut self, chains: &[(u16, u32)]) -> Result<(), QueueBroken> {
        if self.broken {
            return Err(QueueBroken);
        }
        let Some(((last, written), others)) = chains.split_last() else { return Ok(()) };
        let mut next = self.queue.next_used();
        for (head, written) in others {
            let slot = u64::from(next % self.queue.size());
            let address = self.queue.used_ring() + RING_HEADER_BYTES + slot * USED_BYTES;
            let entry = u64::from(*head) | u64::from(*written) << 32;
            if let Err(error) = self.memory.write_slice(&entry.to_le_bytes(), GuestAddress(address))
            {
                return Err(self.fail(&error.to_string()));
            }
            next = next.wrapping_add(1);
        }
        // The ring's index is written with the last one.
        self.queue.set_next_used(next);
        let added = self.queue.add_used(&self.memory, *last, *written);
        added.map_err(|error| self.fail(&error.to_string()))
    }

    /// Interrupts the driver if chains were completed and it wants to know.
    ///
    /// # Errors
    /// [`QueueBroken`] when the ring cannot be read.
    pub fn notify(&mut self) -> Result<(), QueueBroken> {
        let now = self.queue.next_used();
        let before = std::mem::replace(&mut self.told, now);
        if now == before {
            return Ok(());
        }
        match self.wants_interrupt(before, now) {
            Ok(true) => {
                self.signal.queue(self.index);
                Ok(())
            }
            Ok(false) => Ok(()),
            Err(error) => Err(self.fail(&error.to_string())),
        }
    }

    /// Whether the driver wants to hear that the used ring's index went from `before` to `now` (virtio 1.2 §2.7.7.2).
    fn wants_interrupt(&self, before: u16, now: u16) -> Result<bool, GuestMemoryError> {
        // The driver sees the index before this is read: else each side might wait for the other.
        fence(Ordering::SeqCst);
        let ring = self.queue.avail_ring();
        let read = |offset: u64| {
            self.memory
                .load::<u16>(GuestAddress(ring + offset), Ordering::Relaxed)
                .map(u16::from_le)
        };
        if !self.queue.event_idx_enabled() {
            return Ok(read(0)? & NO_INTERRUPT == 0);
        }
        let event = read(RING_HEADER_BYTES + 2 * u64::from(self.queue.size()))?;
        Ok(now.wrapping_sub(event).wrapping_sub(1) < now.wrapping_sub(before))
    }

    /// Asks the driver to ring from now on; true when buffers came in meanwhile.
    ///
    /// # Errors
    /// [`QueueBroken`].
    pub fn wait_for_doorbell(&mut self) -> Result<bool, QueueBroken> {
        if self.broken {
            return Err(QueueBroken);
        }
        match self.queue.enable_notification(&self.memory) {
            Ok(more) => Ok(more),
            Err(error) => Err(self.fail(&error.to_string())),
        }
    }

    /// Takes the queue back from the kernel, which has worked on it: `next_available` is what it would have taken next.
    pub(super) fn take_back(&mut self, next_available: u16) {
        self.queue.set_next_avail(next_available);
        match self.queue.used_idx(&self.memory, Ordering::Acquire) {
            Ok(next) => {
                self.queue.set_next_used(next.0);
                self.told = next.0;
            }
            Err(error) => {
                self.fail(&error.to_string());
            }
        }
    }

    /// Marks the queue as broken and asks for a reset.
    pub fn fail(&mut self, reason: &str) -> QueueBroken {
        self.broken = true;
        self.signal.needs_reset(&format!("queue {}: {reason}", self.index));
        QueueBroken
    }

    /// Whether its device is broken.
    pub(super) fn needs_reset(&self) -> bool {
        self.signal.status() & super::signal::STATUS_NEEDS_RESET != 0
    }

    /// The queue's state, to go on with later.
    #[must_use]
    pub fn state(&self) -> QueueState {
        QueueState {
            size: self.queue.size(),
            enabled: self.queue.ready(),
            descriptors: self.queue.desc_table(),
            available: self.queue.avail_ring(),
            used: self.queue.used_ring(),
            next_available: self.queue.next_avail(),
            next_used: self.queue.next_used(),
        }
    }

    /// Handles the chains that are available, at most as many as the ring has and for at most
    /// [`DRAIN_LIMIT`] (and one request), then tells the driver once. `handle` gives the number of bytes it filled.
    ///
    /// Work is bounded: when the driver is quicker than the device, the rest waits for the next
    /// wake-up, which is asked for here.
    pub fn drain(&mut self, handle: impl FnMut(&GuestMemory, Request) -> Result<u32, String>) {
        self.drain_while_open(|| None, handle);
    }

    /// The same, as long as `closed_until` does not say before a chain that none may be taken until some time.
    /// Gives that time: whoever called comes back then.
    pub(crate) fn drain_while_open(
        &mut self,
        closed_until: impl Fn() -> Option<u64>,
        mut handle: impl FnMut(&GuestMemory, Request) -> Result<u32, String>,
    ) -> Option<u64> {
        self.acknowledge();
        let memory = self.memory.clone();
        let begin = Instant::now();
        let result: Result<Option<u64>, QueueBroken> = (|| {
            for _ in 0..self.size() {
                if let Some(time) = closed_until() {
                    self.notify()?;
                    return Ok(Some(time));
                }
                let Some(request) = self.pop()? else {
                    self.rest()?;
                    return Ok(None);
                };
                let head = request.head;
                let written = handle(&memory, request).map_err(|reason| self.fail(&reason))?;
                self.complete(head, written)?;
                if begin.elapsed() >= DRAIN_LIMIT {
                    break;
                }
            }
            self.notify()?;
            self.ring_again();
            Ok(None)
        })();
        result.unwrap_or_else(|QueueBroken| {
            tracing::debug!(queue = self.index, "the queue rests until the device's reset");
            None
        })
    }

    /// Tells the driver what is done, and has the doorbell ring for what comes next: at once, if that is there.
    ///
    /// # Errors
    /// [`QueueBroken`].
    pub(crate) fn rest(&mut self) -> Result<(), QueueBroken> {
        self.notify()?;
        if self.wait_for_doorbell()? {
            self.ring_again();
        }
        Ok(())
    }
}

/// A doorbell: an eventfd that never blocks.
pub(crate) fn doorbell() -> io::Result<EventFd> {
    EventFd::new(vmm_sys_util::eventfd::EFD_NONBLOCK)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::virtio::testing::{Bench, RING};

    #[test]
    fn slow_requests_are_handled_a_few_at_a_time() {
        let mut bench = Bench::new(1);
        for _ in 0..3 {
            bench.push(0, &[(0x8000, 8, 0)]);
        }
        let mut queue = bench.queue(0);
        for handled in 1..=3 {
            assert!(bench.is_rung(0), "the rest is not forgotten");
            queue.drain(|_, _| {
                std::thread::sleep(DRAIN_LIMIT);
                Ok(0)
            });
            assert_eq!(bench.used_index(0), handled);
        }
        queue.drain(|_, _| Err("there is no more".to_owned()));
        assert!(!bench.is_rung(0));
    }

    #[test]
    fn chains_that_belong_together_are_given_back_at_once() {
        let mut bench = Bench::new(1);
        let mut queue = bench.queue(0);
        // Around the ring's end.
        for round in 0..3_u16 {
            let chains: Vec<(u16, u32)> =
                (0..10).map(|head| (head, u32::from(round + head))).collect();
            queue.complete_all(&chains).unwrap();
            assert_eq!(bench.wait_used(0, 10), chains);
        }
        queue.complete_all(&[]).unwrap();
        assert_eq!((bench.used_index(0), queue.state().next_used), (30, 30));
        assert!(queue.complete_all(&[(0, 0), (RING, 0)]).is_err(), "there is no such descriptor");
    }

    #[test]
    fn the_driver_says_when_it_wants_an_interrupt() {
        let bench = Bench::new(1);
        let told = |queue: &mut DeviceQueue| {
            queue.notify().unwrap();
            bench.signal.take_isr() != 0
        };
        let mut queue = bench.queue(0);
        assert!(!told(&mut queue), "nothing was done");
        queue.complete(0, 0).unwrap();
        assert!(told(&mut queue) && !told(&mut queue));
        bench.write(bench.available(0), &NO_INTERRUPT.to_le_bytes());
        queue.complete(1, 0).unwrap();
        assert!(!told(&mut queue));

        let mut queue = bench.queue_as(0, true);
        let event = bench.available(0) + 4 + 2 * u64::from(RING);
        for (wanted_after, chains, expected) in
            [(2, 2, false), (2, 3, true), (9, 3, false), (8, 3, true)]
        {
            bench.write(event, &u16::to_le_bytes(wanted_after));
            queue.complete_all(&vec![(0, 0); chains]).unwrap();
            assert_eq!(
                told(&mut queue),
                expected,
                "{chains} chains, an event after {wanted_after}"
            );
        }
    }
}
