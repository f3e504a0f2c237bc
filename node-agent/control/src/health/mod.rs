//! Whether what VMs need of this machine is well: shared storage pools, the links of VM networks, the
//! machine's temperature, the disks of each VM; and what they take of it. The leader hears it with each
//! heartbeat, and `ha-manager` decides.
//!
//! Never: waits for storage on a thread that others need, or does anything about what it finds.

mod disks;
mod heat;
mod machine;
pub mod pool_space;
mod pools;
pub mod raid;
mod sensors;
pub mod smart;
mod uplinks;
mod usage;

use std::sync::Arc;
use std::time::{Duration, Instant};

use cluster::Consistency;
use proto::v1::HotSensor;

use crate::node::Node;
use crate::node::health::HealthReport;
pub use crate::node::health::{Health, HealthReport as Seen, VmUsage as Used};

const LOOK_EVERY: Duration = Duration::from_secs(5);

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
        let seen = HealthReport {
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
