//! The block device (virtio 1.2 §5.2): an image behind several request queues.
//!
//! Each queue has threads of its own ([`threads`]), which do at once what the page cache answers. Reads that wait for the
//! storage beside other requests go through io_uring ([`uring`]), where the image has rings; each other request that waits has a
//! thread meanwhile.
//! Nothing is written through a ring:
//! - The kernel begins what it was given when it comes to it. Behind a write that hangs that may be after the node's lease
//!   has ended, and nobody could ask the write gate then.
//! - Files are written through the page cache. For flushes, and for writes that are to reach the storage, the kernel keeps
//!   threads that wait, too.
//!
//! Invariants
//! - Every write, discard and write-zeroes asks the write gate right before each of its system
//!   calls.
//! - A flush that succeeded means that all writes completed before it are on stable storage. A
//!   driver that did not ask for a write-back cache gets write-through.
//! - Requests are done in any order, as virtio has it: a driver waits for one that another depends on.

mod health;
mod image;
mod nfs;
mod operation;
mod request;
mod space;
mod task;
mod threads;
mod uring;

pub use health::DiskHealth;
pub(super) use image::SECTOR;
pub use image::{Capture, SEGMENT_BYTES, Scratch, SparseReader, Versions};
pub use image::{FencedLock, Image, ImageError, ImageTransfer, LockHolder, Qcow2Header, Writer};
pub use nfs::{is_on_nfs, open_undelegated};
pub(crate) use operation::{Fault, Operation, Reporter};
pub(crate) use request::Access;
pub use space::SpaceWait;
pub(crate) use space::{Postponed, RETRY_NS};
pub(crate) use threads::Spare;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use serde::{Deserialize, Serialize};

use self::request::Limits;
use self::threads::{Backlog, ServedQueue};
use super::limit::Throttle;
use super::scsi::Unit;
use super::{Backing, DeviceError, DeviceQueue, KernelAccess, RateLimits, Run, VirtioDevice};
use crate::gate::WriteGate;

const ID: u16 = 2;
const QUEUE_SIZE: u16 = 256;
/// Queues of each disk. A guest uses as many as it has vCPUs; their number is the same whatever that is, so that a saved
/// state fits a machine with more of them.
pub(super) const QUEUES: u16 = 4;
/// Most threads of a queue, and so requests of it that wait for the storage. As many have to end before a machine stands
/// still.
const THREADS_MAX: u16 = 16;
/// Most reads that the io_uring of a queue has beside those.
const READS_MAX: u16 = 32;
/// Most requests of a disk that are under way.
const REQUESTS_MAX: usize = (QUEUES * (THREADS_MAX + READS_MAX)) as usize;

const F_SEG_MAX: u64 = 1 << 2;
const F_RO: u64 = 1 << 5;
const F_BLK_SIZE: u64 = 1 << 6;
const F_FLUSH: u64 = 1 << 9;
const F_CONFIG_WCE: u64 = 1 << 11;
const F_MQ: u64 = 1 << 12;
const F_DISCARD: u64 = 1 << 13;
const F_WRITE_ZEROES: u64 = 1 << 14;

/// Segments of a request: a descriptor each, beside header and status, in a ring of 256.
const SEG_MAX: u32 = 254;
/// Offset of `writeback` in the configuration.
const WRITEBACK: u64 = 32;
const CONFIG_BYTES: usize = 60;

/// A disk.
#[derive(Debug)]
pub struct BlockConfig {
    /// What is on it.
    pub image: Image,
    /// What the guest sees as its serial (`/dev/disk/by-id/virtio-…`): at most 20 bytes.
    pub serial: String,
}

#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
struct BlockState {
    sectors: u64,
    writeback: bool,
}

/// The device.
#[derive(Debug)]
pub(crate) struct Block {
    image: Arc<Image>,
    serial: [u8; request::ID_BYTES],
    gate: WriteGate,
    /// The driver wants completed writes to stay in a volatile cache.
    writeback: Arc<AtomicBool>,
    throttle: Arc<Throttle>,
    queues: Vec<ServedQueue>,
    /// By queue, while the device is stopped. A machine that has any cannot be saved.
    backlogs: BTreeMap<u16, Backlog>,
    /// The image is larger than in the state that was restored, and the driver has not been told.
    has_grown: bool,
}

impl Block {
    pub(crate) fn new(config: BlockConfig, gate: WriteGate) -> Self {
        let mut serial = [0; request::ID_BYTES];
        for (target, byte) in serial.iter_mut().zip(config.serial.bytes()) {
            *target = byte;
        }
        Self {
            image: Arc::new(config.image),
            serial,
            gate,
            writeback: Arc::new(AtomicBool::new(true)),
            throttle: Arc::default(),
            queues: Vec::new(),
            backlogs: BTreeMap::new(),
            has_grown: false,
        }
    }

    fn name(&self) -> String {
        format!("disk {}", self.image.path().display())
    }

    /// The disk's present image and settings, for the threads that serve it on any bus.
    pub(crate) fn access(&self, signal: Arc<dyn Reporter>, scsi: Option<Arc<Unit>>) -> Arc<Access> {
        Arc::new(Access {
            image: self.image.clone(),
            gate: self.gate.clone(),
            serial: self.serial,
            writeback: self.writeback.clone(),
            throttle: self.throttle.clone(),
            signal,
            scsi,
            complained: AtomicBool::new(false),
        })
    }

    /// Serves request queues until [`VirtioDevice::stop`].
    pub(super) fn serve(
        &mut self,
        queues: impl Iterator<Item = DeviceQueue>,
        access: &Arc<Access>,
    ) -> Result<(), DeviceError> {
        for queue in queues {
            let index = queue.index();
            let served = ServedQueue::start(queue, access.clone())
                .map_err(|source| DeviceError::Worker { device: self.name(), source })?;
            served.resume(self.backlogs.remove(&index).unwrap_or_default());
            self.queues.push(served);
        }
        Ok(())
    }

    /// Whether the image is larger than in the restored state. True only once.
    pub(super) fn take_growth(&mut self) -> bool {
        std::mem::take(&mut self.has_grown)
    }
}

impl VirtioDevice for Block {
    fn id(&self) -> u16 {
        ID
    }

    fn class(&self) -> [u8; 3] {
        [0x01, 0x80, 0x00]
    }

    fn features(&self) -> u64 {
        let common = F_SEG_MAX | F_BLK_SIZE | F_FLUSH | F_CONFIG_WCE | F_MQ;
        let write = if self.image.readonly() { F_RO } else { F_DISCARD | F_WRITE_ZEROES };
        common | write
    }

    fn queue_sizes(&self) -> Vec<u16> {
        vec![QUEUE_SIZE; usize::from(QUEUES)]
    }

    fn config(&self) -> Vec<u8> {
        let mut bytes = vec![0; CONFIG_BYTES];
        let mut put = |at: usize, value: &[u8]| bytes[at..at + value.len()].copy_from_slice(value);
        put(0, &self.image.sectors().to_le_bytes());
        put(12, &SEG_MAX.to_le_bytes());
        put(20, &512_u32.to_le_bytes());
        put(32, &[u8::from(self.writeback.load(Ordering::Acquire))]);
        put(34, &QUEUES.to_le_bytes());
        let limits = Limits::DEFAULT;
        put(36, &limits.discard_sectors.to_le_bytes());
        put(40, &limits.segments.to_le_bytes());
        put(44, &8_u32.to_le_bytes()); // discard alignment: 4 KiB
        put(48, &limits.zeroes_sectors.to_le_bytes());
        put(52, &limits.segments.to_le_bytes());
        put(56, &[1]); // write-zeroes may unmap
        bytes
    }

    fn write_config(&mut self, offset: u64, data: &[u8]) {
        if let (WRITEBACK, [value @ (0 | 1)]) = (offset, data) {
            self.writeback.store(*value == 1, Ordering::Release);
        }
    }

    fn start(&mut self, run: Run) -> Result<(), DeviceError> {
        if run.features & F_FLUSH == 0 {
            self.writeback.store(false, Ordering::Release);
        }
        if self.take_growth() {
            run.signal.config_changed();
        }
        let access = self.access(run.signal, None);
        self.serve(run.queues.into_iter().flatten(), &access)
    }

    fn stop(&mut self) -> Vec<DeviceQueue> {
        // What all of them are at ends at the same time.
        self.queues.iter().for_each(ServedQueue::tell_to_stop);
        let mut queues = Vec::new();
        for (queue, backlog) in self.queues.drain(..).filter_map(ServedQueue::stop) {
            self.backlogs.insert(queue.index(), backlog);
            queues.push(queue);
        }
        queues
    }

    fn reset(&mut self) {
        self.backlogs.clear();
        self.has_grown = false;
        self.writeback.store(true, Ordering::Release);
    }

    fn backing(&self) -> Option<Backing> {
        Some(Backing::Disk(self.image.path().to_owned()))
    }

    fn image(&self) -> Option<Arc<Image>> {
        Some(self.image.clone())
    }

    fn replace_image(&mut self, image: Arc<Image>) {
        self.image = image;
    }

    fn health(&self) -> Option<Arc<DiskHealth>> {
        Some(self.image.health().clone())
    }

    fn limit(&self, limits: RateLimits) {
        self.throttle.set(limits);
    }

    fn set_kernel_access(&mut self, access: &KernelAccess) {
        self.image.let_uring(access.allowed);
    }

    fn lock(&mut self) -> Result<(), ImageError> {
        self.image.lock()
    }

    fn unlock(&mut self) -> Result<(), ImageError> {
        self.image.unlock()
    }

    fn save(&self) -> Vec<u8> {
        let state = BlockState {
            sectors: self.image.sectors(),
            writeback: self.writeback.load(Ordering::Acquire),
        };
        // A number and a flag always encode; an empty state would be refused on restore.
        postcard::to_vec(&state).unwrap_or_default()
    }

    fn restore(&mut self, _version: u16, state: &[u8]) -> Result<(), DeviceError> {
        let refuse = |reason: String| DeviceError::State { device: self.name(), reason };
        let (state, _) = crate::decode::first::<BlockState>(state).map_err(refuse)?;
        let here = self.image.sectors();
        if state.sectors > here {
            let saved = state.sectors;
            return Err(refuse(format!("the disk had {saved} sectors, the image has {here}")));
        }
        self.has_grown = state.sectors < here;
        self.writeback.store(state.writeback, Ordering::Release);
        Ok(())
    }
}

#[cfg(test)]
mod tests;
