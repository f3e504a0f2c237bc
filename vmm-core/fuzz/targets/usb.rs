//! The xHCI controller with its tablet, and the emulated part of a passed-through PCI function.

#![no_main]

use std::os::unix::fs::FileExt;

use libfuzzer_sys::arbitrary::{self, Arbitrary};
use libfuzzer_sys::fuzz_target;
use vm_memory::{Bytes, GuestAddress};
use vmm_core::pc::fake::FakeBoard;
use vmm_core::pc::usb::Xhci;
use vmm_core::pc::vfio::Vfio;
use vmm_core::pci::PciFunction;
use vmm_core::rfb::Pointer;

#[derive(Debug, Arbitrary)]
enum Step {
    Read { offset: u16, length: u8 },
    Write { offset: u16, length: u8, value: u64 },
    ReadConfig { offset: u16 },
    WriteConfig { offset: u16, value: u32 },
    Memory { address: u16, value: u32 },
    /// Puts a TRB on the command ring or on the ring of one of the tablet's endpoints, and rings.
    Trb { ring: u8, index: u8, parameter: u64, status: u32, control: u32 },
    Point { x: u16, y: u16, buttons: u8, wheel: i8 },
    /// Saves, changes one byte, and restores.
    Restore { at: u16, flip: u8 },
    Reset,
}

#[derive(Debug, Arbitrary)]
struct Input {
    /// The dwords of a host function's configuration space. None: the xHCI controller.
    host: Option<Vec<(u16, u32)>>,
    steps: Vec<Step>,
}

/// The rings at 0x8000: commands, the control endpoint, an unused one, and the reports.
fn ring_start(ring: u32) -> u32 {
    0x8000 + 0x1000 * ring
}

fn put(board: &FakeBoard, address: u32, words: &[u32]) {
    let bytes: Vec<u8> = words.iter().flat_map(|word| word.to_le_bytes()).collect();
    board.resources.memory.write_slice(&bytes, GuestAddress(address.into())).unwrap();
}

/// Runs the controller, with the tablet addressed in slot 1 and its endpoint configured.
fn start(board: &FakeBoard, xhci: &mut dyn PciFunction) {
    put(board, 0x1008, &[0x2000]);
    put(board, 0x3000, &[0, 0b1011]);
    put(board, 0x3020, &[3 << 27, 1 << 16]);
    put(board, 0x3040, &[0, 4 << 3, ring_start(1) | 1]);
    put(board, 0x3080, &[0, 7 << 3, ring_start(3) | 1]);
    put(board, 0x4000, &[0x5000, 0, 64]);
    for (index, kind) in [(0, 9), (1, 11), (2, 12)] {
        put(board, ring_start(0) + 16 * index, &[0x3000, 0, 0, 1 << 24 | kind << 10 | 1]);
    }
    #[rustfmt::skip]
    let registers: [(u64, u32); 9] = [
        (0x70, 0x1000), (0x58, ring_start(0) | 1), (0x5c, 0), (0x1028, 1), (0x1038, 0x5000),
        (0x1030, 0x4000), (0x1020, 2), (0x40, 5), (0x2000, 0),
    ];
    for (offset, value) in registers {
        xhci.bus_write(0, offset, &value.to_le_bytes());
    }
}

fuzz_target!(|input: Input| {
    let board = FakeBoard::new(1 << 20).unwrap();
    let xhci = Xhci::with_tablet(&board.resources).unwrap();
    let tablet = xhci.tablet();
    let mut function: Box<dyn PciFunction> = Box::new(xhci);
    if let Some(registers) = &input.host {
        let file = tempfile::tempfile().unwrap();
        file.set_len(0x5000).unwrap();
        for (offset, value) in registers {
            file.write_all_at(&value.to_le_bytes(), u64::from(offset & 0xffc)).unwrap();
        }
        function = Box::new(Vfio::of_file(&board.resources, file).unwrap());
    }
    board.connect(&mut *function);
    function.resume().unwrap();
    start(&board, &mut *function);
    for step in input.steps.into_iter().take(256) {
        match step {
            Step::Read { offset, length } => {
                let mut data = [0; 8];
                let data = &mut data[..=usize::from(length % 8)];
                function.bus_read(0, u64::from(offset % 0x3ff8), data);
            }
            Step::Write { offset, length, value } => {
                let bytes = value.to_le_bytes();
                function.bus_write(0, u64::from(offset % 0x3ff8), &bytes[..=usize::from(length % 8)]);
            }
            Step::ReadConfig { offset } => {
                function.read_config(usize::from(offset & 0xffc), &mut [0; 4]);
            }
            Step::WriteConfig { offset, value } => {
                function.bus_write_config(usize::from(offset & 0xffc), &value.to_le_bytes());
            }
            Step::Memory { address, value } => put(&board, u32::from(address & !3), &[value]),
            Step::Trb { ring, index, parameter, status, control } => {
                let ring = u32::from(ring % 4);
                let words = [parameter as u32, (parameter >> 32) as u32, status, control];
                put(&board, ring_start(ring) + 16 * u32::from(index % 16), &words);
                function.bus_write(0, if ring == 0 { 0x2000 } else { 0x2004 }, &ring.to_le_bytes());
            }
            Step::Point { x, y, buttons, wheel } => {
                tablet.point(Pointer { x, y, buttons, wheel });
            }
            Step::Restore { at, flip } => {
                function.pause();
                if let Ok(mut state) = function.bus_save() {
                    let at = usize::from(at) % state.bytes.len();
                    state.bytes[at] ^= flip;
                    if function.bus_restore(&state).is_err() {
                        assert_ne!(flip, 0, "its own state is refused");
                        return;
                    }
                }
                function.resume().unwrap();
            }
            Step::Reset => {
                function.pause();
                function.bus_reset();
                assert!(!board.intx());
                board.connect(&mut *function);
                function.resume().unwrap();
            }
        }
    }
});
