//! Reading for the guest: at once, if what it wants is in this machine's memory.

use std::io::{self, ErrorKind};
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::time::{Duration, Instant};

use super::Image;
use super::erase::ZEROS;
use crate::memory::GuestMemory;
use crate::virtio::Buffers;

/// A read that takes longer has waited for the storage.
const QUICK: Duration = Duration::from_micros(200);
/// After so many quick reads in a row the next one is thought to be quick as well.
const IN_A_ROW: u32 = 32;
/// To copy more would hold up the other reads of a ring. Drivers stay below.
const URING_BYTES_MAX: u64 = 4 << 20;

/// How reads are told from each other that wait for the storage, and that do not.
#[derive(Debug, Default)]
pub(super) struct Pace {
    /// The file system does not say it beforehand (RWF_NOWAIT), as NFS. Then those before a read tell it.
    untold: AtomicBool,
    quick_in_a_row: AtomicU32,
}

impl Pace {
    fn is_untold(&self) -> bool {
        self.untold.load(Ordering::Relaxed)
    }

    fn seems_quick(&self) -> bool {
        self.is_untold() && self.quick_in_a_row.load(Ordering::Relaxed) >= IN_A_ROW
    }

    fn note(&self, took: Duration) {
        if took > QUICK {
            self.quick_in_a_row.store(0, Ordering::Relaxed);
        } else {
            self.quick_in_a_row.fetch_add(1, Ordering::Relaxed);
        }
    }
}

impl Image {
    /// Fills the buffers from `offset` on. `None`: it would have to wait for the storage, and `may_wait` is not set.
    pub(crate) fn read(
        &self,
        memory: &GuestMemory,
        to: &Buffers,
        offset: u64,
        may_wait: bool,
    ) -> Option<io::Result<()>> {
        if let Some(direct) = self.direct.get() {
            return may_wait.then(|| direct.read_for_guest(&self.file, memory, to, offset));
        }
        let mut must_wait = false;
        let read = self.each_buffers(to, offset, |part, at| {
            let Some(at) = at else { return clear(part, memory) };
            let read = self.read_from_file(memory, part, at, may_wait);
            must_wait = read.is_none();
            read.unwrap_or_else(|| Err(ErrorKind::WouldBlock.into()))
        });
        (!must_wait).then_some(read)
    }

    /// Where a read begins in the file, if it is one for io_uring: it lies there in one piece, and the file system can read
    /// without waiting. For any other the kernel would take a thread, and its pace would not be seen here.
    pub(crate) fn place_for_uring(&self, offset: u64, length: u64) -> Option<u64> {
        let has_rings = self.urings.is_some() && self.lets_uring.load(Ordering::Acquire);
        if !has_rings || self.pace.is_untold() || length > URING_BYTES_MAX {
            return None;
        }
        self.part(offset, length).ok().filter(|part| part.length == length)?.at
    }

    /// Whether the kernel can fill these buffers itself.
    pub(crate) fn can_read_into(&self, to: &Buffers, offset: u64) -> bool {
        self.direct.get().is_none_or(|direct| direct.is_aligned(to, offset))
    }

    fn read_from_file(
        &self,
        memory: &GuestMemory,
        to: &Buffers,
        offset: u64,
        may_wait: bool,
    ) -> Option<io::Result<()>> {
        if !may_wait && !self.pace.is_untold() {
            match to.fill_from_file(memory, self.fd(), offset, true) {
                Err(error) if error.kind() == ErrorKind::Unsupported => {
                    self.pace.untold.store(true, Ordering::Relaxed);
                }
                Err(error) if error.kind() == ErrorKind::InvalidInput => return Some(Err(error)),
                // Whatever else is wrong is found, and told, by the read that waits.
                done => return done.ok().map(Ok),
            }
        }
        if !may_wait && !self.pace.seems_quick() {
            return None;
        }
        let begin = Instant::now();
        let filled = to.fill_from_file(memory, self.fd(), offset, false);
        self.pace.note(begin.elapsed());
        Some(filled)
    }
}

/// Fills buffers with zeros.
fn clear(buffers: &Buffers, memory: &GuestMemory) -> io::Result<()> {
    let mut rest = buffers.clone();
    while !rest.is_empty() {
        let length = rest.len().min(ZEROS.len());
        let written = rest.write(memory, &ZEROS[..length]);
        written.map_err(|error| io::Error::new(ErrorKind::InvalidInput, error))?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn where_no_file_system_tells_the_reads_before_do() {
        let pace = Pace::default();
        (0..IN_A_ROW).for_each(|_| pace.note(QUICK));
        assert!(!pace.seems_quick(), "the file system tells it");
        pace.untold.store(true, Ordering::Relaxed);
        assert!(pace.seems_quick());
        pace.note(2 * QUICK);
        (1..IN_A_ROW).for_each(|_| pace.note(Duration::ZERO));
        assert!(!pace.seems_quick());
        pace.note(Duration::ZERO);
        assert!(pace.seems_quick());
    }
}
