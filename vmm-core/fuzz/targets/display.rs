//! The VGA adapter and the PS/2 devices under any accesses, saved states and viewer messages.
#![no_main]

use std::io::Write;
use std::net::Shutdown;
use std::os::unix::net::UnixStream;

use libfuzzer_sys::arbitrary::{self, Arbitrary};
use libfuzzer_sys::fuzz_target;
use vmm_core::bus::BusDevice;
use vmm_core::pc::Device;
use vmm_core::pc::fake::FakeBoard;
use vmm_core::pc::ps2::Ps2;
use vmm_core::pc::vga::{LegacyRange, Vga};
use vmm_core::pci::PciFunction;
use vmm_core::rfb::{self, Display, Key, Keyboard, Mouse};

#[derive(Debug, Arbitrary)]
enum Place {
    Window(u16),
    Port(u8),
    Dispi(bool),
    Bar(u16),
    Ps2(bool),
}

#[derive(Debug, Arbitrary)]
enum Step {
    Access {
        place: Place,
        write: bool,
        wide: bool,
        data: [u8; 2],
    },
    Key(u8, bool),
    Move(i32, i32, u8, i8),
    /// Restores a device's own state with some bytes changed.
    Restore {
        of_vga: bool,
        changes: Vec<(u16, u8)>,
    },
    Reset,
}

#[derive(Debug, Arbitrary)]
struct Input {
    steps: Vec<Step>,
    keys: String,
    /// What a viewer sends after the handshake.
    viewer: Option<Vec<u8>>,
}

fn access(device: &mut dyn BusDevice, offset: u64, write: bool, data: &mut [u8]) {
    if write { device.write(offset, data) } else { device.read(offset, data) }
}

fn restore(device: &mut dyn Device, changes: &[(u16, u8)]) {
    device.pause();
    let mut state = device.save().unwrap();
    if changes.is_empty() {
        device.restore(&state).expect("a device takes its own state");
    }
    let length = state.bytes.len();
    for (at, byte) in changes {
        state.bytes[usize::from(*at) % length] = *byte;
    }
    let _ = device.restore(&state);
    device.resume().unwrap();
}

fuzz_target!(|input: Input| {
    let board = FakeBoard::new(16 << 20).unwrap();
    let mut vga = Vga::new(board.device_ram(16 << 20).unwrap(), board.resources.memory.clone());
    let mut ps2 = Ps2::new(&board.lines, board.notify());
    ps2.resume().unwrap();
    for step in input.steps {
        match step {
            Step::Access { place, write, wide, mut data } => {
                let data = &mut data[..1 + usize::from(wide)];
                let mut legacy = |range, at| access(&mut vga.legacy(range), at, write, data);
                match place {
                    Place::Window(at) => legacy(LegacyRange::Window, u64::from(at)),
                    Place::Port(at) => legacy(LegacyRange::Ports, u64::from(at % 0x30)),
                    Place::Dispi(at) => legacy(LegacyRange::Dispi, u64::from(at)),
                    Place::Bar(at) if write => vga.write_bar(2, u64::from(at % 0x800), data),
                    Place::Bar(at) => vga.read_bar(2, u64::from(at % 0x800), data),
                    Place::Ps2(command) => access(&mut ps2, 4 * u64::from(command), write, data),
                }
            }
            Step::Key(code, down) => _ = ps2.input().key(Key(code), down),
            Step::Move(right, down, buttons, wheel) => {
                ps2.input().moved(right, down, buttons, wheel);
            }
            Step::Restore { of_vga: true, changes } => restore(&mut vga, &changes),
            Step::Restore { of_vga: false, changes } => restore(&mut ps2, &changes),
            Step::Reset => {
                vga.reset();
                ps2.reset();
            }
        }
    }
    let _ = (rfb::parse_chord(&input.keys), rfb::chords_of_text(&input.keys));
    let display = Display::new(vga.adapter(), ps2.input(), ps2.input());
    let frame = display.screenshot();
    assert_eq!(frame.pixels.len(), usize::from(frame.width) * usize::from(frame.height));
    if let Some(messages) = input.viewer {
        let (mut ours, theirs) = UnixStream::pair().unwrap();
        display.serve(theirs, "vm").unwrap();
        let _ = ours.write_all(&[b"RFB 003.008\n\x01\x01".as_slice(), &messages].concat());
        let _ = ours.shutdown(Shutdown::Write);
        let _ = std::io::copy(&mut ours, &mut std::io::sink());
    }
});
