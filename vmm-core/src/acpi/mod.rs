//! ACPI tables, enough for a stock kernel: CPUs, interrupt controllers, the PCI host bridge and its slots, the
//! watchdog, the serial line, the power button, reset and shutdown.
//!
//! Owns the tables' contents; where the registers are that they name is decided in
//! [`layout`] and [`power`](crate::legacy::power). The tables are a pure function of the vCPUs that
//! there are and can be, and of where they are to be; with them comes where addresses stand in them, so that
//! PC firmware can put them elsewhere.
//!
//! None of them says where memory may come while the VM runs (SRAT). Of virtio-mem that is in its device; and a Linux that
//! is told of memory behind 4 GiB sets 64 MiB aside for devices that reach no further (`pci_swiotlb_detect` in
//! arch/x86/kernel/pci-dma.c), which no VM has.
//!
//! Facts: ACPI specification 6.5, chapters 5 (tables), 6.4 (resources), 19 (AML).

pub(crate) mod dsdt;
pub(crate) mod processors;
pub(crate) mod wdat;

use acpi_tables::fadt::{FADTBuilder, Flags};
use acpi_tables::gas::{AccessSize, AddressSpace, GAS};
use acpi_tables::madt::{EnabledStatus, IoApic, ProcessorLocalApic};
use acpi_tables::mcfg::MCFG;
use acpi_tables::rsdp::Rsdp;
use acpi_tables::sdt::Sdt;
use acpi_tables::xsdt::XSDT;
use acpi_tables::{Aml, AmlSink};

use crate::legacy::{power, rtc, slots};
use crate::machine::VcpuCount;
use crate::memory::layout;

pub(crate) const OEM_ID: [u8; 6] = *b"HLDFST";
pub(crate) const OEM_TABLE_ID: [u8; 8] = *b"HOLDFAST";
pub(crate) const OEM_REVISION: u32 = 1;

/// Legacy devices (serial line, timer) are there; no VGA; no keyboard controller.
const BOOT_ARCH: u16 = 0b101;
/// Interrupt source override: level triggered, active high.
const LEVEL_HIGH: u16 = 0b1101;

/// Offset of a table's checksum, which makes its bytes add up to 0.
pub(crate) const CHECKSUM: usize = 9;
/// Where the RSDP names the XSDT (8 bytes).
pub(crate) const RSDP_XSDT: usize = 24;
/// Where the FADT names FACS and DSDT: offset and bytes.
pub(crate) const FADT_ADDRESSES: [(usize, usize); 3] = [(36, 4), (40, 4), (140, 8)];
/// Bytes before a table's contents: the XSDT's are addresses.
pub(crate) const HEADER_BYTES: usize = 36;

/// The tables of a VM.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AcpiTables {
    /// What an operating system looks for: it names the XSDT.
    pub rsdp: Vec<u8>,
    /// The tables, which lie in one piece.
    pub bytes: Vec<u8>,
    /// Those that hold addresses of others.
    pub linked: Vec<LinkedTable>,
}

/// A table with addresses of others in it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LinkedTable {
    /// Where it begins in [`AcpiTables::bytes`].
    pub start: usize,
    /// Its bytes.
    pub length: usize,
    /// The addresses: offsets in the table, and 4 or 8 bytes.
    pub addresses: Vec<(usize, usize)>,
}

struct Placer {
    origin: u64,
    bytes: Vec<u8>,
    linked: Vec<LinkedTable>,
}

impl Placer {
    /// Appends a table and says at which address it is.
    fn place(&mut self, table: &dyn Aml) -> u64 {
        self.bytes.resize(self.bytes.len().next_multiple_of(64), 0);
        let address = self.origin + self.bytes.len() as u64;
        table.to_aml_bytes(&mut self.bytes);
        address
    }

    /// The same for a table that has addresses of others at these offsets, of so many bytes.
    fn place_linked(&mut self, table: &dyn Aml, addresses: Vec<(usize, usize)>) -> u64 {
        let address = self.place(table);
        let start = usize::try_from(address - self.origin).unwrap_or(0);
        self.linked.push(LinkedTable { start, length: self.bytes.len() - start, addresses });
        address
    }
}

/// Bytes that are a table already.
pub(crate) struct Raw<'a>(pub(crate) &'a [u8]);

impl Aml for Raw<'_> {
    fn to_aml_bytes(&self, sink: &mut dyn AmlSink) {
        sink.vec(self.0);
    }
}

/// The tables of a VM with these vCPUs, linked as if they began at `origin`. `low_window`: PCI devices
/// may be in the third window ([`layout::PCI_LOW_MMIO_START`]) as well.
#[must_use]
pub fn tables(vcpus: VcpuCount, low_window: bool, origin: u64) -> AcpiTables {
    let mut placer = Placer { origin, bytes: Vec::new(), linked: Vec::new() };
    let dsdt = placer.place(&Raw(dsdt::dsdt(vcpus, low_window).as_slice()));
    let facs = placer.place(&Raw(&facs()));
    let fadt = placer.place_linked(&fadt(dsdt, facs), FADT_ADDRESSES.to_vec());
    let madt = placer.place(&Raw(madt(vcpus).as_slice()));
    let mut mcfg = MCFG::new(OEM_ID, OEM_TABLE_ID, OEM_REVISION);
    mcfg.add_ecam(layout::PCI_ECAM_START, 0, 0, 0);
    let mcfg = placer.place(&mcfg);
    let wdat = placer.place(&Raw(wdat::wdat(layout::WATCHDOG_PORT).as_slice()));
    let mut xsdt = XSDT::new(OEM_ID, OEM_TABLE_ID, OEM_REVISION);
    let mut addresses = Vec::new();
    for address in [fadt, madt, mcfg, wdat] {
        addresses.push((HEADER_BYTES + 8 * addresses.len(), 8));
        xsdt.add_entry(address);
    }
    let xsdt = placer.place_linked(&xsdt, addresses);
    let mut rsdp = Vec::new();
    Rsdp::new(OEM_ID, xsdt).to_aml_bytes(&mut rsdp);
    AcpiTables { rsdp, bytes: placer.bytes, linked: placer.linked }
}

/// The firmware control structure: nothing but its name and length.
pub(crate) fn facs() -> [u8; 64] {
    let mut facs = [0; 64];
    facs[..4].copy_from_slice(b"FACS");
    facs[4] = 64;
    facs[32] = 2;
    facs
}

fn fadt(dsdt: u64, facs: u64) -> impl Aml {
    let pm = u32::from(layout::PM_PORT);
    let low32 = |address: u64| u32::try_from(address).unwrap_or(0);
    let mut fadt = FADTBuilder::new(OEM_ID, OEM_TABLE_ID, OEM_REVISION)
        .dsdt_64(dsdt)
        .firmware_ctrl_32(low32(facs))
        .flag(Flags::Wbinvd)
        .flag(Flags::ProcC1)
        .flag(Flags::SlpButton)
        .flag(Flags::FixRtc)
        .flag(Flags::ResetRegSup);
    fadt.dsdt = low32(dsdt).into();
    fadt.sci_int = u16::try_from(layout::SCI_GSI).unwrap_or(0).into();
    fadt.pm1a_evt_blk = pm.into();
    fadt.pm1_evt_len = 4;
    fadt.pm1a_cnt_blk = (pm + u32::from(power::CONTROL_OFFSET)).into();
    fadt.pm1_cnt_len = 2;
    fadt.gpe0_blk = (pm + u32::from(slots::EVENTS_OFFSET)).into();
    fadt.gpe0_blk_len = slots::EVENTS_BYTES;
    // No C2 and C3: latencies beyond what a kernel accepts.
    fadt.p_lvl2_lat = 0xfff.into();
    fadt.p_lvl3_lat = 0xfff.into();
    fadt.century = rtc::REGISTER_CENTURY;
    fadt.iapc_boot_arch = BOOT_ARCH.into();
    let reset = u64::from(layout::PM_PORT + power::RESET_OFFSET);
    fadt.reset_reg = GAS::new(AddressSpace::SystemIo, 8, 0, AccessSize::ByteAccess, reset);
    fadt.reset_value = power::RESET_VALUE;
    fadt.finalize()
}

fn madt(vcpus: VcpuCount) -> Sdt {
    const PCAT_COMPAT: u32 = 1;
    let mut madt = Sdt::new(*b"APIC", 44, 5, OEM_ID, OEM_TABLE_ID, OEM_REVISION);
    madt.write_u32(36, layout::LAPIC_START);
    madt.write_u32(40, PCAT_COMPAT);
    let mut entries = Vec::new();
    for vcpu in 0..vcpus.possible() {
        let status = match vcpu < vcpus.present() {
            true => EnabledStatus::Enabled,
            false => EnabledStatus::DisabledOnlineCapable,
        };
        ProcessorLocalApic::new(vcpu, vcpu, status).to_aml_bytes(&mut entries);
    }
    IoApic::new(0, layout::IOAPIC_START, 0).to_aml_bytes(&mut entries);
    // The system control interrupt is a level one: interrupt source override of ISA IRQ 9.
    let sci = layout::SCI_GSI.to_le_bytes();
    let flags = LEVEL_HIGH.to_le_bytes();
    entries.extend([2, 10, 0, sci[0], sci[0], sci[1], sci[2], sci[3], flags[0], flags[1]]);
    // LINT1 of every local APIC is the NMI.
    entries.extend([4, 6, 0xff, 0, 0, 1]);
    madt.append_slice(&entries);
    madt
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sum(bytes: &[u8]) -> u8 {
        bytes.iter().fold(0, |sum, byte| sum.wrapping_add(*byte))
    }

    const ORIGIN: u64 = 0xe_1000;

    fn table(bytes: &[u8], address: u64) -> &[u8] {
        let offset = usize::try_from(address - ORIGIN).unwrap();
        let length = u32::from_le_bytes(bytes[offset + 4..offset + 8].try_into().unwrap());
        &bytes[offset..offset + length as usize]
    }

    fn u64_at(bytes: &[u8], offset: usize) -> u64 {
        u64::from_le_bytes(bytes[offset..offset + 8].try_into().unwrap())
    }

    #[test]
    fn tables_are_linked_checksummed_and_fit_their_area() {
        for (present, possible) in [(1, 1), (1, 8), (3, 8), (64, 64)] {
            let vcpus = VcpuCount::new(present, possible);
            let AcpiTables { rsdp, bytes, .. } = tables(vcpus, true, ORIGIN);
            assert!(ORIGIN + (bytes.len() as u64) < layout::ACPI_END);
            assert_eq!((&rsdp[..8], rsdp.len()), (b"RSD PTR ".as_slice(), 36));
            assert_eq!((sum(&rsdp[..20]), sum(&rsdp)), (0, 0));
            let xsdt = table(&bytes, u64_at(&rsdp, RSDP_XSDT));
            assert_eq!((&xsdt[..4], sum(xsdt)), (b"XSDT".as_slice(), 0));
            let mut names = Vec::new();
            for entry in xsdt[36..].chunks(8) {
                let table = table(&bytes, u64_at(entry, 0));
                assert_eq!(sum(table), 0);
                names.push(table[..4].to_vec());
                if &table[..4] == b"FACP" {
                    let dsdt = self::table(&bytes, u64_at(table, 140));
                    assert_eq!((&dsdt[..4], sum(dsdt)), (b"DSDT".as_slice(), 0));
                    let named = |name: String| {
                        dsdt.windows(name.len()).any(|bytes| bytes == name.as_bytes())
                    };
                    let devices = (0..=64).filter(|vcpu| named(format!("CP{vcpu:02X}")));
                    assert_eq!(devices.count(), usize::from(possible));
                }
                if &table[..4] == b"WDAT" {
                    // 8 entries of 24 bytes behind both headers.
                    assert_eq!((table.len(), table[64]), (36 + 32 + 8 * 24, 8));
                }
                if &table[..4] == b"APIC" {
                    assert_eq!(table.len(), 44 + 8 * usize::from(possible) + 12 + 10 + 6);
                    let entries = table[44..].chunks(8).take(possible.into());
                    let flags: Vec<u8> = entries.map(|entry| entry[4]).collect();
                    let expected = (0..possible).map(|vcpu| if vcpu < present { 1_u8 } else { 2 });
                    assert!(flags.into_iter().eq(expected), "{vcpus:?}");
                }
            }
            assert_eq!(names, [b"FACP", b"APIC", b"MCFG", b"WDAT"]);
        }
    }

    /// What firmware does that puts them elsewhere: it adds where they are to each address.
    #[test]
    fn every_address_in_them_is_known() {
        let vcpus = VcpuCount::new(3, 5);
        let (here, there) = (tables(vcpus, false, 0x1000), tables(vcpus, false, 0x9000));
        let mut moved = here.bytes;
        for LinkedTable { start, length, addresses } in &here.linked {
            for (offset, bytes) in addresses {
                let at = start + offset;
                let mut address = [0; 8];
                address[..*bytes].copy_from_slice(&moved[at..at + bytes]);
                let address = (u64::from_le_bytes(address) + 0x8000).to_le_bytes();
                moved[at..at + bytes].copy_from_slice(&address[..*bytes]);
            }
            moved[start + CHECKSUM] = 0;
            moved[start + CHECKSUM] = sum(&moved[*start..start + length]).wrapping_neg();
        }
        assert!(moved == there.bytes, "an address was not moved");
    }
}
