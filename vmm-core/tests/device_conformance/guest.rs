//! A guest's view of a machine with one device under test: registers, RAM and interrupt lines. It records what a script
//! observes.

use std::cell::RefCell;
use std::fs::File;
use std::io::Read;
use std::os::unix::net::UnixDatagram;
use std::path::Path;
use std::time::{Duration, Instant};

use tempfile::TempDir;
use vmm_core::pc::Version;

use crate::compare::{Random, Step};
use crate::ours::{Host, Ours};
use crate::qemu::Qemu;

pub(crate) const RAM_BYTES: u32 = 64 << 20;
/// The size of the disk or the disc. Its first [`FILLED_BYTES`] are random, the rest is a hole.
pub(crate) const DISK_BYTES: u32 = 64 << 20;
pub(crate) const FILLED_BYTES: u32 = 1 << 20;
pub(crate) const MAC: [u8; 6] = [0x52, 0x54, 0, 1, 2, 3];
/// The PCI slot of the device, and the GSI of that slot's INTA.
pub(crate) const SLOT: u8 = 3;
pub(crate) const INTX: u32 = 23;
/// Where an I/O BAR is put.
pub(crate) const IO_BAR: u32 = 0xc000;
/// The longest wait for anything.
pub(crate) const LIMIT: Duration = Duration::from_secs(20);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Hardware {
    SataDisk,
    SataCdrom,
    VirtioDisk,
    E1000,
    Xhci,
    Vga,
    /// The HPET, the RTC and PS/2, which every machine has.
    Platform,
}

/// Our machine, or QEMU's. Accesses have 1, 2 or 4 bytes.
pub(crate) trait Machine {
    fn read(&self, is_port: bool, address: u32, bytes: usize) -> u32;
    fn write(&self, is_port: bool, address: u32, bytes: usize, value: u32);
    fn load(&self, address: u32, data: &mut [u8]);
    fn store(&self, address: u32, data: &[u8]);
    /// Whether a GSI is high, and how often it has risen.
    fn line(&self, gsi: u32) -> (bool, u64);
    /// The other end of the NIC, and the length of the header before each frame there.
    fn wire(&self) -> (&UnixDatagram, usize);
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Space {
    Port,
    Memory,
    Config,
}

/// A register, with its name in reports and in tables of differences.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Reg {
    name: &'static str,
    space: Space,
    address: u32,
    bytes: usize,
}

pub(crate) const fn mmio(name: &'static str, address: u32) -> Reg {
    Reg { name, space: Space::Memory, address, bytes: 4 }
}

pub(crate) const fn port(name: &'static str, address: u32) -> Reg {
    Reg { name, space: Space::Port, address, bytes: 1 }
}

/// In the configuration space of the device.
pub(crate) const fn config(name: &'static str, offset: u32) -> Reg {
    Reg { name, space: Space::Config, address: offset, bytes: 4 }
}

/// Where a memory BAR is put.
pub(crate) const fn bar(index: u32) -> u32 {
    0xc000_0000 + (index << 24)
}

impl Reg {
    pub(crate) const fn sized(self, bytes: usize) -> Self {
        Self { bytes, ..self }
    }

    pub(crate) const fn plus(self, offset: u32) -> Self {
        Self { address: self.address + offset, ..self }
    }
}

pub(crate) fn bit_if(condition: bool, bits: u32) -> u32 {
    if condition { bits } else { 0 }
}

pub(crate) fn length(data: &[u8]) -> u32 {
    u32::try_from(data.len()).unwrap()
}

pub(crate) struct Guest {
    machine: Box<dyn Machine>,
    steps: RefCell<Vec<Step>>,
    directory: TempDir,
}

/// A private directory with the disk image.
fn directory() -> TempDir {
    let directory = tempfile::tempdir().unwrap();
    let disk = directory.path().join("disk");
    std::fs::write(&disk, Random::new(0).bytes(FILLED_BYTES)).unwrap();
    open(&disk).set_len(DISK_BYTES.into()).unwrap();
    directory
}

/// Opens a file for reading and writing, and creates it if necessary.
pub(crate) fn open(path: &Path) -> File {
    File::options().read(true).write(true).create(true).truncate(false).open(path).unwrap()
}

impl Guest {
    pub(crate) fn in_qemu(hardware: Hardware) -> Self {
        let directory = directory();
        Self::new(Box::new(Qemu::start(hardware, directory.path())), directory)
    }

    /// In our `q35-2`.
    pub(crate) fn in_ours(hardware: Hardware) -> (Self, Host) {
        Self::in_version(Version::V2, hardware)
    }

    pub(crate) fn in_version(version: Version, hardware: Hardware) -> (Self, Host) {
        let directory = directory();
        let (machine, host) = Ours::start(version, hardware, directory.path());
        (Self::new(Box::new(machine), directory), host)
    }

    fn new(machine: Box<dyn Machine>, directory: TempDir) -> Self {
        Self { machine, steps: RefCell::new(vec![Step::new("power on".to_owned())]), directory }
    }

    /// Whether the register is at a port, and its address.
    fn select(&self, register: Reg) -> (bool, u32) {
        if register.space != Space::Config {
            return (register.space == Space::Port, register.address);
        }
        let address = (1 << 31) | (u32::from(SLOT) << 11) | (register.address & !3);
        self.machine.write(true, 0xcf8, 4, address);
        (true, 0xcfc + (register.address & 3))
    }

    pub(crate) fn get(&self, register: Reg) -> u32 {
        let (is_port, address) = self.select(register);
        self.machine.read(is_port, address, register.bytes)
    }

    pub(crate) fn set(&self, register: Reg, value: u32) {
        let (is_port, address) = self.select(register);
        self.machine.write(is_port, address, register.bytes, value);
    }

    pub(crate) fn set_bits(&self, register: Reg, bits: u32) {
        self.set(register, self.get(register) | bits);
    }

    pub(crate) fn clear_bits(&self, register: Reg, bits: u32) {
        self.set(register, self.get(register) & !bits);
    }

    pub(crate) fn load(&self, address: u32, bytes: u32) -> Vec<u8> {
        let mut data = vec![0; bytes as usize];
        self.machine.load(address, &mut data);
        data
    }

    pub(crate) fn store(&self, address: u32, data: &[u8]) {
        self.machine.store(address, data);
    }

    pub(crate) fn clear(&self, address: u32, bytes: u32) {
        self.store(address, &vec![0; bytes as usize]);
    }

    pub(crate) fn word(&self, address: u32) -> u32 {
        u32::from_le_bytes(self.load(address, 4).try_into().unwrap())
    }

    pub(crate) fn put(&self, address: u32, words: &[u32]) {
        let bytes: Vec<u8> = words.iter().flat_map(|word| word.to_le_bytes()).collect();
        self.store(address, &bytes);
    }

    pub(crate) fn is_high(&self, gsi: u32) -> bool {
        self.machine.line(gsi).0
    }

    pub(crate) fn edges(&self, gsi: u32) -> u64 {
        self.machine.line(gsi).1
    }

    /// The first bytes of the disk image.
    pub(crate) fn disk(&self, bytes: u32) -> Vec<u8> {
        let mut data = vec![0; bytes as usize];
        open(&self.directory.path().join("disk")).read_exact(&mut data).unwrap();
        data
    }

    /// Sends a frame to the NIC.
    pub(crate) fn deliver(&self, frame: &[u8]) {
        let (wire, header_bytes) = self.machine.wire();
        let mut packet = vec![0; header_bytes];
        packet.extend(frame);
        wire.send(&packet).unwrap();
    }

    /// The header and the frame that the NIC sends next.
    pub(crate) fn sent(&self) -> (Vec<u8>, Vec<u8>) {
        let (wire, header_bytes) = self.machine.wire();
        let mut packet = vec![0; 70_000];
        wire.set_read_timeout(Some(LIMIT)).unwrap();
        let bytes = wire.recv(&mut packet).expect("the NIC sends a frame");
        (packet[..header_bytes].to_vec(), packet[header_bytes..bytes].to_vec())
    }

    #[track_caller]
    pub(crate) fn wait(&self, what: &str, condition: impl Fn() -> bool) {
        let deadline = Instant::now() + LIMIT;
        while !condition() {
            assert!(Instant::now() < deadline, "timed out waiting for {what}");
            std::thread::sleep(Duration::from_micros(200));
        }
    }

    /// Assigns the BARs, and turns decoding and bus mastering on.
    pub(crate) fn enable_pci(&self) {
        self.see(config("PCI ID", 0));
        self.see(config("PCI class", 8));
        self.see(config("PCI subsystem", 0x2c));
        self.see(config("PCI interrupt pin", 0x3d).sized(1));
        let mut index = 0;
        while index < 6 {
            let register = config("BAR", 0x10 + 4 * index);
            let kind = self.get(register) & 7;
            self.set(register, if kind == 1 { IO_BAR } else { bar(index) });
            index += if kind == 4 { 2 } else { 1 };
        }
        self.set(config("PCI command", 4).sized(2), 7);
    }

    /// Begins a step. Both machines must take the same steps, whatever they answer.
    pub(crate) fn step(&self, what: impl Into<String>) {
        self.steps.borrow_mut().push(Step::new(what.into()));
    }

    /// Records an observation.
    pub(crate) fn note(&self, name: &str, value: u32) {
        let mut steps = self.steps.borrow_mut();
        steps.last_mut().unwrap().seen.push((name.trim_end().to_owned(), value));
    }

    pub(crate) fn note_data(&self, name: &str, data: &[u8]) {
        self.note(&format!("length of {name}"), length(data));
        self.note(&format!("CRC of {name}"), crc32fast::hash(data));
    }

    /// Reads a register and records its value.
    pub(crate) fn see(&self, register: Reg) -> u32 {
        self.see_when(register, "")
    }

    /// `when` follows the register's name, so that a table can list a difference for this case alone.
    pub(crate) fn see_when(&self, register: Reg, when: &str) -> u32 {
        let value = self.get(register);
        self.note(&format!("{} {when}", register.name), value);
        value
    }

    pub(crate) fn see_line(&self, name: &str, gsi: u32) {
        self.note(name, self.is_high(gsi).into());
    }

    pub(crate) fn into_steps(self) -> Vec<Step> {
        self.steps.into_inner()
    }
}
