//! What the agent hands in, all resolved to paths and names of this node, and the process's first word back.

use std::net::SocketAddr;
use std::num::NonZeroU64;
use std::path::PathBuf;

use proto_types::{
    ByteSize, DiskCache, DiskFormat, DiskSpec, Generation, LifeSign, Name, VmId, VmSpec,
};
use serde::{Deserialize, Serialize};
use vmm_core::cpuid::{Cpu, CpuMismatch, CpuidEntry, CpuidList, CpuidPolicy};
use vmm_core::machine::{TPM_IMAGE, VARIABLES_IMAGE};
use vmm_core::virtio::{Backing, FencedLock, RateLimits, Writer};

use super::folder::Folder;
use super::passthrough::Passthrough;
use super::tap::Port;

/// The content of the launch file.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProcessLaunch {
    /// The VM.
    pub launch: Launch,
    /// Its folder in the run folder: sockets, logs, exit record.
    pub folder: Folder,
    /// User and group to become; `None`: stay.
    pub uid: Option<u32>,
    /// The cgroup to join.
    pub cgroup: Option<PathBuf>,
}

/// One line of JSON on the start's connection (descriptor 0).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Startup {
    /// The VM runs, or listens for its migration.
    Ready {
        /// Receiving processes: where they listen.
        listen: Option<SocketAddr>,
        /// Receiving processes: SHA-256 of their certificate, hexadecimal.
        fingerprint: Option<String>,
    },
    /// It cannot, and the process ends.
    Failed {
        /// Why, for people.
        reason: String,
    },
    /// Another process holds the lock of one of its disks, and the process ends.
    DiskInUse {
        /// Which, for people.
        reason: String,
    },
}

/// One VM to be started on this node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Launch {
    /// The VM's name.
    pub name: Name,
    /// Its id for life.
    pub vm_id: VmId,
    /// The placement's generation that this process acts for.
    pub generation: Generation,
    /// Bound by the node lease: needs `deadline_ns`.
    pub ha: bool,
    /// The document, for vCPUs, memory and command line.
    pub spec: VmSpec,
    /// vCPUs that it can have until it is started anew; fewer than there are: no more.
    #[serde(default)]
    pub cpus_max: u32,
    /// Memory that its machine is made with, which it keeps until it is started anew. The rest comes and goes while it runs.
    pub memory_start: ByteSize,
    /// Files to boot from.
    pub boot: BootFiles,
    /// Disks in the guest's order.
    pub disks: Vec<DiskFile>,
    /// Where its UEFI firmware keeps its variables.
    #[serde(default)]
    pub variables: Option<DiskFile>,
    /// Images of CD-ROMs.
    #[serde(default)]
    pub cdroms: Vec<PathBuf>,
    /// Network cards in the guest's order.
    pub nics: Vec<Nic>,
    /// The CPUID that the guest sees; empty: all that this host supports.
    pub cpuid: Vec<CpuidLeaf>,
    /// The IA32_ARCH_CAPABILITIES MSR of that baseline; absent: that of the host it booted on.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub arch_capabilities: Option<u64>,
    /// HA VMs: no vCPU and no disk write after this moment (`CLOCK_BOOTTIME`) unless renewed.
    pub deadline_ns: Option<u64>,
    /// Set where the VM is to be received by live migration instead of booted.
    pub incoming: Option<IncomingLaunch>,
    /// The files of a snapshot with memory that the VM goes on from instead of being booted: the machine's state, then its
    /// memory. Empty: none.
    #[serde(default)]
    pub saved: Vec<PathBuf>,
    /// The disk locks of fenced generations that it may pass.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub fenced_locks: Vec<FencedLock>,
    /// Its PCI and USB devices of this node.
    #[serde(default, skip_serializing_if = "Passthrough::is_default")]
    pub passthrough: Passthrough,
    /// What a Q35 machine needs in addition.
    #[serde(default, skip_serializing_if = "PcLaunch::is_default")]
    pub pc: PcLaunch,
}

/// The files and values of a Q35 machine that its document does not contain.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct PcLaunch {
    /// The VM generation ID; absent: derived from the VM's ID.
    pub generation_id: Option<[u8; 16]>,
    /// The video BIOS.
    pub vga_rom: Option<PathBuf>,
    /// The PXE ROM for virtio NICs.
    pub virtio_net_rom: Option<PathBuf>,
    /// The PXE ROM for e1000 NICs.
    pub e1000_rom: Option<PathBuf>,
    /// The state of its TPM.
    pub tpm: Option<DiskFile>,
}

impl PcLaunch {
    fn is_default(&self) -> bool {
        *self == Self::default()
    }
}

/// Boot files as paths of this node.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct BootFiles {
    /// bzImage or PVH ELF.
    pub kernel: Option<PathBuf>,
    /// Initial RAM file system.
    pub initrd: Option<PathBuf>,
    /// Flat firmware: the VM's own, or the node's.
    pub firmware: Option<PathBuf>,
}

/// A disk's image on this node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DiskFile {
    /// Path on this node.
    pub path: PathBuf,
    /// The guest cannot write.
    pub readonly: bool,
    /// The `pool/name` it stands for, for messages.
    pub image: String,
}

/// A network card and the bridge it is plugged into.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Nic {
    /// Bridge interface of this node.
    pub bridge: String,
    /// Physical NIC that a bridge made for it enslaves; empty: none.
    #[serde(default)]
    pub uplink: String,
    /// Unicast.
    pub mac: [u8; 6],
    /// Pairs of queues: the same for as long as the VM runs, wherever it moves.
    #[serde(default = "one")]
    pub queues: u16,
    /// How the agent configures its port on the bridge.
    #[serde(default, skip_serializing_if = "Port::is_default")]
    pub port: Port,
}

fn one() -> u16 {
    1
}

/// One CPUID leaf, as KVM takes it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct CpuidLeaf {
    /// EAX on entry.
    pub function: u32,
    /// ECX on entry, where `flags` says that it matters.
    pub index: u32,
    /// KVM's flags.
    pub flags: u32,
    /// Result.
    pub eax: u32,
    /// Result.
    pub ebx: u32,
    /// Result.
    pub ecx: u32,
    /// Result.
    pub edx: u32,
}

/// The receiving end of a live migration.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct IncomingLaunch {
    /// Names this attempt.
    pub migration_id: String,
    /// SHA-256 of the source's one-off certificate, hexadecimal; no other peer is accepted.
    pub source_fingerprint: String,
    /// Where to listen; port 0 stands for any free one of [`proto_types::MIGRATION_PORTS`].
    pub listen: SocketAddr,
    /// The wire version both sides agreed on.
    pub protocol: u32,
    /// The disks that come with the VM, by number from 0: made for it, and empty.
    #[serde(default)]
    pub disks: Vec<u16>,
    /// The VM may run before all of its memory has come.
    #[serde(default)]
    pub post_copy: bool,
    /// The sign of life that its guest is to give, and has given where it comes from.
    #[serde(default)]
    pub heard: Option<LifeSign>,
}

impl IncomingLaunch {
    /// Begins the ID of a refresh: a migration within one node, which keeps the generation.
    pub const REFRESH: &str = "refresh-";
}

impl Launch {
    /// In whose name it locks its disks. A receiving process runs at the generation that the commit will give it.
    #[must_use]
    pub fn writer(&self) -> Writer {
        let changes_node =
            |it: &IncomingLaunch| !it.migration_id.starts_with(IncomingLaunch::REFRESH);
        let is_raised = self.incoming.as_ref().is_some_and(changes_node);
        let generation = if is_raised { self.generation.next() } else { self.generation };
        Writer { vm_id: self.vm_id, generation, fenced: self.fenced_locks.clone() }
    }

    /// Whether its guest has run before, and does not begin anew.
    #[must_use]
    pub fn goes_on(&self) -> bool {
        self.incoming.is_some() || !self.saved.is_empty()
    }

    /// What its guest sees of a processor; `None`: all that its host has.
    #[must_use]
    pub fn cpu_baseline(&self) -> Option<CpuidList> {
        // A VM with `cpu = "host"` has a list too, if it hides a feature.
        let is_host = self.cpuid.is_empty();
        (!is_host).then(|| CpuidList { entries: self.cpuid.iter().map(entry).collect() })
    }

    /// The CPU model that its machine is made with.
    #[must_use]
    pub fn cpuid_policy(&self) -> CpuidPolicy {
        self.cpu_baseline().map_or(CpuidPolicy::Host, CpuidPolicy::Baseline)
    }

    /// Checks that `host` has the VM's CPU model and can address its current memory. A VM that boots, and not `resumes`,
    /// must also fit into the model's address width.
    ///
    /// # Errors
    /// [`CpuMismatch`] with what the host lacks.
    pub fn check_cpu(&self, host: &Cpu, resumes: bool) -> Result<(), CpuMismatch> {
        let arch_capabilities = self.arch_capabilities;
        let guest = self.cpu_baseline().map(|cpuid| Cpu { cpuid, arch_capabilities });
        if let Some(guest) = &guest {
            host.can_run(guest)?;
        }
        let check =
            if self.spec.is_pc() { CpuidList::check_pc_memory } else { CpuidList::check_memory };
        if resumes {
            return check(&host.cpuid, self.memory_start.0, self.spec.memory.0);
        }
        let model = guest.as_ref().unwrap_or(host);
        if let Err(error) = check(&model.cpuid, self.memory_start.0, self.spec.most_memory().0) {
            tracing::warn!("the VM cannot grow to its `memory_max`: {error}");
        }
        check(&model.cpuid, self.memory_start.0, self.spec.memory.0)
    }

    /// The images that its process knows by numbers: its disks' from 0 on, and those of its UEFI variables and TPM.
    pub fn images(&self) -> impl Iterator<Item = (u16, &DiskFile)> {
        let variables = self.variables.iter().map(|file| (VARIABLES_IMAGE, file));
        let tpm = self.pc.tpm.iter().map(|file| (TPM_IMAGE, file));
        (0..).zip(&self.disks).chain(variables).chain(tpm)
    }

    /// Whether each write to a disk is to be on the storage when it is done, also without HA.
    #[must_use]
    pub fn writes_through(&self, disk: &DiskFile) -> bool {
        self.said_of(disk).is_some_and(|said| said.cache == DiskCache::Writethrough)
    }

    /// How a disk lies in its image.
    #[must_use]
    pub fn format(&self, disk: &DiskFile) -> DiskFormat {
        self.said_of(disk).map_or(DiskFormat::Raw, |said| said.format)
    }

    /// The controller of a disk.
    #[must_use]
    pub fn bus(&self, disk: &DiskFile) -> proto_types::DiskBus {
        self.said_of(disk).map_or(self.spec.default_bus(), |said| self.spec.bus_of(said))
    }

    /// What the document says of a disk: of the firmware's variables, nothing.
    fn said_of(&self, disk: &DiskFile) -> Option<&DiskSpec> {
        self.spec.disks.iter().find(|said| said.image == disk.image)
    }

    /// How much its disks and network cards may do, as the document says.
    pub fn limits(&self) -> impl Iterator<Item = (Backing, RateLimits)> {
        let bytes = |size: Option<ByteSize>| size.and_then(|size| NonZeroU64::new(size.0));
        let disks = self.disks.iter().zip(&self.spec.disks).map(move |(disk, said)| {
            let iops = said.iops.and_then(|iops| NonZeroU64::new(iops.into()));
            let limits = RateLimits { iops, bandwidth: bytes(said.bandwidth) };
            (Backing::Disk(disk.path.clone()), limits)
        });
        let nics = self.nics.iter().zip(&self.spec.nics).map(move |(nic, said)| {
            let limits = RateLimits { iops: None, bandwidth: bytes(said.bandwidth) };
            (Backing::Nic(nic.mac), limits)
        });
        disks.chain(nics)
    }

    /// Leaves out the devices that its process has not: it has lost them, or never got them.
    pub fn keep(&mut self, mut has: Vec<Backing>) {
        let mut is_there = |device: Backing| {
            let found = has.iter().position(|other| *other == device);
            found.map(|at| has.swap_remove(at)).is_some()
        };
        let Self { spec, disks, cdroms, nics, .. } = self;
        keep(disks, &mut spec.disks, |disk| is_there(Backing::Disk(disk.path.clone())));
        keep(cdroms, &mut spec.cdroms, |path| is_there(Backing::Cdrom(path.clone())));
        keep(nics, &mut spec.nics, |nic| is_there(Backing::Nic(nic.mac)));
    }
}

/// KVM_CPUID_FLAG_SIGNIFCANT_INDEX (Documentation/virt/kvm/api.rst, 4.20): the subleaf matters.
const SIGNIFICANT_INDEX: u32 = 1;

fn entry(leaf: &CpuidLeaf) -> CpuidEntry {
    CpuidEntry {
        leaf: leaf.function,
        subleaf: (leaf.flags & SIGNIFICANT_INDEX != 0).then_some(leaf.index),
        eax: leaf.eax,
        ebx: leaf.ebx,
        ecx: leaf.ecx,
        edx: leaf.edx,
    }
}

/// Of devices, and of what the document says of each.
fn keep<T, S>(devices: &mut Vec<T>, said: &mut Vec<S>, is_there: impl FnMut(&T) -> bool) {
    let kept: Vec<bool> = devices.iter().map(is_there).collect();
    let mut of_devices = kept.iter();
    devices.retain(|_| of_devices.next() != Some(&false));
    let mut of_said = kept.iter();
    said.retain(|_| of_said.next() != Some(&false));
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;

    #[test]
    fn what_a_process_has_not_is_left_out() {
        let text = "name = \"a\"\nmemory = \"64MiB\"\ncdroms = [\"p/x\", \"p/x\"]\n[[disks]]\nimage = \"p/a\"\n\
                    [[disks]]\nimage = \"p/b\"\n[[disks]]\nimage = \"p/c\"\niops = 50\ncache = \"writethrough\"\n\
                    format = \"qcow2\"\n";
        let spec = VmSpec::parse(text).unwrap().get().clone();
        let disk = |image: &String| DiskFile {
            path: Path::new("/pool").join(image),
            readonly: false,
            image: image.clone(),
        };
        let mut launch = Launch {
            name: spec.name.clone(),
            vm_id: VmId(uuid::Uuid::nil()),
            generation: Generation(1),
            ha: false,
            cpus_max: 8,
            memory_start: spec.memory,
            boot: BootFiles::default(),
            disks: spec.disks.iter().map(|said| disk(&said.image)).collect(),
            variables: None,
            cdroms: vec![PathBuf::from("/x"); 2],
            nics: Vec::new(),
            cpuid: Vec::new(),
            arch_capabilities: None,
            deadline_ns: None,
            incoming: None,
            saved: Vec::new(),
            fenced_locks: Vec::new(),
            passthrough: Default::default(),
            pc: Default::default(),
            spec,
        };
        let has = ["/pool/p/c", "/pool/p/a", "cloud-init"].map(|path| Backing::Disk(path.into()));
        launch.keep([&has[..], &[Backing::Cdrom("/x".into())]].concat());
        let files: Vec<_> = launch.disks.iter().map(|disk| disk.image.as_str()).collect();
        let said: Vec<_> = launch.spec.disks.iter().map(|disk| disk.image.as_str()).collect();
        assert_eq!((files, said), (vec!["p/a", "p/c"], vec!["p/a", "p/c"]));
        assert_eq!((launch.cdroms.len(), launch.spec.cdroms.len()), (1, 1));
        let limits: Vec<_> = launch.limits().map(|(_, limits)| limits.iops).collect();
        assert_eq!(limits, [None, NonZeroU64::new(50)], "each has its own");
        let through = launch.disks.iter().map(|disk| launch.writes_through(disk));
        assert!(through.eq([false, true]));
        let formats = launch.disks.iter().map(|disk| launch.format(disk));
        assert!(formats.eq([DiskFormat::Raw, DiskFormat::Qcow2]));
    }
}
