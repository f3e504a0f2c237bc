//! What VM processes say of their disks. It is judged elsewhere: see `crate::health`.

use proto::Name;
use proto::v1::FailingDisk;

use super::{Entry, Supervisor};

/// Disks that the storage serves badly, or did, as the VM's process said last.
#[derive(Debug, Clone, PartialEq)]
pub struct VmDisks {
    /// The VM.
    pub name: Name,
    /// The process, which counts from its beginning.
    pub pid: u32,
    /// Never empty.
    pub failing: Vec<FailingDisk>,
}

impl Supervisor {
    /// Those of all VMs here. Never blocks on a process.
    #[must_use]
    pub fn failing_disks(&self) -> Vec<VmDisks> {
        let vms = self.vms();
        let failing = vms.iter().filter_map(|(name, entry)| {
            let Entry::Live(live) = entry else { return None };
            let failing = live.last().failing_disks.clone();
            let (name, pid) = (name.clone(), live.process.pid());
            (!failing.is_empty()).then_some(VmDisks { name, pid, failing })
        });
        failing.collect()
    }
}
