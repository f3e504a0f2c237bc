//! Whether what VMs need of this machine is well: shared storage pools, the links of VM networks, the
//! machine's temperature, the disks of each VM; and what they take of it. The leader hears it with each
//! heartbeat, and `ha-manager` decides.
//!
//! Never: waits for storage on a thread that others need, or does anything about what it finds.

mod disks;
mod heat;
mod machine;
pub(crate) mod pool_space;
mod pools;
mod sensors;
mod uplinks;
mod usage;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use cluster::Consistency;
use proto::Name;
use proto::v1::{DiskFault, HotSensor, ResourceUsage};

pub use usage::Used;

use crate::node::Node;

const LOOK_EVERY: Duration = Duration::from_secs(5);

/// What was found when it was last looked.
#[derive(Debug, Clone, Default)]
pub struct Seen {
    /// Shared pools that do not answer here, or are not mounted.
    pub pools_lost: BTreeSet<Name>,
    /// VM networks whose link to the outside is down here.
    pub uplinks_down: BTreeSet<Name>,
    /// The machine overheats, or did a moment ago.
    pub hot: Option<HotSensor>,
    /// VMs whose disks fail here although their pools answer.
    pub disk_faults: BTreeMap<Name, DiskFault>,
    /// What VMs take.
    pub usage: BTreeMap<Name, Used>,
}

/// Handle on what was seen last.
#[derive(Debug, Default)]
pub struct Health {
    seen: Mutex<Arc<Seen>>,
    usage: Mutex<Option<ResourceUsage>>,
    /// The file system of the data directory is full.
    pub(crate) disk_full: AtomicBool,
    /// Pools that are nearly full or overcommitted, keyed as in `NodeReport`.
    pub(crate) pool_warnings: tokio::sync::watch::Sender<BTreeMap<String, String>>,
    /// The hardware as probed last: KVM can appear or disappear.
    pub(crate) hardware: tokio::sync::watch::Sender<crate::node::Hardware>,
}

impl Health {
    pub(crate) fn new(hardware: crate::node::Hardware) -> Self {
        Self { hardware: tokio::sync::watch::Sender::new(hardware), ..Self::default() }
    }

    /// The last sample of this machine's usage.
    pub(crate) fn usage(&self) -> Option<ResourceUsage> {
        *self.usage.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// What was found last.
    #[must_use]
    pub fn look(&self) -> Arc<Seen> {
        self.seen.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    fn put(&self, seen: Seen) {
        *self.seen.lock().unwrap_or_else(PoisonError::into_inner) = Arc::new(seen);
    }
}

/// Looks, for the agent's life.
pub async fn follow(node: Arc<Node>) {
    // Side by side, so that a slow sample does not delay the checks.
    tokio::join!(check(&node), sample(&node));
}

async fn sample(node: &Node) {
    let mut monitor = machine::Monitor::default();
    loop {
        monitor.poll(node).await;
        tokio::time::sleep(LOOK_EVERY).await;
    }
}

async fn check(node: &Arc<Node>) {
    let mut pools = pools::Probes::default();
    let mut uplinks = uplinks::Links::default();
    let mut thermometer = heat::Thermometer::default();
    let mut disks = disks::Watch::default();
    let mut meter = usage::Meter::default();
    let mut ticks = tokio::time::interval(LOOK_EVERY);
    ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    loop {
        ticks.tick().await;
        let at = Consistency::Stale;
        let (all, networks) = (node.store.open_pools(at).await, node.store.networks(at).await);
        let (Ok(all), Ok(networks)) = (all, networks) else { continue };
        let records: Vec<_> = all.records().cloned().collect();
        let document = node.store.node_document(&node.name(), at).await.unwrap_or_default();
        let now = Instant::now();
        let pools_lost = pools.look(&all, &node.name(), now);
        let seen = Seen {
            uplinks_down: uplinks.look(&networks),
            hot: thermometer.look(document.temperature_limit, now),
            disk_faults: disks.look(&node.supervisor.failing_disks(), &records, &pools_lost, now),
            usage: meter.look(&node.supervisor.running(), now),
            pools_lost,
        };
        let before = node.health.look();
        tell_heat(before.hot.as_ref(), seen.hot.as_ref());
        for (vm, fault) in &seen.disk_faults {
            if !before.disk_faults.contains_key(vm) {
                tracing::warn!(%vm, image = %fault.image, "its disk fails: {}", fault.error);
            }
        }
        for pool in seen.pools_lost.difference(&before.pools_lost) {
            tracing::warn!(%pool, "this storage pool does not answer: VMs that use it move away");
        }
        for pool in before.pools_lost.difference(&seen.pools_lost) {
            tracing::info!(%pool, "this storage pool answers again");
        }
        for network in seen.uplinks_down.difference(&before.uplinks_down) {
            tracing::warn!(%network, "its uplink is down: HA VMs that use it move away");
        }
        for network in before.uplinks_down.difference(&seen.uplinks_down) {
            tracing::info!(%network, "its uplink is up again");
        }
        node.health.put(seen);
    }
}

fn tell_heat(before: Option<&HotSensor>, now: Option<&HotSensor>) {
    match (before, now) {
        (None, Some(HotSensor { sensor, celsius, limit_celsius, .. })) => {
            tracing::warn!(
                "this machine overheats: {sensor} is at {celsius} °C, its limit is {limit_celsius} °C"
            );
        }
        (Some(_), None) => tracing::info!("this machine is cool again"),
        (None, None) | (Some(_), Some(_)) => {}
    }
}
