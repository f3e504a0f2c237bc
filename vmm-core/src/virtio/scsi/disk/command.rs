//! One command of a SCSI disk (SBC-3, SPC-4).

use std::sync::Arc;
use std::sync::atomic::Ordering;

use super::pages::{self, UNMAP_RANGES, UNMAP_SECTORS, ZERO_SECTORS};
use super::{CAPACITY_CHANGED, UNIT_ATTENTION, Unit};
use crate::memory::GuestMemory;
use crate::virtio::queue::Request;
use crate::virtio::scsi::drive::Sense;
use crate::virtio::scsi::request::{Failure, HEADER, Outcome, is_there, response};
use crate::virtio::{Access, Buffers, Fault, Operation};

const TEST_UNIT_READY: u8 = 0x00;
const REQUEST_SENSE: u8 = 0x03;
const READ_6: u8 = 0x08;
const WRITE_6: u8 = 0x0a;
const INQUIRY: u8 = 0x12;
const MODE_SELECT_6: u8 = 0x15;
const MODE_SENSE_6: u8 = 0x1a;
const START_STOP_UNIT: u8 = 0x1b;
const PREVENT_REMOVAL: u8 = 0x1e;
const READ_CAPACITY_10: u8 = 0x25;
const READ_10: u8 = 0x28;
const WRITE_10: u8 = 0x2a;
const VERIFY_10: u8 = 0x2f;
const SYNCHRONIZE_CACHE_10: u8 = 0x35;
const WRITE_SAME_10: u8 = 0x41;
const UNMAP: u8 = 0x42;
const MODE_SELECT_10: u8 = 0x55;
const MODE_SENSE_10: u8 = 0x5a;
const READ_16: u8 = 0x88;
const WRITE_16: u8 = 0x8a;
const VERIFY_16: u8 = 0x8f;
const SYNCHRONIZE_CACHE_16: u8 = 0x91;
const WRITE_SAME_16: u8 = 0x93;
const SERVICE_ACTION_IN: u8 = 0x9e;
const REPORT_LUNS: u8 = 0xa0;
const READ_12: u8 = 0xa8;
const WRITE_12: u8 = 0xaa;

/// The service action READ CAPACITY (16).
const READ_CAPACITY_16: u8 = 0x10;
/// In the second byte: FUA of a write, UNMAP of WRITE SAME.
const FUA: u8 = 0x08;
const SECTOR_BYTES: usize = 512;

const WRITE_ERROR: Sense = Sense(0x3, 0x0c, 0x00);
const WRITE_PROTECTED: Sense = Sense(0x7, 0x27, 0x00);
const INVALID_FIELD: Failure = Failure::Sense(Sense::INVALID_FIELD);
const INVALID_PARAMETER: Failure = Failure::Sense(Sense(0x5, 0x26, 0x00));
const OVERRUN: Failure = Failure::Outcome(Outcome::Overrun);

/// A command, from the time it is taken from its queue.
#[derive(Debug)]
pub(crate) struct Command {
    unit: Arc<Unit>,
    /// It is addressed to the disk.
    is_there: bool,
    cdb: [u8; 16],
    data_out: Buffers,
    data_in: Buffers,
    response: Buffers,
    /// Set for a read or a write whose buffers are long enough, and for a WRITE SAME that is not of zeros.
    transfer: Option<Operation>,
}

/// What a valid command asks for.
enum Step {
    /// These bytes, cut to the allocation length.
    Answer(Vec<u8>, u64),
    Transfer,
    /// An operation, for which all of the data-out buffer counts as transferred.
    Perform(Operation),
    /// Turns the write cache on or off.
    SetCache(bool),
}

/// A big-endian number.
fn number(bytes: &[u8]) -> u64 {
    bytes.iter().fold(0, |sum, byte| sum << 8 | u64::from(*byte))
}

/// The first sector and the sector count. The operation code's group gives their places.
fn extent(cdb: &[u8; 16]) -> (u64, u32) {
    let (sector, count) = match cdb[0] >> 5 {
        0 => (number(&cdb[1..4]) & 0x1f_ffff, u64::from(cdb[4].wrapping_sub(1)) + 1),
        4 => (number(&cdb[2..10]), number(&cdb[10..14])),
        5 => (number(&cdb[2..6]), number(&cdb[6..10])),
        _ => (number(&cdb[2..6]), number(&cdb[7..9])),
    };
    (sector, u32::try_from(count).unwrap_or(u32::MAX))
}

fn transfer(cdb: &[u8; 16], data_out: &Buffers, data_in: &Buffers) -> Option<Operation> {
    let (sector, count) = extent(cdb);
    let part = |all: &Buffers| all.clone().take(count as usize * SECTOR_BYTES).ok();
    match cdb[0] {
        READ_6 | READ_10 | READ_12 | READ_16 => {
            Some(Operation::Read { sector, to: part(data_in)? })
        }
        WRITE_6 | WRITE_10 | WRITE_12 | WRITE_16 => {
            let durable = cdb[0] != WRITE_6 && cdb[1] & FUA != 0;
            Some(Operation::Write { sector, from: part(data_out)?, durable })
        }
        _ => None,
    }
}

/// The operation of a WRITE SAME whose data is not zeros. Rate limits count all the sectors that it writes.
fn fill(memory: &GuestMemory, cdb: &[u8; 16], data_out: &Buffers) -> Option<Operation> {
    let (sector, sectors) = extent(cdb);
    if !matches!(cdb[0], WRITE_SAME_10 | WRITE_SAME_16) || sectors > ZERO_SECTORS {
        return None;
    }
    let pattern = data_out.clone().take(SECTOR_BYTES).ok()?;
    let mut bytes = [0; SECTOR_BYTES];
    pattern.clone().read(memory, &mut bytes).ok()?;
    (bytes != [0; SECTOR_BYTES]).then_some(Operation::Fill { sector, sectors, pattern })
}

/// The bits of a command's second byte that ask for something that the disk lacks.
fn unsupported_bits(code: u8) -> u8 {
    const PROTECTION_INFORMATION: u8 = 0xe0;
    match code {
        READ_10 | READ_12 | READ_16 | WRITE_10 | WRITE_12 | WRITE_16 | VERIFY_10 | VERIFY_16 => {
            PROTECTION_INFORMATION
        }
        // Also ANCHOR, PBDATA and LBDATA.
        WRITE_SAME_10 | WRITE_SAME_16 => PROTECTION_INFORMATION | 0x16,
        // ANCHOR.
        UNMAP => 0x01,
        _ => 0,
    }
}

impl Command {
    /// Says why the device is broken, if the request lacks a header or room for a response.
    pub(crate) fn parse(
        memory: &GuestMemory,
        request: Request,
        unit: &Arc<Unit>,
    ) -> Result<Self, String> {
        let Request { readable: mut data_out, writable: mut data_in, .. } = request;
        let mut header = [0; HEADER];
        let mut given = vec![0; unit.sizes.command.into()];
        data_out.read(memory, &mut header).map_err(|error| error.to_string())?;
        data_out.read(memory, &mut given).map_err(|error| error.to_string())?;
        let response = data_in.take(unit.sizes.response()).map_err(|error| error.to_string())?;
        let cdb = std::array::from_fn(|at| given.get(at).copied().unwrap_or(0));
        let (is_there, transfer) = (is_there(&header), transfer(&cdb, &data_out, &data_in));
        let transfer = match transfer {
            None if unit.is_extended => fill(memory, &cdb, &data_out),
            other => other,
        };
        unit.in_flight.fetch_add(1, Ordering::AcqRel);
        Ok(Self { unit: unit.clone(), is_there, cdb, data_out, data_in, response, transfer })
    }

    /// Bytes that it reads from the disk, or writes to it.
    pub(crate) fn bytes(&self) -> u64 {
        self.transfer.as_ref().map_or(0, Operation::bytes) as u64
    }

    /// The first sector and the buffers, if it is a read.
    pub(crate) fn read(&self) -> Option<(u64, &Buffers)> {
        match &self.transfer {
            Some(Operation::Read { sector, to }) => Some((*sector, to)),
            _ => None,
        }
    }

    /// Executes the command. Gives the number of bytes written to guest memory, or says why the device is broken.
    /// `None`: it would have to wait for the storage, and `may_wait` is not set.
    pub(crate) fn run(
        &self,
        access: &Access,
        memory: &GuestMemory,
        may_wait: bool,
    ) -> Option<Result<u32, String>> {
        let perform = |operation: &Operation, bytes: usize| {
            let done = access.perform(memory, operation, may_wait)?;
            Some(done.map(|()| bytes).map_err(|fault| self.failure(fault)))
        };
        let result = match self.decode(access, memory) {
            Err(failure) => Err(failure),
            Ok(Step::Answer(bytes, allocation)) => {
                let allocation = usize::try_from(allocation).unwrap_or(usize::MAX);
                let length = bytes.len().min(allocation).min(self.data_in.len());
                let written = self.data_in.clone().write(memory, &bytes[..length]);
                written.map(|()| length).map_err(|_| OVERRUN)
            }
            Ok(Step::Transfer) => match &self.transfer {
                Some(operation) => perform(operation, operation.bytes())?,
                None => Err(OVERRUN),
            },
            Ok(Step::Perform(operation)) => perform(&operation, self.data_out.len())?,
            Ok(Step::SetCache(enabled)) => {
                access.writeback.store(enabled, Ordering::Release);
                perform(&Operation::Flush, self.data_out.len())?
            }
        };
        Some(self.respond(memory, &result))
    }

    /// Ends a read that io_uring has done.
    pub(crate) fn finish_read(
        &self,
        memory: &GuestMemory,
        done: Result<(), Fault>,
    ) -> Result<u32, String> {
        let bytes = self.transfer.as_ref().map_or(0, Operation::bytes);
        self.respond(memory, &done.map(|()| bytes).map_err(|fault| self.failure(fault)))
    }

    fn failure(&self, fault: Fault) -> Failure {
        match fault {
            // Ranges were checked before, so a buffer is outside guest memory.
            Fault::Invalid => OVERRUN,
            Fault::Storage if self.read().is_some() => Failure::Sense(Sense::UNREADABLE),
            Fault::Storage => Failure::Sense(WRITE_ERROR),
        }
    }

    fn respond(
        &self,
        memory: &GuestMemory,
        result: &Result<usize, Failure>,
    ) -> Result<u32, String> {
        let bytes = response(self.unit.sizes, self.data_in.len() + self.data_out.len(), result);
        self.response.clone().write(memory, &bytes).map_err(|error| error.to_string())?;
        let filled = result.as_ref().map_or(0, |moved| self.data_in.len().min(*moved));
        Ok(u32::try_from(bytes.len() + filled).unwrap_or(u32::MAX))
    }

    fn take_unit_attention(&self) -> bool {
        let unreported = &self.unit.unreported;
        unreported.load(Ordering::Acquire) & UNIT_ATTENTION != 0
            && unreported.fetch_and(!UNIT_ATTENTION, Ordering::AcqRel) & UNIT_ATTENTION != 0
    }

    fn decode(&self, access: &Access, memory: &GuestMemory) -> Result<Step, Failure> {
        let cdb = &self.cdb;
        if !self.is_there {
            return Err(Failure::Outcome(Outcome::BadTarget));
        }
        if !matches!(cdb[0], INQUIRY | REPORT_LUNS | REQUEST_SENSE) && self.take_unit_attention() {
            return Err(Failure::Sense(CAPACITY_CHANGED));
        }
        let is_extended = self.unit.is_extended;
        if is_extended && cdb[1] & unsupported_bits(cdb[0]) != 0 {
            return Err(INVALID_FIELD);
        }
        let answer = |bytes: Option<Vec<u8>>, allocation: &[u8]| {
            bytes.map(|bytes| Step::Answer(bytes, number(allocation))).ok_or(INVALID_FIELD)
        };
        let done = Step::Answer(Vec::new(), 0);
        let (sector, sectors) = extent(cdb);
        let mode = |long| pages::mode(access, is_extended, [cdb[2], cdb[3]], long);
        match cdb[0] {
            TEST_UNIT_READY | START_STOP_UNIT | PREVENT_REMOVAL => Ok(done),
            REQUEST_SENSE => answer(Some(Sense::NONE.bytes().to_vec()), &cdb[4..5]),
            INQUIRY => {
                answer(pages::inquiry(access, is_extended, cdb[1] & 1 != 0, cdb[2]), &cdb[3..5])
            }
            REPORT_LUNS => answer(Some([vec![0, 0, 0, 8], vec![0; 12]].concat()), &cdb[6..10]),
            READ_CAPACITY_10 => answer(Some(pages::capacity_10(access)), &[8]),
            SERVICE_ACTION_IN if cdb[1] & 0x1f == READ_CAPACITY_16 => {
                answer(Some(pages::capacity_16(access)), &cdb[10..14])
            }
            MODE_SENSE_6 => answer(mode(false), &cdb[4..5]),
            MODE_SENSE_10 => answer(mode(true), &cdb[7..9]),
            MODE_SELECT_6 | MODE_SELECT_10 => {
                let (list, long) = (self.parameters(memory)?, cdb[0] == MODE_SELECT_10);
                let enabled = pages::selected_cache(access, is_extended, &list, long);
                enabled.map(Step::SetCache).ok_or(INVALID_PARAMETER)
            }
            READ_6 | READ_10 | READ_12 | READ_16 => {
                check_range(access, sector, sectors).map(|()| Step::Transfer)
            }
            WRITE_6 | WRITE_10 | WRITE_12 | WRITE_16 => {
                check_write(access, sector, sectors).map(|()| Step::Transfer)
            }
            VERIFY_10 | VERIFY_16 => {
                // Comparing with the driver's data (BYTCHK) is not supported.
                let compares = cdb[1] & 0b110 != 0;
                if is_extended || !compares {
                    check_range(access, sector, sectors)?;
                }
                if compares { Err(INVALID_FIELD) } else { Ok(done) }
            }
            SYNCHRONIZE_CACHE_10 | SYNCHRONIZE_CACHE_16 => Ok(Step::Perform(Operation::Flush)),
            WRITE_SAME_10 | WRITE_SAME_16 => {
                check_write(access, sector, sectors)?;
                if !(1..=ZERO_SECTORS).contains(&sectors) {
                    return Err(INVALID_FIELD);
                }
                if self.transfer.is_some() {
                    return Ok(Step::Transfer);
                }
                if self.parameters(memory)? != [0; SECTOR_BYTES] {
                    return Err(INVALID_FIELD);
                }
                Ok(Step::Perform(Operation::Zero { sector, sectors, unmap: cdb[1] & FUA != 0 }))
            }
            UNMAP => unmap(access, &self.parameters(memory)?).map(Step::Perform),
            _ => Err(Failure::Sense(Sense::UNKNOWN_COMMAND)),
        }
    }

    /// The start of the data-out buffer; no valid parameter list is longer.
    fn parameters(&self, memory: &GuestMemory) -> Result<Vec<u8>, Failure> {
        let mut bytes = vec![0; self.data_out.len().min(SECTOR_BYTES)];
        self.data_out.clone().read(memory, &mut bytes).map_err(|_| OVERRUN)?;
        Ok(bytes)
    }
}

impl Drop for Command {
    fn drop(&mut self) {
        self.unit.in_flight.fetch_sub(1, Ordering::AcqRel);
    }
}

fn check_range(access: &Access, sector: u64, sectors: u32) -> Result<(), Failure> {
    match sector.checked_add(sectors.into()) {
        Some(end) if end <= access.image.sectors() => Ok(()),
        _ => Err(Failure::Sense(Sense::OUT_OF_RANGE)),
    }
}

fn check_write(access: &Access, sector: u64, sectors: u32) -> Result<(), Failure> {
    if access.image.readonly() {
        return Err(Failure::Sense(WRITE_PROTECTED));
    }
    check_range(access, sector, sectors)
}

/// Parses the parameter list of UNMAP: a header of 8 bytes, then 16 for each range.
fn unmap(access: &Access, list: &[u8]) -> Result<Operation, Failure> {
    let count = usize::try_from(list.get(2..4).map_or(0, number) / 16).unwrap_or(usize::MAX);
    if count > UNMAP_RANGES as usize {
        return Err(INVALID_PARAMETER);
    }
    let mut ranges = Vec::new();
    for entry in list.get(8..).unwrap_or_default().as_chunks::<16>().0.iter().take(count) {
        let sector = number(&entry[..8]);
        let sectors = u32::try_from(number(&entry[8..12])).ok();
        let sectors = sectors.filter(|count| *count <= UNMAP_SECTORS).ok_or(INVALID_PARAMETER)?;
        check_write(access, sector, sectors)?;
        ranges.push((sector, sectors));
    }
    Ok(Operation::Discard(ranges))
}
