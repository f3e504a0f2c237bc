//! This node's queue of repairs, and its bandwidth budget.
//!
//! One job moves data at a time. DRBD's resyncs go first, one after the other, because each soon gives a
//! disk its second copy back. The queue is lost at a restart: it orders work, and is not needed for safety.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use proto_types::Name;

use super::device::{Connection, Device};
use super::lock;
use super::record::MINORS;
use crate::block::Context;

/// The activity of a job that waits for another.
pub const QUEUED: &str = "queued";
/// A resync of less ends sooner than it could be paused.
const SHORT_RESYNC_BYTES: u64 = 4 << 20;
/// A resync of more lets the others go first.
const LONG_RESYNC_BYTES: u64 = 1 << 30;

/// The order of jobs. A job yields to a more urgent one also after it has begun.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Priority {
    /// A disk or a snapshot has one copy.
    Repair,
    Move,
    Verify,
    /// Sends nothing, so it neither waits nor holds up another job.
    Local,
}

/// What a job is doing, for the status.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Activity {
    pub(super) text: String,
    pub(super) done_bytes: u64,
    pub(super) total_bytes: u64,
}

#[derive(Debug)]
struct Entry {
    pool: Name,
    volume: String,
    activity: Activity,
    is_aside: bool,
}

static LINE: Mutex<BTreeMap<(Priority, u64), Entry>> = Mutex::new(BTreeMap::new());
static ARRIVALS: AtomicU64 = AtomicU64::new(0);
/// When the bytes that were spent so far are paid for.
static PAID_AT: Mutex<Option<Instant>> = Mutex::new(None);

/// A place in the queue, until it is dropped.
#[derive(Debug)]
pub struct Ticket((Priority, u64));

impl Ticket {
    /// `volume` is the id in the disk's record.
    pub fn new(context: &Context, volume: &str, priority: Priority) -> Self {
        let place = (priority, ARRIVALS.fetch_add(1, Ordering::Relaxed));
        let (pool, volume) = (context.name.clone(), volume.to_owned());
        lock(&LINE)
            .insert(place, Entry { pool, volume, activity: Activity::default(), is_aside: false });
        Self(place)
    }

    pub fn is_first(&self) -> bool {
        lock(&LINE).range(..self.0).all(|(_, entry)| entry.is_aside)
    }

    /// Lets the other jobs go first during `wait`.
    pub(super) fn step_aside<T>(&self, wait: impl FnOnce() -> T) -> T {
        let set = |is_aside| lock(&LINE).get_mut(&self.0).map(|entry| entry.is_aside = is_aside);
        set(true);
        let result = wait();
        set(false);
        result
    }

    pub fn begin(&self, text: &str, total_bytes: u64) {
        if let Some(entry) = lock(&LINE).get_mut(&self.0) {
            entry.activity = Activity { text: text.to_owned(), done_bytes: 0, total_bytes };
        }
    }

    pub fn advance(&self, bytes: u64) {
        if let Some(Entry { activity, .. }) = lock(&LINE).get_mut(&self.0) {
            activity.done_bytes += bytes;
            activity.total_bytes = activity.total_bytes.max(activity.done_bytes);
        }
    }
}

impl Drop for Ticket {
    fn drop(&mut self) {
        lock(&LINE).remove(&self.0);
    }
}

/// `yields`: DRBD resynchronizes another volume.
pub(super) fn activity(context: &Context, volume: &str, yields: bool) -> Activity {
    let line = lock(&LINE);
    let found = line.iter().find(|(_, it)| it.pool == context.name && it.volume == volume);
    let Some((place, entry)) = found else { return Activity::default() };
    let mut activity = entry.activity.clone();
    let is_behind = line.range(..place).any(|(_, ahead)| !ahead.is_aside);
    if (is_behind || yields) && place.0 != Priority::Local {
        QUEUED.clone_into(&mut activity.text);
    }
    activity
}

/// Waits until the node's budget allows `bytes` more. Sending and receiving share it.
pub fn spend(bytes: u64, bytes_per_second: u64) {
    let now = Instant::now();
    let start = {
        let mut paid_at = lock(&PAID_AT);
        let start = paid_at.map_or(now, |at| at.max(now));
        *paid_at = Some(start + Duration::from_secs_f64(bytes as f64 / bytes_per_second as f64));
        start
    };
    std::thread::sleep(start - now);
}

/// Both nodes of a resync rank it alike, so that the first one in the cluster always runs.
fn rank(minor: u32, device: &Device) -> Option<(bool, u32)> {
    let counts = MINORS.contains(&minor)
        && device.connection == Connection::Resync
        && device.out_of_sync_bytes > SHORT_RESYNC_BYTES;
    counts.then_some((device.out_of_sync_bytes > LONG_RESYNC_BYTES, minor))
}

fn first_rank(devices: &BTreeMap<u32, Device>) -> Option<(bool, u32)> {
    let runnable = devices.iter().filter(|(_, device)| !device.is_paused_by_peer);
    runnable.filter_map(|(minor, device)| rank(*minor, device)).min()
}

/// The minor whose resync has this node's budget.
pub(super) fn running_resync(devices: &BTreeMap<u32, Device>) -> Option<u32> {
    first_rank(devices).map(|(_, minor)| minor)
}

pub(super) fn is_resyncing() -> bool {
    Device::all().is_ok_and(|devices| running_resync(&devices).is_some())
}

pub(super) fn resync_must_wait(devices: &BTreeMap<u32, Device>, minor: u32) -> bool {
    let own = devices.get(&minor).and_then(|device| rank(minor, device));
    first_rank(devices).zip(own).is_some_and(|(first, own)| first < own)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_resync_runs_and_a_long_one_goes_last() {
        let resync = |mib: u64| Device {
            connection: Connection::Resync,
            out_of_sync_bytes: mib << 20,
            ..Device::UNCONFIGURED
        };
        let sizes = [(1000, 9000), (1001, 100), (1002, 50), (1003, 1)];
        let mut devices = BTreeMap::from(sizes.map(|(minor, mib)| (minor, resync(mib))));
        let waiting = |devices: &_| sizes.map(|(minor, _)| resync_must_wait(devices, minor));
        assert_eq!(waiting(&devices), [true, false, true, false]);
        // A resync that waits on its other node leaves this node's budget to the next.
        devices.insert(1001, Device { is_paused_by_peer: true, ..resync(100) });
        assert_eq!(waiting(&devices), [true, false, false, false]);
        assert_eq!(running_resync(&devices), Some(1002));
    }
}
