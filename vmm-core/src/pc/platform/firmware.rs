//! The interfaces by which the machine describes itself: fw_cfg with its content, the VM generation ID, and pvpanic.
//!
//! Firmware reads the sizes of all files first, assigns addresses next, and reads the ACPI tables last. So the tables are
//! made again, with the same size, when it selects their loader.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use serde::{Deserialize, Serialize};
use uuid::Uuid;
use vm_memory::{Bytes, GuestAddress};

use super::fw_cfg::{FwCfg, Request};
use super::{BootDevice, Ich9Power, Smbios, boot, lock, smbios, smi};
use crate::boot::BootError;
use crate::bus::BusDevice;
use crate::machine::VcpuCount;
use crate::memory::layout::{ACPI_START, KVM_IDENTITY_MAP};
use crate::memory::{GuestMemory, PAGE_SIZE};
use crate::pc::acpi::{self, Addresses, GENERATION_ADDRESS_FILE, GENERATION_OFFSET, Hardware};
use crate::pc::smm::SmiBroadcast;
use crate::pc::{Crash, CrashKind, CrashLog, Device, DeviceState, Version};
use crate::pci;
use crate::virtio::DeviceError;

pub(in crate::pc) const FW_CFG_PORTS: u16 = 12;
/// The offset of the pvpanic port; those of fw_cfg come before.
pub(super) const PVPANIC: u64 = FW_CFG_PORTS as u64;
/// The events of pvpanic: the kernel has panicked, or is about to dump itself.
const PANICKED: u8 = 1;
const CRASH_LOADED: u8 = 2;

const UUID: u16 = 0x02;
/// The firmware's console is the serial port.
const NO_GRAPHICS: u16 = 0x04;
const CPUS: u16 = 0x05;
/// One more than the highest APIC ID.
const CPUS_MAX: u16 = 0x0f;
const IRQ0_OVERRIDE: u16 = 0x8002;
const LOADER_FILE: &str = "etc/table-loader";
/// Room for the tables to grow when addresses are assigned.
const TABLES_SLACK: usize = 256;

/// Where a directly booted kernel finds things. The RSDP is at [`ACPI_START`].
const TABLES_START: u64 = ACPI_START + PAGE_SIZE;
const SMBIOS_ANCHOR: u64 = 0xf_0000;
const SMBIOS_START: u32 = 0xf_0020;
const GENERATION_PAGE: u64 = 0xf_e000;

const NAME: &str = "fw_cfg";
const VERSION: u16 = 1;
/// From `q35-2` on, the state ends with the last crash.
const VERSION_WITH_CRASH: u16 = 2;

/// What is to be described.
pub(super) struct Description {
    pub(super) hardware: Hardware,
    pub(super) smbios: Smbios,
    pub(super) generation_id: Option<Uuid>,
    pub(super) boot_order: Vec<BootDevice>,
    /// The end of all RAM, hot-pluggable memory included.
    pub(super) memory_end: u64,
    /// More files, such as option ROMs.
    pub(super) files: Vec<(String, Vec<u8>)>,
    pub(super) addresses: Box<dyn Fn() -> Addresses + Send>,
    pub(super) boot_devices: Box<dyn Fn() -> Vec<pci::BootDevice> + Send>,
}

impl Description {
    fn handle_selection(&self, fw_cfg: &mut FwCfg) {
        self.renew_tables(fw_cfg);
        smi::handle_selection(fw_cfg);
    }

    fn renew_tables(&self, fw_cfg: &mut FwCfg) {
        if !fw_cfg.is_selected(LOADER_FILE) {
            return;
        }
        let tables = acpi::build(&self.hardware, &(self.addresses)());
        let loader = (LOADER_FILE, tables.loader());
        for (name, mut content) in tables.files.into_iter().chain([loader]) {
            if let Some(file) = fw_cfg.file(name) {
                content.resize(file.len(), 0);
                *file = content;
            }
        }
    }

    fn memory_map(&self) -> Vec<u8> {
        let (ram, reserved) = (1_u32, 2_u32);
        let kvm = ((KVM_IDENTITY_MAP, 4 * PAGE_SIZE), reserved);
        let ranges = self.hardware.ram.iter().map(|range| (*range, ram)).chain([kvm]);
        let entry = |((start, bytes), kind): ((u64, u64), u32)| {
            [&start.to_le_bytes()[..], &bytes.to_le_bytes(), &kind.to_le_bytes()].concat()
        };
        ranges.flat_map(entry).collect()
    }

    fn files(&self) -> BTreeMap<String, Vec<u8>> {
        let mut tables = acpi::build(&self.hardware, &(self.addresses)());
        if let Some(file) = tables.files.get_mut(acpi::TABLES_FILE) {
            file.resize(file.len() + TABLES_SLACK, 0);
        }
        let smbios = smbios::Table::new(&self.smbios, &self.hardware, false);
        let memory_end = self.memory_end.next_multiple_of(1 << 30);
        let files = [
            (LOADER_FILE, tables.loader()),
            (GENERATION_ADDRESS_FILE, vec![0; 8]),
            ("etc/e820", self.memory_map()),
            ("etc/reserved-memory-end", memory_end.to_le_bytes().to_vec()),
            ("etc/smbios/smbios-anchor", smbios.anchor(0)),
            ("etc/smbios/smbios-tables", smbios.bytes),
            ("bootorder", boot::boot_order(&self.boot_order, &(self.boot_devices)())),
        ];
        let files = files.into_iter().chain(tables.files).filter(|(_, file)| !file.is_empty());
        files.map(|(name, file)| (name.to_owned(), file)).chain(self.files.clone()).collect()
    }

    fn numbered(&self) -> Vec<(u16, Vec<u8>)> {
        let hardware = &self.hardware;
        let apic_ids = hardware.apic_ids.iter().max().map_or(1, |id| u16::from(*id) + 1);
        vec![
            (UUID, self.smbios.uuid.as_bytes().to_vec()),
            (NO_GRAPHICS, vec![u8::from(!hardware.has_display), 0]),
            (CPUS, vec![hardware.vcpus.present(), 0]),
            (CPUS_MAX, apic_ids.to_le_bytes().to_vec()),
            (IRQ0_OVERRIDE, vec![1, 0, 0, 0]),
        ]
    }
}

/// Every value is valid.
#[derive(Debug, Default, Serialize, Deserialize)]
struct State {
    fw_cfg: FwCfg,
    /// The page with the VM generation ID, once the guest has one.
    generation_page: Option<u64>,
    /// The ID in that page.
    generation_id: Option<[u8; 16]>,
}

/// fw_cfg at offset 0, and pvpanic after it.
pub struct Firmware {
    description: Description,
    memory: GuestMemory,
    power: Arc<Mutex<Ich9Power>>,
    state: State,
    pub(super) crashes: Arc<CrashLog>,
    smi_broadcast: Option<Arc<SmiBroadcast>>,
}

impl std::fmt::Debug for Firmware {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Firmware").finish_non_exhaustive()
    }
}

impl Firmware {
    /// A device without items: [`Self::fill`] or a restore gives it some.
    pub(super) fn new(
        description: Description,
        memory: GuestMemory,
        power: Arc<Mutex<Ich9Power>>,
    ) -> Self {
        let (state, crashes) = (State::default(), Arc::default());
        Self { description, memory, power, state, crashes, smi_broadcast: None }
    }

    /// Lets firmware negotiate what `broadcast` says. Call it before [`Self::fill`].
    pub(super) fn offer_smi_broadcast(&mut self, broadcast: Arc<SmiBroadcast>) {
        self.description.files.extend(smi::files());
        self.smi_broadcast = Some(broadcast);
    }

    fn update_smi_broadcast(&self) {
        if let Some(broadcast) = &self.smi_broadcast {
            broadcast.set(smi::is_broadcast(&self.state.fw_cfg));
        }
    }

    /// Describes the machine to firmware that is about to start.
    pub(super) fn fill(&mut self) {
        let (numbered, files) = (self.description.numbered(), self.description.files());
        self.state.fw_cfg.fill(numbered, files, GENERATION_ADDRESS_FILE);
    }

    /// SeaBIOS waits until exactly the announced vCPUs have answered.
    pub(super) fn set_vcpus(&mut self, vcpus: VcpuCount) {
        self.description.hardware.vcpus = vcpus;
        self.state.fw_cfg.set(CPUS, vec![vcpus.present(), 0]);
    }

    /// Puts the tables where a directly booted kernel looks for them.
    pub(super) fn install_tables(&mut self, ram: &GuestMemory) -> Result<(), BootError> {
        let Description { hardware, smbios, addresses, .. } = &self.description;
        let place = |name: &str| match name {
            acpi::RSDP_FILE => ACPI_START,
            acpi::GENERATION_FILE => GENERATION_PAGE,
            _ => TABLES_START,
        };
        let mut tables = acpi::build(hardware, &addresses());
        tables.link(place);
        let smbios = smbios::Table::new(smbios, hardware, true);
        let smbios =
            [(SMBIOS_ANCHOR, smbios.anchor(SMBIOS_START)), (SMBIOS_START.into(), smbios.bytes)];
        let files = tables.files.into_iter().map(|(name, file)| (place(name), file));
        for (address, bytes) in files.chain(smbios) {
            ram.write_slice(&bytes, GuestAddress(address))
                .map_err(|source| BootError::Write { what: "ACPI and SMBIOS tables", source })?;
        }
        self.state.generation_page = Some(GENERATION_PAGE);
        self.write_generation_id();
        Ok(())
    }

    fn generation_id(&self) -> Option<[u8; 16]> {
        self.description.generation_id.map(|id| id.to_bytes_le())
    }

    /// False if the guest has no page for it.
    fn write_generation_id(&mut self) -> bool {
        self.state.generation_id = self.generation_id();
        let page = self.state.generation_page;
        let address = page.and_then(|page| page.checked_add(GENERATION_OFFSET.into()));
        let place = self.state.generation_id.zip(address.map(GuestAddress));
        place.is_some_and(|(id, address)| self.memory.write_slice(&id, address).is_ok())
    }

    fn transfer(&mut self, descriptor: u64) {
        let selected = |fw_cfg: &mut FwCfg| self.description.handle_selection(fw_cfg);
        if self.state.fw_cfg.transfer(&self.memory, descriptor, selected)
            && self.state.fw_cfg.is_selected(GENERATION_ADDRESS_FILE)
        {
            let file = self.state.fw_cfg.file(GENERATION_ADDRESS_FILE);
            let page =
                file.and_then(|file| file.first_chunk::<8>().copied()).map(u64::from_le_bytes);
            self.state.generation_page = page.filter(|page| *page != 0);
            self.write_generation_id();
        }
    }
}

impl BusDevice for Firmware {
    fn read(&mut self, offset: u64, data: &mut [u8]) {
        match offset {
            PVPANIC => data.fill(PANICKED | CRASH_LOADED),
            _ => self.state.fw_cfg.read(offset, data),
        }
    }

    fn write(&mut self, offset: u64, data: &[u8]) {
        if offset == PVPANIC {
            let events = data.first().copied().unwrap_or(0);
            if events & PANICKED != 0 {
                self.crashes.report(CrashKind::Panic);
            } else if events & CRASH_LOADED != 0 {
                self.crashes.report(CrashKind::Handled);
            }
            return;
        }
        match self.state.fw_cfg.write(offset, data) {
            Some(Request::Selected) => self.description.handle_selection(&mut self.state.fw_cfg),
            Some(Request::Transfer(descriptor)) => self.transfer(descriptor),
            None => {}
        }
        self.update_smi_broadcast();
    }
}

impl Device for Firmware {
    fn name(&self) -> &'static str {
        NAME
    }

    /// A guest that was saved in another generation learns so before it runs.
    fn resume(&mut self) -> Result<(), DeviceError> {
        if self.state.generation_id != self.generation_id() && self.write_generation_id() {
            lock(&self.power).announce_generation();
        }
        Ok(())
    }

    fn reset(&mut self) {
        self.state = State::default();
        self.crashes.reset();
        self.update_smi_broadcast();
    }

    fn save(&self) -> Result<DeviceState, DeviceError> {
        if self.description.hardware.version == Version::V1 {
            return DeviceState::encode(NAME, VERSION, &self.state);
        }
        DeviceState::encode(NAME, VERSION_WITH_CRASH, &(&self.state, self.crashes.last()))
    }

    fn restore(&mut self, state: &DeviceState) -> Result<(), DeviceError> {
        let (saved, crash): (State, Option<Crash>) = match self.description.hardware.version {
            Version::V1 => (state.decode(NAME, VERSION)?, None),
            _ => state.decode(NAME, VERSION_WITH_CRASH)?,
        };
        self.state = saved;
        self.crashes.restore(crash);
        self.update_smi_broadcast();
        Ok(())
    }
}
