//! Decompresses a stream with a confined program, up to a limit.

use std::io::{self, ErrorKind, Read, Write};
use std::os::fd::AsFd;

use nix::errno::Errno;
use nix::fcntl::{FcntlArg, OFlag, fcntl};
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};

use super::confined::{Confined, Program};
use super::input::invalid;
use super::{Input, io_failure};
use crate::failure::Failure;

/// A file may unpack to this many times its size, or to [`UNPACKED_FLOOR`] if that is more.
const RATIO_MAX: u64 = 1000;
const UNPACKED_FLOOR: u64 = 32 << 30;
const PIECE: u64 = 64 << 10;

/// How large the content of a packed file may be, unless the user allows more.
pub(super) fn unpacked_limit(packed_bytes: u64) -> u64 {
    packed_bytes.saturating_mul(RATIO_MAX).max(UNPACKED_FLOOR)
}

pub(super) fn too_large(name: &str, limit_bytes: u64) -> Failure {
    let limit = match limit_bytes {
        0..0x4000_0000 => format!("{} MiB", limit_bytes >> 20),
        _ => format!("{} GiB", limit_bytes >> 30),
    };
    invalid(name, format!("it unpacks to more than the limit of {limit}"))
        .with_remedy("unpack it first, or raise the limit with --max-size")
}

/// A compression format.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Codec(Program);

/// Magic bytes, the program, its package.
const CODECS: [(&[u8], &str, &str); 9] = [
    (b"\x1f\x8b\x08", "gzip", "gzip"),
    (b"\xfd7zXZ\0", "xz", "xz-utils"),
    (b"\x5d\0\0", "xz", "xz-utils"),
    (b"\x28\xb5\x2f\xfd", "zstd", "zstd"),
    // pzstd begins with a skippable frame.
    (b"\x50\x2a\x4d\x18", "zstd", "zstd"),
    (b"BZh", "bzip2", "bzip2"),
    (b"\x04\x22\x4d\x18", "lz4", "lz4"),
    (b"\x02\x21\x4c\x18", "lz4", "lz4"),
    (b"\x89LZO\0\r\n\x1a\n", "lzop", "lzop"),
];

impl Codec {
    pub(super) fn of(head: &[u8]) -> Option<Self> {
        let found = CODECS.into_iter().find(|(magic, ..)| head.starts_with(magic));
        found.map(|(_, name, package)| Self(Program { name, package }))
    }

    /// `limit_bytes`: `None` for the [`unpacked_limit`] of the input.
    pub(super) fn decompress<'a>(
        self,
        input: Input<'a>,
        limit_bytes: Option<u64>,
    ) -> Result<Input<'a>, Failure> {
        let name = input.name.clone();
        let arguments: &[&str] = match self.0.name {
            // Files made with `--long` need more than its default.
            "zstd" => &["-dcq", "--memory=1024MB"],
            _ => &["-dc"],
        };
        let program = self.0.spawn(&name, arguments, &[], None)?;
        if let Some(stdin) = &program.stdin {
            fcntl(stdin, FcntlArg::F_SETFL(OFlag::O_NONBLOCK))
                .map_err(|errno| io_failure(errno.into()))?;
        }
        let reader = Decompressor {
            input,
            program,
            pending: Vec::new(),
            packed_bytes: 0,
            unpacked_bytes: 0,
            limit_bytes,
        };
        Ok(Input::new(&name, None, reader))
    }
}

/// The content of `input`, which need not be compressed. A damaged stream may fail only at its end.
pub(crate) fn decompressed<'a>(
    mut input: Input<'a>,
    limit_bytes: Option<u64>,
) -> Result<Input<'a>, Failure> {
    let head = input.head(16)?;
    let (codec, name, size_bytes) = (Codec::of(&head), input.name.clone(), input.size_bytes);
    let whole = Input::new(&name, size_bytes, io::Cursor::new(head).chain(input));
    match codec {
        Some(codec) => codec.decompress(whole, limit_bytes),
        None => Ok(whole),
    }
}

/// Feeds the program whenever its reader waits, so it needs no thread.
struct Decompressor<'a> {
    input: Input<'a>,
    program: Confined,
    /// Read from the input, and not yet taken by the program.
    pending: Vec<u8>,
    packed_bytes: u64,
    unpacked_bytes: u64,
    limit_bytes: Option<u64>,
}

impl Decompressor<'_> {
    /// Returns when the program has output, or all of its input.
    fn feed(&mut self) -> io::Result<()> {
        while let Some(stdin) = &mut self.program.stdin {
            if self.pending.is_empty() {
                let count = self.input.by_ref().take(PIECE).read_to_end(&mut self.pending)?;
                self.packed_bytes += count as u64;
                if count == 0 {
                    self.program.stdin = None;
                    break;
                }
            }
            let mut pipes = [
                PollFd::new(self.program.stdout.as_fd(), PollFlags::POLLIN),
                PollFd::new(stdin.as_fd(), PollFlags::POLLOUT),
            ];
            match poll(&mut pipes, PollTimeout::NONE) {
                Ok(_) | Err(Errno::EINTR) => {}
                Err(errno) => return Err(errno.into()),
            }
            if pipes[0].any() == Some(true) {
                break;
            }
            match stdin.write(&self.pending) {
                Ok(count) => drop(self.pending.drain(..count)),
                Err(error) if error.kind() == ErrorKind::WouldBlock => {}
                // The program has ended. Its exit status says why.
                Err(_) => self.program.stdin = None,
            }
        }
        Ok(())
    }
}

impl Read for Decompressor<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.feed()?;
        let count = self.program.read(buffer)?;
        self.unpacked_bytes += count as u64;
        let packed_bytes = self.input.size_bytes.unwrap_or(self.packed_bytes);
        let limit_bytes = self.limit_bytes.unwrap_or_else(|| unpacked_limit(packed_bytes));
        if self.unpacked_bytes > limit_bytes {
            return Err(io::Error::other(too_large(&self.input.name, limit_bytes)));
        }
        Ok(count)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_limit_has_a_floor_and_grows_with_the_file() {
        assert_eq!(unpacked_limit(1 << 20), 32 << 30);
        assert_eq!(unpacked_limit(1 << 30), 1000 << 30);
    }

    #[test]
    fn a_stream_that_is_not_compressed_is_unchanged() {
        let text = b"more than the sixteen bytes that are inspected";
        let mut input = decompressed(Input::new("a", None, &text[..]), None).unwrap();
        assert_eq!(input.head(100).unwrap(), text);
    }
}
