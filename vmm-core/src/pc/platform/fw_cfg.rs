//! The firmware configuration device with its DMA interface.
//!
//! ```text
//! +0  selector (16 bit, little-endian)
//! +1  data (8 bit): the next byte of the selected item; zeroes past its end
//! +4  address of a DMA descriptor (64 bit, big-endian): writing the low half starts the transfer
//! ```
//! The items are part of the saved state. Firmware that is migrated while it reads them gets the rest of the same bytes,
//! although the target has other option ROMs.
//!
//! Facts: QEMU's docs/specs/fw_cfg.rst.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use vm_memory::{Bytes, GuestAddress};

use super::smi;
use crate::legacy::fw_cfg::padded;
use crate::memory::GuestMemory;

const SIGNATURE: u16 = 0x00;
const FEATURES: u16 = 0x01;
const DIRECTORY: u16 = 0x19;
const FIRST_FILE: u16 = 0x20;
/// The data port and DMA.
const BOTH_INTERFACES: u32 = 0b11;
const DMA_SIGNATURE: [u8; 8] = *b"QEMU CFG";

const DMA_ERROR: u32 = 1;
const DMA_READ: u32 = 2;
const DMA_SKIP: u32 = 4;
const DMA_SELECT: u32 = 8;
const DMA_WRITE: u32 = 16;
/// The most zeroes that one transfer reads past the end of an item.
const PADDING_MAX: usize = 64 << 10;

/// What firmware has done that its machine must act on.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Request {
    /// It has started the transfer with the descriptor at this address: see [`FwCfg::transfer`].
    Transfer(u64),
    /// It has selected an item.
    Selected,
}

/// The device. It is also its own saved state, in which every value is valid.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct FwCfg {
    items: BTreeMap<u16, Vec<u8>>,
    keys: BTreeMap<String, u16>,
    /// The item that firmware may write, besides its request for SMI features.
    writable: Option<u16>,
    selected: u16,
    offset: usize,
    dma_high: u32,
}

impl FwCfg {
    /// Replaces all items. A reader keeps its position.
    pub(super) fn fill(
        &mut self,
        numbered: Vec<(u16, Vec<u8>)>,
        files: BTreeMap<String, Vec<u8>>,
        writable: &str,
    ) {
        self.items = numbered.into_iter().collect();
        self.keys.clear();
        let mut directory = u32::try_from(files.len()).unwrap_or(0).to_be_bytes().to_vec();
        for (key, (name, content)) in (FIRST_FILE..).zip(files) {
            directory.extend(u32::try_from(content.len()).unwrap_or(0).to_be_bytes());
            directory.extend(key.to_be_bytes());
            directory.extend([0; 2]);
            directory.extend(padded::<56>(&name));
            self.items.insert(key, content);
            self.keys.insert(name, key);
        }
        self.items.insert(SIGNATURE, b"QEMU".to_vec());
        self.items.insert(FEATURES, BOTH_INTERFACES.to_le_bytes().to_vec());
        self.items.insert(DIRECTORY, directory);
        self.writable = self.keys.get(writable).copied();
    }

    pub(super) fn file(&mut self, name: &str) -> Option<&mut Vec<u8>> {
        self.items.get_mut(self.keys.get(name)?)
    }

    pub(super) fn content(&self, name: &str) -> Option<&[u8]> {
        self.items.get(self.keys.get(name)?).map(Vec::as_slice)
    }

    /// Replaces a numbered item.
    pub(super) fn set(&mut self, key: u16, content: Vec<u8>) {
        self.items.insert(key, content);
    }

    pub(super) fn is_selected(&self, name: &str) -> bool {
        self.keys.get(name) == Some(&self.selected)
    }

    pub(super) fn read(&mut self, offset: u64, data: &mut [u8]) {
        data.fill(0);
        match (usize::try_from(offset).unwrap_or(usize::MAX), data) {
            (1, [byte]) => {
                *byte = self.rest().first().copied().unwrap_or(0);
                self.offset = self.offset.saturating_add(1);
            }
            (offset @ 4.., data) => {
                let signature = DMA_SIGNATURE.iter().skip(offset - 4);
                data.iter_mut().zip(signature).for_each(|(to, from)| *to = *from);
            }
            _ => {}
        }
    }

    pub(super) fn write(&mut self, offset: u64, data: &[u8]) -> Option<Request> {
        match (offset, data) {
            (0, &[low, high]) => {
                (self.selected, self.offset) = (u16::from_le_bytes([low, high]), 0);
                Some(Request::Selected)
            }
            (4, &[a, b, c, d]) => {
                self.dma_high = u32::from_be_bytes([a, b, c, d]);
                None
            }
            (8, &[a, b, c, d]) => {
                let high = u64::from(std::mem::take(&mut self.dma_high)) << 32;
                Some(Request::Transfer(high | u64::from(u32::from_be_bytes([a, b, c, d]))))
            }
            _ => None,
        }
    }

    /// Does what the descriptor at `address` says. `selected` is called between a selection and the transfer. True if
    /// firmware has written to the selected item.
    pub(super) fn transfer(
        &mut self,
        memory: &GuestMemory,
        address: u64,
        selected: impl FnOnce(&mut Self),
    ) -> bool {
        let mut descriptor = [0; 16];
        if memory.read_slice(&mut descriptor, GuestAddress(address)).is_err() {
            return false;
        }
        let [a, b, c, d, e, f, g, h, buffer @ ..] = descriptor;
        let control = u32::from_be_bytes([a, b, c, d]);
        let length = u32::from_be_bytes([e, f, g, h]) as usize;
        let buffer = GuestAddress(u64::from_be_bytes(buffer));
        if control & DMA_SELECT != 0 {
            (self.selected, self.offset) = (u16::from_be_bytes([a, b]), 0);
            selected(self);
        }
        let is_write = control & (DMA_READ | DMA_WRITE) == DMA_WRITE;
        let is_done = match control & DMA_READ {
            0 if is_write => self.copy_in(memory, buffer, length),
            0 => true,
            _ => self.copy_out(memory, buffer, length),
        };
        if control & (DMA_READ | DMA_WRITE | DMA_SKIP) != 0 {
            self.offset = self.offset.saturating_add(length);
        }
        let status = if is_done { 0 } else { DMA_ERROR };
        memory.write_slice(&status.to_be_bytes(), GuestAddress(address)).is_ok()
            && is_write
            && is_done
    }

    fn rest(&self) -> &[u8] {
        self.items.get(&self.selected).and_then(|item| item.get(self.offset..)).unwrap_or_default()
    }

    fn copy_out(&self, memory: &GuestMemory, buffer: GuestAddress, length: usize) -> bool {
        let rest = self.rest();
        if length > rest.len() + PADDING_MAX {
            return false;
        }
        let mut bytes = rest[..length.min(rest.len())].to_vec();
        bytes.resize(length, 0);
        bytes.is_empty() || memory.write_slice(&bytes, buffer).is_ok()
    }

    fn copy_in(&mut self, memory: &GuestMemory, buffer: GuestAddress, length: usize) -> bool {
        let is_writable = self.writable == Some(self.selected) || smi::is_writable(self);
        let range = self.offset..self.offset.saturating_add(length);
        let item = self.items.get_mut(&self.selected).filter(|_| is_writable);
        let part = item.and_then(|item| item.get_mut(range));
        part.is_some_and(|part| memory.read_slice(part, buffer).is_ok())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const DESCRIPTOR: u64 = 0x1000;
    const BUFFER: u64 = 0x2000;

    /// The status of a transfer.
    fn dma(device: &mut FwCfg, memory: &GuestMemory, control: u32, length: u32) -> u32 {
        let bytes = [&control.to_be_bytes()[..], &length.to_be_bytes(), &BUFFER.to_be_bytes()];
        memory.write_slice(&bytes.concat(), GuestAddress(DESCRIPTOR)).unwrap();
        assert_eq!(device.write(8, &[0, 0, 0x10, 0]), Some(Request::Transfer(DESCRIPTOR)));
        device.transfer(memory, DESCRIPTOR, |_| {});
        u32::from_be(memory.read_obj(GuestAddress(DESCRIPTOR)).unwrap())
    }

    #[test]
    fn dma_reads_skips_and_writes_only_the_writable_file() {
        let memory = crate::memory::create(1 << 20, 0).unwrap();
        let mut device = FwCfg::default();
        let files = [("a".to_owned(), vec![1, 2, 3]), ("b".to_owned(), vec![0; 2])];
        device.fill(Vec::new(), files.into(), "b");
        let mut signature = [0; 4];
        device.read(8, &mut signature);
        assert_eq!(&signature, b" CFG");

        let (a, b) = ((0x20 << 16) | DMA_SELECT, (0x21 << 16) | DMA_SELECT);
        memory.write_obj(u32::MAX, GuestAddress(BUFFER)).unwrap();
        assert_eq!(dma(&mut device, &memory, a | DMA_SKIP, 1), 0);
        assert_eq!(dma(&mut device, &memory, DMA_READ, 3), 0);
        assert_eq!(memory.read_obj::<u32>(GuestAddress(BUFFER)).unwrap(), 0xff00_0302);
        assert_eq!(dma(&mut device, &memory, a | DMA_READ, u32::MAX), DMA_ERROR);

        assert_eq!(dma(&mut device, &memory, a | DMA_WRITE, 2), DMA_ERROR);
        assert_eq!(dma(&mut device, &memory, b | DMA_WRITE, 3), DMA_ERROR);
        assert_eq!(dma(&mut device, &memory, b | DMA_WRITE, 2), 0);
        assert_eq!(*device.file("b").unwrap(), [2, 3]);
    }
}
