//! The settings of the platform devices and of the tables that describe the machine.

use std::fs::File;

use uuid::Uuid;

/// Identity, clock and boot settings of a PC.
#[derive(Debug, Default)]
#[non_exhaustive]
pub struct PlatformConfig {
    /// What SMBIOS says of the system.
    pub smbios: Smbios,
    /// The VM generation ID. A guest that is restored with another one than it was saved with is notified. `None`: the
    /// machine has no such device.
    pub generation_id: Option<Uuid>,
    /// How far the RTC is ahead of UTC at power-on. A restored machine keeps the offset that it was saved with.
    pub rtc_offset_seconds: i32,
    /// The devices that firmware tries, in this order. Those that are not listed come last, in the firmware's order.
    pub boot_order: Vec<BootDevice>,
    /// PCI option ROMs for network boot. Each serves the NICs that have the vendor and device ID in its header.
    pub pxe_roms: Vec<File>,
}

/// A device to boot from, by its index among those of its kind in the machine's configuration.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum BootDevice {
    /// A disk on any bus.
    Disk(usize),
    /// A CD-ROM drive on any bus.
    Cdrom(usize),
    /// A NIC, by PXE.
    Nic(usize),
}

/// The system information of SMBIOS (type 1). Text is cut at 255 bytes and at a NUL.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Smbios {
    /// The system's UUID.
    pub uuid: Uuid,
    /// The manufacturer. Default: "Holdfast".
    pub vendor: Option<String>,
    /// The product name. Default: "Virtual PC (Q35)".
    pub product: Option<String>,
    /// The product's version. Default: the machine type.
    pub version: Option<String>,
    /// The serial number.
    pub serial: Option<String>,
    /// The stock keeping unit.
    pub sku: Option<String>,
    /// The product family.
    pub family: Option<String>,
}
