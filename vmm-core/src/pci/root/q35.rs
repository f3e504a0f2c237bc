//! The bus of a Q35 machine: its chipset, the functions at fixed places, and the root ports.

mod assign;
mod saved;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use serde::{Deserialize, Serialize};

use super::{Functions, PciError, PciRoot};
use crate::bus::{Bus, BusDevice};
use crate::interrupt::IrqLines;
use crate::legacy::Notify;
use crate::pc::{Bridge, Chipset, Version, layout};
use crate::pci::PciFunction;
use crate::pci::access::{ConfigPorts, PORTS_BASE, PORTS_COUNT, Q35Memory, Q35Ports};
use crate::pci::card::Card;
use crate::pci::header::HEADER_TYPE;
use crate::pci::port::{BUS_NUMBERS, Link, RootPort};

/// Functions of a device, and so root ports of a machine.
const FUNCTIONS: u8 = 8;
const MULTI_FUNCTION: u8 = 1 << 7;

/// Where a function is, whatever bus numbers the guest assigns.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct Place {
    /// The root port that it is behind; `None` on bus 0.
    port: Option<u8>,
    slot: u8,
    function: u8,
}

impl Place {
    fn root_port(number: u8) -> Self {
        Self { port: None, slot: layout::SLOT_ROOT_PORTS, function: number }
    }
}

pub(super) struct Q35 {
    pub(super) version: Version,
    pub(super) chipset: Chipset,
    pub(super) lines: IrqLines,
    /// The functions that are not hot-pluggable.
    pub(super) fixed: BTreeMap<Place, Card>,
    /// The end of RAM, at least 4 GiB.
    memory_end: u64,
}

/// What answers at an address of configuration space.
enum Target<'a> {
    Bridge(&'a Chipset, Bridge),
    /// With whether its device has several functions.
    Card(&'a mut Card, bool),
}

impl Q35 {
    fn insert(&mut self, place: Place, function: Box<dyn PciFunction>) {
        let mut card = Card::other(function);
        card.connect(&self.lines, place.port.map_or(place.slot, |_| layout::SLOT_ROOT_PORTS));
        self.fixed.insert(place, card);
    }

    /// The root port that leads to a bus other than 0.
    fn port_of(&self, bus: u8) -> Option<u8> {
        (0..FUNCTIONS).find(|number| {
            let port = self.fixed.get(&Place::root_port(*number)).and_then(Card::function);
            port.is_some_and(|port| {
                let mut secondary = [0];
                port.config().read(BUS_NUMBERS + 1, &mut secondary);
                secondary == [bus]
            })
        })
    }
}

impl Functions {
    fn target(&mut self, [bus, slot, function]: [u8; 3]) -> Option<Target<'_>> {
        let q35 = self.q35.as_mut()?;
        let port = if bus == 0 { None } else { Some(q35.port_of(bus)?) };
        match (port, slot, function) {
            (None, 0, 0) => Some(Target::Bridge(&q35.chipset, Bridge::Host)),
            (None, layout::SLOT_ICH9, 0) => Some(Target::Bridge(&q35.chipset, Bridge::Lpc)),
            (None, _, 0) if self.slots.contains_key(&slot) => {
                Some(Target::Card(self.slots.get_mut(&slot)?, false))
            }
            _ => {
                let several = q35.fixed.contains_key(&Place { port, slot, function: 1 });
                Some(Target::Card(q35.fixed.get_mut(&Place { port, slot, function })?, several))
            }
        }
    }

    pub(super) fn read_q35_config(&mut self, address: [u8; 3], at: usize, data: &mut [u8]) {
        data.fill(0xff);
        match self.target(address).filter(|_| is_in_one_dword(at, data.len())) {
            Some(Target::Bridge(chipset, bridge)) => chipset.read(bridge, at, data),
            Some(Target::Card(card, several)) => {
                card.read_config(at, data);
                if let Some(header) = HEADER_TYPE.checked_sub(at).and_then(|at| data.get_mut(at)) {
                    *header = if several { *header | MULTI_FUNCTION } else { *header };
                }
            }
            None => (),
        }
    }

    pub(super) fn write_q35_config(&mut self, address: [u8; 3], at: usize, data: &[u8]) {
        match self.target(address).filter(|_| is_in_one_dword(at, data.len())) {
            Some(Target::Bridge(chipset, bridge)) => chipset.write(bridge, at, data),
            Some(Target::Card(card, _)) => card.write_config(at, data),
            None => (),
        }
    }
}

fn is_in_one_dword(offset: usize, length: usize) -> bool {
    matches!(length, 1 | 2 | 4) && offset % 4 + length <= 4
}

impl PciRoot {
    /// Makes it the bus of a Q35 machine whose RAM ends at `memory_end`. Devices are added after.
    pub(crate) fn use_q35(
        &self,
        version: Version,
        chipset: Chipset,
        lines: IrqLines,
        memory_end: u64,
    ) {
        let mut q35 = Q35 { version, chipset, lines, fixed: BTreeMap::new(), memory_end };
        q35.insert(Place::root_port(0), Box::new(RootPort::new(0, Link::SLOWEST)));
        self.lock().q35 = Some(q35);
    }

    /// Puts the configuration ports on `pio`. ECAM, the BARs and `pm_ports`, which the guest can
    /// move, answer wherever the two buses have no other device.
    pub(crate) fn attach_q35(
        &self,
        pio: &mut Bus,
        mmio: &mut Bus,
        notify: Notify,
        pm_ports: Arc<Mutex<dyn BusDevice>>,
    ) -> Result<(), PciError> {
        let chipset = self.lock().q35.as_ref().ok_or(PciError::OtherChipset)?.chipset.clone();
        let functions = || self.functions.clone();
        let ports = ConfigPorts { functions: functions(), notify };
        pio.insert(PORTS_BASE, PORTS_COUNT, Arc::new(Mutex::new(ports)))?;
        let ports = Q35Ports { functions: functions(), chipset: chipset.clone(), pm_ports };
        pio.set_fallback(Arc::new(ports));
        mmio.set_fallback(Arc::new(Q35Memory { functions: functions(), chipset }));
        Ok(())
    }

    /// Adds a function at a place of bus 0 that [`layout`] reserves for it.
    ///
    /// # Errors
    /// [`PciError::OtherChipset`] if this is not the bus of a Q35 machine.
    pub fn add_function(
        &self,
        slot: u8,
        function: u8,
        device: Box<dyn PciFunction>,
    ) -> Result<(), PciError> {
        let mut functions = self.lock();
        let q35 = functions.q35.as_mut().ok_or(PciError::OtherChipset)?;
        q35.insert(Place { port: None, slot, function }, device);
        Ok(())
    }

    /// Adds the functions of one device behind a root port of its own.
    pub(crate) fn add_behind_root_port(
        &self,
        device: Vec<Box<dyn PciFunction>>,
        link: Link,
    ) -> Result<(), PciError> {
        let mut functions = self.lock();
        let q35 = functions.q35.as_mut().ok_or(PciError::OtherChipset)?;
        let place = |port: u8, function: u8| Place { port: Some(port), slot: 0, function };
        let free = (0..FUNCTIONS).find(|port| !q35.fixed.contains_key(&place(*port, 0)));
        let port = free.filter(|_| device.len() <= FUNCTIONS.into()).ok_or(PciError::Full)?;
        q35.insert(Place::root_port(port), Box::new(RootPort::new(port, link)));
        for (number, function) in (0..).zip(device) {
            q35.insert(place(port, number), function);
        }
        Ok(())
    }

    /// Starts the threads of the functions that have some from the beginning.
    pub(crate) fn start_threads(&self) -> Result<(), PciError> {
        Ok(self.lock().cards().try_for_each(Card::start_threads)?)
    }

    /// Why the state of a function cannot be saved.
    pub(crate) fn unsaveable(&self) -> Option<String> {
        self.lock().cards().find_map(|card| card.function()?.unsaveable())
    }
}
