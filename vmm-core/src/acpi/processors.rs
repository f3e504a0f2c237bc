//! The vCPUs in the DSDT: those that there are and can be, and the event by which the guest hears of one that has come,
//! or is to go. The registers are those of [`processors`](crate::legacy::processors).

use acpi_tables::Aml;
use acpi_tables::aml::{
    And, Arg, BufferData, Device, Equal, Field, FieldAccessType, FieldEntry, FieldLockRule,
    FieldUpdateRule, If, Local, Method, Name, NotEqual, Notify, OpRegion, OpRegionSpace, Path,
    Return, Scope, Store, ZERO,
};
use acpi_tables::madt::{EnabledStatus, ProcessorLocalApic};

use super::Raw;
use super::dsdt::{DEVICE_CHECK, EJECT_REQUEST};
use crate::machine::VCPUS_MAX;
use crate::memory::layout;

/// `_STA`: present, enabled, shown, working.
const IS_THERE: u8 = 0xf;
/// `_OST`: the guest is about to let go of it (ACPI 6.5 section 6.3.5).
const IN_PROGRESS: u8 = 0x84;

/// The first vCPU stays for as long as the machine runs, and so do all if there are more than [`VCPUS_MAX`]. `apic_ids` has
/// one for each possible vCPU.
pub(crate) fn processors(aml: &mut Vec<u8>, apic_ids: impl Iterator<Item = u8>, port: u16) {
    let bytes = layout::PROCESSORS_PORTS;
    let mut devices = Vec::new();
    OpRegion::new(Path::new("CPUS"), OpRegionSpace::SystemIO, &port, &bytes)
        .to_aml_bytes(&mut devices);
    let fields = [*b"CHER", *b"CNEW", *b"COUT"].map(|name| FieldEntry::Named(name, 64)).to_vec();
    let (access, lock) = (FieldAccessType::DWord, FieldLockRule::NoLock);
    // Never to be read for a write: that clears them.
    Field::new(Path::new("CPUS"), access, lock, FieldUpdateRule::WriteAsZeroes, fields)
        .to_aml_bytes(&mut devices);

    let mut notices = Vec::new();
    let apic_ids: Vec<u8> = apic_ids.collect();
    let has_hot_plug = apic_ids.len() <= usize::from(VCPUS_MAX);
    for (vcpu, apic_id) in (0_u8..).zip(apic_ids) {
        let hid = Name::new(Path::new("_HID"), &"ACPI0007");
        let uid = Name::new(Path::new("_UID"), &vcpu);
        let name = format!("CP{vcpu:02X}");
        let more =
            if has_hot_plug && vcpu > 0 { coming_and_going(vcpu, apic_id) } else { Vec::new() };
        Device::new(Path::new(&name), vec![&hid, &uid, &Raw(&more)]).to_aml_bytes(&mut devices);
        if !has_hot_plug {
            continue;
        }
        let device = Path::new(&format!("\\_SB_.{name}"));
        for (those, notice) in [(Local(0), DEVICE_CHECK), (Local(1), EJECT_REQUEST)] {
            let bit = 1_u64 << vcpu;
            let is_one = And::new(&ZERO, &those, &bit);
            let notify = Notify::new(&device, &notice);
            If::new(&is_one, vec![&notify]).to_aml_bytes(&mut notices);
        }
    }
    aml.extend(Scope::raw(Path::new("\\_SB_"), devices));
    let (new, leaving) = (Path::new("\\_SB_.CNEW"), Path::new("\\_SB_.COUT"));
    let (first, second, notices) = (Local(0), Local(1), Raw(&notices));
    let (take_new, take_leaving) = (Store::new(&first, &new), Store::new(&second, &leaving));
    let event = Method::new(Path::new("_E02"), 0, false, vec![&take_new, &take_leaving, &notices]);
    Scope::new(Path::new("_GPE"), vec![&event]).to_aml_bytes(aml);
}

/// What the device of a vCPU has that may come and go: its entry in the MADT, which said at the start whether it was
/// there then; whether it is there; and how the guest lets go of it, or says that it does not.
fn coming_and_going(vcpu: u8, apic_id: u8) -> Vec<u8> {
    let mut aml = Vec::new();
    let bit = 1_u64 << vcpu;
    let (present, new, leaving) = (Path::new("CHER"), Path::new("CNEW"), Path::new("COUT"));

    let mut entry = Vec::new();
    ProcessorLocalApic::new(vcpu, apic_id, EnabledStatus::Enabled).to_aml_bytes(&mut entry);
    Name::new(Path::new("_MAT"), &BufferData::new(entry)).to_aml_bytes(&mut aml);

    let (is_there, yes, no) =
        (And::new(&ZERO, &present, &bit), Return::new(&IS_THERE), Return::new(&ZERO));
    let if_there = If::new(&is_there, vec![&yes]);
    Method::new(Path::new("_STA"), 0, false, vec![&if_there, &no]).to_aml_bytes(&mut aml);

    let let_go = Store::new(&leaving, &bit);
    Method::new(Path::new("_EJ0"), 1, false, vec![&let_go]).to_aml_bytes(&mut aml);

    // Of an ejection, anything but that it is done or under way.
    let (event, status, keep) = (Arg(0), Arg(1), Store::new(&new, &bit));
    let (has_failed, has_ended) =
        (NotEqual::new(&status, &ZERO), NotEqual::new(&status, &IN_PROGRESS));
    let if_failed = If::new(&has_failed, vec![&keep]);
    let if_ended = If::new(&has_ended, vec![&if_failed]);
    let is_ejection = Equal::new(&event, &EJECT_REQUEST);
    let if_ejection = If::new(&is_ejection, vec![&if_ended]);
    Method::new(Path::new("_OST"), 3, false, vec![&if_ejection]).to_aml_bytes(&mut aml);
    aml
}
