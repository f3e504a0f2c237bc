//! A new VM document, and the values that follow from a document's keys.

use std::collections::BTreeMap;

use super::{BootSpec, CpuModel, HaSpec, NIC_QUEUES_MAX, NicSpec, StartupSpec, VmSpec};
use crate::documents::pc::{NicModel, SmbiosSpec};
use crate::{ByteSize, Name};

/// vCPUs that a VM can have while it runs, where its document does not say.
const CPUS_ROOM: u32 = 8;

impl VmSpec {
    /// The entry of `cdroms` for an empty drive.
    pub const NO_DISC: &'static str = "none";

    /// The images in the CD-ROM drives, without the empty drives.
    pub fn discs(&self) -> impl Iterator<Item = &String> {
        self.cdroms.iter().filter(|image| *image != Self::NO_DISC)
    }

    /// A document with the default of every optional key. It needs something to boot to be valid.
    #[must_use]
    pub fn new(name: Name, memory: ByteSize) -> Self {
        Self {
            name,
            cpus: 1,
            cpus_max: None,
            memory,
            memory_max: None,
            cpu: CpuModel::default(),
            cpu_flags: Vec::new(),
            machine: None,
            os: None,
            display: None,
            tablet: None,
            keyboard: None,
            rtc: None,
            hyperv: None,
            nested: false,
            tpm: None,
            secure_boot: None,
            hugepages: None,
            cpu_pins: Vec::new(),
            cdrom_bus: None,
            cdroms: Vec::new(),
            boot: BootSpec::default(),
            disks: Vec::new(),
            nics: Vec::new(),
            pci: Vec::new(),
            usb: Vec::new(),
            topology: None,
            numa: None,
            smbios: SmbiosSpec::default(),
            cloud_init: None,
            container: None,
            shares: Vec::new(),
            ha: HaSpec::default(),
            description: String::new(),
            tags: Vec::new(),
            vmid: None,
            template: false,
            protected: false,
            startup: StartupSpec::default(),
            snapshots: None,
            proxmox: BTreeMap::new(),
        }
    }

    /// This document with the keys that do not affect the guest taken from `other`.
    #[must_use]
    pub fn with_metadata_of(&self, other: &Self) -> Self {
        Self {
            description: other.description.clone(),
            tags: other.tags.clone(),
            vmid: other.vmid,
            protected: other.protected,
            keyboard: other.keyboard,
            startup: other.startup.clone(),
            snapshots: other.snapshots.clone(),
            proxmox: other.proxmox.clone(),
            ..self.clone()
        }
    }

    /// How many vCPUs it can have while it runs, if it is started now.
    #[must_use]
    pub fn cpus_room(&self) -> u32 {
        let room = if self.has_spare_cpus() { CPUS_ROOM } else { self.cpus };
        self.cpus_max.unwrap_or(room).max(self.cpus)
    }

    /// How many pairs of queues one of its network cards has, if it is started now.
    #[must_use]
    pub fn queues_of(&self, nic: &NicSpec) -> u32 {
        match self.model_of(nic) {
            NicModel::Virtio => nic.queues.unwrap_or(self.cpus.min(NIC_QUEUES_MAX)),
            NicModel::E1000 => 1,
        }
    }

    /// What `memory` can be while the VM runs, if it is started now.
    #[must_use]
    pub fn most_memory(&self) -> ByteSize {
        self.memory_max.unwrap_or(self.memory)
    }

    /// The image, as `pool/name`, in which UEFI firmware keeps its variables: beside the first disk. A VM without
    /// disks keeps none.
    #[must_use]
    pub fn uefi_variables(&self) -> Option<String> {
        let disk = self.disks.first().filter(|_| self.boot.uefi)?;
        let (pool, _) = disk.image.split_once('/')?;
        Some(match &self.boot.variables {
            Some(name) => format!("{pool}/{name}"),
            None => format!("{pool}/{}.efivars", self.name),
        })
    }

    /// The value of `boot.variables`, with its default.
    #[must_use]
    pub fn variables_name(&self) -> String {
        self.boot.variables.clone().unwrap_or_else(|| format!("{}.efivars", self.name))
    }

    /// The image, as `pool/name`, with the state of the VM's TPM. It is named after the UEFI
    /// variables, whether or not the VM has any: `web.tpm` goes with `web.efivars`.
    #[must_use]
    pub fn tpm_state(&self) -> Option<String> {
        let (pool, _) = self.disks.first().filter(|_| self.has_tpm())?.image.split_once('/')?;
        let name = self.variables_name();
        Some(format!("{pool}/{}.tpm", name.strip_suffix(".efivars").unwrap_or(&name)))
    }

    /// The images that the VM writes besides its disks: its UEFI variables and its TPM's state.
    #[must_use]
    pub fn state_images(&self) -> Vec<String> {
        self.uefi_variables().into_iter().chain(self.tpm_state()).collect()
    }
}
