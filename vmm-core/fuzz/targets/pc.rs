//! Any device of the Q35 machine under any accesses, DMA contents, resets and saved states: the
//! platform devices, and PCI functions with their configuration space, MSI and MSI-X.
#![no_main]

#[allow(dead_code)]
mod file;

use std::path::Path;

use libfuzzer_sys::arbitrary::{self, Arbitrary};
use libfuzzer_sys::fuzz_target;
use vm_memory::{Bytes, GuestAddress};
use vmm_core::bus::BusDevice;
use vmm_core::pc::fake::FakeBoard;
use vmm_core::pc::platform::{Timers, fake};
use vmm_core::pc::usb::Xhci;
use vmm_core::pc::vga::Vga;
use vmm_core::pc::{Device, DeviceState, ahci};
use vmm_core::pci::PciFunction;
use vmm_core::virtio::{DeviceError, Image};

#[derive(Debug, Arbitrary)]
enum Kind {
    Power { has_smm: bool },
    Timers { offset_seconds: i16 },
    Firmware,
    Vga,
    Xhci,
    Ahci,
}

#[derive(Debug, Arbitrary)]
struct Access {
    /// Which BAR or range, or configuration space.
    area: u8,
    offset: u32,
    size: u8,
    /// `None` reads.
    value: Option<[u8; 8]>,
}

#[derive(Debug, Arbitrary)]
enum Step {
    Access(Access),
    Memory(u16, Vec<u8>),
    Reset,
    /// Moves to a new device, with some bytes of the state changed.
    Restore(Vec<(u16, u8)>),
}

/// A device as its bus sees it.
trait Target {
    fn device(&mut self) -> &mut dyn Device;
    fn access(&mut self, access: &Access);
    fn reset(&mut self);
    fn save(&self) -> Result<DeviceState, DeviceError>;
    fn restore(&mut self, state: &DeviceState) -> Result<(), DeviceError>;
}

/// A device at fixed ranges: first offset and length of each.
struct Fixed<T>(T, &'static [(u64, u64)]);

impl<T: Device + BusDevice> Target for Fixed<T> {
    fn device(&mut self) -> &mut dyn Device {
        &mut self.0
    }

    fn access(&mut self, access: &Access) {
        let (first, span) = self.1[usize::from(access.area) % self.1.len()];
        let (offset, length) = inside(access, span);
        match access.value {
            Some(value) => self.0.write(first + offset, &value[..length]),
            None => self.0.read(first + offset, &mut [0; 8][..length]),
        }
    }

    fn reset(&mut self) {
        self.0.reset();
    }

    fn save(&self) -> Result<DeviceState, DeviceError> {
        self.0.save()
    }

    fn restore(&mut self, state: &DeviceState) -> Result<(), DeviceError> {
        self.0.restore(state)
    }
}

struct Function(Box<dyn PciFunction>);

impl Target for Function {
    fn device(&mut self) -> &mut dyn Device {
        &mut *self.0
    }

    fn access(&mut self, access: &Access) {
        let bar = self.0.config().bars().nth(usize::from(access.area % 4));
        let (offset, length) = inside(access, bar.map_or(4, |(_, bar)| bar.size()));
        let register = (access.offset as usize >> 2) % 80 * 4 + offset as usize;
        match (bar, access.value) {
            (Some((bar, _)), Some(value)) => self.0.bus_write(bar, offset, &value[..length]),
            (Some((bar, _)), None) => self.0.bus_read(bar, offset, &mut [0; 8][..length]),
            (None, _) if length == 3 => (),
            (None, Some(value)) => self.0.bus_write_config(register, &value[..length]),
            (None, None) => self.0.read_config(register, &mut [0; 4][..length]),
        }
    }

    fn reset(&mut self) {
        self.0.bus_reset();
    }

    fn save(&self) -> Result<DeviceState, DeviceError> {
        self.0.bus_save()
    }

    fn restore(&mut self, state: &DeviceState) -> Result<(), DeviceError> {
        self.0.bus_restore(state)
    }
}

/// Offset and length of an access that lies within `span` bytes.
fn inside(access: &Access, span: u64) -> (u64, usize) {
    let offset = u64::from(access.offset) % span;
    (offset, (1_u64 << (access.size % 4)).min(span - offset) as usize)
}

fn make(kind: &Kind, board: &FakeBoard) -> Box<dyn Target> {
    let function = |mut function: Box<dyn PciFunction>| -> Box<dyn Target> {
        board.connect(function.as_mut());
        Box::new(Function(function))
    };
    let resources = &board.resources;
    match *kind {
        Kind::Power { has_smm } => {
            Box::new(Fixed(fake::power(board, has_smm), &[(0, 128), (128, 8)]))
        }
        Kind::Timers { offset_seconds } => {
            let timers = Timers::new(&board.lines, offset_seconds.into());
            Box::new(Fixed(timers, &[(0, 0x400), (0x400, 2)]))
        }
        Kind::Firmware => Box::new(Fixed(fake::firmware(board), &[(0, 12), (12, 1)])),
        Kind::Vga => {
            let ram = board.device_ram(16 << 20).unwrap();
            function(Box::new(Vga::new(ram, resources.memory.clone())))
        }
        Kind::Xhci => function(Box::new(Xhci::with_tablet(resources).unwrap())),
        Kind::Ahci => {
            let disc = Image::from_file(file::holding(&[0; 4096]), Path::new("disc"), true);
            function(ahci::cdrom(resources, disc.unwrap()).unwrap())
        }
    }
}

fuzz_target!(|input: (Kind, Vec<Step>)| {
    let (kind, steps) = input;
    let board = FakeBoard::new(1 << 20).unwrap();
    let new = || {
        let mut target = make(&kind, &board);
        target.device().start_threads().unwrap();
        target
    };
    let mut target = new();
    for step in steps {
        target.device().resume().unwrap();
        match step {
            Step::Access(access) => target.access(&access),
            Step::Memory(address, bytes) => {
                let _ = board.resources.memory.write_slice(&bytes, GuestAddress(address.into()));
            }
            Step::Reset => {
                target.device().pause();
                target.reset();
            }
            Step::Restore(changes) => {
                target.device().pause();
                let mut state = target.save().unwrap();
                let length = state.bytes.len();
                for (at, byte) in &changes {
                    state.bytes[usize::from(*at) % length] = *byte;
                }
                target = new();
                if let Err(error) = target.restore(&state) {
                    assert!(!changes.is_empty(), "its own state is refused: {error}");
                    return;
                }
            }
        }
    }
    target.device().pause();
});
