//! The kernel's engine for a pair of queues: vhost-net (Linux `drivers/vhost/`, `include/uapi/linux/vhost.h`). A thread
//! of the kernel moves frames between a tap's queue and the guest's rings. It hears the driver's doorbells and interrupts
//! the driver by eventfds, with no thread of ours between.
//!
//! Invariants
//! - Each ring lies in one region of guest memory. The kernel is told where a ring begins in this process, and looks no
//!   further: behind a region's end is other memory of ours.
//! - From [`Vhost::begin`] to [`Vhost::end`] nobody else touches the queues.

use std::fs::File;
use std::io;
use std::os::fd::{AsRawFd, RawFd};
use std::sync::Arc;

use vhost::vhost_kern::VhostKernBackend;
use vhost::vhost_kern::vhost_binding::{
    VHOST_F_LOG_ALL, VHOST_NET_SET_BACKEND, VHOST_SET_OWNER, VHOST_VRING_F_LOG, vhost_vring_file,
};
use vhost::{Error, VhostBackend, VhostUserMemoryRegionInfo, VringConfigData};
use vm_memory::{GuestAddress, GuestMemoryBackend, GuestMemoryRegion};
use vmm_sys_util::eventfd::EventFd;
use vmm_sys_util::ioctl::{ioctl, ioctl_with_ref};

use super::F_MRG_RXBUF;
use super::tap::TapQueue;
use crate::memory::{GuestMemory, KernelWrites};
use crate::virtio::{DeviceQueue, QueueState, feature};

/// What it has to know of the features that were agreed: how rings and frames look. All else is the tap's and ours.
const FEATURES: u64 =
    feature::INDIRECT_DESC | feature::EVENT_IDX | feature::VERSION_1 | F_MRG_RXBUF;

/// An open `/dev/vhost-net`, which serves one pair.
#[derive(Debug)]
pub(super) struct Vhost {
    // Closed first: the kernel writes nowhere then.
    device: File,
    /// It belongs to this process, and has its thread.
    owned: bool,
    /// Where it was last told to record its writes.
    record: Option<Arc<KernelWrites>>,
}

/// What it is to do.
#[derive(Debug)]
pub(super) struct Task<'a> {
    /// Those that were agreed.
    pub(super) features: u64,
    pub(super) tap: &'a TapQueue,
    /// By which it interrupts the driver, for each queue.
    pub(super) calls: [EventFd; 2],
    /// Where it says that it cannot go on with a ring.
    pub(super) errors: &'a EventFd,
    /// Where it records what it writes to guest memory.
    pub(super) record: Option<Arc<KernelWrites>>,
}

impl Vhost {
    pub(super) fn new(device: File) -> Self {
        Self { device, owned: false, record: None }
    }

    /// Has the kernel make its thread, which can take some milliseconds. It works for this process from then on.
    ///
    /// # Errors
    /// What the system says.
    pub(super) fn own(&mut self) -> Result<(), Error> {
        if !self.owned {
            // SAFETY: the call takes nothing.
            checked(unsafe { ioctl(&self.device, VHOST_SET_OWNER()) })?;
            self.owned = true;
        }
        Ok(())
    }

    /// Has it work on a pair: the receive queue, and the transmit queue.
    ///
    /// # Errors
    /// What it refused; the queues are the caller's again then.
    pub(super) fn begin(
        &mut self,
        queues: [&mut DeviceQueue; 2],
        task: &Task<'_>,
    ) -> Result<(), Error> {
        self.set_up(&queues, task)?;
        let attached = [0, 1].into_iter().try_for_each(|index| self.attach(index, Some(task.tap)));
        if attached.is_err() {
            self.end(queues);
        }
        attached
    }

    fn set_up(&mut self, queues: &[&mut DeviceQueue; 2], task: &Task<'_>) -> Result<(), Error> {
        self.own()?;
        let memory = queues[0].memory();
        let device = Device { file: &self.device, memory };
        let regions: Vec<_> = memory.iter().map(region).collect();
        device.set_mem_table(&regions)?;
        let mut features = task.features & FEATURES;
        if let Some(record) = &task.record {
            device.set_log_base(record.address(), None)?;
            features |= 1 << VHOST_F_LOG_ALL;
        }
        device.set_features(features)?;
        for (index, queue) in queues.iter().enumerate() {
            let state = queue.state();
            device.set_vring_num(index, state.size)?;
            device.set_vring_base(index, state.next_available)?;
            device.set_vring_addr(index, &ring(&state, task.record.is_some()))?;
            device.set_vring_kick(index, queue.doorbell())?;
            device.set_vring_call(index, &task.calls[index])?;
            device.set_vring_err(index, task.errors)?;
        }
        self.record.clone_from(&task.record);
        Ok(())
    }

    /// Gives it the tap of a queue, or takes that away: it is done with the queue then.
    fn attach(&self, index: u32, tap: Option<&TapQueue>) -> Result<(), Error> {
        let file = vhost_vring_file { index, fd: tap.map_or(-1, TapQueue::fd) };
        // SAFETY: the kernel reads this structure alone, which outlives the call.
        checked(unsafe { ioctl_with_ref(&self.device, VHOST_NET_SET_BACKEND(), &file) })
    }

    /// Takes the queues back from it. Nothing of a frame is left half done.
    pub(super) fn end(&self, queues: [&mut DeviceQueue; 2]) {
        let detached = [0, 1].map(|index| self.attach(index, None));
        for ((index, queue), detached) in queues.into_iter().enumerate().zip(detached) {
            let device = Device { file: &self.device, memory: queue.memory() };
            let next = detached.and_then(|()| device.get_vring_base(index));
            match next.map(u16::try_from) {
                Ok(Ok(next)) => queue.take_back(next),
                Ok(Err(_)) => {
                    queue.fail("vhost-net returned an invalid queue index");
                }
                Err(error) => {
                    queue.fail(&format!("vhost-net did not return the queue: {error}"));
                }
            }
        }
    }
}

fn checked(result: libc::c_int) -> Result<(), Error> {
    if result < 0 { Err(Error::IoctlError(io::Error::last_os_error())) } else { Ok(()) }
}

fn region(region: &<GuestMemory as GuestMemoryBackend>::R) -> VhostUserMemoryRegionInfo {
    VhostUserMemoryRegionInfo {
        guest_phys_addr: region.start_addr().0,
        memory_size: region.len(),
        userspace_addr: region.as_ptr() as u64,
        ..VhostUserMemoryRegionInfo::default()
    }
}

/// Where a queue's rings are; `recorded`: what is written to the used ring, too.
fn ring(state: &QueueState, recorded: bool) -> VringConfigData {
    VringConfigData {
        queue_max_size: state.size,
        queue_size: state.size,
        flags: if recorded { 1 << VHOST_VRING_F_LOG } else { 0 },
        desc_table_addr: state.descriptors,
        used_ring_addr: state.used,
        avail_ring_addr: state.available,
        log_addr: recorded.then_some(state.used),
    }
}

/// The device with the memory that it is to work on, for the calls of [`VhostBackend`].
struct Device<'a> {
    file: &'a File,
    memory: &'a GuestMemory,
}

impl AsRawFd for Device<'_> {
    fn as_raw_fd(&self) -> RawFd {
        self.file.as_raw_fd()
    }
}

impl<'a> VhostKernBackend for Device<'a> {
    type AS = &'a GuestMemory;

    fn mem(&self) -> &Self::AS {
        &self.memory
    }

    fn is_valid(&self, ring: &VringConfigData) -> bool {
        let entries = usize::from(ring.queue_size);
        let parts = [
            (ring.desc_table_addr, 16 * entries),
            (ring.avail_ring_addr, 6 + 2 * entries),
            (ring.used_ring_addr, 6 + 8 * entries),
        ];
        let in_one_region = |(address, bytes)| {
            self.memory.get_slice(GuestAddress(address), bytes).is_ok_and(|it| it.len() == bytes)
        };
        parts.into_iter().all(in_one_region)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_ring_lies_in_one_region() {
        let ranges = [(0, 0x4000), (0x4000, 0x4000)];
        let ranges = ranges.map(|(start, bytes)| (GuestAddress(start), bytes));
        let (file, memory) =
            (tempfile::tempfile().unwrap(), GuestMemory::from_ranges(&ranges).unwrap());
        let device = Device { file: &file, memory: &memory };
        let valid = |descriptors, available, used| {
            let state = QueueState {
                size: 256,
                enabled: true,
                descriptors,
                available,
                used,
                next_available: 0,
                next_used: 0,
            };
            device.is_valid(&ring(&state, true))
        };
        assert!(valid(0x3000, 0x2000, 0x8000 - 6 - 8 * 256), "up to their ends");
        assert!(!valid(0x3010, 0x2000, 0x1000), "neighbours for the guest, not here");
        assert!(!valid(0x1000, 0x3ffe, 0x2000));
        assert!(!valid(0x1000, 0x2000, 0x7ffc));
        assert!(!valid(0x1000, 0x2000, u64::MAX - 3));
    }
}
