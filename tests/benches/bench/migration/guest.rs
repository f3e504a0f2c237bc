//! The guest that is moved: a flat firmware image, the same bytes under both VMMs. It fills memory with
//! distinct pages, then halts or rewrites a working set for ever at a set rate, with a tick on its
//! serial port each millisecond.

use std::arch::x86_64::_rdtsc;
use std::time::{Duration, Instant};

use iced_x86::IcedError;
use iced_x86::code_asm::*;

const IMAGE_BYTES: usize = 128 << 10;
/// Where the last 64 KiB of the image lie, in which all code is.
const SEGMENT: u32 = 0xffff_0000;
const SEGMENT_OFFSET: usize = 0x1_0000;
const ENTRY_16: u16 = 0x1000;
const GDTR: u16 = 0x2000;
const GDT: u16 = 0x2010;
const ENTRY_32: u16 = 0x3000;
/// The first page that is filled.
const BEGIN: u32 = 16 << 20;
const PAGE: u32 = 4096;
const COM1: u32 = 0x3f8;
/// Pages that are rewritten between two looks at the clock.
const BATCH: u32 = 32;
/// The guest counts time in so many cycles, so that 32 bits last for minutes.
const UNIT_SHIFT: u32 = 10;

/// What the guest does.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Work {
    /// Memory that is filled first, MiB.
    pub(crate) filled_mib: u32,
    /// Of it, what is then rewritten for ever, MiB; 0: the guest halts.
    pub(crate) rewritten_mib: u32,
    /// MiB a second; `None`: as fast as it can.
    pub(crate) rate_mib_s: Option<u32>,
}

impl Work {
    /// It ticks once, and halts.
    pub(crate) const NONE: Self = Self { filled_mib: 0, rewritten_mib: 0, rate_mib_s: None };

    /// How many pages the guest has rewritten so far, by what `word` finds at an address: each time it goes round it writes
    /// the next number, from 1 on, to pages that were filled with larger ones.
    pub(crate) fn rewritten(
        self,
        word: impl Fn(u32) -> anyhow::Result<u32>,
    ) -> anyhow::Result<u64> {
        let round = |page: u32| {
            let number = word(BEGIN + page * PAGE)?;
            anyhow::Ok(if number < BEGIN { number } else { 0 })
        };
        let pages = (self.rewritten_mib << 20) / PAGE;
        let newest = round(0)?;
        // The first page that is not of this round.
        let (mut low, mut high) = (0, pages);
        while low < high {
            let middle = u32::midpoint(low, high);
            if round(middle)? >= newest { low = middle + 1 } else { high = middle }
        }
        Ok(u64::from(newest) * u64::from(pages) - u64::from(pages - low))
    }
}

/// The image: reset vector, the way into protected mode, the program.
pub(crate) fn firmware(work: Work) -> anyhow::Result<Vec<u8>> {
    // Less than a batch in a millisecond: its milliseconds are longer.
    let slower = work.rate_mib_s.map_or(1, |rate| (((BATCH * PAGE * 1000) >> 20) / rate).max(1));
    let program = program(work, (cycles_per_ms() >> UNIT_SHIFT) * slower)?;
    let mut image = vec![0_u8; IMAGE_BYTES];
    let mut put = |offset: u16, bytes: &[u8]| {
        let begin = SEGMENT_OFFSET + usize::from(offset);
        image[begin..begin + bytes.len()].copy_from_slice(bytes);
    };
    let jump = ENTRY_16.wrapping_sub(0xfff3).to_le_bytes();
    put(0xfff0, &[0xe9, jump[0], jump[1]]); // jmp ENTRY_16
    let gdtr = GDTR.to_le_bytes();
    let entry = (SEGMENT + u32::from(ENTRY_32)).to_le_bytes();
    let mut code = vec![0xfa]; // cli
    code.extend([0x2e, 0x66, 0x0f, 0x01, 0x16, gdtr[0], gdtr[1]]); // lgdt cs:[GDTR], 32-bit base
    code.extend([0x0f, 0x20, 0xc0, 0x0c, 0x01, 0x0f, 0x22, 0xc0]); // cr0 |= PE
    code.extend([0x66, 0xea, entry[0], entry[1], entry[2], entry[3], 0x08, 0x00]); // jmp 8:ENTRY_32
    put(ENTRY_16, &code);
    let table = (SEGMENT + u32::from(GDT)).to_le_bytes();
    put(GDTR, &[23, 0, table[0], table[1], table[2], table[3]]);
    // Marked as accessed: the image is read-only, so the CPU could not mark them.
    put(GDT + 8, &[0xff, 0xff, 0, 0, 0, 0x9b, 0xcf, 0]); // code, flat, 32-bit
    put(GDT + 16, &[0xff, 0xff, 0, 0, 0, 0x93, 0xcf, 0]); // data, flat
    put(ENTRY_32, &program);
    Ok(image)
}

fn program(work: Work, units_per_ms: u32) -> Result<Vec<u8>, IcedError> {
    let mut a = CodeAssembler::new(32)?;
    let (mut fill, mut halt) = (a.create_label(), a.create_label());
    a.mov(ax, 0x10)?;
    a.mov(ds, ax)?;
    if work.filled_mib > 0 {
        a.mov(ebx, BEGIN)?;
        a.set_label(&mut fill)?;
        a.mov(dword_ptr(ebx), ebx)?;
        a.add(ebx, PAGE)?;
        a.cmp(ebx, BEGIN + (work.filled_mib << 20))?;
        a.jb(fill)?;
    }
    tick(&mut a)?;
    if work.rewritten_mib > 0 {
        rewrite(&mut a, work, units_per_ms)?;
    }
    a.set_label(&mut halt)?;
    a.hlt()?;
    a.jmp(halt)?;
    a.assemble(u64::from(SEGMENT) + u64::from(ENTRY_32))
}

/// Rewrites the working set for ever: batches of pages, and a tick whenever a millisecond has passed.
/// With a rate, a millisecond's share of pages, then a wait for the next millisecond.
fn rewrite(a: &mut CodeAssembler, work: Work, units_per_ms: u32) -> Result<(), IcedError> {
    let (mut batch, mut inside, mut wait) = (a.create_label(), a.create_label(), a.create_label());
    let batches = work.rate_mib_s.map(|rate| (rate * (1 << 20) / PAGE / BATCH / 1000).max(1));
    a.mov(ebx, BEGIN)?;
    a.mov(ebp, 1)?; // what is written
    a.mov(ecx, batches.unwrap_or(1))?; // batches left of this millisecond's share
    now(a)?;
    a.mov(esi, eax)?; // when the last millisecond began
    a.set_label(&mut batch)?;
    for page in 0..BATCH {
        a.mov(dword_ptr(ebx + page * PAGE), ebp)?;
    }
    a.add(ebx, BATCH * PAGE)?;
    a.cmp(ebx, BEGIN + (work.rewritten_mib << 20))?;
    a.jb(inside)?;
    a.mov(ebx, BEGIN)?;
    a.inc(ebp)?;
    a.set_label(&mut inside)?;
    if batches.is_some() {
        a.dec(ecx)?;
        a.jnz(batch)?;
        a.set_label(&mut wait)?;
    }
    now(a)?;
    a.mov(edi, eax)?;
    a.sub(edi, esi)?;
    a.cmp(edi, units_per_ms)?;
    match batches {
        Some(_) => a.jb(wait)?,
        None => a.jb(batch)?,
    }
    a.mov(esi, eax)?;
    a.mov(ecx, batches.unwrap_or(1))?;
    tick(a)?;
    a.jmp(batch)
}

/// A newline, at which both VMMs write to their files.
fn tick(a: &mut CodeAssembler) -> Result<(), IcedError> {
    a.mov(edx, COM1)?;
    a.mov(al, i32::from(b'\n'))?;
    a.out(dx, al)
}

/// The time, in units, to EAX.
fn now(a: &mut CodeAssembler) -> Result<(), IcedError> {
    a.rdtsc()?;
    a.shrd(eax, edx, UNIT_SHIFT)
}

fn cycles_per_ms() -> u32 {
    const MS: u32 = 50;
    // SAFETY: reading the counter has no effect; every x86-64 has it.
    let read = || unsafe { _rdtsc() };
    let (begin, first) = (Instant::now(), read());
    while begin.elapsed() < Duration::from_millis(u64::from(MS)) {
        std::hint::spin_loop();
    }
    u32::try_from((read() - first) / u64::from(MS)).unwrap_or(u32::MAX)
}
