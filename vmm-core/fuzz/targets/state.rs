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
use vmm_core::state::{Section, read_sections};

#[derive(Debug, Arbitrary)]
struct Input<'a> {
    parts: Parts,
    start: Start,
    damage: Vec<Damage>,
    /// Of a section's kind, instance, version and length; or of the mark behind the last one.
    header: Option<(u8, Patch)>,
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
    Gone(u8),
}

fuzz_target!(|input: Input<'_>| {
    let (source, mut driver) = (Board::new(input.parts), Driver::default());
    input.start.on(&source);
    driver.run(&source, input.before);
    source.root.pause().unwrap();
    let mut sections = source.root.save().unwrap();
    source.root.stop();
    let is_whole = input.damage.is_empty() && input.header.is_none();
    for damage in input.damage {
        let count = sections.len();
        match damage {
            Damage::Change(change) => change.apply(&mut sections),
            Damage::Patch(section, patch) => {
                patch.apply(&mut sections[usize::from(section) % count].bytes);
            }
            Damage::Twice(section) => sections.push(sections[usize::from(section) % count].clone()),
            Damage::Gone(section) if count > 1 => {
                drop(sections.remove(usize::from(section) % count))
            }
            Damage::Gone(_) => {}
        }
    }
    let read = read_sections(&written(sections, input.header));
    assert!(read.is_ok() || !is_whole, "it is written otherwise");
    let Ok(sections) = read else { return };
    let target = source.elsewhere();
    if target.root.restore(&sections).is_ok() && target.root.resume().is_ok() {
        driver::settle();
        driver.run(&target, input.after);
        target.root.pause().unwrap();
        target.root.save().unwrap();
    }
    target.root.stop();
});

/// As state/section.rs writes them, with checksums that are right whatever else is not.
fn written(mut sections: Vec<Section>, header: Option<(u8, Patch)>) -> Vec<u8> {
    let count = (sections.len() as u32).to_le_bytes().to_vec();
    sections.push(Section { kind: 0xffff, instance: 0, version: 0, bytes: count });
    let mut all = b"HFSTATE1".to_vec();
    for (number, Section { kind, instance, version, bytes }) in (0..).zip(sections) {
        let mut one = [kind, instance, version].map(u16::to_le_bytes).concat();
        one.extend((bytes.len() as u32).to_le_bytes());
        if let Some((_, patch)) = header.filter(|(of, _)| u32::from(of % 16) == number) {
            patch.apply(&mut one);
        }
        one.extend(bytes);
        one.extend(crc32fast::hash(&one).to_le_bytes());
        all.extend(one);
    }
    all
}
