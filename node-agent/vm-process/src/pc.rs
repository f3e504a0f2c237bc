//! Translates the hardware keys of a VM's document into the configuration of a Q35 machine.

use std::fs::File;
use std::path::Path;

use proto_types::{CdromBus, DiskBus, MachineType};
use uuid::Uuid;
use vmm_core::pc::platform::BootDevice;
use vmm_core::pc::{DriveBus, NicModel, PcConfig, Version};

use super::BoxError;
use super::launch::Launch;
use super::passthrough::ROM_DIRECTORY;

/// Makes the first generation ID differ from the VM's ID, which is its default system UUID.
const FIRST_GENERATION: u128 = 0x6765_6e65_7261_0000_0000_7469_6f6e_2d31;

/// The buses, display and platform settings of a VM with a Q35 machine. Opens its option ROMs.
pub(super) fn config(launch: &Launch) -> Result<PcConfig, BoxError> {
    let spec = &launch.spec;
    let mut config = PcConfig::default();
    config.version = match spec.machine_type() {
        MachineType::Virt | MachineType::Q35 | MachineType::Q35V1 => Version::V1,
        MachineType::Q35V2 => Version::V2,
    };
    config.disk_buses = launch.disks.iter().map(|disk| drive_bus(launch.bus(disk))).collect();
    config.last_disk_bus = drive_bus(spec.default_bus());
    let cdrom_bus = match spec.bus_of_cdroms() {
        CdromBus::Scsi => DriveBus::Scsi,
        CdromBus::Sata => DriveBus::Sata,
    };
    config.cdrom_buses = vec![cdrom_bus; launch.cdroms.len()];
    config.nic_models = spec.nics.iter().map(|nic| nic_model(spec.model_of(nic))).collect();
    config.display = spec.has_display();
    config.video_bios = launch.pc.vga_rom.as_deref().map(open_rom).transpose()?;
    config.tablet = spec.has_tablet();
    (config.vfio, config.usb_devices) = launch.passthrough.open(spec.pci.len() + spec.usb.len())?;
    config.vfio_roms = launch.passthrough.open_roms(&spec.pci, Path::new(ROM_DIRECTORY))?;
    config.secure_boot = spec.has_secure_boot();

    let platform = &mut config.platform;
    let smbios = &mut platform.smbios;
    smbios.uuid = spec.system_uuid(launch.vm_id);
    smbios.vendor.clone_from(&spec.smbios.manufacturer);
    smbios.product.clone_from(&spec.smbios.product);
    smbios.version.clone_from(&spec.smbios.version);
    smbios.serial.clone_from(&spec.smbios.serial);
    smbios.sku.clone_from(&spec.smbios.sku);
    smbios.family.clone_from(&spec.smbios.family);
    let first = Uuid::from_u128(launch.vm_id.0.as_u128() ^ FIRST_GENERATION);
    platform.generation_id = Some(launch.pc.generation_id.map_or(first, Uuid::from_bytes));
    if spec.has_local_rtc() {
        platform.rtc_offset_seconds = local_offset_seconds();
    }
    platform.boot_order = spec.boot_devices().into_iter().map(boot_device).collect();
    let roms = launch.pc.virtio_net_rom.iter().chain(&launch.pc.e1000_rom);
    platform.pxe_roms = roms.map(|path| open_rom(path)).collect::<Result<_, _>>()?;
    Ok(config)
}

/// The bus and the model that `PlugRequest.bus` names. Only one of them applies to a device.
pub(super) fn attachment(word: &str) -> (DriveBus, NicModel) {
    let bus = DiskBus::from_word(word).map(drive_bus);
    (
        bus.unwrap_or_default(),
        proto_types::NicModel::from_word(word).map(nic_model).unwrap_or_default(),
    )
}

fn drive_bus(bus: DiskBus) -> DriveBus {
    match bus {
        DiskBus::Virtio => DriveBus::Virtio,
        DiskBus::Scsi => DriveBus::Scsi,
        DiskBus::Sata => DriveBus::Sata,
    }
}

fn nic_model(model: proto_types::NicModel) -> NicModel {
    match model {
        proto_types::NicModel::Virtio => NicModel::Virtio,
        proto_types::NicModel::E1000 => NicModel::E1000,
    }
}

fn boot_device(device: proto_types::BootDevice) -> BootDevice {
    match device {
        proto_types::BootDevice::Disk(index) => BootDevice::Disk(index),
        proto_types::BootDevice::Cdrom(index) => BootDevice::Cdrom(index),
        proto_types::BootDevice::Nic(index) => BootDevice::Nic(index),
    }
}

fn open_rom(path: &Path) -> Result<File, String> {
    File::open(path).map_err(|error| format!("cannot open option ROM {}: {error}", path.display()))
}

/// How far the node's time zone is ahead of UTC now. Reads /etc/localtime, which the jail hides.
fn local_offset_seconds() -> i32 {
    // SAFETY: `tm` is plain data, for which zeros are valid. `time` accepts a null pointer, and
    // `localtime_r` writes only to `local`, whose offset stays zero if it fails.
    let local = unsafe {
        let mut local: libc::tm = std::mem::zeroed();
        let now = libc::time(std::ptr::null_mut());
        libc::localtime_r(&raw const now, &raw mut local);
        local
    };
    i32::try_from(local.tm_gmtoff).unwrap_or(0)
}
