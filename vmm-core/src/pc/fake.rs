//! A machine without KVM that records interrupts and events, for tests and fuzzing of devices.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use vmm_sys_util::eventfd::EventFd;

use super::{Chipset, DeviceRam, Resources, Version, layout};
use crate::bus::Bus;
use crate::gate::WriteGate;
use crate::interrupt::{InterruptError, IrqLines, MsiVector, Platform};
use crate::legacy::Notify;
use crate::legacy::watchdog::Watchdog;
use crate::machine::MachineEvent;
use crate::memory::{self, MemoryError};
use crate::pci::{PciError, PciFunction, PciLayout, PciRoot};

/// The most messages and events that are kept.
const KEPT: usize = 4096;

#[derive(Debug, Default)]
struct Record {
    high: [bool; 24],
    edges: [u64; 24],
    messages: Vec<(u64, u32)>,
    events: Vec<MachineEvent>,
}

#[derive(Debug, Clone, Default)]
struct Recorder(Arc<Mutex<Record>>);

impl Recorder {
    fn lock(&self) -> MutexGuard<'_, Record> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[derive(Debug)]
struct Vector(Recorder, Option<(u64, u32)>);

impl MsiVector for Vector {
    fn route(&mut self, address: u64, data: u32) -> Result<(), InterruptError> {
        self.1 = Some((address, data));
        Ok(())
    }

    fn signal(&self) -> Result<(), InterruptError> {
        let mut record = self.0.lock();
        if record.messages.len() < KEPT {
            record.messages.extend(self.1);
        }
        Ok(())
    }
}

impl Platform for Recorder {
    fn new_vector(&self) -> Result<Box<dyn MsiVector>, InterruptError> {
        Ok(Box::new(Vector(self.clone(), None)))
    }

    fn add_doorbell(&self, _: u64, _: &EventFd) -> Result<(), InterruptError> {
        Ok(())
    }

    fn remove_doorbell(&self, _: u64, _: &EventFd) -> Result<(), InterruptError> {
        Ok(())
    }
}

/// What a device needs of a machine.
#[derive(Debug)]
pub struct FakeBoard {
    /// Memory from address 0, an open gate, and vectors that [`Self::take_messages`] reports.
    pub resources: Resources,
    /// Lines that [`Self::is_high`] reports.
    pub lines: IrqLines,
    /// A chipset in its power-on state.
    pub chipset: Chipset,
    recorder: Recorder,
}

impl FakeBoard {
    /// A board with `memory_bytes` of RAM, at least 1 MiB.
    ///
    /// # Errors
    /// [`MemoryError`].
    pub fn new(memory_bytes: u64) -> Result<Self, MemoryError> {
        let recorder = Recorder::default();
        let sink = recorder.clone();
        let lines = IrqLines::new(move |gsi, level| {
            let mut record = sink.lock();
            record.high[gsi as usize] = level;
            record.edges[gsi as usize] += u64::from(level);
        });
        let resources = Resources {
            memory: memory::create(memory_bytes, 0)?,
            platform: Arc::new(recorder.clone()),
            gate: WriteGate::default(),
            events: crate::virtio::no_events(),
        };
        Ok(Self { resources, chipset: Chipset::new(lines.clone()), lines, recorder })
    }

    /// Separate memory for a RAM-backed BAR, at least 1 MiB.
    ///
    /// # Errors
    /// [`MemoryError`].
    pub fn device_ram(&self, bytes: u64) -> Result<DeviceRam, MemoryError> {
        Ok(DeviceRam { memory: memory::create(bytes, 0)?, home: 0, bytes, slot: None })
    }

    /// The PCI bus of a Q35 machine without devices, and the ports and the MMIO space that lead to it.
    ///
    /// # Errors
    /// [`PciError`].
    pub fn pci_bus(&self, version: Version) -> Result<(PciRoot, Bus, Bus), PciError> {
        let Resources { memory, platform, gate, events } = self.resources.clone();
        let root = PciRoot::new(PciLayout::default(), memory, platform, gate, events);
        root.use_q35(version, self.chipset.clone(), self.lines.clone(), 4 << 30);
        let (mut ports, mut mmio) = (Bus::default(), Bus::default());
        // Any device will do in place of power management.
        let pm_ports = Arc::new(Mutex::new(Watchdog::default()));
        root.attach_q35(&mut ports, &mut mmio, self.notify(), pm_ports)?;
        Ok((root, ports, mmio))
    }

    /// Wires a function's INTx pin to [`Self::intx`], and enables its decoding and bus mastering.
    pub fn connect(&self, function: &mut dyn PciFunction) {
        function.config().irq().connect(self.lines.pirq(0));
        function.write_config(0x04, &[0b111, 0]);
        function.config_changed();
    }

    /// Whether a connected function asserts INTx.
    #[must_use]
    pub fn intx(&self) -> bool {
        self.is_high(layout::PIRQ_GSI)
    }

    /// Whether a GSI is high.
    #[must_use]
    pub fn is_high(&self, gsi: u32) -> bool {
        self.recorder.lock().high.get(gsi as usize) == Some(&true)
    }

    /// How often a GSI has risen.
    #[must_use]
    pub fn edges(&self, gsi: u32) -> u64 {
        self.recorder.lock().edges.get(gsi as usize).copied().unwrap_or(0)
    }

    /// The MSI and MSI-X messages (address, data) since the last call.
    #[must_use]
    pub fn take_messages(&self) -> Vec<(u64, u32)> {
        std::mem::take(&mut self.recorder.lock().messages)
    }

    /// Reports to [`Self::take_events`].
    #[must_use]
    pub fn notify(&self) -> Notify {
        let recorder = self.recorder.clone();
        Arc::new(move |event| {
            let mut record = recorder.lock();
            if record.events.len() < KEPT {
                record.events.push(event);
            }
        })
    }

    /// The shutdowns, resets and crashes since the last call.
    #[must_use]
    pub fn take_events(&self) -> Vec<MachineEvent> {
        std::mem::take(&mut self.recorder.lock().events)
    }
}
