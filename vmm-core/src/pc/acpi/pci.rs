//! The PCI Express root bridge in the DSDT: its windows, `_OSC`, and the routing of INTx.

use std::ops::Range;

use acpi_tables::Aml;
use acpi_tables::aml::{
    AddressSpace, AddressSpaceCacheable, And, Arg, CreateDWordField, Device, EISAName, Field,
    FieldAccessType, FieldEntry, FieldLockRule, FieldUpdateRule, IO, If, Local, Method, Name,
    NotEqual, ONE, OpRegion, OpRegionSpace, Or, Package, PackageBuilder, Path, ResourceTemplate,
    Return, Scope, Store, Uuid, ZERO,
};

use super::{Addresses, bytes};
use crate::acpi::Raw;
use crate::pc::layout;

const HOST_BRIDGE_UUID: &str = "33db4d5b-1ff7-401c-9657-7441c03dd766";
/// What `_OSC` grants: control of the PCI Express capability. Hot-plug is ACPI's, and there is no AER or PME.
const GRANTED: u8 = 0x10;
const OSC_UNKNOWN_UUID: u8 = 4;
const OSC_UNKNOWN_REVISION: u8 = 8;
const OSC_MASKED: u8 = 0x10;
/// What a VGA adapter claims, its text window included. Windows requires all of it from the bridge.
const LEGACY_VGA: Range<u64> = layout::VGA_WINDOW_START..0xc_0000;
/// The ISA IRQs that a PIRQ may have while the guest uses the PICs.
const LINK_IRQS: [u32; 3] = [5, 10, 11];
/// Set in a PIRQ route register: not routed to an ISA IRQ.
const ROUTE_DISABLED: u8 = 0x80;
/// Where an extended interrupt descriptor has its first interrupt.
const FIRST_INTERRUPT: u8 = 5;

/// The root bridge `\_SB.PCI0`. `isa` are the devices behind the LPC bridge.
pub(super) fn root_bridge(addresses: &Addresses, isa: &[u8]) -> Vec<u8> {
    let bridge = bytes(&[
        &Name::new(Path::new("_HID"), &EISAName::new("PNP0A08")),
        &Name::new(Path::new("_CID"), &EISAName::new("PNP0A03")),
        &Name::new(Path::new("_SEG"), &ZERO),
        &Name::new(Path::new("_BBN"), &ZERO),
        &Name::new(Path::new("_UID"), &ZERO),
        &Name::new(Path::new("_CRS"), &ResourceTemplate::new(vec![&Raw(&windows(addresses))])),
        &Raw(&osc()),
        &Raw(&lpc_bridge(isa)),
    ]);
    let links: Vec<u8> = (0..8).flat_map(link).collect();
    let (is_apic, pic, apic) = (Path::new("\\PICM"), Path::new("PRTP"), Path::new("PRTA"));
    let routing = bytes(&[
        &Name::new(Path::new("PRTP"), &routes(false)),
        &Name::new(Path::new("PRTA"), &routes(true)),
        &Method::new(
            Path::new("_PRT"),
            0,
            false,
            vec![&If::new(&is_apic, vec![&Return::new(&apic)]), &Return::new(&pic)],
        ),
    ]);
    bytes(&[
        &Name::new(Path::new("PICM"), &ZERO),
        &Method::new(Path::new("_PIC"), 1, false, vec![&Store::new(&is_apic, &Arg(0))]),
        &Scope::new(
            Path::new("\\_SB_"),
            vec![&Device::new(Path::new("PCI0"), vec![&Raw(&bridge)]), &Raw(&links)],
        ),
        &Scope::new(Path::new("\\_SB_.PCI0"), vec![&Raw(&routing)]),
    ])
}

/// The resource descriptors of all that the bridge decodes.
fn windows(addresses: &Addresses) -> Vec<u8> {
    let mut resources = bytes(&[
        &AddressSpace::new_bus_number(0_u16, 0xff),
        &IO::new(0xcf8, 0xcf8, 1, 8),
        &AddressSpace::new_io(0_u16, 0x0cf7, None),
        &AddressSpace::new_io(0x0d00_u16, 0xffff, None),
    ]);
    let (start, end) = (layout::PCI_WINDOW_START, layout::PCI_WINDOW_END);
    let ecam_end = addresses.ecam_start.saturating_add(layout::ECAM_BYTES);
    let windows: [Range<u64>; 4] = [
        LEGACY_VGA,
        start..addresses.ecam_start.min(end),
        ecam_end.max(start)..end,
        addresses.window64.clone(),
    ];
    for window in windows.into_iter().filter(|window| !window.is_empty()) {
        let (first, last) = (window.start, window.end - 1);
        match (u32::try_from(first), u32::try_from(window.end)) {
            (Ok(first), Ok(end)) => {
                let kind = AddressSpaceCacheable::NotCacheable;
                AddressSpace::new_memory(kind, true, first, end - 1, None)
                    .to_aml_bytes(&mut resources);
            }
            _ => {
                let kind = AddressSpaceCacheable::Cacheable;
                AddressSpace::new_memory(kind, true, first, last, None)
                    .to_aml_bytes(&mut resources);
            }
        }
    }
    resources
}

fn osc() -> Vec<u8> {
    let (status, control, buffer) = (Path::new("CDW1"), Path::new("CDW3"), Arg(3));
    let report = |bit: u8| bytes(&[&Or::new(&status, &status, &bit)]);
    let body = bytes(&[
        &CreateDWordField::new(&status, &buffer, &ZERO),
        &If::new(
            &NotEqual::new(&Arg(0), &Uuid::new(HOST_BRIDGE_UUID)),
            vec![&Raw(&report(OSC_UNKNOWN_UUID)), &Return::new(&buffer)],
        ),
        &If::new(&NotEqual::new(&Arg(1), &ONE), vec![&Raw(&report(OSC_UNKNOWN_REVISION))]),
        &CreateDWordField::new(&control, &buffer, &8_u8),
        &And::new(&Local(0), &control, &GRANTED),
        &If::new(&NotEqual::new(&control, &Local(0)), vec![&Raw(&report(OSC_MASKED))]),
        &Store::new(&control, &Local(0)),
        &Return::new(&buffer),
    ]);
    bytes(&[&Method::new(Path::new("_OSC"), 4, true, vec![&Raw(&body)])])
}

/// The LPC bridge with its PIRQ route registers, 0x60 to 0x63 and 0x68 to 0x6b.
fn lpc_bridge(isa: &[u8]) -> Vec<u8> {
    let register = |pirq: u8| FieldEntry::Named([b'P', b'R', b'Q', b'A' + pirq], 8);
    let mut fields: Vec<_> = (0..8).map(register).collect();
    fields.insert(4, FieldEntry::Reserved(32));
    let (access, lock) = (FieldAccessType::Byte, FieldLockRule::NoLock);
    let body = bytes(&[
        &Name::new(Path::new("_ADR"), &(u32::from(layout::SLOT_ICH9) << 16)),
        &OpRegion::new(Path::new("PIRQ"), OpRegionSpace::PCIConfig, &0x60_u8, &12_u8),
        &Field::new(Path::new("PIRQ"), access, lock, FieldUpdateRule::Preserve, fields),
        &Raw(isa),
    ]);
    bytes(&[&Device::new(Path::new("LPCB"), vec![&Raw(&body)])])
}

fn link_name(pirq: u8) -> Path {
    Path::new(&format!("LNK{}", char::from(b'A' + pirq)))
}

/// A resource template with one of these interrupts: consumed, level triggered, active high, shared.
fn interrupts(irqs: &[u32]) -> Vec<u8> {
    let count = u8::try_from(irqs.len()).unwrap_or(0);
    let mut descriptor = vec![0x89, 2 + 4 * count, 0, 0b1001, count];
    descriptor.extend(irqs.iter().flat_map(|irq| irq.to_le_bytes()));
    bytes(&[&ResourceTemplate::new(vec![&Raw(&descriptor)])])
}

/// The link device by which a guest that uses the PICs routes a PIRQ.
fn link(pirq: u8) -> Vec<u8> {
    let route = Path::new(&format!("\\_SB_.PCI0.LPCB.PRQ{}", char::from(b'A' + pirq)));
    let (template, irq) = (Path::new("CURR"), Path::new("IRQN"));
    let status = bytes(&[
        &If::new(&And::new(&ZERO, &route, &ROUTE_DISABLED), vec![&Return::new(&0x09_u8)]),
        &Return::new(&0x0b_u8),
    ]);
    let current = bytes(&[
        &Name::new(Path::new("CURR"), &Raw(&interrupts(&[0]))),
        &CreateDWordField::new(&irq, &template, &FIRST_INTERRUPT),
        &And::new(&irq, &route, &0x0f_u8),
        &Return::new(&template),
    ]);
    let set = bytes(&[
        &CreateDWordField::new(&irq, &Arg(0), &FIRST_INTERRUPT),
        &Store::new(&route, &irq),
    ]);
    let body = bytes(&[
        &Name::new(Path::new("_HID"), &EISAName::new("PNP0C0F")),
        &Name::new(Path::new("_UID"), &pirq),
        &Name::new(Path::new("_PRS"), &Raw(&interrupts(&LINK_IRQS))),
        &Method::new(Path::new("_STA"), 0, false, vec![&Raw(&status)]),
        &Method::new(Path::new("_DIS"), 0, false, vec![&Or::new(&route, &route, &ROUTE_DISABLED)]),
        &Method::new(Path::new("_CRS"), 0, true, vec![&Raw(&current)]),
        &Method::new(Path::new("_SRS"), 1, true, vec![&Raw(&set)]),
    ]);
    bytes(&[&Device::new(link_name(pirq), vec![&Raw(&body)])])
}

/// Every pin of every slot: to an I/O APIC pin, or to a link device.
fn routes(is_apic: bool) -> PackageBuilder {
    let mut routes = PackageBuilder::new();
    for (slot, pin) in (0..32_u8).flat_map(|slot| (0..4_u8).map(move |pin| (slot, pin))) {
        let (any_function, pirq) = ((u32::from(slot) << 16) | 0xffff, layout::pirq(slot, pin));
        let source = match is_apic {
            true => (bytes(&[&ZERO]), layout::PIRQ_GSI + u32::from(pirq)),
            false => (bytes(&[&link_name(pirq)]), 0),
        };
        routes.add_element(&Package::new(vec![&any_function, &pin, &Raw(&source.0), &source.1]));
    }
    routes
}
