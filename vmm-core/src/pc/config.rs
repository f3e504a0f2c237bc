//! What a Q35 machine has in addition to its [`MachineConfig`](crate::machine::MachineConfig).

/// The version of the machine type. What a guest sees of a released version never changes.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum Version {
    /// `q35-1`.
    #[default]
    V1,
    /// `q35-2`.
    V2,
}

impl Version {
    /// The name of the machine type, such as `q35-2`.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::V1 => "q35-1",
            Self::V2 => "q35-2",
        }
    }
}

/// How a disk or a CD-ROM drive is attached.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum DriveBus {
    /// virtio-blk for a disk, virtio-scsi for a CD-ROM drive.
    #[default]
    Virtio,
    /// A virtio-scsi controller of its own.
    Scsi,
    /// An AHCI controller of its own.
    Sata,
}

/// The model of a NIC.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum NicModel {
    /// virtio-net.
    #[default]
    Virtio,
    /// Intel 82540EM.
    E1000,
}

/// The devices and options of a Q35 machine. Start from [`PcConfig::default`] and set fields.
/// Files are open already.
#[derive(Debug, Default)]
#[non_exhaustive]
pub struct PcConfig {
    /// The version of the machine type.
    pub version: Version,
    /// The bus of each of `MachineConfig::disks`; virtio where the list ends.
    pub disk_buses: Vec<DriveBus>,
    /// The bus of `MachineConfig::last_disk`.
    pub last_disk_bus: DriveBus,
    /// The bus of each of `MachineConfig::cdroms`; virtio where the list ends.
    pub cdrom_buses: Vec<DriveBus>,
    /// The model of each of `MachineConfig::nics`; virtio where the list ends.
    pub nic_models: Vec<NicModel>,
    /// A standard VGA adapter.
    pub display: bool,
    /// The adapter's option ROM for SeaBIOS: `vgabios-stdvga.bin`. OVMF needs none.
    pub video_bios: Option<std::fs::File>,
    /// A USB tablet.
    pub tablet: bool,
    /// USB devices of the host, at most 4: their files under `/dev/bus/usb`.
    pub usb_devices: Vec<std::fs::File>,
    /// PCI functions of the host, at most 8. The machine must have no balloon and no hot-plugged
    /// memory.
    pub vfio: Option<super::vfio::VfioConfig>,
    /// Replaces the option ROMs of functions of `vfio`, by their addresses. `q35-1` has no such ROMs.
    pub vfio_roms: std::collections::BTreeMap<String, super::vfio::Rom>,
    /// Identity, clock and boot settings.
    pub platform: super::platform::PlatformConfig,
    /// CPU topology and features, pinning, huge pages and NUMA.
    pub tuning: super::Tuning,
    /// A TPM 2.0.
    pub tpm: Option<std::sync::Arc<super::tpm::Tpm>>,
    /// Secure Boot: system management mode, which alone can write the UEFI variables. The firmware
    /// must be built for it.
    pub secure_boot: bool,
}
