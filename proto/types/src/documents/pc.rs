//! The machine type and virtual hardware of a VM, and the defaults that `os` selects.
//!
//! Invariant: the defaults of a machine type never change, because stored documents rely on them.

use super::vm::{CPUS_MAX, DiskSpec, LARGE_CPUS_MAX, NicSpec, VmSpec};
use crate::schema::{table, words};
use crate::{Level, Name, VmId};

words! {
    /// The chipset and platform devices that a guest sees.
    pub enum MachineType {
        /// The minimal machine: virtio devices and a serial console.
        Virt = "virt",
        /// A Q35 PC without a version. Creating a VM replaces it with the newest version.
        Q35 = "q35",
        /// Version 1 of the Q35 PC.
        Q35V1 = "q35-1",
        /// Version 2 of the Q35 PC.
        Q35V2 = "q35-2",
    }

    /// The family of the guest's operating system.
    pub enum GuestOs {
        /// Linux.
        Linux = "linux",
        /// Windows.
        Windows = "windows",
        /// FreeBSD, OpenBSD or NetBSD.
        Bsd = "bsd",
        /// Any other system.
        Other = "other",
    }

    /// A display adapter.
    pub enum DisplayKind {
        /// Standard VGA.
        Vga = "vga",
        /// No display.
        None = "none",
    }

    /// The controller of a disk.
    pub enum DiskBus {
        /// virtio-blk.
        Virtio = "virtio",
        /// virtio-scsi.
        Scsi = "scsi",
        /// AHCI.
        Sata = "sata",
    }

    /// The controller of the CD-ROM drives.
    pub enum CdromBus {
        /// virtio-scsi.
        Scsi = "scsi",
        /// AHCI.
        Sata = "sata",
    }

    /// The model of a NIC.
    pub enum NicModel {
        /// virtio-net.
        Virtio = "virtio",
        /// Intel 82540EM.
        E1000 = "e1000",
    }

    /// The time that the real-time clock starts with.
    pub enum RtcBase {
        /// UTC.
        Utc = "utc",
        /// The node's local time.
        Local = "local",
    }
}

impl MachineType {
    /// The version that new VMs get for `q35` at the highest feature level.
    pub const NEWEST_Q35: Self = Self::Q35V2;

    /// The version that new VMs get for `q35` in a cluster at `level`.
    #[must_use]
    pub fn newest_q35_at(level: Level) -> Self {
        if level >= Level::TWO { Self::Q35V2 } else { Self::Q35V1 }
    }
}

table! {
    /// The system information that the guest reads from SMBIOS (DMI).
    #[derive(Default)]
    pub struct SmbiosSpec {
        /// System UUID. A clone does not inherit it.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        uuid: Option<String>, otherwise "the ID of the VM",
            where "a UUID, for example 7b10d7af-b932-4c66-b2c3-3996152ec465" => |uuid| {
                uuid.as_deref().is_none_or(|uuid| uuid::Uuid::try_parse(uuid).is_ok())
            };
        /// Serial number.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        serial: Option<String>, otherwise "none",
            where "1 to 255 bytes, no control characters" => |text| is_smbios_text(text);
        /// Manufacturer.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        manufacturer: Option<String>, otherwise "Holdfast",
            where "1 to 255 bytes, no control characters" => |text| is_smbios_text(text);
        /// Product name.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        product: Option<String>, otherwise "a name for the machine type",
            where "1 to 255 bytes, no control characters" => |text| is_smbios_text(text);
        /// Product version.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        version: Option<String>, otherwise "the machine type",
            where "1 to 255 bytes, no control characters" => |text| is_smbios_text(text);
        /// SKU number.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        sku: Option<String>, otherwise "none",
            where "1 to 255 bytes, no control characters" => |text| is_smbios_text(text);
        /// Product family.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        family: Option<String>, otherwise "none",
            where "1 to 255 bytes, no control characters" => |text| is_smbios_text(text);
    }

    /// How the vCPUs are grouped. The number of cores in a socket is `cpus_max`, or else `cpus`,
    /// divided by `sockets` and `threads`.
    pub struct TopologySpec {
        /// Number of sockets.
        #[serde(default = "one")]
        sockets: u32, default "1", where "1 to 64" => |count| (1..=CPUS_MAX).contains(count);
        /// Number of threads in a core.
        #[serde(default = "one")]
        threads: u32, default "1", where "1 or 2" => |count| (1..=2).contains(count);
    }

    /// The NUMA nodes of the guest. Each gets an equal share of the vCPUs and of the memory.
    pub struct NumaSpec {
        /// Number of NUMA nodes that the guest sees.
        #[serde(default = "one")]
        nodes: u32, default "1", where "1 to 8" => |count| (1..=8).contains(count);
        /// For each NUMA node of the guest, the host's NUMA node that provides its memory.
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        host_nodes: Vec<u32>, default "[]",
            where "node numbers from 0 to 63" => |nodes| nodes.iter().all(|node| *node < 64);
    }

    /// A device of the node that is passed through to the guest.
    pub struct Passthrough {
        /// Name of the device's mapping in mappings.toml.
        mapping: String, required,
            where "the name of a mapping" => |name| name.parse::<Name>().is_ok();
        /// Option ROM of a PCI device on `q35-2`: "none", or a file in /usr/local/share/holdfast/roms
        /// on the node. USB devices have none.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        rom: Option<String>, otherwise "the device's own",
            where "none, or a file name of letters, digits, `-`, `_` and `.` that ends in .rom" => |rom| {
                rom.as_deref().is_none_or(|rom| rom == Passthrough::NO_ROM || is_rom_file(rom))
            };
    }
}

impl Passthrough {
    /// The value of `rom` that hides the device's option ROM.
    pub const NO_ROM: &str = "none";
}

fn is_rom_file(name: &str) -> bool {
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte);
    name.len() <= 255 && name.ends_with(".rom") && name.bytes().all(is_plain)
}

fn one() -> u32 {
    1
}

fn is_smbios_text(text: &Option<String>) -> bool {
    text.as_deref()
        .is_none_or(|text| (1..=255).contains(&text.len()) && !text.contains(char::is_control))
}

/// A device to boot from, by its index in `disks`, `cdroms` or `nics`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum BootDevice {
    /// A disk.
    Disk(usize),
    /// A CD-ROM drive.
    Cdrom(usize),
    /// A NIC, by PXE.
    Nic(usize),
}

/// Splits an entry of `boot.order` into the kind of device and the optional index.
pub(super) fn boot_entry(entry: &str) -> Option<(&str, Option<usize>)> {
    let kind = entry.trim_end_matches(|letter: char| letter.is_ascii_digit());
    let index = match &entry[kind.len()..] {
        "" => None,
        digits => Some(usize::from(digits.parse::<u8>().ok()?)),
    };
    ["disk", "cdrom", "nic"].contains(&kind).then_some((kind, index))
}

/// The effective hardware. Use these methods instead of the optional keys of the same name.
impl VmSpec {
    /// The machine type, with its version. A stored `q35` always means version 1.
    #[must_use]
    pub fn machine_type(&self) -> MachineType {
        match (self.machine, self.os) {
            (Some(MachineType::Virt), _) | (None, None) => MachineType::Virt,
            (Some(MachineType::Q35 | MachineType::Q35V1) | None, _) => MachineType::Q35V1,
            (Some(MachineType::Q35V2), _) => MachineType::Q35V2,
        }
    }

    /// Whether the machine is a Q35 PC.
    #[must_use]
    pub fn is_pc(&self) -> bool {
        self.machine_type() != MachineType::Virt
    }

    fn is_windows_pc(&self) -> bool {
        self.is_pc() && self.os == Some(GuestOs::Windows)
    }

    /// Whether the guest is assumed to have virtio drivers.
    fn prefers_virtio(&self) -> bool {
        !self.is_pc() || matches!(self.os, None | Some(GuestOs::Linux))
    }

    /// Whether the VM has a VGA adapter, and so a graphical console.
    #[must_use]
    pub fn has_display(&self) -> bool {
        self.display.map_or(self.is_pc(), |display| display == DisplayKind::Vga)
    }

    /// Whether the VM has a USB tablet.
    #[must_use]
    pub fn has_tablet(&self) -> bool {
        self.tablet.unwrap_or(self.has_display())
    }

    /// The bus of a disk that names none.
    #[must_use]
    pub fn default_bus(&self) -> DiskBus {
        if self.prefers_virtio() { DiskBus::Virtio } else { DiskBus::Sata }
    }

    /// The bus of one of the VM's disks.
    #[must_use]
    pub fn bus_of(&self, disk: &DiskSpec) -> DiskBus {
        disk.bus.unwrap_or(self.default_bus())
    }

    /// The bus of the CD-ROM drives.
    #[must_use]
    pub fn bus_of_cdroms(&self) -> CdromBus {
        self.cdrom_bus.unwrap_or(if self.is_pc() { CdromBus::Sata } else { CdromBus::Scsi })
    }

    /// The model of one of the VM's NICs.
    #[must_use]
    pub fn model_of(&self, nic: &NicSpec) -> NicModel {
        nic.model.unwrap_or(if self.prefers_virtio() { NicModel::Virtio } else { NicModel::E1000 })
    }

    /// Whether the real-time clock starts with the node's local time.
    #[must_use]
    pub fn has_local_rtc(&self) -> bool {
        self.rtc.map_or(self.is_windows_pc(), |rtc| rtc == RtcBase::Local)
    }

    /// Whether the guest sees the Hyper-V enlightenments.
    #[must_use]
    pub fn has_hyperv(&self) -> bool {
        self.hyperv.unwrap_or(self.is_windows_pc())
    }

    /// Whether the VM has a TPM.
    #[must_use]
    pub fn has_tpm(&self) -> bool {
        self.tpm.unwrap_or(self.is_windows_pc() && self.uefi_variables().is_some())
    }

    /// Whether the firmware enforces Secure Boot.
    #[must_use]
    pub fn has_secure_boot(&self) -> bool {
        self.secure_boot.unwrap_or(self.is_windows_pc() && self.uefi_variables().is_some())
    }

    /// Whether all guest memory stays allocated, which rules out the balloon and virtio-mem.
    #[must_use]
    pub fn has_fixed_memory(&self) -> bool {
        !self.pci.is_empty() || self.hugepages.is_some()
    }

    /// Whether the VM has room for more vCPUs although `cpus_max` is not set.
    pub(super) fn has_spare_cpus(&self) -> bool {
        self.prefers_virtio() && self.topology.is_none() && self.fixes_cpus().is_none()
    }

    /// The most vCPUs that its machine type allows.
    #[must_use]
    pub fn cpus_limit(&self) -> u32 {
        if self.machine_type() == MachineType::Q35V2 { LARGE_CPUS_MAX } else { CPUS_MAX }
    }

    /// The key that rules out vCPU hot-plug.
    #[must_use]
    pub fn fixes_cpus(&self) -> Option<&'static str> {
        let keys = [
            ("secure_boot", self.has_secure_boot()),
            ("cpu_pins", !self.cpu_pins.is_empty()),
            ("numa", self.numa.is_some()),
            ("cpus", self.cpus > CPUS_MAX),
        ];
        keys.into_iter().find_map(|(key, is_set)| is_set.then_some(key))
    }

    /// Sockets, cores in a socket and threads in a core, of a machine with room for `vcpus_max`.
    #[must_use]
    pub fn cpu_topology(&self, vcpus_max: u32) -> (u32, u32, u32) {
        let (sockets, threads) = match (&self.topology, &self.numa) {
            (Some(topology), _) => (topology.sockets, topology.threads),
            (None, Some(numa)) => (numa.nodes, 1),
            (None, None) => (1, 1),
        };
        (sockets, vcpus_max / sockets.saturating_mul(threads).max(1), threads)
    }

    /// The SMBIOS system UUID.
    #[must_use]
    pub fn system_uuid(&self, vm_id: VmId) -> uuid::Uuid {
        let given = self.smbios.uuid.as_deref().and_then(|text| uuid::Uuid::try_parse(text).ok());
        given.unwrap_or(vm_id.0)
    }

    /// The devices that the firmware tries, in order and each once.
    #[must_use]
    pub fn boot_devices(&self) -> Vec<BootDevice> {
        let mut entries: Vec<_> = self.boot.order.iter().filter_map(|it| boot_entry(it)).collect();
        if entries.is_empty() {
            entries = vec![("disk", None), ("cdrom", None)];
        }
        let mut devices = Vec::new();
        for (kind, wanted) in entries {
            let (count, device): (usize, fn(usize) -> BootDevice) = match kind {
                "disk" => (self.disks.len(), BootDevice::Disk),
                "cdrom" => (self.cdroms.len(), BootDevice::Cdrom),
                _ => (self.nics.len(), BootDevice::Nic),
            };
            for index in (0..count).filter(|index| wanted.is_none_or(|it| it == *index)) {
                if !devices.contains(&device(index)) {
                    devices.push(device(index));
                }
            }
        }
        devices
    }

    /// Whether the boot order includes a NIC.
    #[must_use]
    pub fn boots_from_network(&self) -> bool {
        self.boot_devices().iter().any(|device| matches!(device, BootDevice::Nic(_)))
    }
}
