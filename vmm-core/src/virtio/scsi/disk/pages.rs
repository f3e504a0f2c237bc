//! What a SCSI disk says about itself: INQUIRY data, capacity and mode pages.

use std::sync::atomic::Ordering;

use super::MAX_SECTORS;
use crate::virtio::Access;

/// Most ranges of an UNMAP, and most sectors of each.
pub(super) const UNMAP_RANGES: u32 = 16;
pub(super) const UNMAP_SECTORS: u32 = 1 << 22;
/// Most sectors of a WRITE SAME, which may have to be written one by one.
pub(super) const ZERO_SECTORS: u32 = 1 << 16;

const VENDOR: &[u8] = b"HOLDFAST";
const PRODUCT: &[u8] = b"DISK            ";

const CACHING_PAGE: u8 = 0x08;
const ALL_PAGES: u8 = 0x3f;
/// In the third byte of the caching page.
const WRITE_CACHE_ENABLED: u8 = 0x04;

fn length_byte(length: usize) -> u8 {
    u8::try_from(length).unwrap_or(u8::MAX)
}

/// The standard INQUIRY data, or with `vital` a page of vital product data. `None`: there is no such page.
pub(super) fn inquiry(access: &Access, vital: bool, page: u8) -> Option<Vec<u8>> {
    if !vital {
        // A disk that follows SPC-3 and queues commands.
        let header: &[u8] = &[0x00, 0x00, 0x05, 0x02, 31, 0, 0, 0x02];
        return (page == 0).then(|| [header, VENDOR, PRODUCT, b"1   ".as_slice()].concat());
    }
    let serial: Vec<u8> = access.serial.iter().copied().take_while(|byte| *byte != 0).collect();
    let body = match page {
        0x00 => vec![0x00, 0x80, 0x83, 0xb0, 0xb1, 0xb2],
        0x80 => serial,
        // One vendor-specific designator, in ASCII.
        0x83 => [vec![0x02, 0x00, 0x00, length_byte(serial.len())], serial].concat(),
        0xb0 => block_limits(),
        // The medium does not rotate.
        0xb1 => [vec![0, 1], vec![0; 58]].concat(),
        // Thin provisioning, by UNMAP and both forms of WRITE SAME.
        0xb2 => vec![0, 0b1110_0000, 0x02, 0],
        _ => return None,
    };
    Some([vec![0, page, 0, length_byte(body.len())], body].concat())
}

/// The body of the Block Limits page (SBC-3, 6.6.3).
fn block_limits() -> Vec<u8> {
    // WRITE SAME needs a count; unmapping works best in units of 4 KiB.
    let (flags, granularity) = (1 << 24, 8);
    let words =
        [flags, MAX_SECTORS, 0, 0, UNMAP_SECTORS, UNMAP_RANGES, granularity, 0, 0, ZERO_SECTORS];
    let mut body: Vec<u8> = words.into_iter().flat_map(u32::to_be_bytes).collect();
    body.resize(60, 0);
    body
}

fn last_sector(access: &Access) -> u64 {
    access.image.sectors().saturating_sub(1)
}

/// A disk that is too large for this form reports the largest number.
pub(super) fn capacity_10(access: &Access) -> Vec<u8> {
    let last = u32::try_from(last_sector(access)).unwrap_or(u32::MAX);
    [last.to_be_bytes(), 512_u32.to_be_bytes()].concat()
}

pub(super) fn capacity_16(access: &Access) -> Vec<u8> {
    let mut answer = last_sector(access).to_be_bytes().to_vec();
    answer.extend(512_u32.to_be_bytes());
    // Logical block provisioning is enabled.
    answer.extend([0, 0, 0x80]);
    answer.resize(32, 0);
    answer
}

/// The answer to MODE SENSE, without block descriptors. `page` includes the page control bits.
pub(super) fn mode(access: &Access, page: u8, long: bool) -> Option<Vec<u8>> {
    if !matches!(page & 0x3f, CACHING_PAGE | ALL_PAGES) {
        return None;
    }
    // The other page controls ask for the changeable and the default values.
    let enabled = page >> 6 != 0 || access.writeback.load(Ordering::Acquire);
    // Write-protected, and FUA is supported.
    let flags = (u8::from(access.image.readonly()) << 7) | 0x10;
    let mut answer = if long { vec![0, 26, 0, flags, 0, 0, 0, 0] } else { vec![23, 0, flags, 0] };
    answer.extend([CACHING_PAGE, 18, if enabled { WRITE_CACHE_ENABLED } else { 0 }]);
    answer.extend([0; 17]);
    Some(answer)
}

/// Whether the parameter list of a MODE SELECT enables the write cache. `None`: it has no caching page.
pub(super) fn selected_cache(list: &[u8], long: bool) -> Option<bool> {
    let at = match long {
        true => 8 + usize::from(u16::from_be_bytes([*list.get(6)?, *list.get(7)?])),
        false => 4 + usize::from(*list.get(3)?),
    };
    let page = list.get(at..at + 3)?;
    (page[0] & 0x3f == CACHING_PAGE).then_some(page[2] & WRITE_CACHE_ENABLED != 0)
}
