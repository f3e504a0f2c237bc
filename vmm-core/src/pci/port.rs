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

#[derive(Debug)]
pub(super) struct RootPort(PciConfig);

impl RootPort {
    pub(super) fn new(number: u8) -> Self {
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
        // Offset, value and writable bits of the registers of 16 bits that are not zero.
        let registers: [(usize, u16, u16); 10] = [
            (0x02, 0x0042, 0),                 // version 2, root port, no slot
            (0x04, 0x8000, 0),                 // role-based error reporting
            (0x08, 0, 0x78ff),                 // device control
            (0x0c, 0x0011, 0),                 // 2.5 GT/s, one lane
            (0x0e, u16::from(number) << 8, 0), // port number
            (0x10, 0, 0x00c3),                 // link control
            (0x12, 0x2011, 0),                 // the link is up
            (0x1a, 0x0040, 0),                 // presence detected
            (0x1c, 0, 0x000f),                 // root control
            (0x2c, 0x0002, 0),                 // supported link speeds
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
