//! The commands of an ATA disk (ATA8-ACS).

use std::sync::atomic::Ordering;

use super::command::{
    ABORTED, Command, DriveState, Frames, NOT_FOUND, READ_QUEUED, Reply, UNCORRECTABLE,
    WRITE_QUEUED, number,
};
use super::identify::{self, HEADS, SECTORS_PER_TRACK};
use crate::memory::GuestMemory;
use crate::virtio::{Access, Fault, Operation};

const DATA_SET_MANAGEMENT: u8 = 0x06;
const RECALIBRATE: u8 = 0x10;
const READ_SECTORS: u8 = 0x20;
const READ_SECTORS_EXT: u8 = 0x24;
const READ_DMA_EXT: u8 = 0x25;
const READ_MULTIPLE_EXT: u8 = 0x29;
const READ_LOG_EXT: u8 = 0x2f;
const WRITE_SECTORS: u8 = 0x30;
const WRITE_SECTORS_EXT: u8 = 0x34;
const WRITE_DMA_EXT: u8 = 0x35;
const WRITE_MULTIPLE_EXT: u8 = 0x39;
const WRITE_DMA_FUA_EXT: u8 = 0x3d;
const READ_VERIFY: u8 = 0x40;
const READ_VERIFY_EXT: u8 = 0x42;
const SEEK: u8 = 0x70;
pub(super) const EXECUTE_DIAGNOSTIC: u8 = 0x90;
const INITIALIZE_PARAMETERS: u8 = 0x91;
const READ_MULTIPLE: u8 = 0xc4;
const WRITE_MULTIPLE: u8 = 0xc5;
const SET_MULTIPLE: u8 = 0xc6;
const READ_DMA: u8 = 0xc8;
const WRITE_DMA: u8 = 0xca;
const WRITE_MULTIPLE_FUA_EXT: u8 = 0xce;
/// STANDBY and IDLE, both also IMMEDIATE, are the codes from this one to [`IDLE`].
pub(super) const STANDBY_IMMEDIATE: u8 = 0xe0;
pub(super) const IDLE: u8 = 0xe3;
pub(super) const CHECK_POWER_MODE: u8 = 0xe5;
pub(super) const SLEEP: u8 = 0xe6;
pub(super) const FLUSH_CACHE: u8 = 0xe7;
const FLUSH_CACHE_EXT: u8 = 0xea;
pub(super) const IDENTIFY_DEVICE: u8 = 0xec;
pub(super) const SET_FEATURES: u8 = 0xef;

/// Subcommands of SET FEATURES.
const ENABLE_WRITE_CACHE: u8 = 0x02;
pub(super) const SET_TRANSFER_MODE: u8 = 0x03;
const DISABLE_WRITE_CACHE: u8 = 0x82;
/// Read look-ahead and reverting to defaults, off and on; none has an effect.
const IGNORED_FEATURES: [u8; 5] = [SET_TRANSFER_MODE, 0x55, 0xaa, 0x66, 0xcc];

const LOG_DIRECTORY: u8 = 0x00;
const LOG_NCQ_ERROR: u8 = 0x10;
const SECTOR_BYTES: usize = 512;

/// The answer to CHECK POWER MODE.
pub(super) const ACTIVE: Reply = Reply { count: 0xff, ..Reply::DONE };

/// A read or a write.
struct Transfer {
    writes: bool,
    durable: bool,
    sector: u64,
    sectors: usize,
    frames: Frames,
}

impl Transfer {
    fn of(command: &Command) -> Option<Self> {
        let code = command.code()?;
        let (writes, is_48_bit) = match code {
            READ_SECTORS | READ_MULTIPLE | READ_DMA => (false, false),
            READ_SECTORS_EXT | READ_MULTIPLE_EXT | READ_DMA_EXT | READ_QUEUED => (false, true),
            WRITE_SECTORS | WRITE_MULTIPLE | WRITE_DMA => (true, false),
            WRITE_SECTORS_EXT | WRITE_MULTIPLE_EXT | WRITE_DMA_EXT => (true, true),
            WRITE_DMA_FUA_EXT | WRITE_MULTIPLE_FUA_EXT | WRITE_QUEUED => (true, true),
            _ => return None,
        };
        // A count of 0 stands for the largest one.
        let (sector, count) = match (is_48_bit, command.tag()) {
            (_, Some(_)) => (command.lba(), command.features().wrapping_sub(1)),
            (true, None) => (command.lba(), command.count().wrapping_sub(1)),
            (false, None) => (short_address(command), command.count().wrapping_sub(1) & 0xff),
        };
        let durable = matches!(code, WRITE_DMA_FUA_EXT | WRITE_MULTIPLE_FUA_EXT)
            || (code == WRITE_QUEUED && command.device() & 0x80 != 0);
        let frames = match code {
            READ_SECTORS | READ_MULTIPLE | READ_SECTORS_EXT | READ_MULTIPLE_EXT => Frames::PioSetup,
            _ => Frames::Register,
        };
        Some(Self { writes, durable, sector, sectors: usize::from(count) + 1, frames })
    }
}

/// The address of a 28-bit command: an LBA, or cylinder, head and sector.
fn short_address(command: &Command) -> u64 {
    let (low, head) = (command.lba() & 0xff_ffff, u64::from(command.device() & 0x0f));
    if command.device() & 0x40 != 0 {
        return low | (head << 24);
    }
    let track = (low >> 8) * u64::from(HEADS) + head;
    (low & 0xff).checked_sub(1).map_or(u64::MAX, |at| track * u64::from(SECTORS_PER_TRACK) + at)
}

/// Bytes that a command reads from the disk, or writes to it.
pub(super) fn bytes(command: &Command) -> u64 {
    Transfer::of(command).map_or(0, |transfer| (transfer.sectors * SECTOR_BYTES) as u64)
}

/// Sends one page by PIO.
pub(super) fn send_page(memory: &GuestMemory, command: &Command, page: &[u8; 512]) -> Reply {
    let sent = |bytes| Reply { frames: Frames::PioSetup, bytes, ..Reply::DONE };
    command.send(memory, page).map_or(Reply::failed(ABORTED), sent)
}

/// Executes a command. Calls `before_waiting` if a read or a write has to wait for the storage. `None`: the command
/// must be postponed for lack of space.
pub(super) fn execute(
    disk: &Access,
    memory: &GuestMemory,
    command: &Command,
    state: &mut DriveState,
    before_waiting: &dyn Fn(),
) -> Option<Reply> {
    let perform = |operation: Operation, done: Reply| {
        let result = disk.perform(memory, &operation, false).or_else(|| {
            before_waiting();
            disk.perform(memory, &operation, true)
        })?;
        Some(match (result, operation) {
            (Ok(()), _) => done,
            (Err(Fault::Storage), Operation::Read { .. }) => Reply::failed(UNCORRECTABLE),
            _ => Reply::failed(ABORTED),
        })
    };
    if let Some(Transfer { writes, durable, sector, sectors, frames }) = Transfer::of(command) {
        if sector.saturating_add(sectors as u64) > state.sectors {
            return Some(Reply::failed(NOT_FOUND));
        }
        let bytes = sectors * SECTOR_BYTES;
        let data = command.buffers(memory, bytes);
        let operation = match writes {
            _ if data.len() < bytes => return Some(Reply::failed(ABORTED)),
            true => Operation::Write { sector, from: data, durable },
            false => Operation::Read { sector, to: data },
        };
        return perform(operation, Reply { frames, bytes, ..Reply::DONE });
    }
    let [feature, _] = command.features().to_le_bytes();
    Some(match command.code().unwrap_or(0) {
        IDENTIFY_DEVICE => {
            let write_cache = disk.writeback.load(Ordering::Acquire);
            send_page(memory, command, &identify::disk(state.sectors, &disk.serial, write_cache))
        }
        FLUSH_CACHE | FLUSH_CACHE_EXT | STANDBY_IMMEDIATE => {
            perform(Operation::Flush, Reply::DONE)?
        }
        DATA_SET_MANAGEMENT => match trim(memory, command) {
            Some(operation) => perform(operation, Reply { bytes: SECTOR_BYTES, ..Reply::DONE })?,
            None => Reply::failed(ABORTED),
        },
        READ_LOG_EXT => match log(command, state) {
            Some(page) => send_page(memory, command, &page),
            None => Reply::failed(ABORTED),
        },
        SET_FEATURES if matches!(feature, ENABLE_WRITE_CACHE | DISABLE_WRITE_CACHE) => {
            disk.writeback.store(feature == ENABLE_WRITE_CACHE, Ordering::Release);
            perform(Operation::Flush, Reply::DONE)?
        }
        SET_FEATURES if IGNORED_FEATURES.contains(&feature) => Reply::DONE,
        CHECK_POWER_MODE => ACTIVE,
        EXECUTE_DIAGNOSTIC => Reply::signature(false),
        RECALIBRATE | SEEK | READ_VERIFY | READ_VERIFY_EXT | INITIALIZE_PARAMETERS => Reply::DONE,
        SET_MULTIPLE | SLEEP => Reply::DONE,
        code if (STANDBY_IMMEDIATE..=IDLE).contains(&code) => Reply::DONE,
        _ => Reply::failed(ABORTED),
    })
}

/// The ranges of a TRIM: 48 bits of address and 16 of length each.
fn trim(memory: &GuestMemory, command: &Command) -> Option<Operation> {
    if command.features() != 1 || command.count() != 1 {
        return None;
    }
    let mut list = [0; SECTOR_BYTES];
    command.buffers(memory, SECTOR_BYTES).read(memory, &mut list).ok()?;
    let range = |at: &[u8; 8]| (number(&at[..6]), u32::from(u16::from_le_bytes([at[6], at[7]])));
    Some(Operation::Discard(list.as_chunks().0.iter().map(range).collect()))
}

/// The directory of logs, or the log that names the failed NCQ command. Reading that one clears it.
fn log(command: &Command, state: &mut DriveState) -> Option<[u8; 512]> {
    let mut page = [0; 512];
    let [address, first_page, ..] = command.lba().to_le_bytes();
    match (address, first_page, command.count()) {
        (LOG_DIRECTORY, 0, 1) => {
            // The version, and the one log's length in pages.
            (page[0], page[2 * usize::from(LOG_NCQ_ERROR)]) = (1, 1);
            Some(page)
        }
        (LOG_NCQ_ERROR, 0, 1) => {
            const NOT_QUEUED: u8 = 0x80;
            let (tag, error) = state.queued_error.take().unwrap_or((NOT_QUEUED, 0));
            page[..4].copy_from_slice(&[tag, 0, Reply::failed(error).status, error]);
            Some(identify::with_checksum(page))
        }
        _ => None,
    }
}
