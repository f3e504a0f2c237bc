//! Load: on the first disk, past the page cache, by as many threads as there are accesses at a time; and
//! the guest's end of a connection that is to be as fast as it can.

use std::fs::{File, OpenOptions};
use std::io::{self, Read, Seek, SeekFrom, Write};
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;
use std::time::Instant;

use tests::guest::load::{CHUNK, DiskLoad, TIME};

const DISK: &str = "/dev/vda";
/// Of memory that direct I/O may use.
const ALIGNMENT: usize = 4096;

/// A kind of access.
#[derive(Debug, Clone, Copy)]
struct Access {
    bytes: usize,
    at_a_time: usize,
    random: bool,
    writes: bool,
}

const SMALL: Access = Access { bytes: 4 << 10, at_a_time: 16, random: true, writes: false };
const LARGE: Access = Access { bytes: 256 << 10, at_a_time: 4, random: false, writes: false };

/// Each kind after the other. What was on the disk is lost.
pub(crate) fn on_disk() -> io::Result<DiskLoad> {
    let disk = OpenOptions::new().read(true).write(true).custom_flags(libc::O_DIRECT).open(DISK)?;
    let disk_bytes = (&disk).seek(SeekFrom::End(0))?;
    let mib = LARGE.bytes as f64 / f64::from(1 << 20);
    Ok(DiskLoad {
        reads_per_s: per_second(&disk, disk_bytes, SMALL)?,
        writes_per_s: per_second(&disk, disk_bytes, Access { writes: true, ..SMALL })?,
        read_mib_s: mib * per_second(&disk, disk_bytes, LARGE)?,
        write_mib_s: mib * per_second(&disk, disk_bytes, Access { writes: true, ..LARGE })?,
    })
}

/// Overwrites the start of the disk with non-zero bytes, and flushes only at the end.
pub(crate) fn fill(mib: u64) -> io::Result<()> {
    const MIB: usize = 1 << 20;
    let mut disk = OpenOptions::new().write(true).custom_flags(libc::O_DIRECT).open(DISK)?;
    let memory = vec![0xa5_u8; MIB + ALIGNMENT];
    let begin = memory.as_ptr().align_offset(ALIGNMENT);
    for _ in 0..mib {
        disk.write_all(&memory[begin..begin + MIB])?;
    }
    disk.sync_all()
}

/// Overwrites the end of the disk with bytes that no earlier call wrote, and flushes only at the end.
pub(crate) fn overwrite(mib: u64) -> io::Result<()> {
    let mut disk = OpenOptions::new().write(true).custom_flags(libc::O_DIRECT).open(DISK)?;
    let bytes = mib << 20;
    disk.seek(SeekFrom::End(-i64::try_from(bytes).map_err(io::Error::other)?))?;
    let mut memory = vec![0x5a_u8; CHUNK + ALIGNMENT];
    let begin = memory.as_ptr().align_offset(ALIGNMENT);
    let chunk = &mut memory[begin..begin + CHUNK];
    for _ in 0..bytes / CHUNK as u64 {
        let stamp = crate::clock_ns(libc::CLOCK_REALTIME).to_le_bytes();
        chunk.chunks_mut(ALIGNMENT).for_each(|block| block[..8].copy_from_slice(&stamp));
        disk.write_all(chunk)?;
    }
    disk.sync_all()
}

/// Discards the whole disk.
pub(crate) fn discard() -> io::Result<()> {
    let output = std::process::Command::new("blkdiscard").arg(DISK).output()?;
    if output.status.success() {
        return Ok(());
    }
    Err(io::Error::other(String::from_utf8_lossy(&output.stderr).trim().to_owned()))
}

fn per_second(disk: &File, disk_bytes: u64, access: Access) -> io::Result<f64> {
    let next = AtomicU64::new(0);
    let begin = Instant::now();
    let until = begin + TIME;
    thread::scope(|scope| {
        let work = || keep_accessing(disk, disk_bytes, access, &next, until);
        let threads: Vec<_> = (0..access.at_a_time).map(|_| scope.spawn(work)).collect();
        threads.into_iter().try_for_each(|thread| {
            thread.join().unwrap_or_else(|_| Err(io::Error::other("a thread broke")))
        })
    })?;
    Ok(next.into_inner() as f64 / begin.elapsed().as_secs_f64())
}

fn keep_accessing(
    disk: &File,
    disk_bytes: u64,
    access: Access,
    next: &AtomicU64,
    until: Instant,
) -> io::Result<()> {
    let mut memory = vec![0_u8; access.bytes + ALIGNMENT];
    let begin = memory.as_ptr().align_offset(ALIGNMENT);
    let buffer = &mut memory[begin..begin + access.bytes];
    let bytes = access.bytes as u64;
    while Instant::now() < until {
        let number = next.fetch_add(1, Ordering::Relaxed);
        let place = if access.random { random(number) } else { number };
        let offset = place % (disk_bytes / bytes) * bytes;
        if access.writes {
            disk.write_all_at(buffer, offset)?;
        } else {
            disk.read_exact_at(buffer, offset)?;
        }
    }
    Ok(())
}

/// The same row of numbers in each run (splitmix64).
fn random(number: u64) -> u64 {
    let mixed = number.wrapping_mul(0x9e37_79b9_7f4a_7c15);
    let mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    mixed ^ (mixed >> 31)
}

/// Takes all that comes; how many bytes that was.
pub(crate) fn take(from: &mut impl Read) -> io::Result<u64> {
    let mut chunk = vec![0; CHUNK];
    let mut taken = 0;
    loop {
        match from.read(&mut chunk)? {
            0 => return Ok(taken),
            count => taken += count as u64,
        }
    }
}

/// Sends back all that comes.
pub(crate) fn send_back(from: &mut impl Read, to: &mut impl Write) -> io::Result<()> {
    let mut chunk = vec![0; CHUNK];
    loop {
        match from.read(&mut chunk)? {
            0 => return Ok(()),
            count => to.write_all(&chunk[..count])?,
        }
    }
}

/// Sends until nobody listens.
pub(crate) fn give(to: &mut impl Write) -> io::Result<()> {
    let chunk = vec![0; CHUNK];
    loop {
        to.write_all(&chunk)?;
    }
}
