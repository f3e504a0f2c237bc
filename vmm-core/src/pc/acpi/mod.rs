//! The ACPI tables of the Q35 machine: a pure function of its hardware, and of the addresses that firmware has assigned.
//!
//! Facts: ACPI 6.5 chapters 5 and 6; PCI Firmware Specification 3.2 sections 4.1 and 4.5.

mod dsdt;
mod loader;
mod pci;
mod tables;

use std::ops::Range;

use acpi_tables::Aml;
use acpi_tables::rsdp::Rsdp;

use self::loader::Command;
pub(super) use self::loader::{Tables, checksum};
use super::layout;
use crate::acpi::{CHECKSUM, FADT_ADDRESSES, HEADER_BYTES, OEM_ID, RSDP_XSDT, facs, wdat};
use crate::machine::VcpuCount;

pub(super) const RSDP_FILE: &str = "etc/acpi/rsdp";
pub(super) const TABLES_FILE: &str = "etc/acpi/tables";
/// The page that holds the VM generation ID.
pub(super) const GENERATION_FILE: &str = "etc/vmgenid_guid";
/// Where firmware reports the address of that page.
pub(super) const GENERATION_ADDRESS_FILE: &str = "etc/vmgenid_addr";
/// Where the ID is in its page. OVMF takes whatever a pointer leads to for a table, unless a header's worth is zero.
pub(super) const GENERATION_OFFSET: u8 = 40;
/// The general-purpose event that announces a new ID.
pub(super) const GENERATION_GPE: u8 = 5;
const TPM_LOG_FILE: &str = "etc/tpm/log";
const TPM_LOG_BYTES: u32 = 64 << 10;

/// What the machine has.
#[derive(Debug, Clone)]
pub(super) struct Hardware {
    pub(super) version: super::Version,
    pub(super) vcpus: VcpuCount,
    /// The APIC ID of each possible vCPU.
    pub(super) apic_ids: Vec<u8>,
    pub(super) sockets: u8,
    pub(super) threads_per_core: u8,
    /// Start and size of each range of boot RAM.
    pub(super) ram: Vec<(u64, u64)>,
    /// Empty without NUMA.
    pub(super) nodes: Vec<Node>,
    pub(super) has_firmware: bool,
    pub(super) has_display: bool,
    pub(super) has_tpm: bool,
    pub(super) has_generation_id: bool,
}

/// A NUMA node.
#[derive(Debug, Clone)]
pub(super) struct Node {
    pub(super) vcpus: Range<u8>,
    /// Start and size of each range of its RAM.
    pub(super) ram: Vec<(u64, u64)>,
}

/// What firmware decides. A guest can set any value.
#[derive(Debug, Clone)]
pub(super) struct Addresses {
    pub(super) ecam_start: u64,
    pub(super) pm_base: u16,
    pub(super) window64: Range<u64>,
}

/// An address in a table: its offset, its size, and the file that it is relative to.
type Pointer = (usize, usize, &'static str);

#[derive(Default)]
struct Builder {
    bytes: Vec<u8>,
    commands: Vec<Command>,
}

impl Builder {
    /// Appends a table and returns its offset.
    fn add(&mut self, table: &[u8], pointers: &[Pointer]) -> u64 {
        let (file, start) = (TABLES_FILE, self.bytes.len().next_multiple_of(64));
        self.bytes.resize(start, 0);
        self.bytes.extend_from_slice(table);
        for &(offset, bytes, target) in pointers {
            let bytes = u8::try_from(bytes).unwrap_or(0);
            self.commands.push(Command::Pointer { file, offset: start + offset, bytes, target });
        }
        if !pointers.is_empty() {
            let (offset, length) = (start + CHECKSUM, table.len());
            self.bytes[offset] = 0;
            self.commands.push(Command::Checksum { file, offset, start, length });
        }
        start as u64
    }

    /// Appends all tables and returns the offset of the XSDT.
    fn add_all(&mut self, hardware: &Hardware, addresses: &Addresses) -> u64 {
        let facs = self.add(&facs(), &[]);
        let generation = [(dsdt::GENERATION_POINTER, 4, GENERATION_FILE)];
        let pointers = if hardware.has_generation_id { &generation[..] } else { &[] };
        let dsdt = self.add(&dsdt::dsdt(hardware, addresses), pointers);
        let pointers = FADT_ADDRESSES.map(|(offset, bytes)| (offset, bytes, TABLES_FILE));
        let mut entries = vec![
            self.add(&tables::fadt(hardware, addresses.pm_base, dsdt, facs), &pointers),
            self.add(&tables::madt(hardware), &[]),
            self.add(&tables::mcfg(addresses.ecam_start), &[]),
            self.add(&tables::hpet(), &[]),
            self.add(&tables::waet(), &[]),
            self.add(wdat::wdat(layout::WATCHDOG_PORT).as_slice(), &[]),
        ];
        if !hardware.nodes.is_empty() {
            entries.push(self.add(&tables::srat(hardware), &[]));
            entries.push(self.add(&tables::slit(hardware.nodes.len()), &[]));
        }
        if hardware.has_tpm {
            let log = [(tables::TPM2_LOG_POINTER, 8, TPM_LOG_FILE)];
            let pointers = if hardware.has_firmware { &log[..] } else { &[] };
            entries.push(self.add(&tables::tpm2(hardware.has_firmware), pointers));
        }
        let pointers: Vec<_> =
            (0..entries.len()).map(|index| (HEADER_BYTES + 8 * index, 8, TABLES_FILE)).collect();
        let body: Vec<u8> = entries.iter().flat_map(|entry| entry.to_le_bytes()).collect();
        self.add(&tables::table(b"XSDT", 1, &[&body]), &pointers)
    }
}

/// The tables, not yet linked. Only the size of [`TABLES_FILE`] depends on `addresses`, by a few bytes.
pub(super) fn build(hardware: &Hardware, addresses: &Addresses) -> Tables {
    let mut builder = Builder::default();
    let xsdt = builder.add_all(hardware, addresses);
    let mut rsdp = bytes(&[&Rsdp::new(OEM_ID, xsdt)]);
    let (file, target) = (RSDP_FILE, TABLES_FILE);
    builder.commands.push(Command::Pointer { file, offset: RSDP_XSDT, bytes: 8, target });
    for (offset, length) in [(8, 20), (32, 36)] {
        rsdp[offset] = 0;
        builder.commands.push(Command::Checksum { file, offset, start: 0, length });
    }

    let mut files = vec![(RSDP_FILE, rsdp, 16), (TABLES_FILE, builder.bytes, 64)];
    if hardware.has_tpm && hardware.has_firmware {
        files.push((TPM_LOG_FILE, vec![0; TPM_LOG_BYTES as usize], 64));
    }
    if hardware.has_generation_id {
        files.push((GENERATION_FILE, vec![0; 4096], 4096));
        let (file, target) = (GENERATION_ADDRESS_FILE, GENERATION_FILE);
        builder.commands.push(Command::Report { file, target });
    }
    let mut tables = Tables::default();
    for (file, content, align) in files {
        tables.commands.push(Command::Allocate { file, align, is_low: file == RSDP_FILE });
        tables.files.insert(file, content);
    }
    tables.commands.extend(builder.commands);
    tables
}

/// The encoding of `terms`, one after the other.
fn bytes(terms: &[&dyn Aml]) -> Vec<u8> {
    let mut bytes = Vec::new();
    for term in terms {
        term.to_aml_bytes(&mut bytes);
    }
    bytes
}
