//! A file that is imported as an image, and whose format is detected.

#![no_main]

#[allow(dead_code)]
mod file;
#[allow(dead_code)]
#[path = "../../../node-agent/operations/src/images/format.rs"]
mod format;

use std::fs::File;
use std::io;

use format::{Format, Iso};
use libfuzzer_sys::fuzz_target;

/// Stands in for the agent's scratch file.
struct Staged(File);

impl Staged {
    fn file(&self) -> &File {
        &self.0
    }

    fn size(&self) -> io::Result<u64> {
        Ok(self.0.metadata()?.len())
    }
}

/// Stands in for the agent's module, which starts programs.
mod compression {
    #[derive(Debug, Clone, Copy, PartialEq, Eq)]
    pub(super) struct Codec;

    impl Codec {
        pub(super) fn of(head: &[u8]) -> Option<Self> {
            head.starts_with(b"\x1f\x8b").then_some(Self)
        }
    }
}

fuzz_target!(|data: &[u8]| {
    // The second file has the input where an ISO has its volume descriptor.
    for bytes in [data.to_vec(), [&[0; 0x8000][..], data].concat()] {
        let staged = Staged(file::holding(&bytes));
        if let Format::FixedVhd(size) = Format::of(&staged).unwrap() {
            assert!(size <= bytes.len() as u64);
        }
        format::mistake(&staged).unwrap();
        format::unknown(&staged).unwrap();
        Iso::of(&staged).unwrap();
    }
});
