//! The watchdog action table: which register does what, for drivers that know no watchdog by name.
//!
//! Facts: Hardware Watchdog Timers Design Specification (Microsoft, 2006), chapter "Watchdog Action
//! Table"; the constants as in Linux' `include/acpi/actbl3.h`.

use acpi_tables::sdt::Sdt;

use super::{OEM_ID, OEM_REVISION, OEM_TABLE_ID};
use crate::legacy::watchdog::{COUNT_MAX, COUNTDOWN_OFFSET, RESET_OFFSET, UNIT};

/// The header of every table.
const SDT_BYTES: u32 = 36;
/// What follows it, up to the entries.
const HEADER_BYTES: u32 = 32;
const ENABLED: u8 = 1;
/// Some drivers hold signs of life back for as long as the shortest countdown. The device itself takes
/// no shorter one than it can keep.
const COUNT_LEAST: u32 = 1;
/// No PCI device.
const NOT_PCI: u8 = 0xff;

/// What an entry is about.
#[derive(Clone, Copy)]
enum Action {
    Reset = 1,
    GetCurrentCountdown = 4,
    GetCountdown = 5,
    SetCountdown = 6,
    GetRunningState = 8,
    SetRunningState = 9,
    GetStoppedState = 10,
    SetStoppedState = 11,
}

/// What a driver does for it.
#[derive(Clone, Copy)]
enum Instruction {
    /// True if the register has the value.
    ReadValue = 0,
    ReadCountdown = 1,
    WriteValue = 2,
    WriteCountdown = 3,
}

const ENTRIES: [(Action, Instruction, u16, u32); 8] = [
    (Action::Reset, Instruction::WriteValue, RESET_OFFSET, 1),
    (Action::GetCurrentCountdown, Instruction::ReadCountdown, RESET_OFFSET, 0),
    (Action::GetCountdown, Instruction::ReadCountdown, COUNTDOWN_OFFSET, 0),
    (Action::SetCountdown, Instruction::WriteCountdown, COUNTDOWN_OFFSET, 0),
    (Action::GetRunningState, Instruction::ReadValue, 0, 1),
    (Action::SetRunningState, Instruction::WriteValue, 0, 1),
    (Action::GetStoppedState, Instruction::ReadValue, 0, 0),
    (Action::SetStoppedState, Instruction::WriteValue, 0, 0),
];

/// The table of the watchdog at `port`.
pub(crate) fn wdat(port: u16) -> Sdt {
    let mut bytes = Vec::new();
    bytes.extend(HEADER_BYTES.to_le_bytes());
    bytes.extend([NOT_PCI, 0, NOT_PCI, NOT_PCI, NOT_PCI, 0, 0, 0]);
    let unit_ms = u32::try_from(UNIT.as_millis()).unwrap_or(u32::MAX);
    for value in [unit_ms, COUNT_MAX, COUNT_LEAST] {
        bytes.extend(value.to_le_bytes());
    }
    bytes.extend([ENABLED, 0, 0, 0]);
    bytes.extend(u32::try_from(ENTRIES.len()).unwrap_or(0).to_le_bytes());
    for (action, instruction, offset, value) in ENTRIES {
        bytes.extend([action as u8, instruction as u8, 0, 0]);
        // A generic address: I/O space, 32 bits, from bit 0, accessed as a double word.
        bytes.extend([1, 32, 0, 3]);
        bytes.extend(u64::from(port + offset).to_le_bytes());
        bytes.extend(value.to_le_bytes());
        bytes.extend(u32::MAX.to_le_bytes());
    }
    let mut wdat = Sdt::new(*b"WDAT", SDT_BYTES, 1, OEM_ID, OEM_TABLE_ID, OEM_REVISION);
    wdat.append_slice(&bytes);
    wdat
}
