//! A SCSI disk: a controller (virtio 1.2 §5.6) with one disk, at target 0 and LUN 0.
//!
//! ```text
//! queue 0     task management  answered when no command is in flight
//! queue 1     events           the disk has grown
//! queues 2-5  commands         served by the block device's threads and io_urings
//! ```

mod command;
mod pages;

pub(crate) use command::Command;

use std::os::fd::AsRawFd;
use std::sync::Arc;
use std::sync::atomic::{AtomicU8, AtomicUsize, Ordering};

use serde::{Deserialize, Serialize};

use super::drive::Sense;
use super::request::{Sizes, manage};
use super::{EVENT_BYTES, ID};
use crate::gate::{WriteGate, boottime_ns};
use crate::virtio::block::QUEUES;
use crate::virtio::queue::QueueBroken;
use crate::virtio::worker::{Engine, Source, TIME, Worker};
use crate::virtio::{
    Backing, Block, BlockConfig, DeviceError, DeviceQueue, DiskHealth, Image, ImageError,
    KernelAccess, RateLimits, Run, VirtioDevice,
};

/// Linux offers event buffers only with this feature.
const F_HOTPLUG: u64 = 1 << 1;
const F_CHANGE: u64 = 1 << 2;

const QUEUE_SIZE: u16 = 256;
/// Segments of a command's data: a descriptor each, beside request and response.
const SEG_MAX: u32 = 254;
/// Sectors that one command should transfer at most: 4 MiB.
const MAX_SECTORS: u32 = 8192;

const MANAGEMENT: u64 = 0;
const EVENTS: u64 = 1;
/// How often a waiting task management request checks for commands in flight.
const POLL_NS: u64 = 10_000_000;
const EVENT_PARAMETER_CHANGE: u8 = 3;

/// Bits of [`Unit::unreported`].
const UNIT_ATTENTION: u8 = 1;
const EVENT: u8 = 2;
const CAPACITY_CHANGED: Sense = Sense(0x6, 0x2a, 0x09);

/// What the commands of a started controller share.
#[derive(Debug)]
pub(crate) struct Unit {
    sizes: Sizes,
    /// See [`ScsiDisk::extended`].
    is_extended: bool,
    /// The ways in which the guest has yet to learn of a new size.
    unreported: Arc<AtomicU8>,
    /// Commands that were taken from a queue and are not complete.
    in_flight: Arc<AtomicUsize>,
}

#[derive(Debug, Serialize, Deserialize)]
struct DiskState {
    block: Vec<u8>,
    sizes: Sizes,
    unreported: u8,
}

/// The device.
#[derive(Debug)]
pub(crate) struct ScsiDisk {
    /// The image and its threads.
    block: Block,
    sizes: Sizes,
    is_extended: bool,
    unreported: Arc<AtomicU8>,
    /// Outlives a pause, as commands that wait for space do.
    in_flight: Arc<AtomicUsize>,
    control: Option<Worker<Control>>,
    /// Wakes `control` for an event.
    event_doorbell: Option<vmm_sys_util::eventfd::EventFd>,
}

impl ScsiDisk {
    pub(crate) fn new(config: BlockConfig, gate: WriteGate) -> Self {
        Self {
            block: Block::new(config, gate),
            sizes: Sizes::default(),
            is_extended: false,
            unreported: Arc::default(),
            in_flight: Arc::default(),
            control: None,
            event_doorbell: None,
        }
    }

    /// The disk of `q35-2` also has version descriptors, the Control mode page, and WRITE SAME with any data. It refuses
    /// the command options that it lacks, which the disk of `q35-1` ignores.
    pub(crate) fn extended(mut self, is_extended: bool) -> Self {
        self.is_extended = is_extended;
        self
    }
}

impl VirtioDevice for ScsiDisk {
    fn id(&self) -> u16 {
        ID
    }

    fn class(&self) -> [u8; 3] {
        [0x01, 0x00, 0x00]
    }

    fn features(&self) -> u64 {
        F_HOTPLUG | F_CHANGE
    }

    fn queue_sizes(&self) -> Vec<u16> {
        vec![QUEUE_SIZE; 2 + usize::from(QUEUES)]
    }

    fn config(&self) -> Vec<u8> {
        let Sizes { command, sense } = self.sizes;
        let (queues, at_a_time) = (u32::from(QUEUES), u32::from(QUEUE_SIZE / 2));
        // The highest channel is 0, the highest target and LUN are 1: Windows takes them as counts.
        let (channel_and_target, lun) = (1 << 16, 1);
        let limits = [queues, SEG_MAX, MAX_SECTORS, at_a_time, EVENT_BYTES];
        let rest = [u32::from(sense), u32::from(command), channel_and_target, lun];
        limits.into_iter().chain(rest).flat_map(u32::to_le_bytes).collect()
    }

    fn write_config(&mut self, offset: u64, data: &[u8]) {
        if self.control.is_none() {
            self.sizes.write(offset, data);
        }
    }

    fn start(&mut self, run: Run) -> Result<(), DeviceError> {
        if self.block.take_growth() {
            self.size_changed();
        }
        let failed = |source| DeviceError::Worker { device: run.signal.name().to_owned(), source };
        let (sizes, unreported) = (self.sizes, self.unreported.clone());
        let (is_extended, in_flight) = (self.is_extended, self.in_flight.clone());
        let unit = Arc::new(Unit { sizes, is_extended, unreported, in_flight });
        let mut queues = run.queues.into_iter();
        let (management, events) = (queues.next().flatten(), queues.next().flatten());
        let doorbell = events.as_ref().map(|queue| queue.doorbell().try_clone());
        self.event_doorbell = doorbell.transpose().map_err(failed)?;
        let tells_changes = run.features & F_CHANGE != 0;
        let control =
            Control { unit: unit.clone(), management, events, tells_changes, poll_ns: None };
        self.control = Some(Worker::start("scsi-control", control).map_err(failed)?);
        let access = self.block.access(run.signal.clone(), Some(unit));
        self.block.serve(queues.flatten(), &access)
    }

    fn stop(&mut self) -> Vec<DeviceQueue> {
        self.event_doorbell = None;
        // First: a command that is put back into its queue must not count as complete.
        let control = self.control.take().and_then(Worker::stop);
        let mut queues = self.block.stop();
        if let Some(control) = control {
            queues.extend([control.management, control.events].into_iter().flatten());
        }
        queues
    }

    fn reset(&mut self) {
        self.block.reset();
        self.sizes = Sizes::default();
        self.unreported.store(0, Ordering::Release);
    }

    fn backing(&self) -> Option<Backing> {
        self.block.backing()
    }

    fn image(&self) -> Option<Arc<Image>> {
        self.block.image()
    }

    fn replace_image(&mut self, image: Arc<Image>) {
        self.block.replace_image(image);
    }

    fn size_changed(&mut self) {
        self.unreported.store(UNIT_ATTENTION | EVENT, Ordering::Release);
        if let Some(doorbell) = &self.event_doorbell {
            // Fails only when the counter is full, which wakes the worker, too.
            let _ = doorbell.write(1);
        }
    }

    fn health(&self) -> Option<Arc<DiskHealth>> {
        self.block.health()
    }

    fn limit(&self, limits: RateLimits) {
        self.block.limit(limits);
    }

    fn set_kernel_access(&mut self, access: &KernelAccess) {
        self.block.set_kernel_access(access);
    }

    fn lock(&mut self) -> Result<(), ImageError> {
        self.block.lock()
    }

    fn unlock(&mut self) -> Result<(), ImageError> {
        self.block.unlock()
    }

    fn save(&self) -> Vec<u8> {
        let unreported = self.unreported.load(Ordering::Acquire);
        let state = DiskState { block: self.block.save(), sizes: self.sizes, unreported };
        // Bytes and numbers always encode.
        postcard::to_vec(&state).unwrap_or_default()
    }

    fn restore(&mut self, version: u16, state: &[u8]) -> Result<(), DeviceError> {
        let (state, _) = crate::decode::first::<DiskState>(state)
            .map_err(|reason| DeviceError::State { device: "SCSI disk".to_owned(), reason })?;
        self.block.restore(version, &state.block)?;
        self.sizes = state.sizes;
        self.unreported.store(state.unreported & (UNIT_ATTENTION | EVENT), Ordering::Release);
        Ok(())
    }
}

/// Serves the task management and event queues.
#[derive(Debug)]
struct Control {
    unit: Arc<Unit>,
    management: Option<DeviceQueue>,
    events: Option<DeviceQueue>,
    /// The driver takes events about changed parameters.
    tells_changes: bool,
    /// When to check again whether task management requests can be answered.
    poll_ns: Option<u64>,
}

impl Control {
    fn send_event(&mut self) -> Result<(), QueueBroken> {
        let Some(queue) = &mut self.events else { return Ok(()) };
        queue.acknowledge();
        if !self.tells_changes || self.unit.unreported.load(Ordering::Acquire) & EVENT == 0 {
            return Ok(());
        }
        let Some(mut request) = queue.pop()? else { return queue.rest() };
        self.unit.unreported.fetch_and(!EVENT, Ordering::AcqRel);
        let Sense(_, code, qualifier) = CAPACITY_CHANGED;
        let mut event = [0; EVENT_BYTES as usize];
        // The kind, the first byte of the LUN, and the reason.
        (event[0], event[4], event[12], event[13]) = (EVENT_PARAMETER_CHANGE, 1, code, qualifier);
        let written = request.writable.write(queue.memory(), &event);
        written.map_err(|error| queue.fail(&error.to_string()))?;
        queue.complete(request.head, EVENT_BYTES)?;
        queue.notify()
    }
}

impl Engine for Control {
    fn sources(&self) -> Vec<Source> {
        let queues = [(MANAGEMENT, &self.management), (EVENTS, &self.events)];
        let sources = queues.into_iter().filter_map(|(token, queue)| {
            Some(Source { fd: queue.as_ref()?.doorbell().as_raw_fd(), token })
        });
        sources.collect()
    }

    fn wake_ns(&self) -> Option<u64> {
        self.poll_ns
    }

    fn handle(&mut self, token: u64) {
        if token == EVENTS {
            // A broken queue has reported itself.
            let _ = self.send_event();
            return;
        }
        let Some(queue) = &mut self.management else { return };
        // A driver reuses the buffers of a command as soon as its abort is answered. The first wait lets the
        // request queues take what was submitted before the abort.
        if token == TIME && self.unit.in_flight.load(Ordering::Acquire) == 0 {
            self.poll_ns = None;
            queue.drain(manage);
        } else {
            queue.acknowledge();
            self.poll_ns = Some(boottime_ns().saturating_add(POLL_NS));
        }
    }
}

#[cfg(test)]
mod tests;
