//! The standard VGA adapter (1234:1111): text, planar and 256-colour modes, Bochs VBE and EDID.
//!
//! | Address | Contents | Exits |
//! | --- | --- | --- |
//! | BAR 0 | 16 MiB of video memory | none |
//! | BAR 2 | EDID, and the registers again | each access |
//! | 0xa0000 | 64 KiB of video memory | each access in planar modes, else one for each bank |
//! | 0xb0000 | 64 KiB of ordinary RAM: the picture of text and CGA modes | none |
//!
//! Unlike a real VGA's, the text buffer is not a view of planes 0 and 1, and fonts must be loaded
//! at 0xa0000. SeaBIOS's video BIOS does so.
//!
//! The adapter has no thread and no timer. A picture is drawn only when somebody asks for one.

mod edid;
mod memory;
mod registers;
mod render;
#[cfg(test)]
mod tests;

use std::io::Read;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use self::memory::VideoMemory;
use self::registers::Registers;
use super::layout::{SLOT_VGA, VGA_WINDOW_START, memory_slot};
use super::{Board, Device, DeviceRam, DeviceState, PcConfig};
use crate::bus::BusDevice;
use crate::machine::{Machine, MachineError};
use crate::memory::GuestMemory;
use crate::memory::dirty::{DirtyLog, View};
use crate::pci::{Bar, Identity, PciConfig, PciFunction};
use crate::rfb::{Display, Frame, Screen};
use crate::virtio::DeviceError;

const NAME: &str = "vga";
const VERSION: u16 = 1;

const WINDOW_BYTES: u64 = 0x1_0000;
const VGA_PORT: u16 = 0x3b0;
const VGA_PORTS: u16 = 0x30;
/// The index; the data is at both of the next two ports.
const DISPI_PORT: u16 = 0x1ce;

// In BAR 2, after the EDID.
const MMIO_VGA: u16 = 0x400;
const MMIO_DISPI: u16 = 0x500;
const MMIO_EXTENSION_SIZE: u16 = 0x600;
const MMIO_BYTE_ORDER: u16 = 0x604;
const BIG_ENDIAN: u8 = 0xbe;
const LITTLE_ENDIAN: u8 = 0x1e;

/// SeaBIOS looks for this file of fw_cfg.
const BIOS_FILE: &str = "pci1234,1111.rom";
/// An option ROM's header cannot declare more.
const BIOS_BYTES_MAX: u64 = 128 << 10;

pub(crate) fn attach(board: &mut Board<'_>, config: &mut PcConfig) -> Result<(), MachineError> {
    let Some(ram) = board.video_ram.take() else { return Ok(()) };
    if let Some(file) = config.video_bios.take() {
        let mut bios = Vec::new();
        let read = file.take(BIOS_BYTES_MAX).read_to_end(&mut bios);
        read.map_err(|source| MachineError::Os { what: "read the video BIOS", source })?;
        board.firmware_files.push((BIOS_FILE.to_owned(), bios));
    }
    let vga = Vga::new(ram, board.resources.memory.clone());
    let legacy = |range| Arc::new(Mutex::new(vga.legacy(range)));
    board.mmio.insert(VGA_WINDOW_START, WINDOW_BYTES, legacy(LegacyRange::Window))?;
    board.add_ports(VGA_PORT, VGA_PORTS, legacy(LegacyRange::Ports))?;
    board.add_ports(DISPI_PORT, 4, legacy(LegacyRange::Dispi))?;
    board.publish(vga.adapter());
    Ok(board.pci.add_function(SLOT_VGA, 0, Box::new(vga))?)
}

impl Machine {
    /// The graphical console, if the machine has a VGA adapter.
    #[must_use]
    pub fn display(&self) -> Option<Arc<Display>> {
        self.part::<Display>()
    }
}

#[derive(Debug)]
struct State {
    registers: Registers,
    /// The offset of the video memory that KVM maps at the window. Not saved: the next write maps it.
    mapped: Option<usize>,
}

/// What the PCI function, the legacy ranges and the console share.
#[derive(Debug)]
pub struct Adapter {
    state: Mutex<State>,
    video: VideoMemory,
    /// Holds the text buffer.
    ram: GuestMemory,
    /// `None` without KVM.
    slots: Option<Arc<DirtyLog>>,
}

impl Adapter {
    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Changes registers. The window traps again if it no longer shows the same memory.
    fn change(&self, change: impl FnOnce(&mut Registers)) {
        let mut state = self.lock();
        change(&mut state.registers);
        if state.mapped.is_some() && state.mapped != memory::plain_window(&state.registers) {
            self.map(&mut state, None);
        }
    }

    fn map(&self, state: &mut State, offset: Option<usize>) {
        let view = offset.map(|offset| View {
            guest: VGA_WINDOW_START,
            home: self.video.start.0 + offset as u64,
            bytes: WINDOW_BYTES,
            read_only: false,
        });
        let slots = self.slots.as_ref();
        match slots.map_or(Ok(()), |slots| slots.set_view(memory_slot::VGA_WINDOW, view)) {
            Ok(()) => state.mapped = offset,
            Err(error) => tracing::debug!(%error, "cannot map the VGA window"),
        }
    }

    fn read_window(&self, offset: u16, data: &mut [u8]) {
        let mut state = self.lock();
        for (offset, byte) in (offset..=u16::MAX).zip(data) {
            *byte = self.video.read_window(&mut state.registers, offset);
        }
    }

    fn write_window(&self, offset: u16, data: &[u8]) {
        let mut state = self.lock();
        for (offset, byte) in (offset..=u16::MAX).zip(data) {
            self.video.write_window(&state.registers, offset, *byte);
        }
        // Changing a memory slot is slow, so only a guest that uses the window gets one.
        let plain = memory::plain_window(&state.registers);
        if plain != state.mapped {
            self.map(&mut state, plain);
        }
    }

    /// A wide access covers consecutive ports: an index and its data.
    fn read_ports(&self, first: u16, data: &mut [u8]) {
        let mut state = self.lock();
        for (port, byte) in (first..=u16::MAX).zip(data) {
            *byte = state.registers.read_port(port);
        }
    }

    fn write_ports(&self, first: u16, data: &[u8]) {
        self.change(|registers| {
            for (port, byte) in (first..=u16::MAX).zip(data) {
                registers.write_port(port, *byte);
            }
        });
    }

    fn write_dispi(&self, index: u16, data: &[u8]) {
        let mut cleared = 0;
        self.change(|registers| cleared = registers.write_dispi(index.into(), word(data)));
        self.video.clear(cleared);
    }
}

impl Screen for Adapter {
    fn capture(&self, frame: &mut Frame) {
        // The guest does not wait while the picture is drawn.
        let registers = self.lock().registers.clone();
        render::render(&registers, &self.video, &self.ram, frame);
    }
}

fn word(data: &[u8]) -> u16 {
    u16::from_le_bytes([0, 1].map(|index: usize| data.get(index).copied().unwrap_or(0)))
}

/// Fills `data` with `value`, and with zeros after it.
fn answer(data: &mut [u8], value: &[u8]) {
    for (index, byte) in data.iter_mut().enumerate() {
        *byte = value.get(index).copied().unwrap_or(0);
    }
}

/// The fixed addresses of a VGA.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LegacyRange {
    /// 64 KiB at 0xa0000.
    Window,
    /// Ports 0x3b0 to 0x3df.
    Ports,
    /// Ports 0x1ce to 0x1d1.
    Dispi,
}

/// The adapter at one of its fixed ranges.
#[derive(Debug)]
pub struct Legacy(Arc<Adapter>, LegacyRange);

impl BusDevice for Legacy {
    fn read(&mut self, offset: u64, data: &mut [u8]) {
        data.fill(0xff);
        let (Self(adapter, range), Ok(offset)) = (&*self, u16::try_from(offset)) else { return };
        match range {
            LegacyRange::Window => adapter.read_window(offset, data),
            LegacyRange::Ports => adapter.read_ports(VGA_PORT.saturating_add(offset), data),
            LegacyRange::Dispi => {
                let state = adapter.lock();
                let index = state.registers.dispi_index;
                let value =
                    if offset == 0 { index } else { state.registers.read_dispi(index.into()) };
                answer(data, &value.to_le_bytes());
            }
        }
    }

    fn write(&mut self, offset: u64, data: &[u8]) {
        let (Self(adapter, range), Ok(offset)) = (&*self, u16::try_from(offset)) else { return };
        match range {
            LegacyRange::Window => adapter.write_window(offset, data),
            LegacyRange::Ports => adapter.write_ports(VGA_PORT.saturating_add(offset), data),
            LegacyRange::Dispi if offset == 0 => adapter.lock().registers.dispi_index = word(data),
            LegacyRange::Dispi => {
                let index = adapter.lock().registers.dispi_index;
                adapter.write_dispi(index, data);
            }
        }
    }
}

/// The adapter as a PCI function.
#[derive(Debug)]
pub struct Vga {
    config: PciConfig,
    adapter: Arc<Adapter>,
    edid: Vec<u8>,
}

impl Vga {
    /// An adapter with 16 MiB of `video` memory, whose text buffer is in `ram`.
    #[must_use]
    pub fn new(video: DeviceRam, ram: GuestMemory) -> Self {
        let adapter = Arc::new(Adapter {
            state: Mutex::new(State { registers: Registers::new(), mapped: None }),
            video: VideoMemory { guest: video.memory().clone(), start: video.address(0) },
            ram,
            slots: video.slot.as_ref().map(|(slots, _)| Arc::clone(slots)),
        });
        // Revision 2 has the byte order register.
        let mut config = PciConfig::new(Identity {
            vendor: 0x1234,
            device: 0x1111,
            revision: 2,
            class: [0x03, 0, 0],
            subsystem_vendor: 0x1af4,
            subsystem: 0x1100,
        });
        config.add_ram_bar(0, video);
        config.add_bar(2, Bar::Memory32 { bytes: 4096, prefetchable: false });
        Self { config, adapter, edid: edid::block() }
    }

    /// Its screen.
    #[must_use]
    pub fn adapter(&self) -> Arc<Adapter> {
        Arc::clone(&self.adapter)
    }

    /// The device for a fixed range.
    #[must_use]
    pub fn legacy(&self, range: LegacyRange) -> Legacy {
        Legacy(self.adapter(), range)
    }
}

impl Device for Vga {
    fn name(&self) -> &'static str {
        NAME
    }

    fn reset(&mut self) {
        self.adapter.change(|registers| *registers = Registers::new());
    }

    fn save(&self) -> Result<DeviceState, DeviceError> {
        DeviceState::encode(NAME, VERSION, &self.adapter.lock().registers)
    }

    fn restore(&mut self, state: &DeviceState) -> Result<(), DeviceError> {
        let saved: Registers = state.decode(NAME, VERSION)?;
        self.adapter.change(|registers| *registers = saved);
        Ok(())
    }
}

impl PciFunction for Vga {
    fn config(&self) -> &PciConfig {
        &self.config
    }

    fn config_mut(&mut self) -> &mut PciConfig {
        &mut self.config
    }

    fn read_bar(&mut self, bar: usize, offset: u64, data: &mut [u8]) {
        let (2, Ok(offset)) = (bar, u16::try_from(offset)) else { return };
        match offset {
            0..MMIO_VGA => answer(data, self.edid.get(usize::from(offset)..).unwrap_or_default()),
            MMIO_VGA..MMIO_DISPI => self.adapter.read_ports(offset - MMIO_VGA + 0x3c0, data),
            MMIO_DISPI..MMIO_EXTENSION_SIZE => {
                let index = usize::from(offset - MMIO_DISPI) / 2;
                answer(data, &self.adapter.lock().registers.read_dispi(index).to_le_bytes());
            }
            MMIO_EXTENSION_SIZE => answer(data, &[8]),
            MMIO_BYTE_ORDER if self.adapter.lock().registers.big_endian => data.fill(BIG_ENDIAN),
            MMIO_BYTE_ORDER => data.fill(LITTLE_ENDIAN),
            _ => {}
        }
    }

    fn write_bar(&mut self, bar: usize, offset: u64, data: &[u8]) {
        let (2, Ok(offset)) = (bar, u16::try_from(offset)) else { return };
        match (offset, data) {
            (MMIO_VGA..MMIO_DISPI, _) => self.adapter.write_ports(offset - MMIO_VGA + 0x3c0, data),
            (MMIO_DISPI..MMIO_EXTENSION_SIZE, _) => {
                self.adapter.write_dispi((offset - MMIO_DISPI) / 2, data);
            }
            (MMIO_BYTE_ORDER, [order @ (BIG_ENDIAN | LITTLE_ENDIAN), ..]) => {
                self.adapter.lock().registers.big_endian = *order == BIG_ENDIAN;
            }
            _ => {}
        }
    }
}
