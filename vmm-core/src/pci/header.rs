//! The configuration space of a function of the Q35 machine, with its BARs and interrupts.
//!
//! Facts: PCI 3.0 §6.2 (header), §6.2.5 (BARs), §6.8 (MSI and MSI-X); PCIe 4.0 §7.5.3.

use serde::{Deserialize, Serialize};

use super::msix::CONTROL_ENABLE;
use super::{ConfigSpace, ConfigState, Identity, IrqMode, Msix, MsixState, PciIrq};
use crate::interrupt::{InterruptError, Platform};
use crate::pc::DeviceRam;

pub(super) const COMMAND: usize = 0x04;
pub(super) const HEADER_TYPE: usize = 0x0e;
pub(super) const BAR0: usize = 0x10;
pub(super) const INTERRUPT_LINE: usize = 0x3c;
pub(super) const INTERRUPT_PIN: usize = 0x3d;
const ROM_ADDRESS: usize = 0x30;

const COMMAND_IO: u16 = 1;
const COMMAND_MEMORY: u16 = 1 << 1;
const COMMAND_MASTER: u16 = 1 << 2;
const COMMAND_INTX_DISABLE: u16 = 1 << 10;
/// Those four, and the responses to parity and system errors.
const COMMAND_WRITABLE: u16 = 0x0547;

/// The index of the expansion ROM among the BARs.
pub const ROM_BAR: usize = 6;

/// A base address register. Sizes are rounded up to a power of two.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Bar {
    /// So many ports.
    Io(u16),
    /// Memory below 4 GiB.
    Memory32 {
        /// Its size.
        bytes: u32,
        /// Reads have no side effects.
        prefetchable: bool,
    },
    /// Memory anywhere. It takes the next index as well.
    Memory64 {
        /// Its size.
        bytes: u64,
        /// Reads have no side effects.
        prefetchable: bool,
    },
    /// An expansion ROM of so many bytes, at index [`ROM_BAR`].
    Rom(u32),
}

impl Bar {
    /// Bytes or ports that it decodes.
    #[must_use]
    pub fn size(self) -> u64 {
        let size = match self {
            Self::Io(ports) => u64::from(ports).max(4),
            Self::Memory32 { bytes, .. } => u64::from(bytes).max(16),
            Self::Memory64 { bytes, .. } => bytes.max(16),
            Self::Rom(bytes) => u64::from(bytes).max(2048),
        };
        size.next_power_of_two()
    }

    /// Offset and width of the register.
    pub(super) fn register(self, index: usize) -> (usize, usize) {
        match self {
            Self::Rom(_) => (ROM_ADDRESS, 4),
            Self::Memory64 { .. } => (BAR0 + 4 * index, 8),
            _ => (BAR0 + 4 * index, 4),
        }
    }
}

/// Where the MSI-X structures are: BAR index and offset, a multiple of 8.
#[derive(Debug, Clone, Copy)]
struct MsixPlace {
    capability: usize,
    vectors: u16,
    table: (usize, u32),
    pending: (usize, u32),
}

/// What [`PciConfig`] saves.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct HeaderState {
    config: ConfigState,
    msix: Option<MsixState>,
    level: bool,
}

/// A function's configuration space. It decodes nothing until the guest or firmware enables it.
/// The methods that add to it are for the function's constructor.
#[derive(Debug)]
pub struct PciConfig {
    space: ConfigSpace,
    bars: [Option<Bar>; 7],
    ram: Option<(usize, DeviceRam)>,
    irq: PciIrq,
    msi: Option<usize>,
    msix: Option<MsixPlace>,
}

impl PciConfig {
    /// A type 0 header without BARs, capabilities or an interrupt pin.
    #[must_use]
    pub fn new(identity: Identity) -> Self {
        let mut space = ConfigSpace::new(identity, None);
        space.allow(COMMAND, &COMMAND_WRITABLE.to_le_bytes());
        // Cache line size and latency timer.
        space.allow(0x0c, &[0xff, 0xff]);
        let irq = PciIrq::default();
        Self { space, bars: [None; 7], ram: None, irq, msi: None, msix: None }
    }

    /// Sets the power-on value of registers below offset 256.
    pub fn set(&mut self, offset: usize, bytes: &[u8]) {
        self.space.set(offset, bytes);
    }

    /// Says which bits of registers below offset 256 the guest can write.
    pub fn allow(&mut self, offset: usize, mask: &[u8]) {
        self.space.allow(offset, mask);
    }

    /// Adds BAR `index` (0 to 5, or [`ROM_BAR`]).
    pub fn add_bar(&mut self, index: usize, bar: Bar) {
        let (fixed, enable): (u64, u64) = match bar {
            Bar::Io(_) => (1, 0),
            Bar::Memory32 { prefetchable, .. } => (u64::from(prefetchable) << 3, 0),
            Bar::Memory64 { prefetchable, .. } => ((u64::from(prefetchable) << 3) | 4, 0),
            Bar::Rom(_) => (0, 1),
        };
        let (offset, width) = bar.register(index);
        self.set(offset, &fixed.to_le_bytes()[..width]);
        self.allow(offset, &(!(bar.size() - 1) | enable).to_le_bytes()[..width]);
        self.bars[index] = Some(bar);
    }

    /// Adds a 32-bit prefetchable BAR that KVM maps to `ram`, so that accesses cause no exits.
    pub fn add_ram_bar(&mut self, index: usize, ram: DeviceRam) {
        let bytes = u32::try_from(ram.bytes()).unwrap_or(1 << 31);
        self.add_bar(index, Bar::Memory32 { bytes, prefetchable: true });
        self.ram = Some((index, ram));
    }

    /// Gives it the pin INTA.
    pub fn add_intx(&mut self) {
        self.set(INTERRUPT_PIN, &[1]);
    }

    /// Puts the next capability at `offset`. Otherwise they follow each other from 0x40.
    pub fn place_next_capability(&mut self, offset: usize) {
        self.space.place_next_capability(offset);
    }

    /// Adds a capability: what follows its two header bytes, and a mask of the same length of the
    /// bits that the guest can write. Returns its offset. It must end at or before offset 256.
    pub fn add_capability(&mut self, id: u8, body: &[u8], writable: &[u8]) -> usize {
        self.space.add_capability(id, body, writable)
    }

    /// Adds MSI (14 bytes: 64-bit addresses, no masks) with 1, 2, 4, 8, 16 or 32 vectors.
    ///
    /// # Errors
    /// [`InterruptError`] if the platform has no more vectors.
    pub fn add_msi(&mut self, platform: &dyn Platform, vectors: u8) -> Result<(), InterruptError> {
        let order = u8::try_from(vectors.clamp(1, 32).ilog2()).unwrap_or(0);
        let vectors = (0..1 << order).map(|_| platform.new_vector());
        self.irq.lock().msi = vectors.collect::<Result<_, _>>()?;
        let (mut body, mut writable) = ([0; 12], [0xff; 12]);
        body[0] = 0x80 | (order << 1);
        writable[..3].copy_from_slice(&[0x71, 0, 0xfc]);
        self.msi = Some(self.add_capability(0x05, &body, &writable));
        Ok(())
    }

    /// Adds MSI-X with 1 to 2048 vectors. `table` and `pending` are a BAR's index and an offset in
    /// it. The bus answers accesses to both: the function does not see them.
    ///
    /// # Errors
    /// [`InterruptError`] if the platform has no more vectors.
    pub fn add_msix(
        &mut self,
        platform: &dyn Platform,
        vectors: u16,
        table: (usize, u32),
        pending: (usize, u32),
    ) -> Result<(), InterruptError> {
        let vectors = vectors.clamp(1, 2048);
        self.irq.lock().msix = Some(Msix::new(platform, vectors)?);
        let mut body = (vectors - 1).to_le_bytes().to_vec();
        for (bar, offset) in [table, pending] {
            body.extend((offset | u32::try_from(bar).unwrap_or(0)).to_le_bytes());
        }
        let mut writable = [0; 10];
        writable[1] = 0xc0;
        let capability = self.add_capability(0x11, &body, &writable);
        self.msix = Some(MsixPlace { capability, vectors, table, pending });
        Ok(())
    }

    /// The function's interrupts. Clone it for a worker thread.
    #[must_use]
    pub fn irq(&self) -> &PciIrq {
        &self.irq
    }

    /// The BARs with their indexes.
    pub fn bars(&self) -> impl Iterator<Item = (usize, Bar)> + use<> {
        self.bars.into_iter().enumerate().filter_map(|(index, bar)| Some((index, bar?)))
    }

    /// Where a BAR answers. `None` while it is unassigned or its decoding is off.
    #[must_use]
    pub fn bar_address(&self, index: usize) -> Option<u64> {
        let bar = (*self.bars.get(index)?)?;
        let value = self.bar_register(index, bar);
        let command = self.space.read_u16(COMMAND);
        let decoded = match bar {
            Bar::Io(_) => command & COMMAND_IO != 0,
            Bar::Rom(_) => command & COMMAND_MEMORY != 0 && value & 1 != 0,
            _ => command & COMMAND_MEMORY != 0,
        };
        Some(value & !(bar.size() - 1)).filter(|base| decoded && *base != 0)
    }

    pub(super) fn bar_register(&self, index: usize, bar: Bar) -> u64 {
        let (offset, width) = bar.register(index);
        let mut bytes = [0; 8];
        self.space.read(offset, &mut bytes[..width]);
        u64::from_le_bytes(bytes)
    }

    /// The BAR that holds `length` ports or bytes at `address`, and the offset in it.
    pub(super) fn decode(&self, io: bool, address: u64, length: usize) -> Option<(usize, u64)> {
        let mut bars = self.bars().filter(|(_, bar)| matches!(bar, Bar::Io(_)) == io);
        bars.find_map(|(index, bar)| {
            let offset = address.checked_sub(self.bar_address(index)?)?;
            (offset.checked_add(length as u64)? <= bar.size()).then_some((index, offset))
        })
    }

    /// Reads registers. Those from offset 256 on are zero.
    pub fn read(&self, offset: usize, data: &mut [u8]) {
        self.space.read(offset, data);
        self.irq.show_status(offset, data);
    }

    /// Writes the bits that the guest can write, and applies them.
    pub fn write(&mut self, offset: usize, data: &[u8]) {
        self.space.write(offset, data);
        self.apply();
    }

    /// Brings interrupts and the RAM-backed BAR in line with the registers.
    fn apply(&mut self) {
        if let Some((index, ram)) = &self.ram {
            ram.place(self.bar_address(*index));
        }
        let command = self.space.read_u16(COMMAND);
        let mut irq = self.irq.lock();
        irq.bus_master = command & COMMAND_MASTER != 0;
        irq.intx_disabled = command & COMMAND_INTX_DISABLE != 0;
        irq.mode = IrqMode::Intx;
        if let Some(at) = self.msi.filter(|at| self.space.read_u16(at + 2) & 1 != 0) {
            let control = self.space.read_u16(at + 2);
            let count = 1_u16 << ((control >> 4) & 7).min((control >> 1) & 7);
            let [low, high] = [4, 8].map(|field| u64::from(self.space.read_u32(at + field)));
            let data = u32::from(self.space.read_u16(at + 12) & !(count - 1));
            let mut vectors = (data..).zip(&mut irq.msi).take(count.into());
            let routed = vectors.try_for_each(|(data, it)| it.route((high << 32) | low, data));
            irq.complain(routed);
            irq.mode = IrqMode::Msi(count);
        }
        if let Some(place) = self.msix {
            let control = self.space.read_u16(place.capability + 2);
            if let Some(msix) = &mut irq.msix {
                msix.set_control(control);
            }
            if control & CONTROL_ENABLE != 0 {
                irq.mode = IrqMode::Msix;
            }
        }
        irq.drive_pin();
    }

    /// Whether an access is to the MSI-X table (true) or the pending bits, and its offset there.
    fn msix_area(&self, bar: usize, offset: u64) -> Option<(bool, u64)> {
        let MsixPlace { vectors, table, pending, .. } = self.msix?;
        let vectors = u64::from(vectors);
        let areas = [(true, table, vectors * 16), (false, pending, vectors.div_ceil(64) * 8)];
        areas.into_iter().find_map(|(is_table, (index, start), bytes)| {
            let at = offset.checked_sub(start.into())?;
            (index == bar && at < bytes).then_some((is_table, at))
        })
    }

    /// False if the access is not to MSI-X.
    pub(super) fn read_msix(&self, bar: usize, offset: u64, data: &mut [u8]) -> bool {
        let Some((is_table, at)) = self.msix_area(bar, offset) else { return false };
        match &self.irq.lock().msix {
            Some(msix) if is_table => msix.read_table(at, data),
            Some(msix) => msix.read_pending(at, data),
            None => (),
        }
        true
    }

    /// False if the access is not to MSI-X.
    pub(super) fn write_msix(&self, bar: usize, offset: u64, data: &[u8]) -> bool {
        let Some((is_table, at)) = self.msix_area(bar, offset) else { return false };
        if is_table && let Some(msix) = &mut self.irq.lock().msix {
            msix.write_table(at, data);
        }
        true
    }

    pub(super) fn reset(&mut self) {
        self.space.reset();
        let mut irq = self.irq.lock();
        irq.level = false;
        if let Some(msix) = &mut irq.msix {
            msix.reset();
        }
        drop(irq);
        self.apply();
    }

    pub(super) fn save(&self) -> HeaderState {
        let irq = self.irq.lock();
        let msix = irq.msix.as_ref().map(Msix::save);
        HeaderState { config: self.space.save(), msix, level: irq.level }
    }

    /// False if the state is that of another function.
    pub(super) fn restore(&mut self, state: &HeaderState) -> bool {
        if !self.space.restore(&state.config) {
            return false;
        }
        let mut irq = self.irq.lock();
        irq.level = state.level;
        let fits = match (&mut irq.msix, &state.msix) {
            (Some(msix), Some(saved)) => msix.restore(saved),
            (here, saved) => here.is_none() && saved.is_none(),
        };
        drop(irq);
        self.apply();
        fits
    }
}
