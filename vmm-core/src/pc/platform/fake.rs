//! The platform devices on a [`FakeBoard`], for tests and fuzzing.

use std::sync::{Arc, Mutex};

use uuid::Uuid;

use super::firmware::Description;
use super::{Firmware, Ich9Power, Smbios};
use crate::legacy::power::Power;
use crate::machine::VcpuCount;
use crate::memory::layout::SCI_GSI;
use crate::pc::acpi::{Addresses, Hardware, Node};
use crate::pc::fake::FakeBoard;
use crate::pc::{Version, layout};

const GIB: u64 = 1 << 30;

/// Power management, with or without SMM.
#[must_use]
pub fn power(board: &FakeBoard, has_smm: bool) -> Ich9Power {
    let sci = board.lines.line(SCI_GSI);
    let power = Power::new(Arc::new(move |level| sci.set(level)), board.notify());
    Ich9Power::new(Arc::new(Mutex::new(power)), &board.lines, has_smm)
}

/// fw_cfg, filled for a machine that has every table.
#[must_use]
pub fn firmware(board: &FakeBoard) -> Firmware {
    let power = Arc::new(Mutex::new(power(board, false)));
    let mut firmware = Firmware::new(description(), board.resources.memory.clone(), power);
    firmware.fill();
    firmware
}

pub(super) fn description() -> Description {
    let (low, high) = ((0, 2 * GIB), (4 * GIB, 2 * GIB));
    let hardware = Hardware {
        version: Version::V1,
        vcpus: VcpuCount::new(3, 8),
        apic_ids: (0..8).collect(),
        sockets: 2,
        threads_per_core: 2,
        ram: vec![low, high],
        nodes: vec![Node { vcpus: 0..4, ram: vec![low] }, Node { vcpus: 4..8, ram: vec![high] }],
        has_firmware: true,
        has_display: true,
        has_tpm: true,
        has_generation_id: true,
    };
    Description {
        hardware,
        smbios: Smbios::default(),
        generation_id: Some(Uuid::from_bytes([1; 16])),
        boot_order: Vec::new(),
        memory_end: 6 * GIB,
        files: Vec::new(),
        addresses: Box::new(|| Addresses {
            ecam_start: layout::ECAM_START,
            pm_base: layout::PM_PORT,
            window64: 32 * GIB..64 * GIB,
        }),
        boot_devices: Box::new(Vec::new),
    }
}
