//! The tables that hold no code.
//!
//! Facts: ACPI 6.5 section 5.2; IA-PC HPET Specification 1.0a section 3.2.4; Microsoft's "Windows ACPI Emulated Devices
//! Table" 1.0; TCG ACPI Specification 1.2 section 7.3.

use acpi_tables::fadt::{FADTBuilder, Flags};
use acpi_tables::gas::{AccessSize, AddressSpace, GAS};
use acpi_tables::sdt::Sdt;

use super::{Hardware, TPM_LOG_BYTES, bytes};
use crate::acpi::{OEM_ID, OEM_REVISION, OEM_TABLE_ID};
use crate::legacy::power::CONTROL_OFFSET;
use crate::legacy::rtc::REGISTER_CENTURY;
use crate::memory::layout::{IOAPIC_START, LAPIC_START, SCI_GSI};
use crate::pc::platform::{GPE_BYTES, GPE_OFFSET, HPET_BLOCK_ID, TIMER_OFFSET};
use crate::pc::{Version, layout};

/// Where the TPM2 table has the address of the event log.
pub(super) const TPM2_LOG_POINTER: usize = 68;

const LEGACY_DEVICES: u16 = 1;
const KEYBOARD_CONTROLLER: u16 = 2;
const NO_VGA: u16 = 4;
const RESET_PORT: u32 = 0xcf9;
const HARD_RESET: u8 = 6;

/// A table with a header and a checksum.
pub(super) fn table(signature: &[u8; 4], revision: u8, body: &[&[u8]]) -> Vec<u8> {
    let mut table = Sdt::new(*signature, 36, revision, OEM_ID, OEM_TABLE_ID, OEM_REVISION);
    table.append_slice(&body.concat());
    table.as_slice().to_vec()
}

/// From ACPI 6.3 on, a vCPU that can be plugged later must be marked "online capable". memtest86+ tries to start those,
/// and fails. So `q35-2` declares ACPI 6.0, in which any disabled vCPU can be plugged.
fn marks_online_capable(hardware: &Hardware) -> bool {
    hardware.version == Version::V1
}

/// There is no SMI command port: the machine is always in ACPI mode.
pub(super) fn fadt(hardware: &Hardware, pm_base: u16, dsdt: u64, facs: u64) -> Vec<u8> {
    let low32 = |address: u64| u32::try_from(address).unwrap_or(0);
    let ports = |first: u32, count: u8, access: AccessSize| {
        GAS::new(AddressSpace::SystemIo, count * 8, 0, access, first.into())
    };
    let [events, control, timer, gpe] = [0, CONTROL_OFFSET, TIMER_OFFSET, GPE_OFFSET]
        .map(|offset| u32::from(pm_base) + u32::from(offset));
    let mut fadt = FADTBuilder::new(OEM_ID, OEM_TABLE_ID, OEM_REVISION)
        .dsdt_64(dsdt)
        .firmware_ctrl_32(low32(facs))
        .gpe_info(gpe, 0, GPE_BYTES, 0, 0)
        .flag(Flags::Wbinvd)
        .flag(Flags::ProcC1)
        .flag(Flags::SlpButton)
        .flag(Flags::FixRtc)
        .flag(Flags::TmrValExt)
        .flag(Flags::ResetRegSup);
    fadt.fadt_minor_version = if marks_online_capable(hardware) { 5 } else { 0 };
    fadt.dsdt = low32(dsdt).into();
    fadt.sci_int = u16::try_from(SCI_GSI).unwrap_or(0).into();
    fadt.pm1a_evt_blk = events.into();
    fadt.pm1_evt_len = 4;
    fadt.x_pm1a_evt_blk = ports(events, 4, AccessSize::WordAccess);
    fadt.pm1a_cnt_blk = control.into();
    fadt.pm1_cnt_len = 2;
    fadt.x_pm1a_cnt_blk = ports(control, 2, AccessSize::WordAccess);
    fadt.pm_tmr_blk = timer.into();
    fadt.pm_tmr_len = 4;
    fadt.x_pm_tmr_blk = ports(timer, 4, AccessSize::DwordAccess);
    fadt.x_gpe0_blk = ports(gpe, GPE_BYTES, AccessSize::ByteAccess);
    // These latencies mean that there is no C2 and no C3.
    fadt.p_lvl2_lat = 0xfff.into();
    fadt.p_lvl3_lat = 0xfff.into();
    fadt.century = REGISTER_CENTURY;
    let console = if hardware.has_display { KEYBOARD_CONTROLLER } else { NO_VGA };
    fadt.iapc_boot_arch = (LEGACY_DEVICES | console).into();
    fadt.reset_reg = ports(RESET_PORT, 1, AccessSize::ByteAccess);
    fadt.reset_value = HARD_RESET;
    bytes(&[&fadt.finalize()])
}

pub(super) fn madt(hardware: &Hardware) -> Vec<u8> {
    const HAS_PICS: u32 = 1;
    const LEVEL_HIGH: u8 = 0b1101;
    const ENABLED: u8 = 1;
    const ONLINE_CAPABLE: u8 = 2;
    // Some versions of Linux go by this revision, and others by the FADT's.
    let (revision, absent) =
        if marks_online_capable(hardware) { (5, ONLINE_CAPABLE) } else { (4, 0) };
    let mut entries = Vec::new();
    for (vcpu, apic_id) in (0_u8..).zip(&hardware.apic_ids) {
        let flags = if vcpu < hardware.vcpus.present() { ENABLED } else { absent };
        entries.extend([0, 8, vcpu, *apic_id, flags, 0, 0, 0]);
    }
    entries.extend([1, 12, 0, 0]);
    entries.extend(IOAPIC_START.to_le_bytes());
    entries.extend([0; 4]);
    // Interrupt source overrides.
    for (irq, gsi, flags) in [(0, layout::TIMER_PIN, 0), (SCI_GSI, SCI_GSI, LEVEL_HIGH)] {
        entries.extend([2, 10, 0, irq.to_le_bytes()[0]]);
        entries.extend(gsi.to_le_bytes());
        entries.extend([flags, 0]);
    }
    // LINT1 of every local APIC is the NMI.
    entries.extend([4, 6, 0xff, 0, 0, 1]);
    table(b"APIC", revision, &[&LAPIC_START.to_le_bytes(), &HAS_PICS.to_le_bytes(), &entries])
}

/// Segment 0, buses 0 to 255.
pub(super) fn mcfg(ecam_start: u64) -> Vec<u8> {
    table(b"MCFG", 1, &[&[0; 8], &ecam_start.to_le_bytes(), &[0, 0, 0, 0xff], &[0; 4]])
}

pub(super) fn hpet() -> Vec<u8> {
    let (memory_space, address) = ([0, 64, 0, 0], layout::HPET_START.to_le_bytes());
    // Block 0, at least 10,000 ticks a period, alone in its 4 KiB page.
    let rest = [0, 0x10, 0x27, 1];
    table(b"HPET", 1, &[&HPET_BLOCK_ID.to_le_bytes(), &memory_space, &address, &rest])
}

/// Tells Windows that one read of the PM timer is enough.
pub(super) fn waet() -> Vec<u8> {
    table(b"WAET", 1, &[&2_u32.to_le_bytes()])
}

pub(super) fn srat(hardware: &Hardware) -> Vec<u8> {
    const ENABLED: [u8; 4] = [1, 0, 0, 0];
    let mut entries = Vec::new();
    for (domain, node) in (0_u8..).zip(&hardware.nodes) {
        let vcpus = node.vcpus.clone();
        for apic_id in vcpus.filter_map(|vcpu| hardware.apic_ids.get(usize::from(vcpu))) {
            entries.extend([&[0, 16, domain, *apic_id][..], &ENABLED, &[0; 8]].concat());
        }
    }
    for (domain, node) in (0_u8..).zip(&hardware.nodes) {
        for (start, bytes) in &node.ram {
            let (head, start) = ([1, 40, domain, 0, 0, 0, 0, 0], start.to_le_bytes());
            entries.extend(
                [&head[..], &start, &bytes.to_le_bytes(), &[0; 4], &ENABLED, &[0; 8]].concat(),
            );
        }
    }
    table(b"SRAT", 3, &[&1_u32.to_le_bytes(), &[0; 8], &entries])
}

/// Every other node is twice as far as a node's own memory.
pub(super) fn slit(nodes: usize) -> Vec<u8> {
    let distance = |index: usize| if index / nodes == index % nodes { 10 } else { 20 };
    let distances: Vec<u8> = (0..nodes * nodes).map(distance).collect();
    table(b"SLIT", 1, &[&(nodes as u64).to_le_bytes(), &distances])
}

/// A client TPM with the command response buffer interface.
pub(super) fn tpm2(has_log: bool) -> Vec<u8> {
    const START_METHOD_CRB: u32 = 7;
    let control_area = (layout::TPM_START + 0x40).to_le_bytes();
    let log =
        if has_log { [&TPM_LOG_BYTES.to_le_bytes()[..], &[0; 8]].concat() } else { Vec::new() };
    table(b"TPM2", 4, &[&[0; 4], &control_area, &START_METHOD_CRB.to_le_bytes(), &[0; 12], &log])
}
