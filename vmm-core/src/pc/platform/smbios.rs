//! The SMBIOS 2.8 structures: system, board, chassis, processors and memory.
//!
//! Firmware adds its own BIOS information (type 0, handle 0) and places the table.
//!
//! Facts: DMTF DSP0134 version 2.8.0, sections 5.2 and 7.

use super::Smbios;
use crate::pc::acpi::{Hardware, checksum};

const VENDOR: &str = "Holdfast";
const PRODUCT: &str = "Virtual PC (Q35)";
const TEXT_BYTES_MAX: usize = 255;

const OTHER: u8 = 1;
const UNKNOWN: u8 = 2;
const SAFE: u8 = 3;
const NO_HANDLE: [u8; 2] = [0xff, 0xff];
const NO_ERROR_HANDLE: [u8; 2] = [0xfe, 0xff];
/// The handles of the first structure of types 3 and 16.
const CHASSIS: [u8; 2] = [0, 3];
const MEMORY_ARRAY: [u8; 2] = [0, 16];

/// The structures, one after the other.
#[derive(Debug, Default)]
pub(super) struct Table {
    pub(super) bytes: Vec<u8>,
    count: u16,
    longest: usize,
}

/// A field of a structure.
#[derive(Clone, Copy)]
enum Field<'a> {
    Bytes(&'a [u8]),
    Text(&'a str),
}

use Field::{Bytes, Text};

fn or<'a>(text: &'a Option<String>, default: &'a str) -> Field<'a> {
    Text(text.as_deref().unwrap_or(default))
}

impl Table {
    /// `with_bios`: there is no firmware to add the BIOS information.
    pub(super) fn new(system: &Smbios, hardware: &Hardware, with_bios: bool) -> Self {
        let (mut table, machine_type) = (Self::default(), hardware.version.name());
        if with_bios {
            // No characteristics, except that this is a virtual machine; no release numbers.
            let rest = [0, 8, 0, 0, 0, 0, 0, 0, 0, 0, 0x10, 0xff, 0xff, 0xff, 0xff];
            let (segment, date) = (Bytes(&[0, 0xe8]), Text("01/01/2026"));
            table.add(0, 0, &[Text(VENDOR), Text(machine_type), segment, date, Bytes(&rest)]);
        }
        table.system(system, machine_type);
        table.processors(hardware);
        table.memory(&hardware.ram);
        // Boot status: no errors.
        table.add(32, 0, &[Bytes(&[0; 7])]);
        table.add(127, 0, &[]);
        table
    }

    /// The entry point of the table at `address`.
    pub(super) fn anchor(&self, address: u32) -> Vec<u8> {
        let word = |value: usize| u16::try_from(value).unwrap_or(u16::MAX).to_le_bytes();
        let mut anchor = [
            &b"_SM_\0\x1f\x02\x08"[..],
            &word(self.longest),
            &[0; 6],
            b"_DMI_\0",
            &word(self.bytes.len()),
            &address.to_le_bytes(),
            &self.count.to_le_bytes(),
            &[0x28],
        ]
        .concat();
        anchor[0x15] = checksum(&anchor[0x10..]);
        anchor[4] = checksum(&anchor);
        anchor
    }

    fn system(&mut self, system: &Smbios, machine_type: &str) {
        let (vendor, product) = (or(&system.vendor, VENDOR), or(&system.product, PRODUCT));
        let (version, serial) = (or(&system.version, machine_type), or(&system.serial, ""));
        let (sku, family) = (or(&system.sku, ""), or(&system.family, ""));
        let uuid = system.uuid.to_bytes_le();
        let (power_switch, none) = (Bytes(&[6]), Text(""));
        self.add(
            1,
            0,
            &[vendor, product, version, serial, Bytes(&uuid), power_switch, sku, family],
        );
        // A motherboard that hosts the system and contains no objects.
        let (hosting, chassis, kind) = (Bytes(&[1]), Bytes(&CHASSIS), Bytes(&[0x0a, 0]));
        self.add(2, 0, &[vendor, product, version, serial, none, hosting, none, chassis, kind]);
        let states = Bytes(&[SAFE, SAFE, SAFE, UNKNOWN, 0, 0, 0, 0, 0, 0, 0, 0]);
        self.add(3, 0, &[vendor, Bytes(&[OTHER]), version, serial, none, states, none]);
    }

    fn processors(&mut self, hardware: &Hardware) {
        let sockets = hardware.sockets.max(1);
        let threads = hardware.vcpus.possible() / sockets;
        let cores = threads / hardware.threads_per_core.max(1);
        for socket in 0..sockets {
            let name = format!("CPU {socket}");
            let speed_mhz = 2000_u16.to_le_bytes();
            let counts = [cores, cores, threads];
            let fields = [
                Text(&name),
                // A central processor.
                Bytes(&[3, OTHER]),
                Text(VENDOR),
                Bytes(&[0; 8]),
                Text(hardware.version.name()),
                // Voltage and external clock are unknown.
                Bytes(&[0; 3]),
                Bytes(&speed_mhz),
                Bytes(&speed_mhz),
                // Populated and enabled.
                Bytes(&[0x41, OTHER]),
                Bytes(&NO_HANDLE),
                Bytes(&NO_HANDLE),
                Bytes(&NO_HANDLE),
                // No serial number, asset tag or part number.
                Bytes(&[0; 3]),
                Bytes(&counts),
                // 64-bit capable.
                Bytes(&[4, 0, OTHER, 0]),
            ];
            self.add(4, socket, &fields);
        }
    }

    /// One module with all memory.
    fn memory(&mut self, ram: &[(u64, u64)]) {
        let bytes: u64 = ram.iter().map(|(_, bytes)| bytes).sum();
        // Each size has a short field, and a long one for what the short one cannot hold.
        let (short, long) = match u32::try_from(bytes >> 10) {
            Ok(kib) if kib < 0x8000_0000 => (kib, 0_u64),
            _ => (0x8000_0000, bytes),
        };
        let (short, long) = (short.to_le_bytes(), long.to_le_bytes());
        // System memory with multi-bit error correction, which Microsoft requires of servers.
        let array = [
            Bytes(&[OTHER, 3, 6]),
            Bytes(&short),
            Bytes(&NO_ERROR_HANDLE),
            Bytes(&[1, 0]),
            Bytes(&long),
        ];
        self.add(16, 0, &array);

        let (short, long) = match u16::try_from(bytes >> 20) {
            Ok(mib) if mib < 0x7fff => (mib, 0_u32),
            _ => (0x7fff, u32::try_from(bytes >> 20).unwrap_or(0)),
        };
        let (short, long) = (short.to_le_bytes(), long.to_le_bytes());
        let module = [
            Bytes(&MEMORY_ARRAY),
            Bytes(&NO_ERROR_HANDLE),
            // Total and data width.
            Bytes(&[72, 0, 64, 0]),
            Bytes(&short),
            // A DIMM, in no set.
            Bytes(&[9, 0]),
            Text("DIMM 0"),
            // No bank; RAM of another kind and of unknown speed.
            Bytes(&[0, 7, 2, 0, 0, 0]),
            Text(VENDOR),
            Bytes(&[0; 4]),
            Bytes(&long),
            Bytes(&[0; 8]),
        ];
        self.add(17, 0, &module);

        for (index, &(start, bytes)) in (0..).zip(ram) {
            let last = start + bytes - 1;
            let (short, long) = match (u32::try_from(start >> 10), u32::try_from(last >> 10)) {
                (Ok(start), Ok(last)) if last < u32::MAX => ([start, last], [0; 2]),
                _ => ([u32::MAX; 2], [start, last]),
            };
            let short = short.map(u32::to_le_bytes).concat();
            let long = long.map(u64::to_le_bytes).concat();
            self.add(19, index, &[Bytes(&short), Bytes(&MEMORY_ARRAY), Bytes(&[1]), Bytes(&long)]);
        }
    }

    /// Appends a structure; its handle is its type and its index.
    fn add(&mut self, kind: u8, index: u8, fields: &[Field<'_>]) {
        let mut structure = vec![kind, 0, index, kind];
        let (mut texts, mut count) = (Vec::<u8>::new(), 0_u8);
        for field in fields {
            match *field {
                Bytes(bytes) => structure.extend_from_slice(bytes),
                Text(text) if text.is_empty() || text.starts_with('\0') => structure.push(0),
                Text(text) => {
                    texts.extend(text.bytes().take_while(|byte| *byte != 0).take(TEXT_BYTES_MAX));
                    texts.push(0);
                    count += 1;
                    structure.push(count);
                }
            }
        }
        structure[1] = u8::try_from(structure.len()).unwrap_or(u8::MAX);
        texts.resize(texts.len().max(1) + 1, 0);
        structure.extend(texts);
        self.longest = self.longest.max(structure.len());
        self.count += 1;
        self.bytes.extend(structure);
    }
}
