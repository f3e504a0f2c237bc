//! Where the registers are, and the capabilities that tell the driver.

use crate::pci::ConfigSpace;

/// Bytes of BAR 0.
pub(crate) const BAR_BYTES: u32 = 0x8000;

pub(super) const COMMON: u64 = 0x0000;
pub(super) const ISR: u64 = 0x1000;
pub(super) const DEVICE: u64 = 0x2000;
pub(super) const DOORBELLS: u64 = 0x3000;
pub(super) const TABLE: u64 = 0x4000;
pub(super) const PENDING: u64 = 0x5000;
pub(super) const AREA_BYTES: u64 = 0x1000;
/// Distance of two doorbells (`notify_off_multiplier`).
pub(super) const DOORBELL_STEP: u32 = 4;

const CAPABILITY_VENDOR: u8 = 0x09;
const CAPABILITY_MSIX: u8 = 0x11;

/// Adds the MSI-X and virtio capabilities; gives the offsets of MSI-X and of PCI access.
pub(super) fn add_capabilities(config: &mut ConfigSpace, vectors: u16) -> (usize, usize) {
    let mut msix = [0; 10];
    msix[..2].copy_from_slice(&(vectors - 1).to_le_bytes());
    msix[2..6].copy_from_slice(&le32(TABLE));
    msix[6..].copy_from_slice(&le32(PENDING));
    let mut writable = [0; 10];
    writable[1] = 0xc0;
    let msix_capability = config.add_capability(CAPABILITY_MSIX, &msix, &writable);

    // cfg_type, offset and length of each structure (virtio 1.2 §4.1.4).
    for (kind, offset) in [(1, COMMON), (3, ISR), (4, DEVICE)] {
        let body = structure(kind, offset, &[]);
        config.add_capability(CAPABILITY_VENDOR, &body, &vec![0; body.len()]);
    }
    let doorbells = structure(2, DOORBELLS, &DOORBELL_STEP.to_le_bytes());
    config.add_capability(CAPABILITY_VENDOR, &doorbells, &vec![0; doorbells.len()]);

    let mut access = structure(5, 0, &[0; 4]);
    access[10..14].fill(0); // no length until the driver sets one
    let mut writable = vec![0; access.len()];
    writable[2] = 0xff; // bar
    writable[6..].fill(0xff); // offset, length, data
    let access_capability = config.add_capability(CAPABILITY_VENDOR, &access, &writable);
    (msix_capability, access_capability)
}

/// A `struct virtio_pci_cap` behind its first two bytes, in BAR 0, with what follows it.
fn structure(kind: u8, offset: u64, more: &[u8]) -> Vec<u8> {
    let length = u8::try_from(16 + more.len()).unwrap_or(u8::MAX);
    let mut body = vec![length, kind, 0, 0, 0, 0];
    body.extend_from_slice(&le32(offset));
    body.extend_from_slice(&le32(AREA_BYTES));
    body.extend_from_slice(more);
    body
}

fn le32(value: u64) -> [u8; 4] {
    u32::try_from(value).unwrap_or(0).to_le_bytes()
}
