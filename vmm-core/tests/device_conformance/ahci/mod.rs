//! The AHCI controller's first port, as a driver uses it (AHCI 1.3.1).

mod drivers;
mod oracle;

use crate::guest::{DISK_BYTES, Guest, Reg, bar, bit_if, mmio};

const CAP: Reg = mmio("CAP", bar(5));
const GHC: Reg = mmio("GHC", bar(5) + 0x04);
const IS: Reg = mmio("IS", bar(5) + 0x08);
const PI: Reg = mmio("PI", bar(5) + 0x0c);
const VS: Reg = mmio("VS", bar(5) + 0x10);
const CLB: Reg = mmio("PxCLB", bar(5) + 0x100);
const FB: Reg = mmio("PxFB", bar(5) + 0x108);
const PORT_IS: Reg = mmio("PxIS", bar(5) + 0x110);
const IE: Reg = mmio("PxIE", bar(5) + 0x114);
const CMD: Reg = mmio("PxCMD", bar(5) + 0x118);
const TFD: Reg = mmio("PxTFD", bar(5) + 0x120);
const SIG: Reg = mmio("PxSIG", bar(5) + 0x124);
const SSTS: Reg = mmio("PxSSTS", bar(5) + 0x128);
const SCTL: Reg = mmio("PxSCTL", bar(5) + 0x12c);
const SERR: Reg = mmio("PxSERR", bar(5) + 0x130);
const SACT: Reg = mmio("PxSACT", bar(5) + 0x134);
const CI: Reg = mmio("PxCI", bar(5) + 0x138);

const GHC_AHCI: u32 = 1 << 31;
const GHC_INTERRUPTS: u32 = 1 << 1;
/// Bits of PxCMD.
const ST: u32 = 1;
const FRE: u32 = 1 << 4;
const CR: u32 = 1 << 15;
/// In PxIS.
const TFES: u32 = 1 << 30;

/// Flags of a command header.
const ATAPI: u32 = 1 << 5;
const WRITE: u32 = 1 << 6;
const RESET_AND_CLEAR_BUSY: u32 = 0x500;

const READ_DMA_EXT: u32 = 0x25;
const WRITE_DMA_EXT: u32 = 0x35;
const READ_QUEUED: u32 = 0x60;
const WRITE_QUEUED: u32 = 0x61;
const IDENTIFY: u32 = 0xec;

const LIST: u32 = 0x10_0000;
const RECEIVED: u32 = 0x10_1000;
const REGISTER_FIS: u32 = RECEIVED + 0x40;
const TABLES: u32 = 0x20_0000;
const TABLE_BYTES: u32 = 0x4000;
const DATA: u32 = 0x100_0000;
const SECTORS: u32 = DISK_BYTES / 512;

/// An address and a length.
type Region = (u32, u32);

#[derive(Debug, Clone, Default)]
struct Command {
    /// 0: the FIS writes `control` instead.
    code: u32,
    features: u32,
    lba: u32,
    count: u32,
    control: u32,
    flags: u32,
    packet: Vec<u8>,
    regions: Vec<Region>,
}

impl Command {
    fn plain(code: u32) -> Self {
        Self { code, ..Self::default() }
    }

    /// A command that transfers as many sectors as the regions hold. `tag` is for NCQ.
    fn transfer(code: u32, tag: u32, lba: u32, regions: Vec<Region>) -> Self {
        let sectors = (regions.iter().map(|region| region.1).sum::<u32>() / 512) & 0xffff;
        let writes = [0x30, 0x34, WRITE_DMA_EXT, 0x39, WRITE_QUEUED, 0xc5, 0xca].contains(&code);
        let command = Self { lba, flags: bit_if(writes, WRITE), regions, ..Self::plain(code) };
        match code {
            READ_QUEUED | WRITE_QUEUED => Self { features: sectors, count: tag << 3, ..command },
            _ => Self { count: sectors, ..command },
        }
    }

    /// Writes its header and its table, and clears the received frames.
    fn prepare(&self, guest: &Guest, slot: u32) {
        let table = TABLES + slot * TABLE_BYTES;
        let regions = u32::try_from(self.regions.len()).unwrap();
        guest.put(LIST + 32 * slot, &[5 | self.flags | (regions << 16), 0, table, 0]);
        guest.clear(table, 0x80);
        let first = 0x27 | bit_if(self.code != 0, 0x8000) | (self.code << 16);
        let fis = [
            first | (self.features << 24),
            self.lba | (0x40 << 24),
            (self.features >> 8) << 24,
            self.count | (self.control << 24),
        ];
        guest.put(table, &fis);
        if !self.packet.is_empty() {
            guest.store(table + 0x40, &self.packet);
        }
        for (index, &(address, bytes)) in (0_u32..).zip(&self.regions) {
            guest.put(table + 0x80 + 16 * index, &[address, 0, 0, bytes - 1]);
        }
        guest.clear(RECEIVED, 0x100);
    }

    fn issue(&self, guest: &Guest, slot: u32) {
        self.prepare(guest, slot);
        if matches!(self.code, READ_QUEUED | WRITE_QUEUED) {
            guest.set(SACT, 1 << slot);
        }
        guest.set(CI, 1 << slot);
    }

    fn run(&self, guest: &Guest, slot: u32) {
        self.issue(guest, slot);
        finish(guest);
    }
}

/// Waits until all commands have ended, or one has failed.
fn finish(guest: &Guest) {
    let is_idle = || (guest.get(CI) | guest.get(SACT)) == 0;
    guest.wait("the end of the commands", || is_idle() || guest.get(PORT_IS) & TFES != 0);
}

/// The byte count in a command header.
fn transferred(guest: &Guest, slot: u32) -> u32 {
    guest.word(LIST + 32 * slot + 4)
}

fn stop(guest: &Guest) {
    guest.clear_bits(CMD, ST);
    guest.wait("the port to stop", || guest.get(CMD) & CR == 0);
}

fn start(guest: &Guest) {
    guest.set_bits(CMD, FRE);
    guest.set(SERR, u32::MAX);
    guest.set_bits(CMD, ST);
}

/// Resets the controller, and starts the port with all interrupts on.
fn initialize(guest: &Guest) {
    guest.set(GHC, GHC_AHCI | 1);
    guest.wait("the end of the reset", || guest.get(GHC) & 1 == 0);
    guest.set(CLB, LIST);
    guest.set(FB, RECEIVED);
    start(guest);
    guest.set(IE, u32::MAX);
    guest.set(GHC, GHC_AHCI | GHC_INTERRUPTS);
}

/// Sets SRST and clears it again, with these other bits in the device control register.
fn software_reset(guest: &Guest, slot: u32, control: u32) {
    let flags = RESET_AND_CLEAR_BUSY;
    Command { control: control | 4, flags, ..Command::default() }.run(guest, slot);
    Command { control, ..Command::default() }.run(guest, slot);
}
