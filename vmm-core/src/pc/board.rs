//! A Q35 machine while it is assembled: what each device's `attach` function works with.

use std::any::Any;
use std::sync::{Arc, Mutex};

use kvm_ioctls::VmFd;

use super::{Chipset, Device, DeviceRam, Resources};
use crate::boot::{BootError, BootRegisters, BootSource};
use crate::bus::{Bus, BusDevice};
use crate::interrupt::IrqLines;
use crate::legacy::Notify;
use crate::legacy::power::Power;
use crate::machine::{MachineError, VcpuCount};
use crate::memory::GuestMemory;
use crate::memory::dirty::DirtyLog;
use crate::pci::PciRoot;

/// Loads what the machine boots, with the tables that describe the machine.
pub(crate) trait Loader: Send + Sync {
    /// Called at power-on and after each reset, when the devices have been reset and a kernel's
    /// BARs are assigned. Not called for a machine that is restored.
    fn load(
        &self,
        boot: &BootSource,
        ram: &GuestMemory,
        vcpus: VcpuCount,
    ) -> Result<BootRegisters, BootError>;

    /// The number of vCPUs has changed.
    fn set_vcpus(&self, vcpus: VcpuCount);
}

/// The parts of a machine that is being assembled. No vCPU exists yet.
pub(crate) struct Board<'a> {
    pub(crate) vm: Arc<VmFd>,
    pub(crate) resources: Resources,
    /// Boot RAM, and the firmware image if there is one; no video or hot-plugged memory.
    pub(crate) ram: GuestMemory,
    /// Size of boot RAM: see [`super::layout::ram_ranges`].
    pub(crate) memory_bytes: u64,
    /// The end of all RAM, hot-pluggable memory included; at least 4 GiB.
    pub(crate) memory_end: u64,
    /// KVM's memory slots: see [`DirtyLog::set_view`].
    pub(crate) dirty: Arc<DirtyLog>,
    /// Present if `PcConfig::display` is set, until the adapter takes it.
    pub(crate) video_ram: Option<DeviceRam>,
    pub(crate) vcpus: VcpuCount,
    pub(crate) boot: &'a BootSource,
    /// Reports shutdown, reset and crash.
    pub(crate) notify: Notify,
    pub(crate) lines: IrqLines,
    pub(crate) chipset: Chipset,
    /// See [`PciRoot::add_function`] and [`PciRoot::add_behind_root_port`].
    pub(crate) pci: PciRoot,
    /// Fixed ports. They take precedence over BARs.
    pub(crate) ports: &'a mut Bus,
    /// Fixed MMIO ranges. They take precedence over BARs.
    pub(crate) mmio: &'a mut Bus,
    /// More files for fw_cfg, by name, such as a video BIOS.
    pub(crate) firmware_files: Vec<(String, Vec<u8>)>,
    /// The power button, sleep control and hot-plug registers, with the SCI. The machine saves and
    /// resets them; they are on no bus.
    pub(crate) power: Arc<Mutex<Power>>,
    /// What answers at the 128 ports from PMBASE. Set by the platform.
    pub(crate) pm_ports: Option<Arc<Mutex<dyn BusDevice>>>,
    /// Set by the platform.
    pub(crate) loader: Option<Box<dyn Loader>>,
    pub(crate) devices: Vec<(u16, Arc<Mutex<dyn Device>>)>,
    pub(crate) parts: Vec<Arc<dyn Any + Send + Sync>>,
}

impl Board<'_> {
    /// Adds a device that is no PCI function, with its kind from [`super::layout::section`].
    /// Devices are reset, restored and resumed in this order, before the PCI functions.
    pub(crate) fn add_device<T: Device + 'static>(
        &mut self,
        section: u16,
        device: T,
    ) -> Arc<Mutex<T>> {
        let device = Arc::new(Mutex::new(device));
        self.devices.push((section, device.clone()));
        device
    }

    /// Puts a device at fixed ports.
    pub(crate) fn add_ports(
        &mut self,
        first: u16,
        count: u16,
        device: Arc<Mutex<dyn BusDevice>>,
    ) -> Result<(), MachineError> {
        Ok(self.ports.insert(first.into(), count.into(), device)?)
    }

    /// Publishes the host's end of a device. [`Self::part`] and `Machine::part` find it by type.
    pub(crate) fn publish<T: Any + Send + Sync>(&mut self, part: Arc<T>) {
        self.parts.push(part);
    }

    /// What an earlier `attach` has published.
    pub(crate) fn part<T: Any + Send + Sync>(&self) -> Option<Arc<T>> {
        find_part(&self.parts)
    }
}

pub(super) fn find_part<T: Any + Send + Sync>(
    parts: &[Arc<dyn Any + Send + Sync>],
) -> Option<Arc<T>> {
    parts.iter().find_map(|part| Arc::clone(part).downcast().ok())
}
