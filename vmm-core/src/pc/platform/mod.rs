//! The platform of the Q35 machine: power management, clocks, and what describes the machine to firmware and guests.
//!
//! | device | holds |
//! | --- | --- |
//! | [`Ich9Power`] | power button, S5, PM timer, general-purpose events, hot-plug registers |
//! | [`Timers`] | HPET, RTC |
//! | [`Firmware`] | fw_cfg (ACPI, SMBIOS, boot order, option ROMs), VM generation ID, pvpanic |

mod boot;
mod calendar;
mod clock;
mod config;
pub mod fake;
mod firmware;
mod fw_cfg;
mod hpet;
mod power;
mod rtc;
mod smbios;
mod smi;
#[cfg(test)]
mod tests;
mod timers;

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

pub use config::{BootDevice, PlatformConfig, Smbios};
pub use firmware::Firmware;
pub use power::Ich9Power;
pub use timers::Timers;

pub(super) use firmware::FW_CFG_PORTS;
pub(super) use hpet::BLOCK_ID as HPET_BLOCK_ID;
pub(super) use power::{GPE_BYTES, GPE_OFFSET, HOTPLUG_PORTS, TIMER_OFFSET};
pub(super) use timers::HPET_BYTES;

use self::firmware::Description;
use super::acpi::{Addresses, Hardware};
use super::layout::{self, section};
use super::smm::SmiBroadcast;
use super::{Board, Loader, PcConfig};
use crate::boot::{BootError, BootRegisters, BootSource, load_kernel};
use crate::bus::BusDevice;
use crate::legacy;
use crate::machine::{MachineError, VcpuCount};
use crate::memory::GuestMemory;

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Adds the platform devices. All other devices have been added.
pub(crate) fn attach(board: &mut Board<'_>, config: &mut PcConfig) -> Result<(), MachineError> {
    let description = describe(board, config)?;

    let power = Ich9Power::new(Arc::clone(&board.power), &board.lines, config.secure_boot);
    let power = board.add_device(section::POWER, power);
    board.pm_ports = Some(window(&power, 0));
    board.add_ports(layout::HOTPLUG_PORT, HOTPLUG_PORTS, window(&power, power::HOTPLUG))?;

    let timers = Timers::new(&board.lines, config.platform.rtc_offset_seconds);
    store_memory_size(&timers, &description.hardware.ram);
    let timers = board.add_device(section::RTC, timers);
    board.mmio.insert(layout::HPET_START, HPET_BYTES, window(&timers, 0))?;
    board.add_ports(legacy::rtc::PORT, 2, window(&timers, timers::RTC))?;

    let mut firmware = Firmware::new(description, board.resources.memory.clone(), power);
    if let Some(broadcast) = board.part::<SmiBroadcast>() {
        firmware.offer_smi_broadcast(broadcast);
    }
    board.publish(Arc::clone(&firmware.crashes));
    let firmware = board.add_device(section::FW_CFG, firmware);
    board.add_ports(legacy::fw_cfg::PORT, FW_CFG_PORTS, window(&firmware, 0))?;
    board.add_ports(layout::PVPANIC_PORT, 1, window(&firmware, firmware::PVPANIC))?;
    board.loader = Some(Box::new(TableLoader(firmware)));
    Ok(())
}

fn describe(board: &mut Board<'_>, config: &PcConfig) -> Result<Description, MachineError> {
    let mut files = std::mem::take(&mut board.firmware_files);
    for rom in &config.platform.pxe_roms {
        let failed = |source| MachineError::Os { what: "read a network boot ROM", source };
        let (ids, rom) = boot::option_rom(rom).map_err(failed)?;
        let (vendor, device) = boot::served_ids(ids, config.version);
        // OVMF reads a ROM only from its device. SeaBIOS takes it from fw_cfg, which is faster.
        match board.boot {
            BootSource::Uefi(_) => board.pci.offer_rom((vendor, device), &rom),
            _ => files.push((format!("pci{vendor:04x},{device:04x}.rom"), rom)),
        }
    }
    let (chipset, windows, devices) = (board.chipset.clone(), board.pci.clone(), board.pci.clone());
    Ok(Description {
        hardware: hardware(board, config)?,
        smbios: config.platform.smbios.clone(),
        generation_id: config.platform.generation_id,
        boot_order: config.platform.boot_order.clone(),
        memory_end: board.memory_end,
        files,
        addresses: Box::new(move || Addresses {
            ecam_start: chipset.ecam_start(),
            pm_base: chipset.pm_base(),
            window64: windows.window64(),
        }),
        boot_devices: Box::new(move || devices.boot_devices()),
    })
}

fn hardware(board: &Board<'_>, config: &PcConfig) -> Result<Hardware, MachineError> {
    let topology = config.tuning.topology(board.vcpus)?;
    let ram = layout::ram_ranges(board.memory_bytes)?;
    Ok(Hardware {
        version: config.version,
        vcpus: board.vcpus,
        apic_ids: (0..board.vcpus.possible()).map(|vcpu| topology.apic_id(vcpu)).collect(),
        sockets: topology.sockets,
        threads_per_core: topology.threads,
        nodes: config.tuning.nodes(board.vcpus, &ram)?,
        ram,
        has_firmware: !matches!(board.boot, BootSource::Linux { .. }),
        has_display: config.display,
        has_tpm: config.tpm.is_some(),
        has_generation_id: config.platform.generation_id.is_some(),
    })
}

/// Stores the size of RAM in the CMOS, where firmware looks before it uses fw_cfg.
fn store_memory_size(timers: &Timers, ram: &[(u64, u64)]) {
    let [low, high] = [0_usize, 1].map(|index| ram.get(index).map_or(0, |(_, bytes)| *bytes));
    let extended_kib = (low.saturating_sub(1 << 20) >> 10).min(0xffff).to_le_bytes();
    timers.store(0x15, &640_u16.to_le_bytes());
    timers.store(0x17, &extended_kib[..2]);
    timers.store(0x30, &extended_kib[..2]);
    // In units of 64 KiB: above 16 MiB, and above 4 GiB.
    timers.store(0x34, &(low.saturating_sub(16 << 20) >> 16).to_le_bytes()[..2]);
    timers.store(0x5b, &(high >> 16).min(0xff_ffff).to_le_bytes()[..3]);
}

struct TableLoader(Arc<Mutex<Firmware>>);

impl Loader for TableLoader {
    fn load(
        &self,
        boot: &BootSource,
        ram: &GuestMemory,
        vcpus: VcpuCount,
    ) -> Result<BootRegisters, BootError> {
        let mut firmware = lock(&self.0);
        firmware.set_vcpus(vcpus);
        firmware.fill();
        let BootSource::Linux { kernel, initrd, cmdline } = boot else {
            return boot.load(ram, vcpus);
        };
        firmware.install_tables(ram)?;
        let ecam = layout::ECAM_START..layout::ECAM_START + layout::ECAM_BYTES;
        load_kernel(ram, kernel, initrd.as_ref(), cmdline, ecam)
    }

    fn set_vcpus(&self, vcpus: VcpuCount) {
        lock(&self.0).set_vcpus(vcpus);
    }
}

/// The registers of a device from an offset on, as one range of a bus.
struct Window<T>(Arc<Mutex<T>>, u64);

fn window<T: BusDevice + 'static>(device: &Arc<Mutex<T>>, start: u64) -> Arc<Mutex<dyn BusDevice>> {
    Arc::new(Mutex::new(Window(Arc::clone(device), start)))
}

impl<T: BusDevice> BusDevice for Window<T> {
    fn read(&mut self, offset: u64, data: &mut [u8]) {
        lock(&self.0).read(self.1 + offset, data);
    }

    fn write(&mut self, offset: u64, data: &[u8]) {
        lock(&self.0).write(self.1 + offset, data);
    }
}
