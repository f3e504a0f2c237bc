//! PCI functions of the host, passed through by VFIO. Each is behind a root port of its own.
//!
//! All of the guest's RAM is pinned and mapped for DMA while the machine is created. That needs
//! `CAP_IPC_LOCK` or a large enough `RLIMIT_MEMLOCK`, and no page may be discarded afterwards. A device
//! goes on with its DMA while the machine is paused, and its state cannot be saved.

mod host;
mod interrupts;
mod space;
#[cfg(test)]
mod tests;
mod windows;

use std::fs::File;
use std::io;
use std::sync::Arc;

use self::host::{CONFIG, HostFunction, Region};
use self::interrupts::Interrupts;
use self::space::Space;
use self::windows::{WINDOWS_MAX, Window};
use super::layout::{LOW_RAM_MAX, memory_slot};
use super::{Board, Device, DeviceState, PcConfig, Resources};
use crate::interrupt::InterruptError;
use crate::machine::MachineError;
use crate::pci::{PciConfig, PciError, PciFunction};
use crate::virtio::DeviceError;

pub use host::IOCTLS;

const NAME: &str = "vfio";
const UNSAVEABLE: &str = "it has a PCI device of its node: shut it down, or remove the device";

/// The open files of the PCI functions that a machine is given.
#[derive(Debug)]
pub struct VfioConfig {
    /// `/dev/vfio/vfio`.
    pub container: File,
    /// The IOMMU groups of the functions.
    pub groups: Vec<VfioGroup>,
}

/// An IOMMU group.
#[derive(Debug)]
pub struct VfioGroup {
    /// `/dev/vfio/GROUP`.
    pub file: File,
    /// Its functions that the guest gets: a number that orders all functions, and the address.
    pub devices: Vec<(usize, String)>,
}

pub(crate) fn attach(board: &mut Board<'_>, config: &mut PcConfig) -> Result<(), MachineError> {
    let Some(files) = config.vfio.take().map(Arc::new) else { return Ok(()) };
    let failed = |source: io::Error| MachineError::Os { what: "pass a PCI device through", source };
    // A device must not reach the memory of system management mode.
    let low_end = match config.secure_boot {
        true => super::smm::tseg_start(board.memory_bytes)?,
        false => LOW_RAM_MAX,
    };
    host::set_up(&files, &board.ram, low_end).map_err(failed)?;
    let mut devices = Vec::new();
    for group in &files.groups {
        devices.extend(group.devices.iter().map(|(order, address)| (*order, address, &group.file)));
    }
    devices.sort_by_key(|(order, ..)| *order);
    let mut first_slot = memory_slot::PASSTHROUGH;
    for (_, address, group) in devices {
        let host = HostFunction::open(group, address).map_err(failed)?;
        let mut function = Vfio::new(&board.resources, host).map_err(PciError::from)?;
        function.windows =
            windows::map(&board.vm, first_slot, &function.host, &function.space.trapped);
        function.interrupts = Some(Interrupts::new(board.vm.clone()));
        function._files = Some(files.clone());
        first_slot += WINDOWS_MAX;
        let function: Box<dyn PciFunction> = Box::new(function);
        board.pci.add_behind_root_port(vec![function])?;
    }
    Ok(())
}

/// A function of the host.
#[derive(Debug)]
pub struct Vfio {
    space: Space,
    windows: Vec<Window>,
    interrupts: Option<Interrupts>,
    host: HostFunction,
    /// The groups stay this machine's, and its memory stays mapped, while they are open.
    _files: Option<Arc<VfioConfig>>,
}

impl Vfio {
    fn new(resources: &Resources, host: HostFunction) -> Result<Self, InterruptError> {
        let space = Space::new(&host, &*resources.platform)?;
        Ok(Self { space, windows: Vec::new(), interrupts: None, host, _files: None })
    }

    /// For tests and fuzzing: a function without interrupts whose device is an ordinary file, with
    /// 4 KiB of configuration space and then 16 KiB of BAR 0.
    ///
    /// # Errors
    /// [`InterruptError`] if the platform has no more vectors.
    pub fn of_file(resources: &Resources, file: File) -> Result<Self, InterruptError> {
        let mut regions = [Region::default(); CONFIG + 1];
        regions[CONFIG].bytes = 0x1000;
        regions[0] = Region { offset: 0x1000, bytes: 0x4000, is_mappable: false };
        Self::new(resources, HostFunction { address: "file".to_owned(), file, regions })
    }

    fn place_windows(&mut self) {
        for window in &mut self.windows {
            window.place(self.space.config.bar_address(window.bar));
        }
    }
}

impl Device for Vfio {
    fn name(&self) -> &'static str {
        NAME
    }

    fn reset(&mut self) {
        self.place_windows();
        if let Some(interrupts) = &mut self.interrupts {
            interrupts.disable(&self.host);
        }
        // Clearing the command register ends DMA also where the device has no reset.
        self.host.write(CONFIG, 4, &[0, 0]);
        if let Err(error) = self.host.reset() {
            tracing::debug!(device = %self.host.address, %error, "the device cannot be reset");
        }
    }

    fn unsaveable(&self) -> Option<String> {
        Some(UNSAVEABLE.to_owned())
    }

    fn save(&self) -> Result<DeviceState, DeviceError> {
        let source = io::Error::other(UNSAVEABLE);
        Err(DeviceError::Backend { device: NAME.to_owned(), what: "saving its state", source })
    }

    fn restore(&mut self, _: &DeviceState) -> Result<(), DeviceError> {
        Err(DeviceState::invalid(NAME, UNSAVEABLE))
    }
}

impl PciFunction for Vfio {
    fn config(&self) -> &PciConfig {
        &self.space.config
    }

    fn config_mut(&mut self) -> &mut PciConfig {
        &mut self.space.config
    }

    fn read_config(&mut self, offset: usize, data: &mut [u8]) {
        self.space.read(&self.host, offset, data);
    }

    fn write_config(&mut self, offset: usize, data: &[u8]) {
        // A vCPU that touches a mapped BAR while the device decodes no memory makes KVM_RUN fail.
        if offset == 4 && data.first().is_some_and(|command| command & 2 == 0) {
            self.windows.iter_mut().for_each(|window| window.place(None));
        }
        self.space.write(&self.host, offset, data);
    }

    fn config_changed(&mut self) {
        self.place_windows();
        if let Some(interrupts) = &mut self.interrupts {
            interrupts.follow(&self.host, &self.space);
        }
    }

    fn read_bar(&mut self, bar: usize, offset: u64, data: &mut [u8]) {
        self.host.read(bar, offset, data);
    }

    fn write_bar(&mut self, bar: usize, offset: u64, data: &[u8]) {
        self.host.write(bar, offset, data);
    }
}
