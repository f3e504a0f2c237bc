//! The Q35 machine. `--q35` selects it, and so does each of its other flags:
//!
//! - `--disk FILE:sata`, `--disk FILE:scsi`, `--cdrom FILE:sata` and `--tap INTERFACE:e1000`
//! - `--display`, `--tablet`, `--usb /dev/bus/usb/BUS/DEVICE` (repeatable), and those of [`super::display`]
//! - `--boot-order cdrom0,disk0,nic0`, `--pxe-rom FILE` (repeatable), `--rtc-offset SECONDS`
//! - `--tpm FILE`, whose state file is created if it is missing, and `--secure-boot`
//! - `--sockets N`, `--threads N`, `--numa N`, `--hugepages BYTES`, `--hyperv`, `--nested`, and
//!   `--pin CPU` and `--host-node N` (repeatable)

use std::fs::File;
use std::path::Path;

use uuid::Uuid;
use vmm_core::machine::MachineConfig;
use vmm_core::pc::platform::BootDevice;
use vmm_core::pc::tpm::{STATE_BYTES, Swtpm, Tpm};
use vmm_core::pc::{DriveBus, NicModel, PcConfig, Tuning};
use vmm_core::virtio::Image;

use super::{AnyError, display};

#[derive(Default)]
pub(crate) struct Options {
    is_selected: bool,
    has_display: bool,
    tablet: bool,
    secure_boot: bool,
    disk_buses: Vec<DriveBus>,
    cdrom_buses: Vec<DriveBus>,
    nic_models: Vec<NicModel>,
    boot_order: Vec<BootDevice>,
    pxe_roms: Vec<String>,
    usb_devices: Vec<String>,
    rtc_offset: i32,
    tpm: Option<String>,
    tuning: Tuning,
    pub(crate) display: display::Options,
}

impl Options {
    /// Returns whether the flag is one of these that takes no value.
    pub(crate) fn switch(&mut self, name: &str) -> bool {
        match name {
            "--q35" => (),
            "--hyperv" => self.tuning.hyperv = true,
            "--nested" => self.tuning.nested = true,
            "--display" => self.has_display = true,
            "--tablet" => self.tablet = true,
            "--secure-boot" => self.secure_boot = true,
            _ => return false,
        }
        self.is_selected = true;
        true
    }

    pub(crate) fn set(&mut self, name: &str, value: String) -> Result<(), AnyError> {
        match name {
            "--boot-order" => {
                self.boot_order = value.split(',').map(boot_device).collect::<Result<_, _>>()?;
            }
            "--pxe-rom" => self.pxe_roms.push(value),
            "--usb" => self.usb_devices.push(value),
            "--rtc-offset" => self.rtc_offset = value.parse()?,
            "--sockets" => self.tuning.sockets = value.parse()?,
            "--threads" => self.tuning.threads = value.parse()?,
            "--numa" => self.tuning.numa_nodes = value.parse()?,
            "--hugepages" => self.tuning.huge_page_bytes = Some(value.parse()?),
            "--pin" => self.tuning.cpu_pins.push(value.parse()?),
            "--host-node" => self.tuning.host_nodes.push(value.parse()?),
            "--tpm" => self.tpm = Some(value),
            _ if self.display.set(name, &value) => (),
            _ => return Err(format!("unknown option {name}").into()),
        }
        self.is_selected = true;
        Ok(())
    }

    /// Notes the bus of a disk, and returns the rest of its argument.
    pub(crate) fn disk(&mut self, value: &str) -> String {
        let (rest, bus) = self.bus(value);
        self.disk_buses.push(bus);
        rest
    }

    /// The same for a CD-ROM drive.
    pub(crate) fn cdrom(&mut self, value: &str) -> String {
        let (rest, bus) = self.bus(value);
        self.cdrom_buses.push(bus);
        rest
    }

    /// The same for the model of a NIC.
    pub(crate) fn nic(&mut self, value: &str) -> String {
        let e1000 = value.strip_suffix(":e1000");
        self.is_selected |= e1000.is_some();
        self.nic_models.push(if e1000.is_some() { NicModel::E1000 } else { NicModel::Virtio });
        e1000.unwrap_or(value).to_owned()
    }

    fn bus(&mut self, value: &str) -> (String, DriveBus) {
        let (rest, bus) = match value.rsplit_once(':') {
            Some((rest, "sata")) => (rest, DriveBus::Sata),
            Some((rest, "scsi")) => (rest, DriveBus::Scsi),
            _ => (value, DriveBus::Virtio),
        };
        self.is_selected |= bus != DriveBus::Virtio;
        (rest.to_owned(), bus)
    }

    /// `None` for the default machine.
    pub(crate) fn config(&self, machine: &MachineConfig) -> Result<Option<PcConfig>, AnyError> {
        if !self.is_selected {
            return Ok(None);
        }
        let mut config = PcConfig::default();
        config.disk_buses.clone_from(&self.disk_buses);
        config.cdrom_buses.clone_from(&self.cdrom_buses);
        config.nic_models.clone_from(&self.nic_models);
        (config.display, config.tablet) = (self.has_display, self.tablet);
        config.secure_boot = self.secure_boot;
        config.tuning = self.tuning.clone();
        self.display.configure(&mut config)?;
        config.platform.smbios.uuid = Uuid::from_bytes(*b"holdfast-example");
        config.platform.generation_id = Some(Uuid::from_bytes(*b"first-generation"));
        config.platform.rtc_offset_seconds = self.rtc_offset;
        config.platform.boot_order.clone_from(&self.boot_order);
        config.platform.pxe_roms =
            self.pxe_roms.iter().map(File::open).collect::<Result<_, _>>()?;
        for path in &self.usb_devices {
            config.usb_devices.push(File::options().read(true).write(true).open(path)?);
        }
        if let Some(path) = &self.tpm {
            let file =
                File::options().read(true).write(true).create(true).truncate(false).open(path)?;
            if file.metadata()?.len() == 0 {
                file.set_len(STATE_BYTES)?;
            }
            let image = Image::from_file(file, Path::new(path), false)?;
            config.tpm = Some(Tpm::new(Swtpm::start(|_| ())?, image, machine.gate.clone()));
        }
        Ok(Some(config))
    }
}

fn boot_device(name: &str) -> Result<BootDevice, AnyError> {
    let kind = name.trim_end_matches(|letter: char| letter.is_ascii_digit());
    let index = name[kind.len()..].parse().unwrap_or(0);
    match kind {
        "disk" => Ok(BootDevice::Disk(index)),
        "cdrom" => Ok(BootDevice::Cdrom(index)),
        "nic" => Ok(BootDevice::Nic(index)),
        _ => Err(format!("unknown boot device {name}: use diskN, cdromN or nicN").into()),
    }
}
