//! PCI functions of the host, passed through by VFIO. Each card is behind a root port of its own.
//!
//! `q35-1` treats each function as a card, and has no option ROMs, OpRegion, bus resets or KVM VFIO
//! device.
//!
//! All of the guest's RAM is pinned and mapped for DMA while the machine is created. That needs
//! `CAP_IPC_LOCK` or a large enough `RLIMIT_MEMLOCK`, and no page may be discarded afterwards. A device
//! goes on with its DMA while the machine is paused, and its state cannot be saved.

mod cards;
mod firmware;
mod host;
mod info;
mod interrupts;
mod space;
#[cfg(test)]
mod tests;
mod windows;

use std::fs::File;
use std::io;
use std::os::fd::RawFd;
use std::sync::Arc;

use kvm_ioctls::DeviceFd;

use self::host::{CONFIG, HostFunction, Region};
use self::interrupts::Interrupts;
use self::space::Space;
use self::windows::{WINDOWS_MAX, Window};
use super::layout::{LOW_RAM_MAX, memory_slot};
use super::{Board, Device, DeviceState, PcConfig, Resources, Version};
use crate::interrupt::InterruptError;
use crate::machine::MachineError;
use crate::pci::{Bar, Link, PciConfig, PciError, PciFunction, ROM_BAR};
use crate::virtio::DeviceError;

pub use firmware::Rom;
pub use host::{BUS_RESET_IOCTL, IOCTLS};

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

/// The groups stay this machine's, and its memory stays mapped, while they are open.
#[derive(Debug)]
struct Groups {
    groups: Vec<VfioGroup>,
    _kvm: Option<DeviceFd>,
}

fn failed(source: io::Error) -> MachineError {
    MachineError::Os { what: "pass a PCI device through", source }
}

pub(crate) fn attach(board: &mut Board<'_>, config: &mut PcConfig) -> Result<(), MachineError> {
    let Some(files) = config.vfio.take() else { return Ok(()) };
    // A device must not reach the memory of system management mode.
    let low_end = match config.secure_boot {
        true => super::smm::tseg_start(board.memory_bytes, board.vcpus)?,
        false => LOW_RAM_MAX,
    };
    host::set_up(&files, &board.ram, low_end).map_err(failed)?;
    let VfioConfig { container, groups } = files;
    // The groups keep it alive. Without its file, nothing more can be mapped: see `BUS_RESET_IOCTL`.
    drop(container);
    let is_v2 = config.version >= Version::V2;
    let kvm = is_v2.then(|| host::register_with_kvm(&board.vm, &groups)).transpose();
    let held = Arc::new(Groups { groups, _kvm: kvm.map_err(failed)? });
    let cards = cards::arrange(open(&held.groups).map_err(failed)?, config.version);
    let mut resets = match is_v2 {
        true => cards::plan_bus_resets(&cards, &held.groups, info::bus_reset_scope),
        false => Default::default(),
    };
    // Opening resets a function only if it can be reset alone.
    for host in cards.iter().flatten() {
        reset_bus(host, resets.get(&host.address).map(Vec::as_slice));
    }
    let mut first_slot = memory_slot::PASSTHROUGH;
    for card in cards {
        let link = card.first().filter(|_| is_v2).map_or(Link::SLOWEST, link_of);
        let mut functions: Vec<Box<dyn PciFunction>> = Vec::new();
        for host in card {
            let mut function = Vfio::new(&board.resources, host).map_err(PciError::from)?;
            if is_v2 {
                let rom = config.vfio_roms.remove(&function.host.address);
                let opregion = info::opregion(&function.host);
                board.firmware_files.extend(function.add_firmware(rom, opregion).map_err(failed)?);
            }
            function.windows =
                windows::map(&board.vm, first_slot, &function.host, &function.space.trapped);
            function.interrupts = Some(Interrupts::new(board.vm.clone()));
            function.bus_groups = resets.remove(&function.host.address);
            function._groups = Some(held.clone());
            first_slot += WINDOWS_MAX;
            functions.push(Box::new(function));
        }
        board.pci.add_behind_root_port(functions, link)?;
    }
    Ok(())
}

/// The functions of all groups, in their order.
fn open(groups: &[VfioGroup]) -> io::Result<Vec<HostFunction>> {
    let mut devices = Vec::new();
    for group in groups {
        devices.extend(group.devices.iter().map(|(order, address)| (*order, address, &group.file)));
    }
    devices.sort_by_key(|(order, ..)| *order);
    devices.into_iter().map(|(_, address, group)| HostFunction::open(group, address)).collect()
}

fn link_of(host: &HostFunction) -> Link {
    Link::new(cards::link_capabilities(host), info::atomics(host))
}

fn reset_bus(host: &HostFunction, groups: Option<&[RawFd]>) {
    if let Some(Err(error)) = groups.map(|groups| host.reset_bus(groups)) {
        tracing::warn!(device = %host.address, %error, "cannot reset the device's bus");
    }
}

/// A function of the host.
#[derive(Debug)]
pub struct Vfio {
    space: Space,
    windows: Vec<Window>,
    interrupts: Option<Interrupts>,
    host: HostFunction,
    rom: Vec<u8>,
    /// If its reset includes the host's bus: the files of the groups on that bus, from `_groups`.
    bus_groups: Option<Vec<RawFd>>,
    _groups: Option<Arc<Groups>>,
}

impl Vfio {
    fn new(resources: &Resources, host: HostFunction) -> Result<Self, InterruptError> {
        let space = Space::new(&host, &*resources.platform)?;
        Ok(Self {
            space,
            windows: Vec::new(),
            interrupts: None,
            host,
            rom: Vec::new(),
            bus_groups: None,
            _groups: None,
        })
    }

    /// Adds its option ROM and its OpRegion. Returns the file that fw_cfg must offer.
    fn add_firmware(
        &mut self,
        rom: Option<Rom>,
        opregion: Option<Region>,
    ) -> io::Result<Option<(String, Vec<u8>)>> {
        self.rom = firmware::rom(&self.host, rom, opregion.is_some())?;
        if let Ok(bytes @ 1..) = u32::try_from(self.rom.len()) {
            self.space.config.add_bar(ROM_BAR, Bar::Rom(bytes));
        }
        let Some(region) = opregion else { return Ok(None) };
        // The device's register has an address of the host.
        self.space.emulate_register(firmware::OPREGION_ADDRESS);
        Ok(Some((firmware::OPREGION_FILE.to_owned(), firmware::opregion(&self.host, region)?)))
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
        reset_bus(&self.host, self.bus_groups.as_deref());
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
        if bar != ROM_BAR {
            return self.host.read(bar, offset, data);
        }
        let rest = usize::try_from(offset).ok().and_then(|offset| self.rom.get(offset..));
        data.iter_mut().zip(rest.unwrap_or_default()).for_each(|(to, from)| *to = *from);
    }

    fn write_bar(&mut self, bar: usize, offset: u64, data: &[u8]) {
        if bar != ROM_BAR {
            self.host.write(bar, offset, data);
        }
    }
}
