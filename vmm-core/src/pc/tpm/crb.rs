//! The registers of a TPM's Command Response Buffer interface, for locality 0 and without an
//! interrupt (TCG PC Client Platform TPM Profile, section 6.5).

use serde::{Deserialize, Serialize};

use super::{NAME, VERSION};
use crate::bus::BusDevice;
use crate::pc::{Device, DeviceState};
use crate::virtio::DeviceError;

const LOC_STATE: usize = 0x00;
const LOC_CTRL: usize = 0x08;
const LOC_STS: usize = 0x0c;
const INTF_ID: usize = 0x30;
const INTF_VENDOR: usize = 0x34;
const CTRL_REQ: usize = 0x40;
const CTRL_STS: usize = 0x44;
const CTRL_START: usize = 0x4c;
const CMD_SIZE: usize = 0x58;
const CMD_ADDRESS: usize = 0x5c;
const RSP_SIZE: usize = 0x64;
const RSP_ADDRESS: usize = 0x68;
const BUFFER: usize = 0x80;

/// The buffer for commands and responses fills the rest of the page.
pub(super) const BUFFER_BYTES: u32 = 0xf80;
const BUFFER_ADDRESS: u32 = 0xfed4_0080;

/// `tpmRegValidSts` and `tpmEstablished`.
const VALID: u32 = 1 << 7 | 1;
/// Type and version 1 (CRB), transfers of 64 bytes, CRB supported and selected.
const INTERFACE: u32 = 1 | 1 << 4 | 3 << 11 | 1 << 14 | 1 << 17;
/// Device 1 of IBM, which swtpm reports as its manufacturer.
const VENDOR: u32 = 1 << 16 | 0x1014;

/// The registers. They are their own saved state.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Crb {
    is_granted: bool,
    is_idle: bool,
    /// The buffer holds a command that has no response yet.
    is_started: bool,
    buffer: Vec<u8>,
}

impl Default for Crb {
    fn default() -> Self {
        let buffer = vec![0; BUFFER_BYTES as usize];
        Self { is_granted: false, is_idle: true, is_started: false, buffer }
    }
}

impl Crb {
    /// The buffer, if the guest waits for the response to the command in it.
    pub(super) fn command(&self) -> Option<&[u8]> {
        self.is_started.then_some(self.buffer.as_slice())
    }

    pub(super) fn respond(&mut self, response: &[u8]) {
        self.buffer.iter_mut().zip(response).for_each(|(to, from)| *to = *from);
        self.is_started = false;
    }

    fn register(&self, offset: usize) -> u32 {
        match offset {
            LOC_STATE => VALID | u32::from(self.is_granted) << 1,
            LOC_STS => self.is_granted.into(),
            INTF_ID => INTERFACE,
            INTF_VENDOR => VENDOR,
            CTRL_STS => u32::from(self.is_idle) << 1,
            CTRL_START => self.is_started.into(),
            CMD_SIZE | RSP_SIZE => BUFFER_BYTES,
            CMD_ADDRESS | RSP_ADDRESS => BUFFER_ADDRESS,
            _ => 0,
        }
    }
}

impl Device for Crb {
    fn name(&self) -> &'static str {
        NAME
    }

    fn reset(&mut self) {
        *self = Self::default();
    }

    fn save(&self) -> Result<DeviceState, DeviceError> {
        DeviceState::encode(NAME, VERSION, self)
    }

    fn restore(&mut self, state: &DeviceState) -> Result<(), DeviceError> {
        let saved: Self = state.decode(NAME, VERSION)?;
        if saved.buffer.len() != BUFFER_BYTES as usize {
            return Err(DeviceState::invalid(NAME, "its buffer has another size"));
        }
        *self = saved;
        Ok(())
    }
}

impl BusDevice for Crb {
    fn read(&mut self, offset: u64, data: &mut [u8]) {
        let offset = usize::try_from(offset).unwrap_or(usize::MAX);
        for (index, byte) in data.iter_mut().enumerate() {
            let at = offset.saturating_add(index);
            *byte = match at.checked_sub(BUFFER) {
                Some(at) => self.buffer.get(at).copied().unwrap_or(0xff),
                None => self.register(at - at % 4).to_le_bytes()[at % 4],
            };
        }
    }

    /// Requests take effect at once. A command cannot be cancelled, which the profile allows.
    fn write(&mut self, offset: u64, data: &[u8]) {
        let (Ok(offset), Some(bits)) = (usize::try_from(offset), data.first()) else { return };
        match offset {
            LOC_CTRL if bits & 1 != 0 => self.is_granted = true,
            LOC_CTRL if bits & 2 != 0 => self.is_granted = false,
            CTRL_REQ if bits & 1 != 0 => self.is_idle = false,
            CTRL_REQ if bits & 2 != 0 => self.is_idle = true,
            CTRL_START if bits & 1 != 0 => self.is_started = true,
            BUFFER.. if !self.is_started => {
                let buffer = self.buffer.iter_mut().skip(offset - BUFFER);
                buffer.zip(data).for_each(|(to, from)| *to = *from);
            }
            _ => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(crb: &Crb, offset: u64) -> u64 {
        let mut data = [0; 8];
        crb.clone().read(offset, &mut data);
        u64::from_le_bytes(data)
    }

    #[test]
    fn a_driver_finds_the_interface_and_gets_the_locality() {
        let mut crb = Crb::default();
        assert_eq!(read(&crb, 0x30), 0x0001_1014_0002_5811);
        assert_eq!(read(&crb, 0x58), 0xfed4_0080_0000_0f80);
        assert_eq!(read(&crb, 0x68), 0xfed4_0080);
        assert_eq!((read(&crb, 0), read(&crb, 0x40)), (0x81, 2 << 32));
        crb.write(0x08, &[1, 0, 0, 0]);
        crb.write(0x40, &[1, 0, 0, 0]);
        assert_eq!((read(&crb, 0), read(&crb, 0x0c), read(&crb, 0x40)), (0x83, 1, 0));
        crb.write(0x08, &[2]);
        assert_eq!(read(&crb, 0), 0x81);
    }

    #[test]
    fn a_started_command_cannot_be_changed() {
        let mut crb = Crb::default();
        crb.write(0x80, &[1]);
        crb.write(0xfff, &[2; 8]);
        assert_eq!(crb.command(), None);
        crb.write(0x4c, &[1]);
        crb.write(0x80, &[9]);
        assert_eq!((crb.command().unwrap()[0], read(&crb, 0x4c)), (1, 1));
        crb.respond(&[7]);
        assert_eq!((read(&crb, 0x80), read(&crb, 0x4c)), (7, 0));
        assert_eq!(read(&crb, 0xfff), 0xffff_ffff_ffff_ff02);
    }
}
