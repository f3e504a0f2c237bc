//! Devices that come and go while the machine runs. What tells the guest of them is `legacy/slots.rs`.

use super::{PciError, PciRoot, flush};
use crate::virtio::{
    Backing, Block, BlockConfig, Cdrom, Image, Net, NetConfig, RateLimits, VirtioDevice,
};

/// A device to plug in.
#[derive(Debug)]
pub enum NewDevice {
    /// A disk.
    Disk(BlockConfig),
    /// A drive with this disc in it.
    Cdrom(Image),
    /// A network interface.
    Nic(NetConfig),
}

const COMMAND: usize = 0x04;
const BAR0: usize = 0x10;

impl PciRoot {
    /// The devices that can be taken out, by slot.
    #[must_use]
    pub fn backings(&self) -> Vec<(u8, Backing)> {
        let mut functions = self.lock();
        let devices = functions.slots.iter_mut();
        devices.filter_map(|(slot, it)| Some((*slot, it.device_mut().backing()?))).collect()
    }

    /// Has the device behind which that stands do no more than this from now on. `false`: there is none.
    pub fn limit(&self, backing: &Backing, limits: RateLimits) -> bool {
        let mut functions = self.lock();
        for function in functions.slots.values_mut() {
            let device = function.device_mut();
            if device.backing().as_ref() == Some(backing) {
                device.limit(limits);
                return true;
            }
        }
        false
    }

    /// How often the limits of network cards were reached, so that frames had to wait. `None`: the bus is busy.
    #[must_use]
    pub fn limits_reached(&self) -> Option<u64> {
        let mut functions = self.try_lock()?;
        Some(functions.slots.values_mut().map(|slot| slot.device_mut().limits_reached()).sum())
    }

    /// Plugs a device in, with its image locked; gives the slot. It answers nowhere before the guest has given it an
    /// address, as any whose slot is switched on.
    pub(crate) fn plug(&self, device: NewDevice) -> Result<u8, PciError> {
        let (kind, mut device): (&str, Box<dyn VirtioDevice>) = match device {
            NewDevice::Disk(config) => ("block", Box::new(Block::new(config, self.gate.clone()))),
            NewDevice::Cdrom(disc) => ("cdrom", Box::new(Cdrom::new(disc))),
            NewDevice::Nic(config) => ("net", Box::new(Net::new(config))),
        };
        device.lock()?;
        let mut functions = self.lock();
        let slot = self.insert(&mut functions, kind, device)?;
        if let Some(function) = functions.slots.get_mut(&slot) {
            function.write_config(COMMAND, &[0, 0]);
            function.write_config(BAR0, &[0; 4]);
        }
        Ok(slot)
    }

    /// Takes a device out: what the guest wrote is durable then, its worker has ended, its image is free. A disk that
    /// cannot be flushed stays.
    pub(crate) fn take_out(&self, slot: u8) -> Result<(), PciError> {
        // Most of it while the bus still tells how its storage does.
        self.flush()?;
        self.remove(slot)
    }

    pub(super) fn remove(&self, slot: u8) -> Result<(), PciError> {
        let function = self.lock().slots.remove(&slot);
        // Without the bus's lock: a request may be under way.
        if let Some(mut function) = function {
            function.pause();
            // A guest may say that it has let go of a disk, and write on.
            if let Some(Err(error)) = function.device_mut().image().map(|image| flush(&image)) {
                let resumed = function.resume();
                self.lock().slots.insert(slot, function);
                resumed?;
                return Err(error.into());
            }
            function.device_mut().unlock()?;
        }
        Ok(())
    }
}
