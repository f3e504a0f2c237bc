//! The platform devices of the Q35 machine: power management, HPET and RTC, fw_cfg.

#![no_main]

use libfuzzer_sys::arbitrary::{self, Arbitrary};
use libfuzzer_sys::fuzz_target;
use vm_memory::{Bytes, GuestAddress};
use vmm_core::bus::BusDevice;
use vmm_core::pc::Device;
use vmm_core::pc::fake::FakeBoard;
use vmm_core::pc::platform::{Timers, fake};

const DESCRIPTOR: u32 = 0x1000;

#[derive(Debug, Arbitrary)]
enum Step {
    Read { offset: u16, length: u8 },
    Write { offset: u16, length: u8, value: u64 },
    /// Starts a transfer of fw_cfg.
    Dma { key: u8, control: u8, length: u32, address: u32 },
    /// Saves, changes one byte, and restores.
    Restore { from_end: u16, flip: u8 },
    Reset,
}

fn run(board: &FakeBoard, mut device: impl Device + BusDevice, span: u16, steps: Vec<Step>) {
    let bytes = |length: u8| 1_usize << (length % 4);
    for step in steps {
        match step {
            Step::Read { offset, length } => {
                device.read((offset % span).into(), &mut [0; 8][..bytes(length)]);
            }
            Step::Write { offset, length, value } => {
                device.write((offset % span).into(), &value.to_le_bytes()[..bytes(length)]);
            }
            Step::Dma { key, control, length, address } => {
                let address = u64::from(address).to_be_bytes();
                let descriptor = [&[0, key, 0, control][..], &length.to_be_bytes(), &address];
                let memory = &board.resources.memory;
                memory.write_slice(&descriptor.concat(), GuestAddress(DESCRIPTOR.into())).unwrap();
                device.write(8, &DESCRIPTOR.to_be_bytes());
            }
            Step::Restore { from_end, flip } => {
                let mut state = device.save().unwrap();
                let at = state.bytes.len() - 1 - usize::from(from_end) % state.bytes.len();
                state.bytes[at] ^= flip;
                match device.restore(&state) {
                    Ok(()) => device.resume().unwrap(),
                    Err(error) => assert_ne!(flip, 0, "{error}"),
                }
            }
            Step::Reset => device.reset(),
        }
    }
}

fuzz_target!(|input: (u8, Vec<Step>)| {
    let (which, steps) = input;
    let board = FakeBoard::new(1 << 20).unwrap();
    match which % 3 {
        0 => run(&board, fake::power(&board, which > 127), 0x88, steps),
        1 => run(&board, Timers::new(&board.lines, 0), 0x402, steps),
        _ => run(&board, fake::firmware(&board), 13, steps),
    }
});
