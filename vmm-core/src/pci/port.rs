//! A PCIe root port: a bridge to the bus of one device, with a link that is always up.
//!
//! Its windows only store their values: the bus decodes the BARs behind it by themselves. A Q35
//! machine has at least one port, since FreeBSD uses MSI only if it has seen a PCIe capability.
//!
//! Facts: PCI-to-PCI Bridge 1.2 §3.2; PCIe 4.0 §7.5.3.

use super::header::HEADER_TYPE;
use super::{Identity, PciConfig, PciFunction};
use crate::pc::{Device, DeviceState};
use crate::virtio::DeviceError;

/// Primary, secondary and subordinate bus number.
pub(super) const BUS_NUMBERS: usize = 0x18;
pub(super) const IO_WINDOW: usize = 0x1c;
pub(super) const MEMORY_WINDOW: usize = 0x20;
/// Base and limit, then the upper halves of both.
pub(super) const PREFETCHABLE_WINDOW: usize = 0x24;
const BRIDGE_CONTROL: usize = 0x3e;

const NAME: &str = "root-port";

/// What a root port reports of its link. GPU drivers choose their clocks and features by it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Link {
    /// The PCIe generation: 1 is 2.5 GT/s.
    speed: u16,
    lanes: u16,
    /// The AtomicOps that the port completes: bits 0 to 2 for 32, 64 and 128 bits.
    atomics: u16,
}

impl Link {
    /// One lane at 2.5 GT/s, without AtomicOps.
    pub(crate) const SLOWEST: Self = Self { speed: 1, lanes: 1, atomics: 0 };

    /// The best link of a device with this Link Capabilities register, which is 0 if it has no link.
    pub(crate) fn new(capabilities: u32, atomics: u32) -> Self {
        let field = |value: u32| u16::try_from(value).unwrap_or_default();
        Self {
            speed: field(capabilities & 0xf).clamp(1, 6),
            lanes: field((capabilities >> 4) & 0x3f).clamp(1, 32),
            atomics: field(atomics & 7),
        }
    }
}

#[derive(Debug)]
pub(super) struct RootPort(PciConfig);

impl RootPort {
    pub(super) fn new(number: u8, link: Link) -> Self {
        let mut config = PciConfig::new(Identity {
            vendor: 0x1b36,
            device: 0x000c,
            revision: 0,
            class: [0x06, 0x04, 0x00],
            subsystem_vendor: 0,
            subsystem: 0,
        });
        config.set(HEADER_TYPE, &[1]);
        config.add_intx();
        config.allow(BUS_NUMBERS, &[0xff; 3]);
        config.allow(IO_WINDOW, &[0xf0; 2]);
        config.allow(MEMORY_WINDOW, &[0xf0, 0xff, 0xf0, 0xff]);
        config.set(PREFETCHABLE_WINDOW, &[1, 0, 1, 0]);
        config.allow(PREFETCHABLE_WINDOW, &[0xf0, 0xff, 0xf0, 0xff]);
        config.allow(PREFETCHABLE_WINDOW + 4, &[0xff; 8]);
        config.allow(BRIDGE_CONTROL, &[0x5f, 0]);

        let (mut body, mut writable) = ([0; 0x3c], [0; 0x3c]);
        let trained = (link.lanes << 4) | link.speed;
        // A faster port must be able to report that its link is active, and has a target speed.
        let (reports, target) = if link.speed > 1 { (0x10, link.speed) } else { (0, 0) };
        let (port, speeds) = (u16::from(number) << 8, (2_u16 << link.speed) - 2);
        // Offset, value and writable bits of the registers of 16 bits that are not zero.
        let registers: [(usize, u16, u16); 12] = [
            (0x02, 0x0042, 0),            // version 2, root port, no slot
            (0x04, 0x8000, 0),            // role-based error reporting
            (0x08, 0, 0x78ff),            // device control
            (0x0c, trained, 0),           // highest speed and width
            (0x0e, port | reports, 0),    // port number
            (0x10, 0, 0x00c3),            // link control
            (0x12, 0x2000 | trained, 0),  // the link is up
            (0x1a, 0x0040, 0),            // presence detected
            (0x1c, 0, 0x000f),            // root control
            (0x24, link.atomics << 7, 0), // AtomicOp completer
            (0x2c, speeds, 0),            // supported link speeds
            (0x30, target, 0),            // target link speed
        ];
        for (offset, value, mask) in registers {
            body[offset..offset + 2].copy_from_slice(&value.to_le_bytes());
            writable[offset..offset + 2].copy_from_slice(&mask.to_le_bytes());
        }
        config.add_capability(0x10, &body[2..], &writable[2..]);
        Self(config)
    }
}

impl Device for RootPort {
    fn name(&self) -> &'static str {
        NAME
    }

    fn reset(&mut self) {}

    fn save(&self) -> Result<DeviceState, DeviceError> {
        DeviceState::encode(NAME, 1, &())
    }

    fn restore(&mut self, state: &DeviceState) -> Result<(), DeviceError> {
        state.decode(NAME, 1)
    }
}

impl PciFunction for RootPort {
    fn config(&self) -> &PciConfig {
        &self.0
    }

    fn config_mut(&mut self) -> &mut PciConfig {
        &mut self.0
    }

    fn read_bar(&mut self, _: usize, _: u64, _: &mut [u8]) {}

    fn write_bar(&mut self, _: usize, _: u64, _: &[u8]) {}
}
