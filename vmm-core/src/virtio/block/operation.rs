//! Disk operations for the SCSI and ATA command sets. They take the same path as block requests: the write gate,
//! write-through, the cache limit and the health counters.

use super::image::SECTOR;
use super::request::{Access, Failure};
use crate::gate::Refused;
use crate::memory::GuestMemory;
use crate::virtio::{Buffers, Signal};

/// Sectors in one write of an [`Operation::Fill`]. It bounds the memory that the list of buffers takes.
const FILL_SECTORS: u32 = 128;

/// Receives the first failure of a disk.
pub(crate) trait Reporter: std::fmt::Debug + Send + Sync {
    /// The write gate refused a write.
    fn write_refused(&self, reason: Refused);
    /// The storage failed.
    fn backend_failed(&self, reason: &str);
}

impl Reporter for Signal {
    fn write_refused(&self, reason: Refused) {
        Signal::write_refused(self, reason);
    }

    fn backend_failed(&self, reason: &str) {
        Signal::backend_failed(self, reason);
    }
}

/// What a command does to a disk. Sectors have 512 bytes.
#[derive(Debug)]
pub(crate) enum Operation {
    Read {
        sector: u64,
        to: Buffers,
    },
    /// `durable`: the data must be on the storage when the write completes (FUA).
    Write {
        sector: u64,
        from: Buffers,
        durable: bool,
    },
    Flush,
    /// Frees ranges, given as first sector and count. Their contents are undefined afterwards.
    Discard(Vec<(u64, u32)>),
    /// `unmap`: the space may be freed.
    Zero {
        sector: u64,
        sectors: u32,
        unmap: bool,
    },
    /// Writes `pattern`, which has the length of a sector, to each sector of a range.
    Fill {
        sector: u64,
        sectors: u32,
        pattern: Buffers,
    },
}

impl Operation {
    /// Bytes that it reads from the disk, or writes to it.
    pub(crate) fn bytes(&self) -> usize {
        match self {
            Self::Read { to: data, .. } | Self::Write { from: data, .. } => data.len(),
            Self::Fill { sectors, pattern, .. } => *sectors as usize * pattern.len(),
            Self::Flush | Self::Discard(_) | Self::Zero { .. } => 0,
        }
    }
}

/// Why an operation failed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Fault {
    /// The range is not on the disk, a buffer is not in guest memory, or the disk is read-only.
    Invalid,
    /// The storage failed, or the write gate refused. It has been reported.
    Storage,
}

impl Access {
    /// Does an operation. `None`: it would have to wait for the storage, and `may_wait` is not set; or it must be
    /// postponed for lack of space.
    pub(crate) fn perform(
        &self,
        memory: &GuestMemory,
        operation: &Operation,
        may_wait: bool,
    ) -> Option<Result<(), Fault>> {
        let health = self.image.health();
        let _under_way = health.begin();
        match self.attempt(memory, operation, may_wait) {
            Err(Failure::MustWait) => return None,
            Err(failure) => return Some(Err(self.fault(failure))),
            Ok(()) => {}
        }
        match operation {
            Operation::Read { to, .. } => health.count_read(to.len() as u64),
            Operation::Write { .. } | Operation::Fill { .. } => {
                health.count_write(operation.bytes() as u64);
            }
            Operation::Flush | Operation::Discard(_) | Operation::Zero { .. } => {}
        }
        Some(Ok(()))
    }

    /// Reports a failure if it is the storage's.
    pub(super) fn fault(&self, failure: Failure) -> Fault {
        match failure {
            Failure::Invalid | Failure::Unsupported | Failure::MustWait => Fault::Invalid,
            Failure::Refused => Fault::Storage,
            Failure::Backend(error) => {
                self.note_backend(&error);
                Fault::Storage
            }
        }
    }

    fn attempt(
        &self,
        memory: &GuestMemory,
        operation: &Operation,
        may_wait: bool,
    ) -> Result<(), Failure> {
        match operation {
            Operation::Read { sector, to } => {
                let offset = self.range(*sector, to.len())?;
                if !to.is_empty() {
                    self.image.read(memory, to, offset, may_wait).ok_or(Failure::MustWait)??;
                }
            }
            Operation::Write { sector, from, durable } => {
                self.refuse_readonly()?;
                self.write(memory, *sector, from, *durable, may_wait)?;
            }
            _ if !may_wait => return Err(Failure::MustWait),
            Operation::Flush => self.flush()?,
            Operation::Discard(ranges) => self.erase_sectors(ranges, true, false)?,
            Operation::Zero { sector, sectors, unmap } => {
                self.erase_sectors(&[(*sector, *sectors)], *unmap, true)?;
            }
            Operation::Fill { sector, sectors, pattern } => {
                self.refuse_readonly()?;
                self.range(*sector, operation.bytes())?;
                for done in (0..*sectors).step_by(FILL_SECTORS as usize) {
                    let data = pattern.times(FILL_SECTORS.min(*sectors - done));
                    self.write(memory, *sector + u64::from(done), &data, false, true)?;
                }
            }
        }
        Ok(())
    }

    /// Checks all ranges before it erases the first. Empty ones are skipped.
    fn erase_sectors(&self, ranges: &[(u64, u32)], unmap: bool, zero: bool) -> Result<(), Failure> {
        self.refuse_readonly()?;
        let mut checked = Vec::with_capacity(ranges.len());
        for (sector, sectors) in ranges.iter().filter(|(_, sectors)| *sectors > 0) {
            let length = u64::from(*sectors) * SECTOR;
            let offset = self.range(*sector, usize::try_from(length).unwrap_or(usize::MAX))?;
            checked.push((offset, length, unmap));
        }
        self.erase_ranges(&checked, zero).map(drop)
    }
}
