//! A driver that writes anything to registers, configuration space, rings and buffers. Whatever it does, its disk stays
//! one, nothing is written that may not be, and its machine can move.

#![no_main]

mod board;
mod driver;
mod file;
#[allow(dead_code)]
mod number;
mod requests;

use board::{Behind, Board, Device, Parts, RAW_BYTES};
use driver::{Driver, Start};
use libfuzzer_sys::arbitrary::{self, Arbitrary};
use libfuzzer_sys::fuzz_target;

#[derive(Debug, Arbitrary)]
struct Input<'a> {
    parts: Parts,
    start: Start,
    steps: &'a [u8],
}

fuzz_target!(|input: Input<'_>| {
    let (board, mut driver) = (Board::new(input.parts), Driver::default());
    if let (Device::ReadOnlyDisk | Device::Cdrom, Behind::File(file)) =
        (input.parts.device, &board.behind)
    {
        driver.fenced = Some(file::content(file));
    }
    input.start.on(&board);
    driver.run(&board, input.steps);
    board.root.pause().unwrap();

    if let Behind::File(file) = &board.behind {
        assert!(driver.fenced.is_none_or(|before| before == file::content(file)), "it was written");
        match input.parts.device {
            // Its tables are read and checked then.
            Device::Qcow2Disk => board.root.lock_disks().unwrap(),
            _ => assert_eq!(file.metadata().unwrap().len(), RAW_BYTES),
        }
    }
    let elsewhere = board.elsewhere();
    elsewhere.root.restore(&board.root.save().unwrap()).unwrap();
    board.root.stop();
    elsewhere.root.stop();
});
