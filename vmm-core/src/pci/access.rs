//! The three ways to the bus: configuration ports, ECAM, and the memory window of the BARs.

use std::sync::{Arc, Mutex, PoisonError};

use super::root::Functions;
use crate::bus::{BusDevice, Fallback};
use crate::legacy::Notify;
use crate::machine::{MachineEvent, ResetCause};
use crate::pc::{Chipset, layout};

/// First configuration port.
pub(crate) const PORTS_BASE: u64 = 0xcf8;
/// Address at 0xcf8, data at 0xcfc.
pub(crate) const PORTS_COUNT: u64 = 8;
/// Bytes of ECAM for one bus.
pub(crate) const ECAM_BYTES: u64 = 1 << 20;

/// Address register: configuration accesses are on.
const ENABLE: u32 = 1 << 31;
const RESET_CONTROL: u64 = 1;
/// Reset control register: reset the processor.
const RESET_CPU: u8 = 1 << 2;

/// Ports 0xCF8 to 0xCFF (PCI 3.0 §3.2.2.3.2). Byte 0xCF9 is the reset control register of PC chipsets
/// (Intel ICH9 datasheet, RST_CNT), which lies within the address register.
pub(crate) struct ConfigPorts {
    pub(crate) functions: Arc<Mutex<Functions>>,
    pub(crate) notify: Notify,
}
/// Configuration space by memory: 4 KiB a function (PCIe 7.2.2).
pub(crate) struct Ecam(pub(crate) Arc<Mutex<Functions>>);
/// Where the BARs are.
pub(crate) struct Window {
    pub(crate) functions: Arc<Mutex<Functions>>,
    pub(crate) start: u64,
}

/// The ports of a Q35 machine that its guest places: power management and I/O BARs.
pub(crate) struct Q35Ports {
    pub(crate) functions: Arc<Mutex<Functions>>,
    pub(crate) chipset: Chipset,
    pub(crate) pm_ports: Arc<Mutex<dyn BusDevice>>,
}
/// The memory of a Q35 machine that its guest places: ECAM and memory BARs.
pub(crate) struct Q35Memory {
    pub(crate) functions: Arc<Mutex<Functions>>,
    pub(crate) chipset: Chipset,
}

/// Ports below this are no BARs. Guests write to some as a delay, which must not wait for the bus.
const FIRST_BAR_PORT: u64 = 0x100;

fn with<T>(functions: &Mutex<Functions>, act: impl FnOnce(&mut Functions) -> T) -> T {
    act(&mut functions.lock().unwrap_or_else(PoisonError::into_inner))
}

/// Bus, slot, function and register of the address register, when it is on.
fn target(address: u32, port: u64) -> Option<(u8, u8, u8, usize)> {
    let [register, function, bus, _] = address.to_le_bytes();
    let offset = usize::from(register & 0xfc) + usize::try_from(port & 3).unwrap_or(0);
    (address & ENABLE != 0).then_some((bus, function >> 3, function & 7, offset))
}

impl BusDevice for ConfigPorts {
    fn read(&mut self, offset: u64, data: &mut [u8]) {
        data.fill(0xff);
        with(&self.functions, |functions| {
            if offset < 4 {
                if offset == 0 && data.len() == 4 {
                    data.copy_from_slice(&functions.port_address.to_le_bytes());
                }
            } else if let Some((bus, slot, function, at)) = target(functions.port_address, offset) {
                functions.read_config(bus, slot, function, at, data);
            }
        });
    }

    fn write(&mut self, offset: u64, data: &[u8]) {
        if let (RESET_CONTROL, [value]) = (offset, data) {
            if value & RESET_CPU != 0 {
                (self.notify)(MachineEvent::Reset(ResetCause::ResetControl));
            }
            return;
        }
        with(&self.functions, |functions| {
            if offset < 4 {
                if let (0, Ok(bytes)) = (offset, <[u8; 4]>::try_from(data)) {
                    // Bits 24 to 30 and 0, 1 are reserved.
                    functions.port_address = u32::from_le_bytes(bytes) & 0x80ff_fffc;
                }
            } else if let Some((bus, slot, function, at)) = target(functions.port_address, offset) {
                functions.write_config(bus, slot, function, at, data);
            }
        });
    }
}

/// Slot, function and register at an ECAM offset of bus 0.
fn ecam_target(offset: u64) -> (u8, u8, usize) {
    let part = |shift: u32, mask: u64| u8::try_from((offset >> shift) & mask).unwrap_or(0);
    (part(15, 31), part(12, 7), usize::try_from(offset & 0xfff).unwrap_or(0))
}

impl BusDevice for Ecam {
    fn read(&mut self, offset: u64, data: &mut [u8]) {
        let (slot, function, at) = ecam_target(offset);
        with(&self.0, |functions| functions.read_config(0, slot, function, at, data));
    }

    fn write(&mut self, offset: u64, data: &[u8]) {
        let (slot, function, at) = ecam_target(offset);
        with(&self.0, |functions| functions.write_config(0, slot, function, at, data));
    }
}

impl BusDevice for Window {
    fn read(&mut self, offset: u64, data: &mut [u8]) {
        data.fill(0xff);
        let address = self.start.saturating_add(offset);
        with(&self.functions, |functions| functions.read_bar(false, address, data));
    }

    fn write(&mut self, offset: u64, data: &[u8]) {
        let address = self.start.saturating_add(offset);
        with(&self.functions, |functions| functions.write_bar(false, address, data));
    }
}

impl Q35Ports {
    fn pm_offset(&self, port: u64, length: usize) -> Option<u64> {
        let base = self.chipset.pm_base();
        let offset = port.checked_sub(base.into())?;
        (base != 0 && offset + length as u64 <= u64::from(layout::PM_PORTS)).then_some(offset)
    }
}

impl Fallback for Q35Ports {
    fn read(&self, port: u64, data: &mut [u8]) {
        if let Some(offset) = self.pm_offset(port, data.len()) {
            self.pm_ports.lock().unwrap_or_else(PoisonError::into_inner).read(offset, data);
        } else if port >= FIRST_BAR_PORT {
            with(&self.functions, |functions| functions.read_bar(true, port, data));
        }
    }

    fn write(&self, port: u64, data: &[u8]) {
        if let Some(offset) = self.pm_offset(port, data.len()) {
            self.pm_ports.lock().unwrap_or_else(PoisonError::into_inner).write(offset, data);
        } else if port >= FIRST_BAR_PORT {
            with(&self.functions, |functions| functions.write_bar(true, port, data));
        }
    }
}

impl Q35Memory {
    /// Bus, slot, function and register, if the address is in ECAM.
    fn target(&self, address: u64) -> Option<(u8, u8, u8, usize)> {
        let offset = self.chipset.ecam_offset(address)?;
        let (slot, function, at) = ecam_target(offset);
        Some((u8::try_from(offset / ECAM_BYTES).ok()?, slot, function, at))
    }
}

impl Fallback for Q35Memory {
    fn read(&self, address: u64, data: &mut [u8]) {
        with(&self.functions, |functions| match self.target(address) {
            Some((bus, slot, function, at)) => functions.read_config(bus, slot, function, at, data),
            None => functions.read_bar(false, address, data),
        });
    }

    fn write(&self, address: u64, data: &[u8]) {
        with(&self.functions, |functions| match self.target(address) {
            Some((bus, slot, number, at)) => functions.write_config(bus, slot, number, at, data),
            None => functions.write_bar(false, address, data),
        });
    }
}
