//! The DSDT: devices that cannot be discovered, and the sleep state S5.

use acpi_tables::Aml;
use acpi_tables::aml::{
    AddressSpace, AddressSpaceCacheable, And, Device, EISAName, Field, FieldAccessType, FieldEntry,
    FieldLockRule, FieldUpdateRule, IO, If, Interrupt, Local, Memory32Fixed, Method, Name, Notify,
    OpRegion, OpRegionSpace, Package, Path, ResourceTemplate, Scope, Store, ZERO,
};
use acpi_tables::sdt::Sdt;

use super::processors::processors;
use super::{OEM_ID, OEM_REVISION, OEM_TABLE_ID, Raw};
use crate::legacy::power::SLEEP_TYPE_S5;
use crate::legacy::slots;
use crate::machine::VcpuCount;
use crate::memory::layout;
use crate::pci::SLOTS;

/// What the driver of a slot, or of a vCPU, is told (ACPI 6.5 section 5.6.6): look at it again.
pub(super) const DEVICE_CHECK: u8 = 1;
/// Let go of what is there.
pub(super) const EJECT_REQUEST: u8 = 3;

/// The DSDT of a VM with these vCPUs, and maybe with the third PCI window.
pub(super) fn dsdt(vcpus: VcpuCount, low_window: bool) -> Sdt {
    let mut aml = Vec::new();
    processors(&mut aml, 0..vcpus.possible(), layout::PROCESSORS_PORT);
    host_bridge(&mut aml, low_window);
    pci_slots(&mut aml, 1..SLOTS, layout::PM_PORT + slots::NEW_OFFSET);
    motherboard(&mut aml);
    serial_and_clock(&mut aml);
    let s5 = Package::new(vec![&SLEEP_TYPE_S5, &SLEEP_TYPE_S5, &ZERO, &ZERO]);
    Name::new(Path::new("_S5_"), &s5).to_aml_bytes(&mut aml);
    let mut dsdt = Sdt::new(*b"DSDT", 36, 6, OEM_ID, OEM_TABLE_ID, OEM_REVISION);
    dsdt.append_slice(&aml);
    dsdt
}

/// The PCI host bridge: one bus, configuration by ports and by memory, message-signalled
/// interrupts only.
fn host_bridge(aml: &mut Vec<u8>, low_window: bool) {
    let low32 = |address: u64| u32::try_from(address).unwrap_or(0);
    let bus = AddressSpace::new_bus_number(0u16, 0u16);
    let config_ports = IO::new(0xcf8, 0xcf8, 1, 8);
    let ports_below = AddressSpace::new_io(0u16, 0x0cf7, None);
    let ports_above = AddressSpace::new_io(0x0d00u16, 0xffff, None);
    let window = |start: u64, size: u64| {
        let uncached = AddressSpaceCacheable::NotCacheable;
        AddressSpace::new_memory(uncached, true, low32(start), low32(start + size - 1), None)
    };
    let memory = window(layout::PCI_MMIO_START, layout::PCI_MMIO_SIZE);
    let high = window(layout::PCI_HIGH_MMIO_START, layout::PCI_HIGH_MMIO_SIZE);
    let low = window(layout::PCI_LOW_MMIO_START, layout::PCI_LOW_MMIO_SIZE);
    let mut resources: Vec<&dyn Aml> =
        vec![&bus, &config_ports, &ports_below, &ports_above, &memory, &high];
    if low_window {
        resources.push(&low);
    }
    let resources = ResourceTemplate::new(resources);
    let (express, classic) = (EISAName::new("PNP0A08"), EISAName::new("PNP0A03"));
    let names = [
        Name::new(Path::new("_HID"), &express),
        Name::new(Path::new("_CID"), &classic),
        Name::new(Path::new("_SEG"), &ZERO),
        Name::new(Path::new("_BBN"), &ZERO),
        Name::new(Path::new("_UID"), &ZERO),
        Name::new(Path::new("_CRS"), &resources),
    ];
    let children: Vec<&dyn Aml> = names.iter().map(|name| name as &dyn Aml).collect();
    let device = Device::new(Path::new("PCI0"), children);
    Scope::new(Path::new("_SB_"), vec![&device]).to_aml_bytes(aml);
}

/// The slots, which devices are plugged into and taken out of while the guest runs, and the event by which it hears
/// of that. The registers are those of [`slots`], from `port`.
pub(crate) fn pci_slots(aml: &mut Vec<u8>, numbers: std::ops::Range<u8>, port: u16) {
    let (new, leaving) = (Path::new("\\_SB_.PCI0.SNEW"), Path::new("\\_SB_.PCI0.SOUT"));
    let mut devices = Vec::new();
    OpRegion::new(Path::new("SLTS"), OpRegionSpace::SystemIO, &port, &8_u8)
        .to_aml_bytes(&mut devices);
    let fields = vec![FieldEntry::Named(*b"SNEW", 32), FieldEntry::Named(*b"SOUT", 32)];
    let (access, lock) = (FieldAccessType::DWord, FieldLockRule::NoLock);
    // Never to be read for a write: that clears them.
    Field::new(Path::new("SLTS"), access, lock, FieldUpdateRule::WriteAsZeroes, fields)
        .to_aml_bytes(&mut devices);

    let mut notices = Vec::new();
    for slot in numbers {
        let (name, bit) = (format!("S{slot:02X}_"), 1_u32 << slot);
        let address = Name::new(Path::new("_ADR"), &(u32::from(slot) << 16));
        let number = Name::new(Path::new("_SUN"), &slot);
        let let_go = Store::new(&leaving, &bit);
        let eject = Method::new(Path::new("_EJ0"), 1, false, vec![&let_go]);
        Device::new(Path::new(&name), vec![&address, &number, &eject]).to_aml_bytes(&mut devices);
        let device = Path::new(&format!("\\_SB_.PCI0.{name}"));
        for (those, notice) in [(Local(0), DEVICE_CHECK), (Local(1), EJECT_REQUEST)] {
            let is_one = And::new(&ZERO, &those, &bit);
            let notify = Notify::new(&device, &notice);
            If::new(&is_one, vec![&notify]).to_aml_bytes(&mut notices);
        }
    }
    aml.extend(Scope::raw(Path::new("\\_SB_.PCI0"), devices));
    let (first, second, notices) = (Local(0), Local(1), Raw(&notices));
    let (take_new, take_leaving) = (Store::new(&first, &new), Store::new(&second, &leaving));
    let event = Method::new(Path::new("_E01"), 0, false, vec![&take_new, &take_leaving, &notices]);
    Scope::new(Path::new("_GPE"), vec![&event]).to_aml_bytes(aml);
}

/// What is taken: the configuration space by memory, and the ports of the power management and the vCPUs.
fn motherboard(aml: &mut Vec<u8>) {
    let low32 = |value: u64| u32::try_from(value).unwrap_or(0);
    let ecam =
        Memory32Fixed::new(true, low32(layout::PCI_ECAM_START), low32(layout::PCI_ECAM_SIZE));
    let ports =
        |first: u16, count: u16| IO::new(first, first, 1, u8::try_from(count).unwrap_or(u8::MAX));
    let power = ports(layout::PM_PORT, layout::PM_PORTS);
    let vcpus = ports(layout::PROCESSORS_PORT, layout::PROCESSORS_PORTS);
    let resources = ResourceTemplate::new(vec![&ecam, &power, &vcpus]);
    let hid = EISAName::new("PNP0C02");
    let names = [Name::new(Path::new("_HID"), &hid), Name::new(Path::new("_CRS"), &resources)];
    let device = Device::new(Path::new("MBRD"), vec![&names[0], &names[1]]);
    Scope::new(Path::new("_SB_"), vec![&device]).to_aml_bytes(aml);
}

fn serial_and_clock(aml: &mut Vec<u8>) {
    let irq = Interrupt::new(true, true, false, false, layout::SERIAL_GSI);
    let ports = IO::new(layout::SERIAL_PORT, layout::SERIAL_PORT, 1, 8);
    let resources = ResourceTemplate::new(vec![&ports, &irq]);
    let hid = EISAName::new("PNP0501");
    let names = [
        Name::new(Path::new("_HID"), &hid),
        Name::new(Path::new("_UID"), &ZERO),
        Name::new(Path::new("_CRS"), &resources),
    ];
    let serial = Device::new(Path::new("COM1"), vec![&names[0], &names[1], &names[2]]);

    let ports = IO::new(crate::legacy::rtc::PORT, crate::legacy::rtc::PORT, 1, 2);
    let resources = ResourceTemplate::new(vec![&ports]);
    let hid = EISAName::new("PNP0B00");
    let names = [Name::new(Path::new("_HID"), &hid), Name::new(Path::new("_CRS"), &resources)];
    let clock = Device::new(Path::new("RTC0"), vec![&names[0], &names[1]]);
    Scope::new(Path::new("_SB_"), vec![&serial, &clock]).to_aml_bytes(aml);
}
