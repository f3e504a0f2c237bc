//! The network device (virtio 1.2 §5.1) on a tap interface, with several pairs of queues, checksum and TSO offload both
//! ways, mergeable receive buffers and guest announce.
//!
//! ```text
//!  receive and transmit queues ─► pairs ─► kernel (vhost-net), or engine (ours) ─► a queue of the tap
//!  control queue ───────────────► control ─► how many pairs are in use
//! ```
//! Frames are the kernel's business: a header or a frame that makes no sense is refused by the tap
//! and dropped, as a wire would.
//!
//! The guest cannot tell who moves its frames, and a saved state does not say: a machine goes on where the kernel has no
//! vhost-net, and the other way round.

mod control;
mod engine;
mod forward;
mod framing;
mod kernel;
mod pairs;
mod receive;
mod tap;

pub(crate) use tap::{HEADER_BYTES as TAP_HEADER_BYTES, TapQueue};
pub use tap::{Tap, TapError};

use std::fs::File;
use std::io;
use std::sync::atomic::{AtomicU16, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use serde::{Deserialize, Serialize};

use self::control::{ControlEngine, Controls};
use self::engine::Throttles;
use self::pairs::{Pairs, Queues};
use self::tap::{OFFLOAD_CSUM, OFFLOAD_TSO_ECN, OFFLOAD_TSO4, OFFLOAD_TSO6};
use super::worker::Worker;
use super::{
    Backing, DeviceError, DeviceQueue, KernelAccess, NicStatus, RateLimits, Run, Signal,
    VirtioDevice,
};

const ID: u16 = 1;
const QUEUE_SIZE: u16 = 256;
const CONTROL_SIZE: u16 = 64;

const F_CSUM: u64 = 1 << 0;
const F_GUEST_CSUM: u64 = 1 << 1;
const F_MTU: u64 = 1 << 3;
const F_MAC: u64 = 1 << 5;
const F_GUEST_TSO4: u64 = 1 << 7;
const F_GUEST_TSO6: u64 = 1 << 8;
const F_GUEST_ECN: u64 = 1 << 9;
const F_HOST_TSO4: u64 = 1 << 11;
const F_HOST_TSO6: u64 = 1 << 12;
const F_HOST_ECN: u64 = 1 << 13;
const F_MRG_RXBUF: u64 = 1 << 15;
const F_STATUS: u64 = 1 << 16;
const F_CTRL_VQ: u64 = 1 << 17;
const F_GUEST_ANNOUNCE: u64 = 1 << 21;
const F_MQ: u64 = 1 << 22;

const S_LINK_UP: u16 = 1;
const S_ANNOUNCE: u16 = 2;

/// A network interface.
#[derive(Debug)]
pub struct NetConfig {
    /// Its other end. The guest can use as many pairs of queues as this has queues.
    pub tap: Tap,
    /// `/dev/vhost-net`, opened once for each of these queues: the kernel moves the frames where it can. Empty: this
    /// process does.
    pub vhost: Vec<File>,
    /// The guest's address.
    pub mac: [u8; 6],
    /// What the guest is told to use, if it is told.
    pub mtu: Option<u16>,
}

#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
struct NetState {
    mac: [u8; 6],
    status: u16,
    /// Pairs of queues that the driver uses.
    pairs: u16,
}

/// The device.
#[derive(Debug)]
pub(crate) struct Net {
    mac: [u8; 6],
    mtu: Option<u16>,
    /// Pairs of queues that there are.
    count: u16,
    pairs: Arc<Mutex<Pairs>>,
    throttles: Arc<Throttles>,
    status: Arc<AtomicU16>,
    /// The restored state had another link, and the driver has not been told yet.
    link_differs: bool,
    /// Features of the driver that runs, to know whether it can announce.
    features: u64,
    control: Option<Worker<ControlEngine>>,
    /// Queues that the driver has set up and cannot use.
    idle: Vec<DeviceQueue>,
}

fn lock(pairs: &Mutex<Pairs>) -> MutexGuard<'_, Pairs> {
    pairs.lock().unwrap_or_else(PoisonError::into_inner)
}

fn link_status(pairs: &Pairs) -> u16 {
    if pairs.has_link() { S_LINK_UP } else { 0 }
}

impl Net {
    pub(crate) fn new(config: NetConfig) -> Self {
        let NetConfig { tap, vhost, mac, mtu } = config;
        let throttles: Arc<Throttles> = Arc::default();
        let pairs = Pairs::new(tap, vhost, throttles.clone());
        let status = Arc::new(AtomicU16::new(link_status(&pairs)));
        Self {
            mac,
            mtu,
            count: pairs.count(),
            pairs: Arc::new(Mutex::new(pairs)),
            throttles,
            status,
            link_differs: false,
            features: 0,
            control: None,
            idle: Vec::new(),
        }
    }

    /// The pairs that a driver knows of. Its control queue is right behind them (virtio 1.2 §5.1.2).
    fn pairs_known(&self, features: u64) -> u16 {
        if features & F_MQ == 0 { 1 } else { self.count }
    }

    fn begin(
        &self,
        pairs: Vec<Queues>,
        control: Option<DeviceQueue>,
        features: u64,
        signal: Arc<Signal>,
    ) -> io::Result<Worker<ControlEngine>> {
        let errors = lock(&self.pairs).start(pairs, features, signal.clone())?;
        let (pairs, status) = (self.pairs.clone(), self.status.clone());
        let controls = Controls { pairs, status, several: features & F_MQ != 0 };
        let engine = ControlEngine { queue: control, controls, errors, signal };
        Worker::start("net-control", engine)
    }
}

/// A MAC address as people write it.
pub(super) fn mac_text(mac: [u8; 6]) -> String {
    mac.map(|octet| format!("{octet:02x}")).join(":")
}

/// Which offloads of the tap the guest's features allow.
fn offloads(features: u64) -> libc::c_uint {
    if features & F_GUEST_CSUM == 0 {
        return 0;
    }
    let take =
        |feature: u64, offload: libc::c_uint| if features & feature == 0 { 0 } else { offload };
    let segments = take(F_GUEST_TSO4, OFFLOAD_TSO4) | take(F_GUEST_TSO6, OFFLOAD_TSO6);
    // By itself it says nothing, and the tap refuses it.
    let ecn = if segments == 0 { 0 } else { take(F_GUEST_ECN, OFFLOAD_TSO_ECN) };
    OFFLOAD_CSUM | segments | ecn
}

impl VirtioDevice for Net {
    fn id(&self) -> u16 {
        ID
    }

    fn class(&self) -> [u8; 3] {
        [0x02, 0x00, 0x00]
    }

    fn features(&self) -> u64 {
        let checksum = F_CSUM | F_GUEST_CSUM;
        let to_guest = F_GUEST_TSO4 | F_GUEST_TSO6 | F_GUEST_ECN | F_MRG_RXBUF;
        let from_guest = F_HOST_TSO4 | F_HOST_TSO6 | F_HOST_ECN;
        let control = F_MAC | F_STATUS | F_CTRL_VQ | F_GUEST_ANNOUNCE;
        let several = if self.count > 1 { F_MQ } else { 0 };
        checksum | to_guest | from_guest | control | several | self.mtu.map_or(0, |_| F_MTU)
    }

    fn queue_sizes(&self) -> Vec<u16> {
        let mut sizes = vec![QUEUE_SIZE; 2 * usize::from(self.count)];
        sizes.push(CONTROL_SIZE);
        sizes
    }

    fn config(&self) -> Vec<u8> {
        let mut bytes = self.mac.to_vec();
        bytes.extend_from_slice(&self.status.load(Ordering::Acquire).to_le_bytes());
        bytes.extend_from_slice(&self.count.to_le_bytes());
        bytes.extend_from_slice(&self.mtu.unwrap_or(0).to_le_bytes());
        bytes
    }

    fn start(&mut self, run: Run) -> Result<(), DeviceError> {
        let device = run.signal.name().to_owned();
        let offload = offloads(run.features);
        if let Err(source) = lock(&self.pairs).set_offload(offload) {
            return Err(DeviceError::Backend { device, what: "TUNSETOFFLOAD", source });
        }
        self.features = run.features;
        if std::mem::take(&mut self.link_differs) {
            run.signal.config_changed();
        }
        let mut queues = run.queues.into_iter();
        let count = self.pairs_known(run.features);
        let mut next = || queues.next().flatten();
        let pairs = (0..count).map(|_| [next(), next()]).collect();
        let control = next();
        self.idle = queues.flatten().collect();
        let control = self.begin(pairs, control, run.features, run.signal);
        self.control = Some(control.map_err(|source| DeviceError::Worker { device, source })?);
        Ok(())
    }

    /// Only the control queue, for FreeBSD 12. Drivers post receive buffers before they can handle a frame.
    fn serves_early(&self, queue: u16, features: u64) -> bool {
        queue == 2 * self.pairs_known(features)
    }

    fn stop(&mut self) -> Vec<DeviceQueue> {
        // First: it might begin with another pair.
        let control = self.control.take().and_then(Worker::stop);
        let mut queues = lock(&self.pairs).stop();
        queues.extend(control.and_then(|engine| engine.queue));
        queues.append(&mut self.idle);
        queues
    }

    fn reset(&mut self) {
        self.features = 0;
        self.link_differs = false;
        self.status.store(link_status(&lock(&self.pairs)), Ordering::Release);
        lock(&self.pairs).set_used(1);
    }

    fn backing(&self) -> Option<Backing> {
        Some(Backing::Nic(self.mac))
    }

    fn limit(&self, limits: RateLimits) {
        self.throttles.receive.set(limits);
        self.throttles.transmit.set(limits);
        lock(&self.pairs).set_limited(limits != RateLimits::default());
    }

    fn set_link(&mut self, is_up: bool) -> bool {
        let mut pairs = lock(&self.pairs);
        if pairs.has_link() == is_up {
            return false;
        }
        pairs.set_link(is_up);
        self.status.fetch_xor(S_LINK_UP, Ordering::AcqRel);
        true
    }

    fn limits_reached(&self) -> u64 {
        self.throttles.reached.load(Ordering::Relaxed)
    }

    fn nic(&self) -> Option<NicStatus> {
        // A queue that changes hands may wait for memory of the VM that is not here yet.
        let pairs = self.pairs.try_lock().ok()?;
        Some(NicStatus { mac: self.mac, queues: pairs.used(), vhost: pairs.in_kernel() })
    }

    fn set_kernel_access(&mut self, access: &KernelAccess) {
        lock(&self.pairs).set_access(access);
    }

    fn prepare(&mut self) {
        lock(&self.pairs).prepare();
    }

    fn prepare_start(&mut self, features: u64) {
        // The kernel reconfigures the bridge only when they change. `start` sets them again and reports a failure.
        let _ = lock(&self.pairs).set_offload(offloads(features));
    }

    fn vectors_changed(&mut self) {
        lock(&self.pairs).set_vectors();
    }

    fn forward_frames(&mut self) {
        lock(&self.pairs).taps().for_each(|queue| forward::forward(queue, self.mac));
    }

    fn announce(&mut self, signal: &Signal) {
        let able = F_GUEST_ANNOUNCE | F_STATUS;
        if self.features & able == able {
            self.status.fetch_or(S_ANNOUNCE, Ordering::AcqRel);
            signal.config_changed();
        }
    }

    fn save(&self) -> Vec<u8> {
        let (mac, status) = (self.mac, self.status.load(Ordering::Acquire));
        let state = NetState { mac, status, pairs: lock(&self.pairs).used() };
        // Plain numbers always encode.
        let mut bytes = postcard::to_vec(&state).unwrap_or_default();
        // The announced MTU follows, if there is one: older versions neither write nor read it.
        bytes.extend(self.mtu.into_iter().flat_map(u16::to_le_bytes));
        bytes
    }

    fn restore(&mut self, _version: u16, state: &[u8]) -> Result<(), DeviceError> {
        let refuse = |reason| DeviceError::State { device: "network interface".to_owned(), reason };
        let (state, rest) = crate::decode::first::<NetState>(state).map_err(refuse)?;
        if state.mac != self.mac {
            let reason = format!(
                "its address is {}, here it is {}",
                mac_text(state.mac),
                mac_text(self.mac)
            );
            return Err(refuse(reason));
        }
        if !lock(&self.pairs).set_used(state.pairs) {
            let (used, here) = (state.pairs, self.count);
            return Err(refuse(format!("it uses {used} queue pairs, but this device has {here}")));
        }
        // The guest keeps what it was told at its start, whatever the MTU of this host's bridge.
        self.mtu = rest.first_chunk().copied().map(u16::from_le_bytes);
        // The link is not the state's: it may have changed since a snapshot.
        let link = link_status(&lock(&self.pairs));
        self.link_differs = state.status & S_LINK_UP != link;
        self.status.store((state.status & S_ANNOUNCE) | link, Ordering::Release);
        Ok(())
    }
}

#[cfg(test)]
mod tests;
#[cfg(test)]
mod vhost_tests;
