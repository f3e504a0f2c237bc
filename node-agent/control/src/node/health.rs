//! The latest results of the health checks.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Mutex, PoisonError};

use proto::Name;
use proto::v1::{DiskFault, HotSensor, NodeDisk, NodeLink, ResourceUsage};

use super::Hardware;
use super::ended::EndedVms;
use super::vitals::Vitals;

/// What a VM takes of its node.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct VmUsage {
    /// Thousandths of a CPU, over the last minute or so.
    pub cpu_milli: u32,
    /// Resident memory, bytes, falling slowly; 0: not known yet.
    pub memory_bytes: u64,
}

/// What was found when it was last looked.
#[derive(Debug, Clone, Default)]
pub struct HealthReport {
    /// Shared pools that do not answer here, or are not mounted.
    pub pools_lost: BTreeSet<Name>,
    /// VM networks whose link to the outside is down here.
    pub uplinks_down: BTreeSet<Name>,
    /// The machine overheats, or did a moment ago.
    pub hot: Option<HotSensor>,
    /// VMs whose disks fail here although their pools answer.
    pub disk_faults: BTreeMap<Name, DiskFault>,
    /// What VMs take.
    pub usage: BTreeMap<Name, VmUsage>,
}

/// Handle on what was seen last.
#[derive(Debug, Default)]
pub struct Health {
    seen: Mutex<Arc<HealthReport>>,
    pub(crate) vitals: Arc<Vitals>,
    pub ended_vms: EndedVms,
    pub usage: Mutex<Option<ResourceUsage>>,
    /// The cluster links; empty if the node has no extra ones.
    pub links: tokio::sync::watch::Sender<Vec<NodeLink>>,
    /// The physical disks, with their last SMART status.
    pub disks: tokio::sync::watch::Sender<Vec<NodeDisk>>,
    /// A line for each degraded md array or zpool.
    pub(crate) raid_warnings: tokio::sync::watch::Sender<Vec<String>>,
    /// The file system of the data directory is full.
    pub(crate) disk_full: AtomicBool,
    /// Pools that are nearly full or overcommitted, keyed as in `NodeReport`.
    pub(crate) pool_warnings: tokio::sync::watch::Sender<BTreeMap<String, String>>,
    /// The hardware as probed last: KVM can appear or disappear.
    pub hardware: tokio::sync::watch::Sender<Hardware>,
}

impl Health {
    pub fn new(hardware: Hardware) -> Self {
        Self { hardware: tokio::sync::watch::Sender::new(hardware), ..Self::default() }
    }

    /// The last sample of this machine's usage.
    pub fn usage(&self) -> Option<ResourceUsage> {
        *self.usage.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// A line for each physical disk that is failing or worn, and each degraded array. `node` is
    /// this node's name.
    pub(super) fn disk_warnings(&self, node: &Name) -> Vec<String> {
        let warning = |disk: &NodeDisk| {
            let smart = disk.smart.as_ref()?;
            matches!(smart.health.as_str(), "failing" | "worn").then(|| {
                // Only the gravest: the others come and go, and each new text is stored and notified.
                let finding = smart.findings.first().map_or("", String::as_str);
                let health = &smart.health;
                let NodeDisk { name, id, .. } = disk;
                format!("disk {name} ({id}) of node {node} is {health}: {finding}; replace it")
            })
        };
        let arrays = self.raid_warnings.borrow().clone();
        self.disks.borrow().iter().filter_map(warning).chain(arrays).collect()
    }

    /// What was found last.
    #[must_use]
    pub fn look(&self) -> Arc<HealthReport> {
        self.seen.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    pub fn put(&self, seen: HealthReport) {
        *self.seen.lock().unwrap_or_else(PoisonError::into_inner) = Arc::new(seen);
    }
}
