//! The configuration registers of the Q35 host bridge (00:00.0) and the ICH9 LPC bridge (00:1f.0).
//!
//! Firmware places ECAM, the power management ports and the PIRQs with them. The PAM registers only
//! store their value: the area from 0xc0000 to 1 MiB is always RAM, as they say at power-on.
//!
//! Facts: Intel 3 Series Express Chipset datasheet, chapter 5; ICH9 datasheet, section 13.1.

use std::sync::atomic::{AtomicU16, AtomicU32, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use super::layout;
use crate::interrupt::IrqLines;
use crate::pci::{ConfigSpace, ConfigState, Identity};

const COMMAND: usize = 0x04;

const PCIEXBAR: usize = 0x60;
const PCIEXBAR_ENABLE: u32 = 1;
const PCIEXBAR_ADDRESS: u32 = 0xf000_0000;
const PAM: usize = 0x90;
const SMRAM: usize = 0x9d;
const TSEG_BASE: usize = 0xac;

const PMBASE: usize = 0x40;
const PMBASE_ADDRESS: u16 = 0xff80;
const ACPI_CONTROL: usize = 0x44;
const PIRQ_ROUTES: [usize; 2] = [0x60, 0x68];
const GENERAL_PM_CONTROL: usize = 0xa0;
const ROOT_COMPLEX_BASE: usize = 0xf0;

/// Registers of a bridge that belong to another device, which saves and resets them.
pub trait ConfigRegisters: Send {
    /// The byte at `offset`, if it is one of them.
    fn read(&self, offset: u8) -> Option<u8>;

    /// Sees every write to the bridge's first 256 bytes.
    fn write(&mut self, offset: u8, data: &[u8]);
}

/// One of the chipset's two functions.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Bridge {
    Host,
    Lpc,
}

struct Registers {
    spaces: [ConfigSpace; 2],
    extensions: Vec<(Bridge, Arc<Mutex<dyn ConfigRegisters>>)>,
}

struct Shared {
    registers: Mutex<Registers>,
    /// Copies of two registers, which are read at each access to ECAM or a port.
    pciexbar: AtomicU32,
    pm_base: AtomicU16,
    lines: IrqLines,
}

/// The chipset. Clones are the same one.
#[derive(Clone)]
pub struct Chipset(Arc<Shared>);

impl std::fmt::Debug for Chipset {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Chipset")
            .field("ecam_start", &self.ecam_start())
            .field("pm_base", &self.pm_base())
            .finish_non_exhaustive()
    }
}

/// SeaBIOS recognizes a virtual machine by these subsystem IDs.
fn bridge(device: u16, revision: u8, class: [u8; 3]) -> ConfigSpace {
    let (vendor, subsystem_vendor, subsystem) = (0x8086, 0x1af4, 0x1100);
    let identity = Identity { vendor, device, revision, class, subsystem_vendor, subsystem };
    ConfigSpace::new(identity, None).with(COMMAND, &[0b111, 0])
}

fn host_bridge() -> ConfigSpace {
    let mut space = bridge(0x29c0, 0, [0x06, 0x00, 0x00]);
    space.set(PCIEXBAR, &(layout::ECAM_START | u64::from(PCIEXBAR_ENABLE)).to_le_bytes());
    space.allow(PCIEXBAR, &(PCIEXBAR_ADDRESS | PCIEXBAR_ENABLE).to_le_bytes());
    let pam = [0x30, 0x33, 0x33, 0x33, 0x33, 0x33, 0x33];
    space.set(PAM, &pam);
    space.allow(PAM, &pam);
    space.allow(SMRAM, &[0xff; 2]);
    space.allow(TSEG_BASE, &[0xff; 4]);
    space
}

fn lpc_bridge() -> ConfigSpace {
    let mut space = bridge(0x2918, 2, [0x06, 0x01, 0x00]);
    space.set(PMBASE, &(layout::PM_PORT | 1).to_le_bytes());
    space.allow(PMBASE, &PMBASE_ADDRESS.to_le_bytes());
    // The ports are enabled, and the SCI is IRQ 9.
    space.set(ACPI_CONTROL, &[0x80]);
    for offset in PIRQ_ROUTES {
        space.set(offset, &[0x80; 4]);
        space.allow(offset, &[0x8f; 4]);
    }
    space.allow(GENERAL_PM_CONTROL, &[0xff; 2]);
    space.allow(ROOT_COMPLEX_BASE, &0xffff_c001_u32.to_le_bytes());
    space
}

fn lock<T: ?Sized>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Chipset {
    pub(crate) fn new(lines: IrqLines) -> Self {
        let registers = Registers { spaces: [host_bridge(), lpc_bridge()], extensions: Vec::new() };
        let chipset = Self(Arc::new(Shared {
            registers: Mutex::new(registers),
            pciexbar: AtomicU32::new(0),
            pm_base: AtomicU16::new(0),
            lines,
        }));
        chipset.reset();
        chipset
    }

    /// Where ECAM is. It has [`layout::ECAM_BYTES`].
    #[must_use]
    pub fn ecam_start(&self) -> u64 {
        (self.0.pciexbar.load(Ordering::Acquire) & PCIEXBAR_ADDRESS).into()
    }

    /// The first of the power management ports.
    #[must_use]
    pub fn pm_base(&self) -> u16 {
        self.0.pm_base.load(Ordering::Acquire)
    }

    /// Lets a device answer for some registers of the host bridge.
    pub fn extend_host_bridge(&self, registers: Arc<Mutex<dyn ConfigRegisters>>) {
        lock(&self.0.registers).extensions.push((Bridge::Host, registers));
    }

    /// Lets a device answer for some registers of the LPC bridge.
    pub fn extend_lpc(&self, registers: Arc<Mutex<dyn ConfigRegisters>>) {
        lock(&self.0.registers).extensions.push((Bridge::Lpc, registers));
    }

    /// The offset of an address in ECAM, if that is enabled.
    pub(crate) fn ecam_offset(&self, address: u64) -> Option<u64> {
        let register = self.0.pciexbar.load(Ordering::Acquire);
        let offset = address.checked_sub((register & PCIEXBAR_ADDRESS).into())?;
        (register & PCIEXBAR_ENABLE != 0 && offset < layout::ECAM_BYTES).then_some(offset)
    }

    pub(crate) fn read(&self, bridge: Bridge, offset: usize, data: &mut [u8]) {
        let registers = lock(&self.0.registers);
        registers.spaces[bridge as usize].read(offset, data);
        for (_, extension) in registers.extensions.iter().filter(|(of, _)| *of == bridge) {
            let extension = lock(extension);
            for (at, byte) in (offset..).zip(data.iter_mut()) {
                *byte = u8::try_from(at).ok().and_then(|at| extension.read(at)).unwrap_or(*byte);
            }
        }
    }

    pub(crate) fn write(&self, bridge: Bridge, offset: usize, data: &[u8]) {
        let Ok(at) = u8::try_from(offset) else { return };
        let mut registers = lock(&self.0.registers);
        registers.spaces[bridge as usize].write(offset, data);
        self.apply(&registers);
        for (_, extension) in registers.extensions.iter().filter(|(of, _)| *of == bridge) {
            lock(extension).write(at, data);
        }
    }

    fn apply(&self, registers: &Registers) {
        let [host, lpc] = &registers.spaces;
        self.0.pciexbar.store(host.read_u32(PCIEXBAR), Ordering::Release);
        self.0.pm_base.store(lpc.read_u16(PMBASE) & PMBASE_ADDRESS, Ordering::Release);
        let mut routes = [0; 8];
        for (offset, half) in PIRQ_ROUTES.into_iter().zip(routes.chunks_mut(4)) {
            lpc.read(offset, half);
        }
        self.0.lines.route_pirqs(routes);
    }

    pub(crate) fn reset(&self) {
        let mut registers = lock(&self.0.registers);
        registers.spaces.iter_mut().for_each(ConfigSpace::reset);
        self.apply(&registers);
    }

    pub(crate) fn save(&self) -> [ConfigState; 2] {
        lock(&self.0.registers).spaces.each_ref().map(ConfigSpace::save)
    }

    /// False if the state is that of another chipset.
    pub(crate) fn restore(&self, saved: &[ConfigState; 2]) -> bool {
        let mut registers = lock(&self.0.registers);
        let fits = registers.spaces.iter_mut().zip(saved).all(|(space, it)| space.restore(it));
        self.apply(&registers);
        fits
    }
}
