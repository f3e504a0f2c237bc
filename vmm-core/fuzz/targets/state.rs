//! The saved state of PCI devices, in which anything was changed.

#![no_main]

#[allow(dead_code)]
mod board;
mod change;

use board::Board;
use change::Change;
use libfuzzer_sys::arbitrary::{self, Arbitrary};
use libfuzzer_sys::fuzz_target;
use vmm_core::state::read_sections;

#[derive(Debug, Arbitrary)]
enum Input {
    /// Bytes of a file.
    Raw(Vec<u8>),
    /// Of devices that run.
    Changed(Vec<Change>),
}

fuzz_target!(|input: Input| {
    let changes = match input {
        Input::Raw(bytes) => return drop(read_sections(&bytes)),
        Input::Changed(changes) => changes,
    };
    let source = Board::new();
    source.drive(true);
    source.root.pause().unwrap();
    let mut sections = source.root.save().unwrap();
    source.root.stop();
    for change in changes {
        change.apply(&mut sections);
    }
    let target = Board::new();
    if target.root.restore(&sections).is_ok() && target.root.resume().is_ok() {
        (0..4).for_each(|bell| target.bells.ring(bell));
        target.root.pause().unwrap();
    }
    target.root.stop();
});
