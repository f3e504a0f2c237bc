//! A guest that writes the number `n` to sector `n` of its first disk, from 1 upwards, one request at a time. It repeats
//! a write that fails. So a sector without its number before the last one written is a lost write.

use std::path::Path;

use iced_x86::IcedError;
use iced_x86::code_asm::*;
use proto::DiskFormat;
use vmm_core::virtio::Image;

use crate::firmware::assemble;

/// BAR 0 of PCI slot 1, by ECAM.
const BAR: u64 = 0xe000_8010;
const DESCRIPTORS: u32 = 0x10_0000;
const AVAILABLE: u32 = DESCRIPTORS + 0x400;
const USED: u32 = DESCRIPTORS + 0x800;
const HEADER: u32 = DESCRIPTORS + 0x1000;
const STATUS: u32 = HEADER + 16;
const DATA: u32 = DESCRIPTORS + 0x2000;

pub(super) fn firmware() -> Vec<u8> {
    writer(true)
}

/// The same guest, but it writes nothing more after its first error.
pub(super) fn strict_firmware() -> Vec<u8> {
    writer(false)
}

fn writer(retries: bool) -> Vec<u8> {
    assemble(|a| {
        lay_out_request(a)?;
        start_disk(a)?;
        let (mut next, mut again, mut wait) =
            (a.create_label(), a.create_label(), a.create_label());
        a.xor(esi, esi)?;
        a.xor(edi, edi)?;
        a.set_label(&mut next)?;
        a.inc(esi)?;
        a.mov(dword_ptr(HEADER + 8), esi)?;
        a.mov(dword_ptr(DATA), esi)?;
        a.set_label(&mut again)?;
        a.inc(edi)?;
        a.mov(word_ptr(AVAILABLE + 2), di)?;
        a.mov(word_ptr(ebx + 0x3000), 0)?;
        a.set_label(&mut wait)?;
        a.cmp(word_ptr(USED + 2), di)?;
        a.jne(wait)?;
        a.cmp(byte_ptr(STATUS), 0)?;
        a.jne(if retries { again } else { wait })?;
        a.jmp(next)
    })
}

/// One write request, at descriptor 0. Every entry of the zeroed available ring names it.
fn lay_out_request(a: &mut CodeAssembler) -> Result<(), IcedError> {
    // The last number holds the flags (1: next, 2: device writes) and, above them, the next descriptor.
    let parts: [(u32, u32, u32); 3] =
        [(HEADER, 16, 0x1_0001), (DATA, 512, 0x2_0001), (STATUS, 1, 2)];
    for (at, (address, length, rest)) in (DESCRIPTORS..).step_by(16).zip(parts) {
        a.mov(dword_ptr(at), address)?;
        a.mov(dword_ptr(at + 8), length)?;
        a.mov(dword_ptr(at + 12), rest)?;
    }
    a.mov(dword_ptr(HEADER), 1)
}

/// What a driver does until DRIVER_OK, with FLUSH and VERSION_1. Leaves the BAR in EBX.
fn start_disk(a: &mut CodeAssembler) -> Result<(), IcedError> {
    a.mov(ebx, dword_ptr(BAR))?;
    a.and(ebx, 0xffff_fff0_u32)?;
    a.mov(byte_ptr(ebx + 0x14), 3)?;
    for (select, features) in [(0_u32, 0x200_u32), (1, 1)] {
        a.mov(dword_ptr(ebx + 0x08), select)?;
        a.mov(dword_ptr(ebx + 0x0c), features)?;
    }
    a.mov(byte_ptr(ebx + 0x14), 0xb)?;
    a.mov(word_ptr(ebx + 0x16), 0)?;
    a.mov(word_ptr(ebx + 0x18), 16)?;
    for (at, address) in [(0x20_u32, DESCRIPTORS), (0x28, AVAILABLE), (0x30, USED)] {
        a.mov(dword_ptr(ebx + at), address)?;
        a.mov(dword_ptr(ebx + (at + 4)), 0)?;
    }
    a.mov(word_ptr(ebx + 0x1c), 1)?;
    a.mov(byte_ptr(ebx + 0x14), 0xf)
}

/// The number in each sector of a disk that no VM has.
fn numbers(path: &Path, format: DiskFormat) -> Vec<u64> {
    let image = Image::open(path, true).unwrap().with_format(format).unwrap();
    image.lock().unwrap();
    let number = |sector: u64| {
        let mut bytes = [0; 8];
        image.read_at(sector * 512, &mut bytes).unwrap();
        u64::from_le_bytes(bytes)
    };
    (0..image.sectors()).map(number).collect()
}

/// The last number on a disk that no VM has. Panics if an earlier one is missing.
pub(super) fn last_written(path: &Path, format: DiskFormat) -> u64 {
    let numbers = numbers(path, format);
    let last = numbers.iter().copied().max().unwrap();
    let lost = (0..=last).zip(&numbers).find(|(sector, number)| sector != *number);
    assert_eq!(lost, None, "{}: a write before {last} is lost", path.display());
    last
}

/// The highest number that begins a sector of the file and that the guest can have written. In a qcow2 file, too, only
/// its writes look like that.
pub(super) fn progress(path: &Path) -> u32 {
    let bytes = std::fs::read(path).unwrap();
    let written = bytes.as_chunks::<512>().0.iter().filter(|sector| sector[3..16] == [0; 13]);
    written
        .map(|sector| u32::from_le_bytes([sector[0], sector[1], sector[2], 0]))
        .max()
        .unwrap_or(0)
}
