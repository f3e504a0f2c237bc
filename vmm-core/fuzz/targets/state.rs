//! The saved state of PCI devices, in which anything was changed; and a driver that goes on with what was made of it.

#![no_main]

#[allow(dead_code)]
mod board;
mod change;
#[allow(dead_code)]
mod driver;
mod file;
#[allow(dead_code)]
mod number;
mod requests;

use board::{Board, Parts};
use change::Change;
use driver::{Driver, Start};
use libfuzzer_sys::arbitrary::{self, Arbitrary};
use libfuzzer_sys::fuzz_target;
use number::Patch;
use vmm_core::state::{read_sections, write_sections};

#[derive(Debug, Arbitrary)]
struct Input<'a> {
    parts: Parts,
    start: Start,
    damage: Vec<Damage>,
    /// What the driver does before its device is saved, and when that was restored.
    before: &'a [u8],
    after: &'a [u8],
}

#[derive(Debug, Arbitrary)]
enum Damage {
    Change(Change),
    /// Within a section.
    Patch(u8, Patch),
    Twice(u8),
    /// To the bytes that all sections are written as.
    Written(Patch, Option<u16>),
}

fuzz_target!(|input: Input<'_>| {
    let (source, mut driver) = (Board::new(input.parts), Driver::default());
    input.start.on(&source);
    driver.run(&source, input.before);
    source.root.pause().unwrap();
    let mut sections = source.root.save().unwrap();
    source.root.stop();
    for damage in input.damage {
        let count = sections.len();
        match damage {
            Damage::Change(change) => change.apply(&mut sections),
            Damage::Patch(section, patch) => {
                patch.apply(&mut sections[usize::from(section) % count].bytes);
            }
            Damage::Twice(section) => sections.push(sections[usize::from(section) % count].clone()),
            Damage::Written(patch, end) => {
                let Ok(mut bytes) = write_sections(&sections) else { return };
                patch.apply(&mut bytes);
                bytes.truncate(end.map_or(usize::MAX, usize::from));
                match read_sections(&bytes) {
                    Ok(read) if !read.is_empty() => sections = read,
                    _ => return,
                }
            }
        }
    }
    let target = source.elsewhere();
    if target.root.restore(&sections).is_ok() && target.root.resume().is_ok() {
        driver::settle();
        driver.run(&target, input.after);
        target.root.pause().unwrap();
        target.root.save().unwrap();
    }
    target.root.stop();
});
