//! What a SCSI disk says about itself: INQUIRY data, capacity and mode pages.

use std::sync::atomic::Ordering;

use super::MAX_SECTORS;
use crate::virtio::Access;

/// Most ranges of an UNMAP, and most sectors of each.
pub(super) const UNMAP_RANGES: u32 = 16;
pub(super) const UNMAP_SECTORS: u32 = 1 << 22;
/// What an extended disk reports instead: libiscsi's tests take a higher limit for a mistake.
const EXTENDED_UNMAP_SECTORS: u32 = 1 << 20;
/// Most sectors of a WRITE SAME, which may have to be written one by one.
pub(super) const ZERO_SECTORS: u32 = 1 << 16;

const VENDOR: &[u8] = b"HOLDFAST";
const PRODUCT: &[u8] = b"DISK            ";
/// The version descriptors of SAM-3, SPC-3 and SBC-3, and their offset in the standard INQUIRY data.
const STANDARDS: [u16; 3] = [0x0060, 0x0300, 0x04c0];
const STANDARDS_AT: usize = 58;

const CACHING_PAGE: u8 = 0x08;
const CONTROL_PAGE: u8 = 0x0a;
const ALL_PAGES: u8 = 0x3f;
const ALL_SUBPAGES: u8 = 0xff;
/// The page control that asks which bits MODE SELECT can change.
const CHANGEABLE: u8 = 1;
/// Sense data has the fixed format, commands may be reordered, and the busy timeout is unlimited.
const CONTROL: [u8; 12] = [CONTROL_PAGE, 10, 0, 0x10, 0, 0, 0, 0, 0xff, 0xff, 0, 0];
/// In the third byte of the caching page.
const WRITE_CACHE_ENABLED: u8 = 0x04;

fn length_byte(length: usize) -> u8 {
    u8::try_from(length).unwrap_or(u8::MAX)
}

/// The standard INQUIRY data, or with `vital` a page of vital product data. `None`: there is no such page.
pub(super) fn inquiry(
    access: &Access,
    is_extended: bool,
    vital: bool,
    page: u8,
) -> Option<Vec<u8>> {
    if !vital {
        return (page == 0).then(|| identity(is_extended));
    }
    let serial: Vec<u8> = access.serial.iter().copied().take_while(|byte| *byte != 0).collect();
    let body = match page {
        0x00 => vec![0x00, 0x80, 0x83, 0xb0, 0xb1, 0xb2],
        0x80 => serial,
        // One vendor-specific designator, in ASCII.
        0x83 => [vec![0x02, 0x00, 0x00, length_byte(serial.len())], serial].concat(),
        0xb0 => block_limits(if is_extended { EXTENDED_UNMAP_SECTORS } else { UNMAP_SECTORS }),
        // The medium does not rotate.
        0xb1 => [vec![0, 1], vec![0; 58]].concat(),
        // Thin provisioning, by UNMAP and both forms of WRITE SAME.
        0xb2 => vec![0, 0b1110_0000, 0x02, 0],
        _ => return None,
    };
    Some([vec![0, page, 0, length_byte(body.len())], body].concat())
}

fn identity(is_extended: bool) -> Vec<u8> {
    // A disk that follows SPC-3 and queues commands.
    let header: &[u8] = &[0x00, 0x00, 0x05, 0x02, 0, 0, 0, 0x02];
    let mut data = [header, VENDOR, PRODUCT, b"1   ".as_slice()].concat();
    if is_extended {
        data.resize(STANDARDS_AT, 0);
        data.extend(STANDARDS.into_iter().flat_map(u16::to_be_bytes));
        data.resize(96, 0);
    }
    data[4] = length_byte(data.len() - 5);
    data
}

/// The body of the Block Limits page (SBC-3, 6.6.3).
fn block_limits(unmap_sectors: u32) -> Vec<u8> {
    // WRITE SAME needs a count; unmapping works best in units of 4 KiB.
    let (flags, granularity) = (1 << 24, 8);
    let words =
        [flags, MAX_SECTORS, 0, 0, unmap_sectors, UNMAP_RANGES, granularity, 0, 0, ZERO_SECTORS];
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

/// The answer to MODE SENSE, without block descriptors. `page` is bytes 2 and 3 of the command.
pub(super) fn mode(
    access: &Access,
    is_extended: bool,
    page: [u8; 2],
    long: bool,
) -> Option<Vec<u8>> {
    let (control, code, subpage) = (page[0] >> 6, page[0] & 0x3f, page[1]);
    let mut pages: Vec<u8> = Vec::new();
    if matches!(code, CACHING_PAGE | ALL_PAGES) {
        // The other page controls ask for the changeable and the default values.
        let enabled = control != 0 || access.writeback.load(Ordering::Acquire);
        pages.extend([CACHING_PAGE, 18, if enabled { WRITE_CACHE_ENABLED } else { 0 }]);
        pages.extend([0; 17]);
    }
    if is_extended && matches!(code, CONTROL_PAGE | ALL_PAGES) {
        let mut values = CONTROL;
        if control == CHANGEABLE {
            values[2..].fill(0);
        }
        pages.extend(values);
    }
    // There are no subpages. Linux asks for one of the Control page, and must not get the page itself.
    if pages.is_empty() || (is_extended && !matches!(subpage, 0 | ALL_SUBPAGES)) {
        return None;
    }
    // Write-protected, and FUA is supported.
    let flags = (u8::from(access.image.readonly()) << 7) | 0x10;
    let header = match long {
        true => vec![0, length_byte(6 + pages.len()), 0, flags, 0, 0, 0, 0],
        false => vec![length_byte(3 + pages.len()), 0, flags, 0],
    };
    Some([header, pages].concat())
}

/// Whether the write cache is enabled after a MODE SELECT with this parameter list. `None`: the list is invalid.
pub(super) fn selected_cache(
    access: &Access,
    is_extended: bool,
    list: &[u8],
    long: bool,
) -> Option<bool> {
    let at = match long {
        true => 8 + usize::from(u16::from_be_bytes([*list.get(6)?, *list.get(7)?])),
        false => 4 + usize::from(*list.get(3)?),
    };
    let mut pages = list.get(at..)?;
    // Nothing in the Control page can change, but a driver may send it back.
    if is_extended && let Some(rest) = pages.strip_prefix(CONTROL.as_slice()) {
        if rest.is_empty() {
            return Some(access.writeback.load(Ordering::Acquire));
        }
        pages = rest;
    }
    let page = pages.get(..3)?;
    (page[0] & 0x3f == CACHING_PAGE).then_some(page[2] & WRITE_CACHE_ENABLED != 0)
}
