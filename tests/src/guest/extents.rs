//! Evenly spaced extents of a disk, with content that depends on a seed and on the offset. The guest
//! writes them, and the guest or a node checks them. All access is direct I/O.

use std::fs::File;
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::Path;

use serde::{Deserialize, Serialize};

const ALIGNMENT: usize = 4096;
const BLKDISCARD: libc::c_ulong = 0x1277;

/// `count` extents of `bytes` each, `stride` bytes apart. All are multiples of 512.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Extents {
    /// Selects the content, which neither compresses nor repeats.
    pub seed: u64,
    /// The offset of the first extent.
    pub first: u64,
    /// From the start of one extent to the start of the next.
    pub stride: u64,
    /// How many there are.
    pub count: u64,
    /// The length of each.
    pub bytes: u64,
}

/// What is done to [`Extents`]. All but `Digest` answer `done`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Action {
    /// Writes the content, and flushes at the end.
    Write,
    /// Writes the content, and never flushes.
    WriteUnflushed,
    /// Fails unless the disk has the content.
    Check,
    /// Discards the extents, and never flushes.
    Discard,
    /// Answers with a line `OFFSET CRC` for each extent that is not all zeros.
    Digest,
}

impl Extents {
    /// Adjacent extents of 1 MiB.
    #[must_use]
    pub const fn contiguous(seed: u64, first_mib: u64, mib: u64) -> Self {
        Self { seed, first: first_mib << 20, stride: 1 << 20, count: mib, bytes: 1 << 20 }
    }

    /// At most `count` of the extents, after the first `skipped`.
    #[must_use]
    pub fn part(self, skipped: u64, count: u64) -> Self {
        let count = count.min(self.count.saturating_sub(skipped));
        Self { first: self.first + skipped * self.stride, count, ..self }
    }

    /// The sum of their lengths.
    #[must_use]
    pub fn total_bytes(self) -> u64 {
        self.count * self.bytes
    }

    /// The request for [`perform`]. It has no white space and no single quote.
    #[must_use]
    pub fn request(self, action: Action) -> String {
        serde_json::json!([action, self]).to_string()
    }

    /// Works on every `step`th extent from `start`, and returns the digests.
    fn work(self, disk: &File, action: Action, start: u64, step: usize) -> io::Result<String> {
        let length = usize::try_from(self.bytes).map_err(io::Error::other)?;
        let (mut memory, mut expected) = (vec![0_u8; length + ALIGNMENT], vec![0_u8; length]);
        let begin = memory.as_ptr().align_offset(ALIGNMENT);
        let buffer = &mut memory[begin..begin + length];
        let mut digests = String::new();
        for offset in (start..self.count).step_by(step).map(|n| self.first + n * self.stride) {
            match action {
                Action::Write | Action::WriteUnflushed => {
                    self.generate(offset, buffer);
                    disk.write_all_at(buffer, offset)?;
                }
                Action::Check => {
                    disk.read_exact_at(buffer, offset)?;
                    self.generate(offset, &mut expected);
                    if *buffer != *expected {
                        let same = buffer.iter().zip(&expected).take_while(|(a, b)| a == b).count();
                        let at = offset + same as u64;
                        return Err(io::Error::other(format!("wrong content at byte {at}")));
                    }
                }
                Action::Discard => discard(disk, [offset, self.bytes])?,
                Action::Digest => {
                    disk.read_exact_at(buffer, offset)?;
                    if *buffer != *expected {
                        digests += &format!("{offset} {:08x}\n", crc32fast::hash(buffer));
                    }
                }
            }
        }
        Ok(digests)
    }

    fn generate(self, offset: u64, buffer: &mut [u8]) {
        let mut position = offset.wrapping_add(self.seed << 48);
        for word in buffer.as_chunks_mut::<8>().0 {
            position = position.wrapping_add(8);
            let mixed = position.wrapping_mul(0x9e37_79b9_7f4a_7c15);
            *word = (mixed ^ (mixed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9).to_le_bytes();
        }
    }
}

/// Carries out an [`Extents::request`] on a device or a file, and returns the answer's lines.
///
/// # Errors
/// If the request is malformed, an access fails, or a check finds other content.
pub fn perform(path: &Path, request: &str) -> io::Result<String> {
    let (action, extents): (Action, Extents) = serde_json::from_str(request)?;
    let writes = !matches!(action, Action::Check | Action::Digest);
    let disk = &File::options().read(true).write(writes).custom_flags(libc::O_DIRECT).open(path)?;
    // Small requests mostly wait, and concurrent writes share an update of DRBD's activity log.
    let threads = if extents.bytes < 1 << 20 { 16 } else { 1 };
    let digests = std::thread::scope(|scope| {
        let work = |start| scope.spawn(move || extents.work(disk, action, start, threads));
        let running: Vec<_> = (0..threads as u64).map(work).collect();
        let panicked = |_| Err(io::Error::other("a thread panicked"));
        running.into_iter().map(|it| it.join().unwrap_or_else(panicked)).collect::<io::Result<_>>()
    })?;
    if action == Action::Write {
        disk.sync_all()?;
    }
    Ok(if action == Action::Digest { digests } else { "done\n".to_owned() })
}

fn discard(disk: &File, offset_and_length: [u64; 2]) -> io::Result<()> {
    // SAFETY: the descriptor is open, and the kernel reads two 64-bit numbers.
    let result = unsafe { libc::ioctl(disk.as_raw_fd(), BLKDISCARD, &raw const offset_and_length) };
    if result == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_check_finds_another_seed_a_hole_and_one_damaged_byte() {
        let disk = tempfile::tempfile().unwrap();
        let extents = Extents { seed: 1, first: 4096, stride: 8192, count: 3, bytes: 4096 };
        let run = |extents: Extents, action| extents.work(&disk, action, 0, 1);
        run(extents, Action::Write).unwrap();
        run(Extents { first: 4608, bytes: 512, ..extents }, Action::Check).unwrap();
        run(Extents { seed: 2, ..extents }, Action::Check).unwrap_err();
        run(Extents { first: 0, ..extents }, Action::Check).unwrap_err();
        assert_eq!(run(Extents { first: 0, ..extents }, Action::Digest).unwrap(), "");

        let before = run(extents, Action::Digest).unwrap();
        let mut byte = [0];
        disk.read_exact_at(&mut byte, 12_300).unwrap();
        disk.write_all_at(&[!byte[0]], 12_300).unwrap();
        let error = run(extents, Action::Check).unwrap_err();
        assert_eq!(error.to_string(), "wrong content at byte 12300");
        assert_ne!(run(extents, Action::Digest).unwrap(), before);
    }
}
