//! The kernel's answers about a function that vary in length. Each is read as words of 32 bits.

use vfio_bindings::bindings::vfio::{
    VFIO_DEVICE_INFO_CAP_PCI_ATOMIC_COMP, VFIO_PCI_NUM_REGIONS, VFIO_REGION_INFO_CAP_TYPE,
    VFIO_REGION_SUBTYPE_INTEL_IGD_OPREGION, VFIO_REGION_TYPE_PCI_VENDOR_TYPE,
};

use super::host::{DEVICE_GET_REGION_INFO, HostFunction, Region, ioctl};

// linux/vfio.h
const DEVICE_GET_INFO: libc::c_ulong = 0x3b6b;
const DEVICE_GET_PCI_HOT_RESET_INFO: libc::c_ulong = 0x3b70;

/// Enough for the 256 functions of a bus.
const ANSWER_BYTES: u32 = 4096;
const INTEL: u32 = 0x8086;

/// `index` is the third word of the request.
fn ask(host: &HostFunction, request: libc::c_ulong, index: u32) -> Option<Vec<u32>> {
    let mut words = vec![ANSWER_BYTES, 0, index];
    words.resize(ANSWER_BYTES as usize / 4, 0);
    // SAFETY: each request of this file takes a struct that begins with its size, and writes no more.
    unsafe { ioctl(&host.file, request, words.as_mut_ptr().cast()) }.ok()?;
    Some(words)
}

/// What follows the header of a capability. The word at `pointer` has the offset of the first one.
fn capability(words: &[u32], pointer: usize, id: u32) -> Option<&[u32]> {
    let mut at = pointer;
    let mut next = *words.get(pointer)? as usize / 4;
    while next > at {
        at = next;
        let [header, offset, body @ ..] = words.get(at..)? else { return None };
        if header & 0xffff == id {
            return Some(body);
        }
        next = *offset as usize / 4;
    }
    None
}

/// The AtomicOps of this function that the host completes: bits 0 to 2 for 32, 64 and 128 bits.
pub(super) fn atomics(host: &HostFunction) -> u32 {
    ask(host, DEVICE_GET_INFO, 0).and_then(|words| parse_atomics(&words)).unwrap_or(0)
}

/// `struct vfio_device_info`: argsz, flags, num_regions, num_irqs, cap_offset.
fn parse_atomics(words: &[u32]) -> Option<u32> {
    capability(words, 4, VFIO_DEVICE_INFO_CAP_PCI_ATOMIC_COMP)?.first().copied()
}

/// The OpRegion, if the function is Intel's integrated GPU.
pub(super) fn opregion(host: &HostFunction) -> Option<Region> {
    let regions = *ask(host, DEVICE_GET_INFO, 0)?.get(2)?;
    (VFIO_PCI_NUM_REGIONS..regions)
        .find_map(|index| parse_opregion(&ask(host, DEVICE_GET_REGION_INFO, index)?))
}

/// `struct vfio_region_info`: argsz, flags, index, cap_offset, then size and offset of 64 bits.
fn parse_opregion(words: &[u32]) -> Option<Region> {
    let kind = [VFIO_REGION_TYPE_PCI_VENDOR_TYPE | INTEL, VFIO_REGION_SUBTYPE_INTEL_IGD_OPREGION];
    let wide =
        |at: usize| Some(u64::from(*words.get(at)?) | (u64::from(*words.get(at + 1)?) << 32));
    let region = Region { bytes: wide(4)?, offset: wide(6)?, is_mappable: false };
    capability(words, 3, VFIO_REGION_INFO_CAP_TYPE)?.starts_with(&kind).then_some(region)
}

/// The addresses of the functions that a reset of this one's bus reaches. None if the bus has no reset.
pub(super) fn bus_reset_scope(host: &HostFunction) -> Vec<String> {
    ask(host, DEVICE_GET_PCI_HOT_RESET_INFO, 0).map(|words| parse_scope(&words)).unwrap_or_default()
}

/// `struct vfio_pci_hot_reset_info`: argsz, flags, count, then a group and an address for each.
fn parse_scope(words: &[u32]) -> Vec<String> {
    let [_, _, count, functions @ ..] = words else { return Vec::new() };
    let address = |word: &u32| {
        let [.., bus, place] = word.to_le_bytes();
        format!("{:04x}:{bus:02x}:{:02x}.{}", word & 0xffff, place >> 3, place & 7)
    };
    functions.iter().skip(1).step_by(2).take(*count as usize).map(address).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_kernels_answers_are_decoded() {
        // Another capability comes first.
        assert_eq!(
            parse_atomics(&[48, 0x83, 9, 5, 24, 0, 0x1_0001, 32, 0x1_0005, 0, 3, 0]),
            Some(3)
        );
        assert_eq!(parse_atomics(&[20, 3, 9, 5, 0, 0, 0, 0]), None);

        let region =
            |subtype| [48, 9, 9, 32, 0x2000, 0, 0, 0x900, 0x1_0002, 0, 0x8000_8086, subtype];
        let found = parse_opregion(&region(1)).unwrap();
        assert_eq!((found.offset, found.bytes), (9 << 40, 0x2000));
        assert!(parse_opregion(&region(2)).is_none(), "that is the host bridge");

        let scope = parse_scope(&[28, 0, 2, 14, 0x0041_0000, 15, 0xf9af_0001, 0, 0]);
        assert_eq!(scope, ["0000:41:00.0", "0001:af:1f.1"]);
    }
}
