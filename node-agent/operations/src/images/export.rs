//! Converts a disk to the compressed VMDK format that an OVA holds.

use std::ops::Range;

use vmm_core::virtio::Image;

use super::qemu_img::{self, QEMU_IMG};
use super::{Progress, Staged, io_failure};
use crate::failure::Failure;
use crate::storage::Pool;

/// The bytes that one word of [`Image::holes`] covers: 64 pages.
const PIECE: usize = 256 << 10;

/// Converts a locked disk to a streamOptimized VMDK in `pool`. `name` is for messages. With
/// `data`, only these ranges are read.
pub(crate) fn to_vmdk(
    pool: &Pool,
    disk: &Image,
    data: Option<&[Range<u64>]>,
    name: &str,
    progress: &Progress,
) -> Result<Staged, Failure> {
    // `qemu-img` is confined to staged files, and must not get a VM's disk.
    let raw = copy(pool, disk, data, name, progress)?;
    let (vmdk, size) = (pool.stage()?, disk.sectors() * 512);
    let (source, target) =
        (format!("json:{}", qemu_img::image("raw", &raw)), vmdk.descriptor_path());
    let options = "subformat=streamOptimized,adapter_type=lsilogic";
    let arguments = [
        "convert",
        "-p",
        "-f",
        "raw",
        "-O",
        "vmdk",
        "-o",
        options,
        source.as_str(),
        target.as_str(),
    ];
    let mut percent = 0;
    QEMU_IMG.spawn(name, &arguments, &[&raw], Some(&vmdk))?.lines(|line| {
        let whole = line.trim_start_matches([' ', '(']).split('.').next();
        percent = whole.and_then(|whole| whole.parse::<u64>().ok()).unwrap_or(percent).min(100);
        vmdk.check_room().map_err(io_failure)?;
        progress.report("compressing", name, size / 100 * percent, Some(size))
    })?;
    Ok(vmdk)
}

fn copy(
    pool: &Pool,
    disk: &Image,
    data: Option<&[Range<u64>]>,
    name: &str,
    progress: &Progress,
) -> Result<Staged, Failure> {
    let (raw, size) = (pool.stage()?, disk.sectors() * 512);
    // A block device does not report holes.
    let holes = if data.is_some() { Vec::new() } else { disk.holes().unwrap_or_default() };
    let mut piece = vec![0; PIECE];
    let whole = 0..size;
    let ranges = data.unwrap_or(std::slice::from_ref(&whole)).iter();
    let pieces =
        ranges.flat_map(|range| range.clone().step_by(PIECE).map(|at| (at, range.end - at)));
    for (index, (offset, left)) in pieces.enumerate() {
        if holes.get(index) == Some(&u64::MAX) {
            continue;
        }
        progress.report("reading", name, offset, Some(size))?;
        let piece = &mut piece[..usize::try_from(left).unwrap_or(PIECE).min(PIECE)];
        disk.read_at(offset, piece).map_err(io_failure)?;
        raw.write_at(piece, offset).map_err(io_failure)?;
    }
    raw.file().set_len(size).map_err(io_failure)?;
    Ok(raw)
}
