//! The legacy devices of a machine, as one.

use std::sync::{Arc, Mutex, PoisonError};

use kvm_ioctls::VmFd;
use serde::de::DeserializeOwned;
use vmm_sys_util::eventfd::EventFd;

use super::MachineError;
use super::error::{kvm, os};
use crate::bus::Bus;
use crate::flash::{Commands, Flash};
use crate::interrupt::IrqLines;
use crate::legacy::Notify;
use crate::legacy::fw_cfg::{self, FwCfg, SavedFwCfg};
use crate::legacy::i8042::{self, I8042};
use crate::legacy::log_ring::LogRing;
use crate::legacy::power::{Power, SciLine};
use crate::legacy::processors::Processors;
use crate::legacy::rtc::{self, Rtc};
use crate::legacy::serial::{SavedSerial, SerialLine};
use crate::legacy::slots::{PROCESSORS_CHANGED, Slots};
use crate::legacy::watchdog::Watchdog;
use crate::memory::layout;
use crate::pc;
use crate::state::{Section, StateError, find_section};

const SECTION_SERIAL: u16 = 0x0030;
const SECTION_RTC: u16 = 0x0031;
const SECTION_I8042: u16 = 0x0032;
const SECTION_POWER: u16 = 0x0033;
const SECTION_WATCHDOG: u16 = 0x0034;
const SECTION_FW_CFG: u16 = 0x0035;
const SECTION_SLOTS: u16 = 0x0036;
const SECTION_FLASH: u16 = 0x0037;
const SECTION_PROCESSORS: u16 = 0x0038;
const VERSION: u16 = 1;

#[derive(Debug)]
pub(super) struct LegacyDevices {
    pub(super) serial: SerialLine,
    pub(super) power: Arc<Mutex<Power>>,
    rtc: Arc<Mutex<Rtc>>,
    i8042: Arc<Mutex<I8042>>,
    pub(super) watchdog: Arc<Mutex<Watchdog>>,
    pub(super) processors: Arc<Mutex<Processors>>,
    /// Where firmware boots the machine.
    fw_cfg: Option<Arc<Mutex<FwCfg>>>,
    /// Where UEFI firmware keeps its variables.
    pub(super) flash: Option<Flash>,
    /// The serial line's state at power-on.
    serial_at_power_on: SavedSerial,
    /// A Q35 machine has a clock and a keyboard controller of its own, and wraps `power`.
    is_q35: bool,
}

fn with<T, R>(device: &Mutex<T>, f: impl FnOnce(&mut T) -> R) -> R {
    f(&mut device.lock().unwrap_or_else(PoisonError::into_inner))
}

/// The state of what machines did not have at first: as at power-on, where there is none.
fn later<T: DeserializeOwned + Default>(sections: &[Section], kind: u16) -> Result<T, StateError> {
    match find_section(sections, kind, 0) {
        Err(StateError::Missing { .. }) => Ok(T::default()),
        section => section?.decode_exact(VERSION),
    }
}

impl LegacyDevices {
    /// Those of a machine that begins with so many vCPUs. A Q35 machine has `lines`.
    pub(super) fn new(
        vm: &Arc<VmFd>,
        vcpus: u8,
        ring: LogRing,
        notify: &Notify,
        fw_cfg: Option<FwCfg>,
        flash: Option<Flash>,
        lines: Option<&IrqLines>,
    ) -> Result<Self, MachineError> {
        let irq = EventFd::new(libc::EFD_NONBLOCK | libc::EFD_CLOEXEC)
            .map_err(os("create the serial port's interrupt"))?;
        vm.register_irqfd(&irq, layout::SERIAL_GSI)
            .map_err(kvm("connect the serial port's interrupt"))?;
        let serial = SerialLine::new(irq, ring);
        let vm = Arc::clone(vm);
        let sci: SciLine = match lines.map(|lines| lines.line(layout::SCI_GSI)) {
            Some(line) => Arc::new(move |level| line.set(level)),
            None => Arc::new(move |level| {
                if let Err(error) = vm.set_irq_line(layout::SCI_GSI, level) {
                    tracing::warn!(%error, "the ACPI interrupt cannot be set");
                }
            }),
        };
        Ok(Self {
            is_q35: lines.is_some(),
            serial_at_power_on: serial.save(),
            serial,
            power: Arc::new(Mutex::new(Power::new(sci, Arc::clone(notify)))),
            rtc: Arc::new(Mutex::new(Rtc::default())),
            i8042: Arc::new(Mutex::new(I8042::new(Arc::clone(notify)))),
            watchdog: Arc::default(),
            processors: Arc::new(Mutex::new(Processors::new(vcpus))),
            fw_cfg: fw_cfg.map(|device| Arc::new(Mutex::new(device))),
            flash,
        })
    }

    pub(super) fn attach(&self, ports: &mut Bus) -> Result<(), MachineError> {
        let serial = Arc::new(Mutex::new(self.serial.clone()));
        ports.insert(u64::from(layout::SERIAL_PORT), 8, serial)?;
        let (watchdog, processors) = match self.is_q35 {
            true => (pc::layout::WATCHDOG_PORT, pc::layout::PROCESSORS_PORT),
            false => (layout::WATCHDOG_PORT, layout::PROCESSORS_PORT),
        };
        ports.insert(watchdog.into(), layout::WATCHDOG_PORTS.into(), self.watchdog.clone())?;
        ports.insert(
            processors.into(),
            layout::PROCESSORS_PORTS.into(),
            self.processors.clone(),
        )?;
        if self.is_q35 {
            return Ok(());
        }
        ports.insert(u64::from(rtc::PORT), 2, self.rtc.clone())?;
        ports.insert(u64::from(i8042::PORT), 1, self.i8042.clone())?;
        // Port 0x61 in between is KVM's timer.
        let command = I8042CommandPort(self.i8042.clone());
        ports.insert(u64::from(i8042::COMMAND_PORT), 1, Arc::new(Mutex::new(command)))?;
        let (pm, length) = (u64::from(layout::PM_PORT), u64::from(layout::PM_PORTS));
        ports.insert(pm, length, self.power.clone())?;
        if let Some(fw_cfg) = &self.fw_cfg {
            ports.insert(u64::from(fw_cfg::PORT), 2, fw_cfg.clone())?;
        }
        Ok(())
    }

    /// Describes the machine anew to firmware that may begin again.
    pub(super) fn describe(&self, machine: Option<FwCfg>) {
        if let (Some(fw_cfg), Some(machine)) = (&self.fw_cfg, machine) {
            with(fw_cfg, |it| it.replace(machine));
        }
    }

    /// Tells the guest that a vCPU has come, or is to go.
    pub(super) fn signal_processors(&self) {
        with(&self.power, |it| it.with_slots(|slots| slots.signal(PROCESSORS_CHANGED)));
    }

    pub(super) fn save(&self) -> Result<Vec<Section>, StateError> {
        let slots = with(&self.power, |it| it.with_slots(|slots| *slots));
        let mut sections = vec![
            Section::encode(SECTION_SERIAL, 0, VERSION, &self.serial.save())?,
            Section::encode(SECTION_RTC, 0, VERSION, &with(&self.rtc, |rtc| rtc.clone()))?,
            Section::encode(SECTION_I8042, 0, VERSION, &with(&self.i8042, |it| it.save()))?,
            Section::encode(SECTION_POWER, 0, VERSION, &with(&self.power, |it| it.save()))?,
            Section::encode(SECTION_WATCHDOG, 0, VERSION, &with(&self.watchdog, |it| it.clone()))?,
            Section::encode(SECTION_SLOTS, 0, VERSION, &slots)?,
            Section::encode(SECTION_PROCESSORS, 0, VERSION, &with(&self.processors, |it| *it))?,
        ];
        if self.is_q35 {
            sections.retain(|section| ![SECTION_RTC, SECTION_I8042].contains(&section.kind));
        }
        if let Some(fw_cfg) = &self.fw_cfg {
            let saved = with(fw_cfg, |it| it.save());
            sections.push(Section::encode(SECTION_FW_CFG, 0, VERSION, &saved)?);
        }
        if let Some(flash) = &self.flash {
            sections.push(Section::encode(SECTION_FLASH, 0, VERSION, &flash.save())?);
        }
        Ok(sections)
    }

    pub(super) fn restore(&self, sections: &[Section]) -> Result<(), MachineError> {
        let find = |kind| find_section(sections, kind, 0);
        let serial: SavedSerial = find(SECTION_SERIAL)?.decode_exact(VERSION)?;
        if !self.is_q35 {
            let rtc: Rtc = find(SECTION_RTC)?.decode_exact(VERSION)?;
            let i8042 = find(SECTION_I8042)?.decode_exact(VERSION)?;
            with(&self.rtc, |it| *it = rtc);
            with(&self.i8042, |it| it.restore(i8042));
        }
        let power = find(SECTION_POWER)?.decode_exact(VERSION)?;
        let watchdog: Watchdog = later(sections, SECTION_WATCHDOG)?;
        let slots: Slots = later(sections, SECTION_SLOTS)?;
        let processors: Processors = find(SECTION_PROCESSORS)?.decode_exact(VERSION)?;
        self.serial.restore(&serial).map_err(os("restore the serial port"))?;
        with(&self.power, |it| it.restore(power));
        with(&self.power, |it| it.with_slots(|here| *here = slots));
        with(&self.watchdog, |it| *it = watchdog);
        with(&self.processors, |it| *it = processors);
        // Who has asked for some of them is not here.
        self.give_processors_back();
        if let Some(fw_cfg) = &self.fw_cfg {
            let saved: SavedFwCfg = later(sections, SECTION_FW_CFG)?;
            with(fw_cfg, |it| it.restore(saved));
        }
        if let Some(flash) = &self.flash {
            let saved: Commands = later(sections, SECTION_FLASH)?;
            flash.restore(saved);
        }
        Ok(())
    }

    /// The guest gets the vCPUs back that it has let go of, if they were not taken out.
    pub(super) fn give_processors_back(&self) {
        if with(&self.processors, Processors::give_back) {
            self.signal_processors();
        }
    }

    /// Back to power-on; what the serial line printed stays.
    pub(super) fn reset(&self) -> Result<(), MachineError> {
        self.serial.restore(&self.serial_at_power_on).map_err(os("reset the serial port"))?;
        with(&self.rtc, |it| *it = Rtc::default());
        with(&self.i8042, |it| it.restore(i8042::SavedI8042::default()));
        with(&self.power, Power::reset);
        with(&self.watchdog, |it| *it = Watchdog::default());
        with(&self.processors, Processors::reset);
        if let Some(fw_cfg) = &self.fw_cfg {
            with(fw_cfg, |it| it.restore(SavedFwCfg::default()));
        }
        if let Some(flash) = &self.flash {
            flash.restore(Commands::default());
        }
        Ok(())
    }
}

/// The keyboard controller's other port, at offset 4 of the same device.
struct I8042CommandPort(Arc<Mutex<I8042>>);

impl crate::bus::BusDevice for I8042CommandPort {
    fn read(&mut self, _: u64, data: &mut [u8]) {
        with(&self.0, |it| it.read(4, data));
    }

    fn write(&mut self, _: u64, data: &[u8]) {
        with(&self.0, |it| it.write(4, data));
    }
}
