//! ICH9 power management: its register layout, the PM timer, and the general-purpose events.
//!
//! ```text
//! 0x00  PM1 status, enable and control: those of `legacy::power`
//! 0x08  PM timer (32 bit), 3,579,545 Hz of machine time
//! 0x20  GPE0 status (8 bytes, write one to clear)   bit 1: a slot, 2: a vCPU, 5: the VM generation ID
//! 0x28  GPE0 enable (8 bytes)
//! 0x30  SMI enable (32 bit)
//! 0x80  the slot registers of `legacy::slots`, which the guest finds at the hot-plug port
//! ```
//! Facts: Intel ICH9 data sheet section 13.8.3.

use std::sync::{Arc, Mutex};

use serde::{Deserialize, Serialize};

use super::clock::Clock;
use super::lock;
use crate::bus::BusDevice;
use crate::interrupt::{IrqLine, IrqLines};
use crate::legacy::power::Power;
use crate::legacy::slots;
use crate::memory::layout::SCI_GSI;
use crate::pc::acpi::GENERATION_GPE;
use crate::pc::{Device, DeviceState};
use crate::virtio::DeviceError;

pub(in crate::pc) const TIMER_OFFSET: u16 = 8;
pub(in crate::pc) const GPE_OFFSET: u16 = 0x20;
pub(in crate::pc) const GPE_BYTES: u8 = 16;
pub(in crate::pc) const HOTPLUG_PORTS: u16 = 8;
pub(super) const HOTPLUG: u64 = 0x80;

const PM1_END: u64 = 6;
const TIMER: u64 = TIMER_OFFSET as u64;
const TIMER_END: u64 = TIMER + 4;
const GPE_STATUS: u64 = GPE_OFFSET as u64;
const GPE_ENABLE: u64 = GPE_STATUS + 8;
const SMI_ENABLE: u64 = 0x30;
const SMI_ENABLE_END: u64 = SMI_ENABLE + 4;
/// Where [`Power`] has the status of its events; their enable bits follow.
const POWER_EVENTS: u64 = slots::EVENTS_OFFSET as u64;

const TIMER_HZ: u128 = 3_579_545;
const GLOBAL_SMI: u8 = 1;
/// Port 0xb2 raises an SMI. SeaBIOS takes this for a sign that SMM is set up already.
const APMC_SMI: u8 = 1 << 5;

const NAME: &str = "ich9-pm";
const VERSION: u16 = 1;

#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
struct Registers {
    /// The events that [`Power`] does not have.
    events: u8,
    enabled: u8,
    smi_enable: [u8; 4],
}

impl Registers {
    fn new(has_smm: bool) -> Self {
        Self { events: 0, enabled: 0, smi_enable: [if has_smm { 0 } else { APMC_SMI }, 0, 0, 0] }
    }
}

/// The power management registers of the ICH9.
#[derive(Debug)]
pub struct Ich9Power {
    /// The machine saves and resets it.
    power: Arc<Mutex<Power>>,
    registers: Registers,
    clock: Clock,
    sci: IrqLine,
    has_smm: bool,
}

impl Ich9Power {
    /// The registers around the power button, S5 and hot-plug events of `power`.
    #[must_use]
    pub fn new(power: Arc<Mutex<Power>>, lines: &IrqLines, has_smm: bool) -> Self {
        let (registers, clock) = (Registers::new(has_smm), Clock::starting_at(0));
        Self { power, registers, clock, sci: lines.line(SCI_GSI), has_smm }
    }

    /// Tells the guest that the VM generation ID has changed.
    pub(super) fn announce_generation(&mut self) {
        self.registers.events |= 1 << GENERATION_GPE;
        self.update_sci();
    }

    fn update_sci(&self) {
        self.sci.set(self.registers.events & self.registers.enabled != 0);
    }

    fn power_byte(&self, offset: u64) -> u8 {
        let mut byte = [0];
        lock(&self.power).read(offset, &mut byte);
        byte[0]
    }

    fn write_byte(&mut self, offset: u64, value: u8) {
        match offset {
            ..PM1_END => lock(&self.power).write(offset, &[value]),
            GPE_STATUS => {
                self.registers.events &= !value;
                lock(&self.power).write(POWER_EVENTS, &[value]);
            }
            GPE_ENABLE => {
                self.registers.enabled = value;
                lock(&self.power).write(POWER_EVENTS + 1, &[value]);
            }
            SMI_ENABLE => {
                // Firmware with SMM locks the bit, and checks that it cannot be cleared.
                let locked = if self.has_smm { GLOBAL_SMI } else { 0 };
                self.registers.smi_enable[0] = value | (self.registers.smi_enable[0] & locked);
            }
            _ if (SMI_ENABLE..SMI_ENABLE_END).contains(&offset) => {
                self.registers.smi_enable[lane(offset)] = value;
            }
            _ => {}
        }
    }
}

/// Which byte of a 32-bit register is at `offset`.
fn lane(offset: u64) -> usize {
    usize::try_from(offset % 4).unwrap_or(0)
}

/// Where [`Power`] has a hot-plug register.
fn slot_register(offset: u64) -> Option<u64> {
    let offset = offset.checked_sub(HOTPLUG).filter(|offset| *offset < u64::from(HOTPLUG_PORTS))?;
    Some(u64::from(slots::NEW_OFFSET) + offset)
}

impl BusDevice for Ich9Power {
    fn read(&mut self, offset: u64, data: &mut [u8]) {
        if let Some(register) = slot_register(offset) {
            return lock(&self.power).read(register, data);
        }
        let timer = (u128::from(self.clock.now().ns) * TIMER_HZ / 1_000_000_000).to_le_bytes();
        for (byte, offset) in data.iter_mut().zip(offset..) {
            *byte = match offset {
                ..PM1_END => self.power_byte(offset),
                TIMER..TIMER_END => timer[lane(offset)],
                GPE_STATUS => self.power_byte(POWER_EVENTS) | self.registers.events,
                GPE_ENABLE => self.registers.enabled,
                SMI_ENABLE..SMI_ENABLE_END => self.registers.smi_enable[lane(offset)],
                _ => 0,
            };
        }
    }

    fn write(&mut self, offset: u64, data: &[u8]) {
        if let Some(register) = slot_register(offset) {
            return lock(&self.power).write(register, data);
        }
        for (value, offset) in data.iter().zip(offset..) {
            self.write_byte(offset, *value);
        }
        self.update_sci();
    }
}

impl Device for Ich9Power {
    fn name(&self) -> &'static str {
        NAME
    }

    fn reset(&mut self) {
        self.registers = Registers::new(self.has_smm);
        self.update_sci();
    }

    fn save(&self) -> Result<DeviceState, DeviceError> {
        DeviceState::encode(NAME, VERSION, &(self.registers, self.clock.now().ns))
    }

    fn restore(&mut self, state: &DeviceState) -> Result<(), DeviceError> {
        let (registers, now_ns): (Registers, u64) = state.decode(NAME, VERSION)?;
        (self.registers, self.clock) = (registers, Clock::starting_at(now_ns));
        self.update_sci();
        Ok(())
    }
}
