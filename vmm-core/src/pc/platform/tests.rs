//! The platform as firmware and guests use it, and its tables as `iasl`, `acpiexec` and `dmidecode` read them.

use std::collections::BTreeMap;
use std::path::Path;
use std::process::Command;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use uuid::Uuid;
use vm_memory::{Bytes, GuestAddress};

use super::firmware::{Description, PVPANIC};
use super::{BootDevice, Firmware, Ich9Power, Timers, boot, fake, lock, smbios, timers};
use crate::bus::BusDevice;
use crate::machine::{MachineEvent, VcpuCount};
use crate::memory::GuestMemory;
use crate::pc::acpi::{self, Addresses, checksum};
use crate::pc::fake::FakeBoard;
use crate::pc::smm::SmiBroadcast;
use crate::pc::{CrashKind, Device, DeviceState, Version};
use crate::pci::{self, Attachment};
use crate::virtio::Backing;

const SCI: u32 = 9;

fn board() -> FakeBoard {
    FakeBoard::new(4 << 20).unwrap()
}

fn number(bytes: &[u8]) -> u64 {
    bytes.iter().rev().fold(0_u64, |sum, byte| (sum << 8) | u64::from(*byte))
}

fn index(bytes: &[u8]) -> usize {
    usize::try_from(number(bytes)).unwrap()
}

fn register(device: &mut impl BusDevice, offset: u64, bytes: usize) -> u64 {
    let mut data = vec![0; bytes];
    device.read(offset, &mut data);
    number(&data)
}

fn peek(memory: &GuestMemory, address: u64, length: usize) -> Vec<u8> {
    let mut bytes = vec![0; length];
    memory.read_slice(&mut bytes, GuestAddress(address)).unwrap();
    bytes
}

fn name(bytes: &[u8]) -> String {
    String::from_utf8_lossy(&bytes[..56]).trim_end_matches('\0').to_owned()
}

/// A machine whose firmware is this test.
struct Guest {
    board: FakeBoard,
    power: Arc<Mutex<Ich9Power>>,
    device: Firmware,
}

impl Guest {
    fn new(description: Description) -> Self {
        let board = board();
        let power = Arc::new(Mutex::new(fake::power(&board, false)));
        let memory = board.resources.memory.clone();
        let device = Firmware::new(description, memory, Arc::clone(&power));
        Self { board, power, device }
    }

    fn dma(&mut self, key: u16, operation: u8, length: usize, address: u64) {
        let (length, memory) = (u32::try_from(length).unwrap(), &self.board.resources.memory);
        let control = [0, 8 | operation];
        let descriptor =
            [&key.to_be_bytes()[..], &control, &length.to_be_bytes(), &address.to_be_bytes()];
        memory.write_slice(&descriptor.concat(), GuestAddress(0x1000)).unwrap();
        self.device.write(8, &0x1000_u32.to_be_bytes());
        assert_eq!(peek(memory, 0x1000, 4), [0; 4]);
    }

    fn read(&mut self, key: u16, length: usize) -> Vec<u8> {
        self.dma(key, 2, length, 0x2000);
        peek(&self.board.resources.memory, 0x2000, length)
    }

    /// The key and size of each file.
    fn directory(&mut self) -> BTreeMap<String, (u16, usize)> {
        let count = usize::from(self.read(0x19, 4)[3]);
        let entry = |entry: &[u8]| {
            let size = u32::from_be_bytes(entry[..4].try_into().unwrap()) as usize;
            (name(&entry[8..]), (u16::from_be_bytes([entry[4], entry[5]]), size))
        };
        self.read(0x19, 4 + 64 * count)[4..].chunks(64).map(entry).collect()
    }

    /// Runs the table loader, and returns where it has put each file.
    fn load(&mut self, files: &BTreeMap<String, (u16, usize)>) -> BTreeMap<String, u64> {
        let memory = self.board.resources.memory.clone();
        let poke =
            |address, bytes: &[u8]| memory.write_slice(bytes, GuestAddress(address)).unwrap();
        let mut places = BTreeMap::<String, u64>::new();
        let (key, size) = files["etc/table-loader"];
        for command in self.read(key, size).chunks(128) {
            let file = name(&command[4..]);
            match command[0] {
                1 => {
                    let address = 0x10_0000 + 0x2_0000 * places.len() as u64;
                    self.dma(files[&file].0, 2, files[&file].1, address);
                    places.insert(file, address);
                }
                2 => {
                    let at = places[&file] + number(&command[116..120]);
                    let bytes = usize::from(command[120]);
                    let value = number(&peek(&memory, at, bytes)) + places[&name(&command[60..])];
                    poke(at, &value.to_le_bytes()[..bytes]);
                }
                3 => {
                    let start = places[&file] + number(&command[64..68]);
                    let sum = checksum(&peek(&memory, start, index(&command[68..72])));
                    poke(places[&file] + number(&command[60..64]), &[sum]);
                }
                _ => {
                    poke(0x3000, &places[&name(&command[60..])].to_le_bytes());
                    self.dma(files[&file].0, 16, command[124].into(), 0x3000);
                }
            }
        }
        places
    }

    /// The tables that an operating system finds from the RSDP at `address`.
    fn tables(&self, address: u64) -> BTreeMap<String, Vec<u8>> {
        let memory = &self.board.resources.memory;
        let table = |pointer: &[u8]| {
            let address = number(pointer);
            let table = peek(memory, address, index(&peek(memory, address + 4, 4)));
            assert_eq!(checksum(&table), 0);
            (String::from_utf8_lossy(&table[..4]).into_owned(), table)
        };
        let rsdp = peek(memory, address, 36);
        assert_eq!((checksum(&rsdp[..20]), checksum(&rsdp)), (0, 0));
        let mut tables: BTreeMap<_, _> =
            table(&rsdp[24..32]).1[36..].chunks(8).map(table).collect();
        let dsdt = table(&tables["FACP"][140..148]);
        tables.extend([dsdt]);
        tables
    }

    fn boot(description: Description) -> (Self, BTreeMap<String, u64>) {
        let mut guest = Self::new(description);
        guest.device.fill();
        let files = guest.directory();
        let places = guest.load(&files);
        (guest, places)
    }
}

/// What a program prints; `None` if it is not installed.
fn run(program: &str, arguments: &[&str], directory: &Path) -> Option<String> {
    let output = Command::new(program).args(arguments).current_dir(directory).output();
    let output =
        output.inspect_err(|error| crate::skip::this_test(&format!("{program}: {error}"))).ok()?;
    let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    assert!(output.status.success(), "{program} {arguments:?}: {text}");
    Some(text)
}

#[test]
fn acpica_accepts_the_tables_and_runs_their_methods() {
    let (guest, places) = Guest::boot(fake::description());
    let tables = guest.tables(places[acpi::RSDP_FILE]);
    let names: Vec<_> = tables.keys().map(String::as_str).collect();
    assert_eq!(names.join(" "), "APIC DSDT FACP HPET MCFG SLIT SRAT TPM2 WAET WDAT");
    assert_eq!(number(&tables["TPM2"][68..]), places["etc/tpm/log"]);
    let directory = tempfile::tempdir().unwrap();
    let directory = directory.path();
    for (name, table) in &tables {
        let file = format!("{name}.dat");
        std::fs::write(directory.join(&file), table).unwrap();
        let Some(said) = run("iasl", &["-d", &file], directory) else { return };
        let source = std::fs::read_to_string(directory.join(format!("{name}.dsl"))).unwrap();
        let is_flawed =
            said.contains("Warning") || said.contains("Error") || source.contains("****");
        assert!(!is_flawed, "{said}\n{source}");
    }
    run("iasl", &["DSDT.dsl"], directory);

    let uuid = "(5b,4d,db,33,f7,1f,1c,40,96,57,74,41,c0,3d,d7,66)";
    let commands = format!(
        "execute \\_SB.VGEN.ADDR; execute \\_SB.LNKA._CRS; execute \\_PIC 1; \
         execute \\_SB.PCI0._PRT; execute \\_SB.PCI0._OSC {uuid} 1 3 (00,00,00,00,1f,00,00,00,1f,00,00,00)"
    );
    let Some(said) = run("acpiexec", &["-b", &commands, "DSDT.dat"], directory) else { return };
    let id = format!("[Integer] = {:016X}", places[acpi::GENERATION_FILE] + 40);
    let (pin_23, granted) = ("[Integer] = 0000000000000017", "10 00 00 00 1F 00 00 00 10 00 00 00");
    for wanted in [id.as_str(), "89 06 00 09 01", pin_23, granted] {
        assert!(said.contains(wanted), "{wanted}: {said}");
    }
}

#[test]
fn dmidecode_reads_identity_topology_and_memory() {
    let mut description = fake::description();
    description.smbios.uuid = Uuid::parse_str("00112233-4455-6677-8899-aabbccddeeff").unwrap();
    description.smbios.serial = Some("SN-7\0cut".to_owned());
    description.hardware.ram[1].1 = (4 << 40) - (2 << 30);
    let table = smbios::Table::new(&description.smbios, &description.hardware, true);
    let directory = tempfile::tempdir().unwrap();
    let dump = [table.anchor(32), vec![0], table.bytes].concat();
    std::fs::write(directory.path().join("dump"), dump).unwrap();
    let said = run("/usr/sbin/dmidecode", &["--from-dump", "dump"], directory.path());
    let Some(said) = said else { return };
    for wanted in [
        "UUID: 00112233-4455-6677-8899-aabbccddeeff",
        "Serial Number: SN-7\n",
        "Socket Designation: CPU 1",
        "Core Count: 2",
        "Thread Count: 4",
        "Maximum Capacity: 4 T",
        "\tSize: 4 T",
        "End Of Table",
    ] {
        assert!(said.contains(wanted), "{wanted}: {said}");
    }
    for flaw in ["OUT OF SPEC", "BAD INDEX", "Wrong DMI", "Invalid"] {
        assert!(!said.contains(flaw), "{flaw}: {said}");
    }
}

#[test]
fn smbios_names_the_version_of_the_machine_type() {
    for (version, name) in [(Version::V1, b"q35-1"), (Version::V2, b"q35-2")] {
        let mut description = fake::description();
        description.hardware.version = version;
        let table = smbios::Table::new(&description.smbios, &description.hardware, true);
        let names = table.bytes.windows(5).filter(|text| text.starts_with(b"q35-"));
        // BIOS, system, board, chassis and two sockets.
        assert_eq!(names.collect::<Vec<_>>(), [name.as_slice(); 6]);
    }
}

#[test]
fn the_tables_follow_firmware_that_moves_ecam_after_reading_the_directory() {
    let ecam = Arc::new(AtomicU64::new(0x8000_0000));
    let (mut description, current) = (fake::description(), Arc::clone(&ecam));
    description.addresses = Box::new(move || Addresses {
        ecam_start: current.load(Ordering::SeqCst),
        pm_base: 0x600,
        window64: 0..0,
    });
    let mut guest = Guest::new(description);
    guest.device.fill();
    let files = guest.directory();
    ecam.store(0xe000_0000, Ordering::SeqCst);
    let places = guest.load(&files);
    assert_eq!(number(&guest.tables(places[acpi::RSDP_FILE])["MCFG"][44..52]), 0xe000_0000);
}

#[test]
fn a_kernel_finds_the_tables_of_the_largest_machine() {
    for vcpus in [64, 254] {
        let mut description = fake::description();
        description.hardware.vcpus = VcpuCount::new(vcpus, vcpus);
        description.hardware.apic_ids = (0..vcpus).collect();
        description.hardware.sockets = 64;
        description.hardware.has_firmware = false;
        let mut guest = Guest::new(description);
        let memory = guest.board.resources.memory.clone();
        guest.device.install_tables(&memory).unwrap();
        assert_eq!(guest.tables(0xe_0000)["TPM2"].len(), 64);
        assert_eq!(guest.tables(0xe_0000)["APIC"].len(), 82 + 8 * usize::from(vcpus));
        assert_eq!(peek(&memory, 0xf_0000, 4), b"_SM_");
        assert_eq!(peek(&memory, 0xf_e000 + 40, 16), [1; 16]);
    }
}

#[test]
fn only_the_first_version_marks_absent_vcpus_online_capable() {
    // The FADT's minor version, the MADT's revision, and the flags of two vCPUs.
    for (version, expected) in [(Version::V1, [5, 5, 1, 2]), (Version::V2, [0, 4, 1, 0])] {
        let mut description = fake::description();
        description.hardware.version = version;
        description.hardware.vcpus = VcpuCount::new(1, 2);
        description.hardware.apic_ids = vec![0, 1];
        let (guest, places) = Guest::boot(description);
        let tables = guest.tables(places[acpi::RSDP_FILE]);
        let madt = &tables["APIC"];
        assert_eq!([tables["FACP"][131], madt[8], madt[48], madt[56]], expected);
    }
}

/// As OVMF: it selects by the port, and transfers without selecting. Returns what `features-ok` reads.
fn negotiate_smi(guest: &mut Guest, features: u64) -> u8 {
    let (files, memory) = (guest.directory(), guest.board.resources.memory.clone());
    let mut transfer = |file: &str, operation: u32| {
        let (key, size) = files[file];
        guest.device.write(0, &key.to_le_bytes());
        let size = u32::try_from(size).unwrap().to_be_bytes();
        let descriptor = [&operation.to_be_bytes()[..], &size, &0x3000_u64.to_be_bytes()];
        memory.write_slice(&descriptor.concat(), GuestAddress(0x1000)).unwrap();
        guest.device.write(8, &0x1000_u32.to_be_bytes());
    };
    transfer("etc/smi/supported-features", 2);
    assert_eq!(number(&peek(&memory, 0x3000, 8)), 1);
    memory.write_slice(&features.to_le_bytes(), GuestAddress(0x3000)).unwrap();
    transfer("etc/smi/requested-features", 16);
    transfer("etc/smi/features-ok", 2);
    peek(&memory, 0x3000, 1)[0]
}

#[test]
fn a_negotiated_smi_broadcast_lasts_over_a_migration_and_until_reset() {
    let machine = || {
        let mut description = fake::description();
        description.hardware.version = Version::V2;
        let (mut guest, broadcast) = (Guest::new(description), Arc::new(SmiBroadcast::default()));
        guest.device.offer_smi_broadcast(Arc::clone(&broadcast));
        (guest, broadcast)
    };
    let (mut source, broadcast) = machine();
    source.device.fill();
    let sizes = source.directory().into_iter().filter(|(name, _)| name.starts_with("etc/smi/"));
    assert_eq!(sizes.map(|(_, (_, size))| size).collect::<Vec<_>>(), [1, 8, 8]);
    assert_eq!((negotiate_smi(&mut source, 0b11), broadcast.is_on()), (0, false));
    assert_eq!((negotiate_smi(&mut source, 1), broadcast.is_on()), (1, true));

    let (mut target, broadcast) = machine();
    target.device.restore(&source.device.save().unwrap()).unwrap();
    assert!(broadcast.is_on());
    assert_eq!((negotiate_smi(&mut target, 0), broadcast.is_on()), (1, true), "it is locked");
    target.device.reset();
    assert!(!broadcast.is_on());
    target.device.fill();
    assert_eq!((negotiate_smi(&mut target, 0), broadcast.is_on()), (1, false));
}

#[test]
fn only_a_new_generation_id_is_announced_after_a_restore() {
    let (source, places) = Guest::boot(fake::description());
    let address = places[acpi::GENERATION_FILE] + 40;
    assert_eq!(peek(&source.board.resources.memory, address, 16), [1; 16]);
    // The target's memory is empty, so it shows whether the ID is written again.
    for (id, written, events) in [(1, 0, 0), (2, 2, 1 << 5)] {
        let generation_id = Some(Uuid::from_bytes([id; 16]));
        let mut target = Guest::new(Description { generation_id, ..fake::description() });
        lock(&target.power).write(0x28, &[1 << 5]);
        target.device.restore(&source.device.save().unwrap()).unwrap();
        target.device.resume().unwrap();
        assert_eq!(peek(&target.board.resources.memory, address, 16), [written; 16]);
        assert_eq!(register(&mut *lock(&target.power), 0x20, 1), events);
        assert_eq!(target.board.is_high(SCI), events != 0);
        lock(&target.power).write(0x20, &[1 << 5]);
        assert!(!target.board.is_high(SCI));
    }
}

#[test]
fn a_pvpanic_report_outlasts_a_reset_and_migrates_on_q35_2() {
    for version in [Version::V1, Version::V2] {
        let new = || {
            let mut description = fake::description();
            description.hardware.version = version;
            Guest::new(description).device
        };
        let last = |device: &Firmware| device.crashes.last().map(|it| (it.kind, it.rebooted));
        let (mut source, mut target) = (new(), new());
        assert_eq!(register(&mut source, PVPANIC, 1), 3);
        source.write(PVPANIC, &[0xfc]);
        assert_eq!(last(&source), None);
        source.write(PVPANIC, &[2]);
        assert_eq!(last(&source), Some((CrashKind::Handled, false)));
        source.write(PVPANIC, &[1]);
        target.restore(&source.save().unwrap()).unwrap();
        assert_eq!(last(&target), (version == Version::V2).then_some((CrashKind::Panic, false)));
        source.reset();
        assert_eq!(last(&source), Some((CrashKind::Panic, true)));
    }
}

#[test]
fn all_clocks_continue_from_their_saved_values() {
    const SAVED_NS: u64 = 1000 * 1_000_000_000;
    let board = board();
    let started = Instant::now();
    let mut power = fake::power(&board, false);
    let state = DeviceState::encode("pm", 1, &([0_u8; 6], SAVED_NS)).unwrap();
    power.restore(&state).unwrap();
    let mut timers = Timers::new(&board.lines, 0);
    timers.write(0xf0, &(SAVED_NS / 10).to_le_bytes());
    timers.write(0x10, &[1, 0, 0, 0]);
    timers.write(timers::RTC, &[0x32, 0x19]);
    let before = [register(&mut power, 8, 4), register(&mut timers, 0xf0, 8)];

    let (mut other_power, mut other) = (fake::power(&board, false), Timers::new(&board.lines, 0));
    other_power.restore(&power.save().unwrap()).unwrap();
    other.restore(&timers.save().unwrap()).unwrap();
    let after = [register(&mut other_power, 8, 4), register(&mut other, 0xf0, 8)];
    let most = 1001 + started.elapsed().as_secs();
    for ((before, after), hz) in before.into_iter().zip(after).zip([3_579_545, 100_000_000]) {
        assert!(1000 * hz <= before && before <= after && after < most * hz, "{before} {after}");
    }
    other.write(timers::RTC, &[0x32]);
    assert_eq!(register(&mut other, timers::RTC + 1, 1), 0x19, "the century that was set");
}

#[test]
fn the_thread_raises_the_interrupts_of_rtc_and_hpet() {
    let board = board();
    let mut timers = Timers::new(&board.lines, 0);
    timers.start_threads().unwrap();
    timers.resume().unwrap();
    timers.write(timers::RTC, &[0x0b, 0x42]);
    timers.write(0x100, &((21_u32 << 9) | 4).to_le_bytes());
    timers.write(0x108, &100_000_u64.to_le_bytes());
    timers.write(0x10, &[1, 0, 0, 0]);
    let limit = Instant::now() + Duration::from_secs(60);
    while !board.is_high(8) || board.edges(21) == 0 {
        assert!(Instant::now() < limit, "no interrupt");
        std::thread::yield_now();
    }
    timers.pause();
    timers.reset();
    assert!(!board.is_high(8) && !board.is_high(21));
}

#[test]
fn power_management_switches_off_and_locks_smi_for_firmware_with_smm() {
    let board = board();
    let mut power = fake::power(&board, true);
    assert_eq!(register(&mut fake::power(&board, false), 0x30, 4), 0x20);
    assert_eq!(register(&mut power, 0x30, 4), 0);
    power.write(0x30, &[0x21, 0, 0, 0]);
    power.write(0x30, &[0x20, 0, 0, 0]);
    assert_eq!(register(&mut power, 0x30, 4), 0x21);
    power.write(8, &[1]);
    power.write(4, &0x3400_u16.to_le_bytes());
    assert_eq!(board.take_events(), [MachineEvent::Shutdown]);
}

#[test]
fn the_boot_order_names_each_bus_as_firmware_does() {
    let device =
        |backing, slot, attachment| pci::BootDevice { backing, slot, function: 0, attachment };
    let devices = [
        device(Backing::Nic([2; 6]), 3, Attachment::E1000),
        device(Backing::Disk("a".into()), 4, Attachment::Virtio),
        device(Backing::Disk("b".into()), 10, Attachment::Scsi),
        device(Backing::Cdrom("c".into()), 17, Attachment::Sata),
    ];
    let [first, second, missing] = [0, 1, 2].map(BootDevice::Disk);
    let order = [BootDevice::Cdrom(0), second, missing, first, BootDevice::Nic(0)];
    assert_eq!(
        String::from_utf8(boot::boot_order(&order, &devices)).unwrap(),
        "/pci@i0cf8/pci8086,2922@11/drive@0/disk@0\n/pci@i0cf8/scsi@a/channel@0/disk@0,0\n\
         /pci@i0cf8/scsi@4/disk@0,0\n/pci@i0cf8/ethernet@3/ethernet-phy@0\0"
    );
    assert!(boot::boot_order(&[missing], &devices).is_empty());
}

#[test]
fn an_option_rom_belongs_to_the_device_in_its_header() {
    let file = tempfile::NamedTempFile::new().unwrap();
    let mut rom = vec![0_u8; 512];
    std::fs::write(file.path(), &rom).unwrap();
    assert!(boot::option_rom(file.as_file()).is_err());
    rom[..2].copy_from_slice(&[0x55, 0xaa]);
    rom[0x18] = 0x1c;
    rom[0x1c..0x24].copy_from_slice(b"PCIR\x86\x80\x0e\x10");
    std::fs::write(file.path(), &rom).unwrap();
    assert_eq!(boot::option_rom(file.as_file()).unwrap(), ((0x8086, 0x100e), rom));
}
