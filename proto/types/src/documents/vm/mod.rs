//! The VM document: what a person writes to describe a VM, and the proof that it makes sense.

mod boot;
mod cpu_model;
mod disk;
mod lifecycle;
mod nic;
mod spec;
mod validate;

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

pub use boot::{BootSpec, CMDLINE_MAX};
pub use cpu_model::CpuModel;
pub use disk::{DiskCache, DiskFormat, DiskSpec};
pub use lifecycle::{HaSpec, StartupSpec};
pub use nic::{NIC_QUEUES_MAX, NicSpec};
pub use validate::ValidatedVmSpec;

use super::cloud_init::CloudInitSpec;
use super::container::ContainerSpec;
use super::cpu::CPU_FLAGS_MAX;
use super::keyboard::KeyboardLayout;
use super::pc::{
    CdromBus, DisplayKind, GuestOs, MachineType, NumaSpec, Passthrough, RtcBase, SmbiosSpec,
    TopologySpec,
};
use super::share::ShareSpec;
use super::snapshots::SnapshotSchedule;
use crate::schema::table;
use crate::{ByteSize, Name, parse_image};

table! {
    /// A virtual machine. The file name is the VM name. These changes apply immediately to a
    /// running VM: removing entries from `disks`, `cdroms` and `nics`, or appending new ones;
    /// device limits (`iops`, `bandwidth`); a disk's `backup`; a NIC's `guard` and `link_down`;
    /// `cpus`, up to `cpus_max`; `memory`, between its value at start and `memory_max`;
    /// `description`, `tags`, `vmid`, `protected`, `keyboard`, `snapshots` and `startup`; and `ha`,
    /// except `ha.after` and `ha.ready`, which apply from the next start. To change anything else,
    /// or a container's NICs or disks with `mount`, stop the VM or use `--pending`.
    pub struct VmSpec {
        /// VM name. Must be unique in the cluster and match the file name.
        name: Name, required;
        /// Number of vCPUs. On a running VM, you can raise it up to `cpus_max` (hot-plug), or lower
        /// it if the guest releases the vCPUs (hot-unplug). A VM with more than 64 has no hot-plug.
        #[serde(default = "one")]
        cpus: u32, default "1", where "1 to 64, or up to 254 on `q35-2`" => |cpus| {
            (1..=LARGE_CPUS_MAX).contains(cpus)
        };
        /// Maximum number of vCPUs for hot-plug, fixed when the VM starts. Each vCPU that is not
        /// plugged in uses about 200 KiB of a Linux guest's memory.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        cpus_max: Option<u32>, otherwise "8, or `cpus` at start if that is higher; `cpus` if `os` is not `linux`, or with `topology`",
            where "1 to 64, and at least `cpus`" => |cpus| {
                cpus.is_none_or(|cpus| (1..=CPUS_MAX).contains(&cpus))
            };
        /// Guest memory, for example "4GiB". The VM uses at most this much node memory, plus a
        /// small overhead for its process. On a running VM, you can raise it up to `memory_max`
        /// (hot-plug), or lower it again if the guest releases the memory, but not below its value
        /// at start.
        memory: ByteSize, required, where "at least 64MiB, in whole MiB, at most 16TiB" => is_memory;
        /// Maximum `memory` for hot-plug, at most 16 times `memory`. Hot-plug requires a virtio-mem
        /// driver in the guest (Linux 5.8 or later); other guests get the added memory when the VM
        /// is restarted. Some guests, including Debian 12, use added memory only if they run
        /// qemu-guest-agent or have `memhp_default_state=online_movable` on the kernel command
        /// line. That parameter also makes hot-unplug most reliable on any Linux guest.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        memory_max: Option<ByteSize>, otherwise "`memory`", where "at least `memory`, in whole MiB, at most 16TiB" => |most| {
            most.as_ref().is_none_or(is_memory)
        };
        /// CPU model presented to the guest. `baseline`: the features common to all nodes of the
        /// same CPU vendor, so the VM can migrate between them. `host`: all features of the node's
        /// CPU; the VM migrates live only to nodes that have all of it. `x86-64-v2`, `x86-64-v3` or
        /// `x86-64-v4`: the VM runs only on nodes that have this level, and sees the baseline of
        /// those nodes.
        #[serde(default, skip_serializing_if = "is_default")]
        cpu: CpuModel, default "\"baseline\"";
        /// CPU features by their names in /proc/cpuinfo or QEMU, for example
        /// `["+aes", "-avx512f"]`. With `+`, the VM runs only on nodes that have the feature. `-`
        /// hides the feature, and those that depend on it.
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        cpu_flags: Vec<String>, default "[]",
            where "at most 128 flags" => |flags| flags.len() <= CPU_FLAGS_MAX;
        /// Machine type. `virt`: a minimal machine with virtio devices and a serial console.
        /// `q35-1` and `q35-2`: versions of a PC with a graphical console and devices that need no
        /// extra drivers. `vm create` replaces `q35` with its newest version, so that upgrades do
        /// not change the guest's hardware. A stored `q35` means `q35-1`.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        machine: Option<MachineType>, otherwise "`q35` if `os` is set, else `virt`";
        /// Guest operating system. It selects the defaults of the other hardware keys.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        os: Option<GuestOs>, otherwise "the devices for `linux`";
        /// Display adapter for the graphical console. `vga` needs a Q35 machine.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        display: Option<DisplayKind>, otherwise "`vga` on a Q35 machine, else `none`";
        /// Add a USB tablet, so that the guest's pointer follows the pointer of the console.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        tablet: Option<bool>, otherwise "true if the VM has a display";
        /// Keyboard layout that the guest uses. `vm send-keys` and the console's paste type text
        /// in it. It does not change the guest's own setting.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        keyboard: Option<KeyboardLayout>, otherwise "`us`";
        /// Time that the real-time clock shows when the VM starts: UTC, or the node's local time.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        rtc: Option<RtcBase>, otherwise "`local` for Windows, else `utc`";
        /// Offer the Hyper-V enlightenments, which make Windows faster. Needs a Q35 machine.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        hyperv: Option<bool>, otherwise "true for Windows";
        /// Let the guest run VMs of its own. Needs a Q35 machine.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        nested: bool, default "false";
        /// Add a TPM 2.0. Its state is stored in the pool of the first disk. Needs a Q35 machine.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        tpm: Option<bool>, otherwise "true for Windows with UEFI and a disk";
        /// Boot only signed boot loaders. Needs a Q35 machine, `boot.uefi` and a disk, and rules
        /// out vCPU hot-plug.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        secure_boot: Option<bool>, otherwise "true for Windows with UEFI and a disk";
        /// Back guest memory with huge pages of this size, which must be reserved on the node.
        /// Needs a Q35 machine, and rules out the balloon and memory hot-plug.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        hugepages: Option<ByteSize>, otherwise "transparent huge pages",
            where "2MiB or 1GiB" => |size| size.is_none_or(|it| it.0 == 2 << 20 || it.0 == 1 << 30);
        /// For each vCPU, the host CPU that it runs on. Needs a Q35 machine, and rules out vCPU
        /// hot-plug.
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        cpu_pins: Vec<u32>, default "[]",
            where "CPU numbers from 0 to 1023" => |pins| pins.iter().all(|cpu| *cpu < 1024);
        /// Controller of the CD-ROM drives: `scsi` (virtio-scsi), or `sata`, which needs a Q35
        /// machine.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        cdrom_bus: Option<CdromBus>, otherwise "`sata` on a Q35 machine, else `scsi`";
        /// CD-ROM images, such as an installer ISO. Each image gets its own drive. If the VM's
        /// disks are empty, it boots from the first CD-ROM. The entry "none" is an empty drive, and
        /// needs feature level 1. Replacing an entry changes the disc of a running VM.
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        cdroms: Vec<String>, default "[]",
            where "at most 4 images: pool/name, with a-z, A-Z, 0-9, ., _ and - in the name" => |cdroms| {
                let is_valid = |image: &String| image == VmSpec::NO_DISC || parse_image(image).is_ok();
                cdroms.len() <= 4 && cdroms.iter().all(is_valid)
            };
        /// Boot settings: direct kernel boot, a custom firmware image, or UEFI. Without `kernel` or
        /// `firmware`, the node's firmware (SeaBIOS or OVMF) boots the first disk.
        #[serde(default)]
        boot: BootSpec, otherwise "BIOS boot from the first disk";
        /// Disks, in the order that the guest sees them.
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        disks: Vec<DiskSpec>, default "[]", where "at most 16 disks" => |disks| disks.len() <= 16;
        /// Network interfaces (NICs), in the order that the guest sees them.
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        nics: Vec<NicSpec>, default "[]", where "at most 8 NICs" => |nics| nics.len() <= 8;
        /// PCI devices that are passed through. Needs a Q35 machine, and rules out live migration,
        /// snapshots with memory, the balloon and memory hot-plug.
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        pci: Vec<Passthrough>, default "[]", where "at most 8 devices" => |pci| pci.len() <= 8;
        /// USB devices that are passed through. Needs a Q35 machine.
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        usb: Vec<Passthrough>, default "[]", where "at most 4 devices" => |usb| usb.len() <= 4;
        /// Sockets and threads. Needs a Q35 machine.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        topology: Option<TopologySpec>, otherwise "one socket for each NUMA node, and one thread in a core";
        /// NUMA nodes. Needs a Q35 machine, and rules out vCPU and memory hot-plug.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        numa: Option<NumaSpec>, otherwise "none";
        /// System UUID, serial number and product names. Needs a Q35 machine.
        #[serde(default, skip_serializing_if = "is_default")]
        smbios: SmbiosSpec, otherwise "the default of each key";
        /// cloud-init data for the guest's first boot. The guest receives it, together with the VM
        /// name, on a small extra disk after the other disks.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        cloud_init: Option<CloudInitSpec>, otherwise "none";
        /// Run the VM as a container.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        container: Option<ContainerSpec>, otherwise "the VM boots an operating system of its own";
        /// Directories of the node, by virtiofs. They rule out live migration and snapshots with
        /// memory. A writable one also rules out HA.
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        shares: Vec<ShareSpec>, default "[]", where "at most 8 directories" => |shares| shares.len() <= 8;
        /// High availability (HA) settings.
        #[serde(default)]
        ha: HaSpec, otherwise "disabled";
        /// Notes about the VM, as free text.
        #[serde(default, skip_serializing_if = "String::is_empty")]
        description: String, default "\"\"", where "at most 8 KiB, no NUL" => |text| {
            text.len() <= 8 << 10 && !text.contains('\0')
        };
        /// Tags, for selecting VMs with `--tag`.
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        tags: Vec<String>, default "[]",
            where "at most 64 different tags, each 1 to 64 letters, digits, _, -, + and ." => |tags| {
                let once = |(index, tag): (usize, &String)| !tags[..index].contains(tag);
                tags.len() <= 64 && tags.iter().all(|tag| is_tag(tag)) && tags.iter().enumerate().all(once)
            };
        /// Numeric ID of the VM. Must be unique in the cluster.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        vmid: Option<u32>, otherwise "assigned by the cluster",
            where "100 to 999999999" => |id| id.is_none_or(|id| VMIDS.contains(&id));
        /// Make the VM a template: it can be cloned, but not started.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        template: bool, default "false";
        /// Refuse to delete the VM.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        protected: bool, default "false";
        /// Whether and in what order the VM starts when its node boots.
        #[serde(default, skip_serializing_if = "is_default")]
        startup: StartupSpec, otherwise "the VM starts if it was running";
        /// A schedule for snapshots, and how many of them are kept.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        snapshots: Option<SnapshotSchedule>, otherwise "none are scheduled";
        /// Settings that clients of the Proxmox-compatible API have written and expect to read
        /// back. They do not affect the VM.
        #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
        proxmox: BTreeMap<String, String>, default "{}",
            where "at most 128 keys of 32 bytes, with values of 1 KiB" => |settings| {
                settings.len() <= 128 && settings.iter().all(|(key, value)| key.len() <= 32 && value.len() <= 1 << 10)
            };
    }
}

fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

fn one() -> u32 {
    1
}

fn is_memory(size: &ByteSize) -> bool {
    (MEMORY_MIN..=MEMORY_MAX).contains(size) && size.0.is_multiple_of(1 << 20)
}

/// Whether a text is valid in `tags`.
#[must_use]
pub fn is_tag(text: &str) -> bool {
    (1..=64).contains(&text.chars().count())
        && text.chars().all(|letter| letter.is_alphanumeric() || "_-+.".contains(letter))
}

/// The valid numeric VM IDs.
pub const VMIDS: RangeInclusive<u32> = 100..=999_999_999;
/// Least guest memory.
pub const MEMORY_MIN: ByteSize = ByteSize(64 << 20);
/// Most guest memory.
const MEMORY_MAX: ByteSize = ByteSize(16 << 40);
/// Most vCPUs of a VM with hot-plug, or on `virt` or `q35-1`.
pub const CPUS_MAX: u32 = 64;
/// Most vCPUs of a VM on `q35-2`. That word needs feature level 2, so no older node reads such a count.
pub const LARGE_CPUS_MAX: u32 = 254;

#[cfg(test)]
mod tests;
