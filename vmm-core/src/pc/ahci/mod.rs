//! A SATA disk or CD-ROM drive: an ICH9 AHCI controller with one port.
//!
//! Each drive has its own controller, so it is added, removed and listed like a virtio device. The image, its lock,
//! limits and health are those of the virtio devices: only the command set differs.
//!
//! ```text
//! vCPU ─► hba (registers) ─► engine (threads) ─► ata | atapi ─► Image
//! ```

mod ata;
mod atapi;
mod command;
mod engine;
mod hba;
mod identify;

use std::sync::Arc;

use self::atapi::Atapi;
use self::engine::{Port, Target};
use self::hba::{Hba, Registers};
use super::{Backend, Device, DeviceState, Resources, dwords};
use crate::gate::Refused;
use crate::pci::{Bar, Identity, PciConfig, PciError, PciFunction};
use crate::virtio::{
    Backing, Block, BlockConfig, Cdrom, DeviceError, DeviceEvent, DiskHealth, Image, ImageError,
    RateLimits, Reporter, VirtioDevice,
};

const NAME: &str = "ahci";
const VERSION: u16 = 1;
const REGISTER_BAR: usize = 5;

/// A controller with this disk.
///
/// # Errors
/// [`PciError::Interrupt`] if there is no MSI vector left.
pub fn disk(resources: &Resources, config: BlockConfig) -> Result<Box<dyn PciFunction>, PciError> {
    Ahci::create(resources, Medium::Disk(Block::new(config, resources.gate.clone())))
}

/// A controller with a CD-ROM drive that holds `disc`. An image with an empty path means no disc.
///
/// # Errors
/// [`PciError::Interrupt`] if there is no MSI vector left.
pub fn cdrom(resources: &Resources, disc: Image) -> Result<Box<dyn PciFunction>, PciError> {
    Ahci::create(resources, Medium::Cdrom(Cdrom::new(disc)))
}

/// The virtio device that holds the image. It is never started.
#[derive(Debug)]
enum Medium {
    Disk(Block),
    Cdrom(Cdrom),
}

impl Medium {
    fn get(&self) -> &dyn VirtioDevice {
        match self {
            Self::Disk(disk) => disk,
            Self::Cdrom(cdrom) => cdrom,
        }
    }

    fn get_mut(&mut self) -> &mut dyn VirtioDevice {
        match self {
            Self::Disk(disk) => disk,
            Self::Cdrom(cdrom) => cdrom,
        }
    }

    fn sectors(&self) -> u64 {
        self.get().image().map_or(0, |image| image.sectors())
    }

    fn power_on(&self) -> Hba {
        Hba::new(matches!(self, Self::Cdrom(_)), self.sectors())
    }

    fn name(&self) -> String {
        self.get().backing().map_or_else(|| NAME.to_owned(), |backing| format!("SATA {backing}"))
    }
}

#[derive(Debug)]
struct Failures {
    device: String,
    resources: Resources,
}

impl Reporter for Failures {
    fn write_refused(&self, reason: Refused) {
        tracing::error!(device = %self.device, %reason, "disk write refused");
        (self.resources.events)(DeviceEvent::WriteRefused { device: self.device.clone(), reason });
    }

    fn backend_failed(&self, reason: &str) {
        tracing::error!(device = %self.device, reason, "SATA backend failed");
        let (device, reason) = (self.device.clone(), reason.to_owned());
        (self.resources.events)(DeviceEvent::BackendFailed { device, reason });
    }
}

#[derive(Debug)]
struct Ahci {
    config: PciConfig,
    medium: Medium,
    port: Arc<Port>,
    resources: Resources,
}

impl Ahci {
    fn create(resources: &Resources, medium: Medium) -> Result<Box<dyn PciFunction>, PciError> {
        let mut config = PciConfig::new(Identity {
            vendor: 0x8086,
            device: 0x2922,
            revision: 2,
            class: [0x01, 0x06, 0x01],
            subsystem_vendor: 0x1af4,
            subsystem: 0x1100,
        });
        config.add_bar(REGISTER_BAR, Bar::Memory32 { bytes: 0x1000, prefetchable: false });
        config.add_intx();
        config.place_next_capability(0x80);
        config.add_msi(resources.platform.as_ref(), 1)?;
        // The ICH9's port map says AHCI mode, and its port control has port 0 enabled and present.
        config.set(0x90, &[0x40, 0, 0x01, 0x01]);
        let (memory, gate) = (resources.memory.clone(), resources.gate.clone());
        let port = Port::new(medium.power_on(), config.irq().clone(), memory, gate);
        Ok(Box::new(Self { config, medium, port, resources: resources.clone() }))
    }
}

impl Drop for Ahci {
    fn drop(&mut self) {
        self.port.stop();
    }
}

impl Device for Ahci {
    fn name(&self) -> &'static str {
        NAME
    }

    fn pause(&mut self) {
        self.port.stop();
    }

    fn resume(&mut self) -> Result<(), DeviceError> {
        let device = self.medium.name();
        let failures: Arc<dyn Reporter> =
            Arc::new(Failures { device: device.clone(), resources: self.resources.clone() });
        let target = match &self.medium {
            Medium::Disk(disk) => Target::Disk(disk.access(failures, None)),
            Medium::Cdrom(cdrom) => Target::Cdrom(Atapi::new(cdrom.drive(), failures)),
        };
        self.port.start(target).map_err(|source| DeviceError::Worker { device, source })?;
        // An MSI that was sent just before the state was saved may be lost.
        self.port.change(|hba, _| hba.repeat_interrupt());
        Ok(())
    }

    fn reset(&mut self) {
        self.medium.get_mut().reset();
        self.port.change(|hba, _| *hba = self.medium.power_on());
    }

    fn save(&self) -> Result<DeviceState, DeviceError> {
        let registers = self.port.lock().hba.registers.clone();
        let is_cdrom = matches!(self.medium, Medium::Cdrom(_));
        DeviceState::encode(NAME, VERSION, &(is_cdrom, registers, self.medium.get().save()))
    }

    fn restore(&mut self, state: &DeviceState) -> Result<(), DeviceError> {
        let (is_cdrom, registers, medium): (bool, Registers, Vec<u8>) =
            state.decode(NAME, VERSION)?;
        if is_cdrom != matches!(self.medium, Medium::Cdrom(_)) || !registers.is_valid() {
            let reason = "it is for another kind of drive, or names a slot that does not exist";
            return Err(DeviceState::invalid(&self.medium.name(), reason));
        }
        self.medium.get_mut().restore(1, &medium)?;
        self.port.change(|hba, _| hba.registers = registers);
        Ok(())
    }
}

impl PciFunction for Ahci {
    fn config(&self) -> &PciConfig {
        &self.config
    }

    fn config_mut(&mut self) -> &mut PciConfig {
        &mut self.config
    }

    /// Commands may have waited for bus mastering.
    fn config_changed(&mut self) {
        self.port.change(|_, _| ());
    }

    fn read_bar(&mut self, _bar: usize, offset: u64, data: &mut [u8]) {
        let state = self.port.lock();
        dwords::read(offset, data, |register| state.hba.read(register));
    }

    fn write_bar(&mut self, _bar: usize, offset: u64, data: &[u8]) {
        let sectors = self.medium.sectors();
        for (register, value) in dwords::written(offset, data) {
            self.port.change(|hba, memory| hba.write(register, value, sectors, memory));
        }
    }

    fn backend(&mut self) -> Option<&mut dyn Backend> {
        Some(self)
    }
}

impl Backend for Ahci {
    fn backing(&self) -> Option<Backing> {
        self.medium.get().backing()
    }

    fn image(&self) -> Option<Arc<Image>> {
        self.medium.get().image()
    }

    fn replace_image(&mut self, image: Arc<Image>) {
        self.medium.get_mut().replace_image(image);
    }

    fn change_disc(&mut self, disc: Image) -> Result<(), DeviceError> {
        let was_running = self.port.stop();
        self.medium.get_mut().change_disc(disc);
        if was_running { self.resume() } else { Ok(()) }
    }

    fn health(&self) -> Option<Arc<DiskHealth>> {
        self.medium.get().health()
    }

    fn limit(&self, limits: RateLimits) {
        self.medium.get().limit(limits);
        self.port.change(|_, _| ());
    }

    fn lock(&mut self) -> Result<(), ImageError> {
        self.medium.get_mut().lock()
    }

    fn unlock(&mut self) -> Result<(), ImageError> {
        self.medium.get_mut().unlock()
    }
}

#[cfg(test)]
mod tests;
