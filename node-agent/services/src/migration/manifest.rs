//! A VM's machine as one node tells another of it, and as snapshots with its memory keep it: what its document leaves open,
//! and what has become of that since the VM was started.

use proto::{ByteSize, HaSpec, LifeSign, VmId, VmSpec};
use serde::{Deserialize, Serialize};

use super::LocalFiles;
use crate::supervisor::{CpuidLeaf, Launch};

/// What another node must know of the VM; the rest it resolves by itself.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Manifest {
    pub spec: VmSpec,
    /// vCPUs that it can have; absent: as the document says.
    #[serde(default)]
    pub(super) cpus_max: Option<u32>,
    /// Memory that its machine was made with.
    pub(super) memory_start: ByteSize,
    pub(super) vm_id: VmId,
    /// Bound by the node lease, as the placement says; absent: as the document says.
    #[serde(default)]
    pub(super) ha: Option<bool>,
    pub(super) cpuid: Vec<CpuidLeaf>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) arch_capabilities: Option<u64>,
    /// The NICs' MAC addresses, in order.
    pub(super) macs: Vec<[u8; 6]>,
    /// Their pairs of queues, in order; absent: as the document says.
    #[serde(default)]
    pub(super) queues: Vec<u16>,
    /// What the target is to make for it, or to have.
    #[serde(default)]
    pub(super) local: LocalFiles,
    /// The sign of life that its guest is to give, once it has.
    #[serde(default)]
    pub(super) heard: Option<LifeSign>,
    /// The VM generation ID of a Q35 machine that was restored from a snapshot.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) generation_id: Option<[u8; 16]>,
}

impl Manifest {
    /// That of a VM that runs: `launch` is what its supervisor says of it.
    pub fn of(launch: Launch) -> Self {
        let (macs, queues) = launch.nics.iter().map(|nic| (nic.mac, nic.queues)).unzip();
        Self {
            spec: launch.spec,
            cpus_max: Some(launch.cpus_max),
            memory_start: launch.memory_start,
            vm_id: launch.vm_id,
            ha: Some(launch.ha),
            cpuid: launch.cpuid,
            arch_capabilities: launch.arch_capabilities,
            macs,
            queues,
            local: LocalFiles::default(),
            heard: None,
            generation_id: launch.pc.generation_id,
        }
    }

    /// How many vCPUs it can have.
    pub(super) fn cpus_room(&self) -> u32 {
        self.cpus_max.unwrap_or_else(|| self.spec.cpus_room())
    }

    /// Has what `launch` describes be the same machine.
    pub fn fit(&self, launch: &mut Launch) {
        for (nic, mac) in launch.nics.iter_mut().zip(&self.macs) {
            nic.mac = *mac;
        }
        for (nic, queues) in launch.nics.iter_mut().zip(&self.queues) {
            nic.queues = *queues;
        }
        launch.ha = self.ha.unwrap_or(launch.ha);
        launch.cpuid.clone_from(&self.cpuid);
        launch.arch_capabilities = self.arch_capabilities;
        launch.pc.generation_id = self.generation_id;
        (launch.cpus_max, launch.memory_start) = (self.cpus_room(), self.memory_start);
    }

    /// Whether a VM with this document has such a machine. What else the document says may differ: how much devices may do,
    /// and all about HA.
    pub fn is_of(&self, spec: &VmSpec) -> bool {
        let machine = |spec: &VmSpec| {
            let mut spec = spec.with_metadata_of(&self.spec);
            // A rename changes these two.
            spec.boot.variables = (!spec.state_images().is_empty()).then(|| spec.variables_name());
            spec.name.clone_from(&self.spec.name);
            spec.ha = HaSpec::default();
            spec.machine = Some(spec.machine_type());
            spec.cpus_max = Some(spec.cpus_room());
            spec.memory_max = Some(spec.most_memory());
            for disk in &mut spec.disks {
                (disk.iops, disk.bandwidth, disk.slot) = (None, None, None);
                disk.backup = None;
            }
            for nic in &mut spec.nics {
                (nic.bandwidth, nic.slot) = (None, None);
            }
            spec
        };
        machine(&self.spec) == machine(spec)
    }
}

#[cfg(test)]
mod tests {
    use proto::Generation;

    use super::*;
    use crate::supervisor::BootFiles;

    fn spec(text: &str) -> VmSpec {
        let text = format!("name = \"a\"\nmemory = \"64MiB\"\n{text}");
        VmSpec::parse(&text).unwrap().get().clone()
    }

    #[test]
    fn a_document_is_of_the_machine_that_it_makes() {
        let disk = "[[disks]]\nimage = \"p/a\"\n";
        let spec_then = spec(disk);
        let launch = Launch {
            name: spec_then.name.clone(),
            vm_id: VmId(uuid::Uuid::nil()),
            generation: Generation(1),
            ha: false,
            cpus_max: spec_then.cpus_room(),
            memory_start: spec_then.memory,
            boot: BootFiles::default(),
            disks: Vec::new(),
            variables: None,
            cdroms: Vec::new(),
            nics: Vec::new(),
            cpuid: Vec::new(),
            arch_capabilities: None,
            deadline_ns: None,
            incoming: None,
            saved: Vec::new(),
            fenced_locks: Vec::new(),
            passthrough: Default::default(),
            pc: Default::default(),
            spec: spec_then,
        };
        let then = Manifest::of(launch);
        for same in [disk.to_owned(), format!("{disk}iops = 100\n[ha]\nenabled = true\n")] {
            assert!(then.is_of(&spec(&same)), "{same}");
        }
        for other in ["cpus = 2\n[[disks]]\nimage = \"p/a\"\n", "[[disks]]\nimage = \"p/b\"\n"] {
            assert!(!then.is_of(&spec(other)), "{other}");
        }
    }
}
