//! The saved state of the bus of a Q35 machine.

use serde::{Deserialize, Serialize};

use super::{Place, Q35};
use crate::pc::{DeviceState, layout};
use crate::pci::card::{Card, Kind};
use crate::pci::root::{Functions, name};
use crate::pci::{ConfigState, PciError, PciRoot, SECTION_DEVICE, SECTION_TRANSPORT};
use crate::state::{Section, find_section};
use crate::virtio::TransportState;

const VERSION: u16 = 1;

#[derive(Serialize, Deserialize)]
struct BusState {
    port_address: u32,
    chipset: [ConfigState; 2],
    /// The hot-pluggable slots that are in use, in rising order.
    slots: Vec<(u8, Kind)>,
    fixed: Vec<Place>,
}

impl Place {
    /// The instance of its section. That of a hot-pluggable slot is the slot.
    fn instance(self) -> u16 {
        u16::from_be_bytes([self.port.map_or(1, |port| port + 2), (self.slot << 3) | self.function])
    }
}

fn save_card(card: &Card, instance: u16, sections: &mut Vec<Section>) -> Result<(), PciError> {
    match card {
        Card::Virtio(virtio) => {
            sections.push(Section::encode(SECTION_TRANSPORT, instance, VERSION, &virtio.save())?);
            let (version, bytes) = virtio.save_device();
            sections.push(Section { kind: SECTION_DEVICE, instance, version, bytes });
        }
        Card::Other { function, .. } => {
            let DeviceState { version, bytes } = function.bus_save()?;
            sections.push(Section {
                kind: layout::section::PCI_FUNCTION,
                instance,
                version,
                bytes,
            });
        }
    }
    Ok(())
}

fn transport(sections: &[Section], instance: u16) -> Result<TransportState, PciError> {
    Ok(find_section(sections, SECTION_TRANSPORT, instance)?.decode_exact(VERSION)?)
}

fn restore_card(card: &mut Card, instance: u16, sections: &[Section]) -> Result<(), PciError> {
    match card {
        Card::Virtio(virtio) => {
            let device = find_section(sections, SECTION_DEVICE, instance)?;
            virtio.restore(&transport(sections, instance)?, device.version, &device.bytes)?;
        }
        Card::Other { function, .. } => {
            let section = find_section(sections, layout::section::PCI_FUNCTION, instance)?;
            let Section { version, bytes, .. } = section.clone();
            function.bus_restore(&DeviceState { version, bytes })?;
        }
    }
    Ok(())
}

fn other_devices() -> PciError {
    let reason = "it has other PCI devices; start the VM with the same devices";
    DeviceState::invalid("q35", reason).into()
}

impl Functions {
    pub(in crate::pci::root) fn save_q35(&mut self) -> Result<Vec<Section>, PciError> {
        let Q35 { chipset, fixed, .. } = self.q35.as_ref().ok_or(PciError::OtherChipset)?;
        let state = BusState {
            port_address: self.port_address,
            chipset: chipset.save(),
            slots: self.slots.iter_mut().map(|(slot, card)| (*slot, card.kind())).collect(),
            fixed: fixed.keys().copied().collect(),
        };
        let mut sections = vec![Section::encode(layout::section::PCI_BUS, 0, VERSION, &state)?];
        for (slot, card) in &self.slots {
            save_card(card, u16::from(*slot), &mut sections)?;
        }
        for (place, card) in fixed {
            save_card(card, place.instance(), &mut sections)?;
        }
        Ok(sections)
    }

    pub(in crate::pci::root) fn restore_q35(
        &mut self,
        sections: &[Section],
    ) -> Result<(), PciError> {
        let q35 = self.q35.as_mut().ok_or(PciError::OtherChipset)?;
        let state: BusState =
            find_section(sections, layout::section::PCI_BUS, 0)?.decode_exact(VERSION)?;
        if !q35.chipset.restore(&state.chipset) {
            return Err(PciError::OtherChipset);
        }
        if !state.fixed.iter().eq(q35.fixed.keys()) || state.slots.len() != self.slots.len() {
            return Err(other_devices());
        }
        self.port_address = state.port_address;

        // Each device goes into the saved slot of the same one among its kind.
        let mut waiting: Vec<Card> = std::mem::take(&mut self.slots).into_values().collect();
        for (slot, kind) in state.slots {
            let is_free = (layout::SLOTS_PLUGGABLE.start..=layout::SLOT_LAST_DISK).contains(&slot)
                && !self.slots.contains_key(&slot);
            let next = waiting.iter_mut().position(|card| card.kind() == kind);
            let mut card = waiting.remove(next.filter(|_| is_free).ok_or_else(other_devices)?);
            if let Some(virtio) = card.virtio() {
                let name = name(virtio.name().split(' ').next().unwrap_or_default(), slot);
                virtio.settle(name, 0);
                virtio.stage_routes(&transport(sections, slot.into())?);
            }
            card.connect(&q35.lines, slot);
            self.slots.insert(slot, card);
        }
        for (slot, card) in &mut self.slots {
            restore_card(card, u16::from(*slot), sections)?;
        }
        for (place, card) in &mut q35.fixed {
            restore_card(card, place.instance(), sections)?;
        }
        Ok(())
    }
}

impl PciRoot {
    /// Checks that a saved state is of this machine type.
    pub(crate) fn check_machine_type(&self, sections: &[Section]) -> Result<(), PciError> {
        let is_q35 = sections.iter().any(|section| section.kind == layout::section::PCI_BUS);
        if is_q35 == self.lock().q35.is_some() {
            return Ok(());
        }
        let reason =
            "it is from another machine type; start the VM with the type it was saved with";
        Err(DeviceState::invalid("the machine", reason).into())
    }
}
