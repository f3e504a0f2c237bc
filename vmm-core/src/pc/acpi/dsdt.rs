//! The DSDT: the devices that cannot be discovered.

use acpi_tables::aml::{
    Add, Device, EISAName, IO, Index, Local, Memory32Fixed, Method, Name, Notify, Package, Path,
    ResourceTemplate, Return, Scope, Store, ZERO,
};

use super::{Addresses, GENERATION_GPE, GENERATION_OFFSET, Hardware, bytes, pci, tables};
use crate::acpi::dsdt::pci_slots;
use crate::acpi::processors::processors;
use crate::acpi::{HEADER_BYTES, Raw};
use crate::legacy::power::SLEEP_TYPE_S5;
use crate::legacy::{fw_cfg, rtc};
use crate::memory::layout::{PROCESSORS_PORTS, SERIAL_PORT, WATCHDOG_PORTS};
use crate::pc::layout;
use crate::pc::platform::{FW_CFG_PORTS, HOTPLUG_PORTS, HPET_BYTES};

/// `Name (VGIA, 0x00000000)`, with all four bytes: the loader adds the address of the generation ID's page.
const GENERATION_ADDRESS: [u8; 10] = *b"\x08VGIA\x0c\0\0\0\0";
/// Where that number is in the table.
pub(super) const GENERATION_POINTER: usize = HEADER_BYTES + 6;

/// `_STA` of a working device, and of one that a device manager does not show.
const SHOWN: u8 = 0x0f;
const HIDDEN: u8 = 0x0b;

pub(super) fn dsdt(hardware: &Hardware, addresses: &Addresses) -> Vec<u8> {
    let mut aml = Vec::new();
    if hardware.has_generation_id {
        aml.extend(GENERATION_ADDRESS);
        aml.extend(generation_id());
    }
    processors(&mut aml, hardware.apic_ids.iter().copied(), layout::PROCESSORS_PORT);
    aml.extend(pci::root_bridge(addresses, &isa_devices(hardware, addresses)));
    let slots = layout::SLOTS_PLUGGABLE.start..layout::SLOT_LAST_DISK + 1;
    pci_slots(&mut aml, slots, layout::HOTPLUG_PORT);

    let hpet = memory(layout::HPET_START, HPET_BYTES);
    let mut devices = device("HPET", "PNP0103", 0, SHOWN, &hpet);
    let ecam = memory(addresses.ecam_start, layout::ECAM_BYTES);
    devices.extend(device("ECAM", "PNP0C02", 0, HIDDEN, &ecam));
    if hardware.has_tpm {
        devices.extend(device("TPM_", "MSFT0101", 0, SHOWN, &memory(layout::TPM_START, 0x1000)));
    }
    let s5 = Package::new(vec![&SLEEP_TYPE_S5, &SLEEP_TYPE_S5, &ZERO, &ZERO]);
    let rest = bytes(&[
        &Scope::new(Path::new("\\_SB_"), vec![&Raw(&devices)]),
        &Name::new(Path::new("_S5_"), &s5),
    ]);
    tables::table(b"DSDT", 2, &[&aml, &rest])
}

fn isa_devices(hardware: &Hardware, addresses: &Addresses) -> Vec<u8> {
    let reserved = [
        ports(layout::APM_PORT, 2),
        ports(addresses.pm_base, layout::PM_PORTS),
        ports(layout::WATCHDOG_PORT, WATCHDOG_PORTS),
        ports(layout::PROCESSORS_PORT, PROCESSORS_PORTS),
        ports(layout::HOTPLUG_PORT, HOTPLUG_PORTS),
    ];
    let mut devices = vec![
        device("MBRD", "PNP0C02", 1, HIDDEN, &reserved.concat()),
        device("COM1", "PNP0501", 1, SHOWN, &[ports(SERIAL_PORT, 8), irq(4)].concat()),
        device("RTC0", "PNP0B00", 0, SHOWN, &[ports(rtc::PORT, 2), irq(8)].concat()),
        device("FWCF", "QEMU0002", 0, HIDDEN, &ports(fw_cfg::PORT, FW_CFG_PORTS)),
        device("PANC", "QEMU0001", 0, HIDDEN, &ports(layout::PVPANIC_PORT, 1)),
    ];
    if hardware.has_display {
        let keyboard = [ports(0x60, 1), ports(0x64, 1), irq(1)].concat();
        devices.push(device("PS2K", "PNP0303", 0, SHOWN, &keyboard));
        devices.push(device("PS2M", "PNP0F13", 0, SHOWN, &irq(12)));
    }
    devices.concat()
}

/// A device with fixed resources. An `id` of seven characters is an EISA ID.
fn device(name: &str, id: &'static str, uid: u8, status: u8, resources: &[u8]) -> Vec<u8> {
    let id = if id.len() == 7 { bytes(&[&EISAName::new(id)]) } else { bytes(&[&id]) };
    let body = bytes(&[
        &Name::new(Path::new("_HID"), &Raw(&id)),
        &Name::new(Path::new("_UID"), &uid),
        &Name::new(Path::new("_STA"), &status),
        &Name::new(Path::new("_CRS"), &ResourceTemplate::new(vec![&Raw(resources)])),
    ]);
    bytes(&[&Device::new(Path::new(name), vec![&Raw(&body)])])
}

fn ports(first: u16, count: u16) -> Vec<u8> {
    bytes(&[&IO::new(first, first, 1, u8::try_from(count).unwrap_or(u8::MAX))])
}

/// An ISA interrupt in the short form. Unlike the extended one, every guest applies the MADT's overrides to it.
fn irq(number: u8) -> Vec<u8> {
    let [low, high] = (1_u16 << number).to_le_bytes();
    vec![0x22, low, high]
}

fn memory(start: u64, size: u64) -> Vec<u8> {
    let low32 = |value: u64| u32::try_from(value).unwrap_or(0);
    bytes(&[&Memory32Fixed::new(true, low32(start), low32(size))])
}

/// The device of Microsoft's "Virtual Machine Generation ID", and the event that announces a new ID.
fn generation_id() -> Vec<u8> {
    const CHANGED: u8 = 0x80;
    let (page, device, halves) = (Path::new("\\VGIA"), Path::new("\\_SB_.VGEN"), Local(0));
    let address = bytes(&[
        &Store::new(&halves, &Package::new(vec![&ZERO, &ZERO])),
        &Store::new(
            &Index::new(&ZERO, &halves, &ZERO),
            &Add::new(&ZERO, &page, &GENERATION_OFFSET),
        ),
        &Return::new(&halves),
    ]);
    let body = bytes(&[
        &Name::new(Path::new("_HID"), &"HLDF0001"),
        &Name::new(Path::new("_CID"), &"VM_Gen_Counter"),
        &Name::new(Path::new("_DDN"), &"VM_Gen_Counter"),
        &Method::new(Path::new("ADDR"), 0, false, vec![&Raw(&address)]),
    ]);
    let event = Path::new(&format!("\\_GPE._E{GENERATION_GPE:02X}"));
    bytes(&[
        &Device::new(Path::new("\\_SB_.VGEN"), vec![&Raw(&body)]),
        &Method::new(event, 0, false, vec![&Notify::new(&device, &CHANGED)]),
    ])
}
