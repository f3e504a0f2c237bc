//! A whole VM in files, memory included.
//!
//! ```text
//! state       "HFVM0002" | what there is, in postcard's encoding | crc32 u32 (little-endian) of all before it
//! memory 0..n pages that are not zero, in spans of 512 (2 MiB): span s is the (s / n)th of file s % n
//! ```
//! Spans are counted memory region by memory region, so a page has one place, whenever it is written: first all pages are
//! while the guest may run, then those that it has changed meanwhile. Memory lies in several files since Linux lets one thread
//! at a time write to a file. What stands for a page of zeros in its file does not count: a hole, or what it was before.
//!
//! Owns the files' content; opens none, and knows no machine.
//!
//! Invariant: no page reaches a VM whose checksum, which is in the first file, is another. It is of the page's place, too.

mod load;
mod memory;

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, ErrorKind};
use std::os::unix::fs::FileExt;

use serde::{Deserialize, Serialize};

pub use load::Loading;
pub(crate) use memory::SavedMemory;
use memory::{Region, Span};

use crate::memory::GuestMemory;
use crate::state::STATE_BYTES_MAX;

const MAGIC: &[u8; 8] = b"HFVM0002";
/// Of a span in the first file, encoded, at most.
const SPAN_BYTES_MAX: u64 = 4096;
/// As many files for memory as are worth it.
pub const MEMORY_FILES: usize = 4;

/// The files of a saved VM, or empty ones for it. Nobody changes them as long as they are used here.
#[derive(Debug)]
pub struct SavedFiles {
    /// The machine's state, and what the others hold.
    pub state: File,
    /// Its memory, in [`MEMORY_FILES`] as a rule. They may be open for direct access (O_DIRECT).
    pub memory: Vec<File>,
}

/// What is in the first file.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Saved {
    /// The machine's: sections.
    pub(crate) state: Vec<u8>,
    regions: Vec<Region>,
    /// How many files memory is in.
    files: u64,
    /// By their numbers: those with pages that are not zero.
    spans: BTreeMap<u64, Span>,
}

impl Saved {
    fn write(&self, file: &File) -> io::Result<()> {
        let mut bytes = MAGIC.to_vec();
        postcard::to_extend(self, &mut bytes).map_err(io::Error::other)?;
        bytes.extend(crc32fast::hash(&bytes).to_le_bytes());
        file.write_all_at(&bytes, 0)
    }

    /// Reads it for a VM with `memory`.
    pub(crate) fn read(file: &File, memory: &GuestMemory) -> io::Result<Self> {
        let bytes_max = STATE_BYTES_MAX as u64 + (memory::spans(memory) + 1) * SPAN_BYTES_MAX;
        let length = file.metadata()?.len();
        if length > bytes_max {
            return Err(damaged("its state is larger than that of any VM with so much memory"));
        }
        let mut bytes = vec![0; usize::try_from(length).map_err(io::Error::other)?];
        file.read_exact_at(&mut bytes, 0)?;
        let unfinished = || damaged("its state is incomplete or was modified");
        let (bytes, sum) = bytes.split_last_chunk().ok_or_else(unfinished)?;
        if crc32fast::hash(bytes) != u32::from_le_bytes(*sum) {
            return Err(unfinished());
        }
        let body = bytes.strip_prefix(MAGIC);
        let body = body.ok_or_else(|| damaged("its state does not begin with HFVM0002"))?;
        Ok(crate::decode::first(body).map_err(|error| damaged(format!("its state: {error}")))?.0)
    }
}

fn damaged(what: impl std::fmt::Display) -> io::Error {
    io::Error::new(ErrorKind::InvalidData, format!("{what}; save or copy it again"))
}
