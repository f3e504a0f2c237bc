//! Blocking reads from a program that may stay silent.

use std::io::{self, Read};
use std::os::fd::AsFd;
use std::time::{Duration, Instant};

use nix::errno::Errno;
use nix::poll::{PollFd, PollFlags, poll};

const CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// Returns false if `source` has neither data nor an end of file within `limit`.
pub fn wait_readable(source: &impl AsFd, limit: Duration) -> io::Result<bool> {
    let start = Instant::now();
    loop {
        let left_ms = limit.saturating_sub(start.elapsed()).as_micros().div_ceil(1000);
        let timeout_ms = u16::try_from(left_ms).unwrap_or(u16::MAX);
        let ready = poll(&mut [PollFd::new(source.as_fd(), PollFlags::POLLIN)], timeout_ms);
        match ready {
            Ok(0) if start.elapsed() >= limit => return Ok(false),
            Ok(0) | Err(Errno::EINTR) => {}
            Ok(_) => return Ok(true),
            Err(errno) => return Err(errno.into()),
        }
    }
}

/// A pipe that calls `check` before each read and while it waits. An error of `check` fails the read.
#[derive(Debug)]
pub struct CancellableReader<R, C> {
    pub pipe: R,
    pub check: C,
}

impl<R: Read + AsFd, C: FnMut() -> io::Result<()>> Read for CancellableReader<R, C> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        loop {
            (self.check)()?;
            if wait_readable(&self.pipe, CHECK_INTERVAL)? {
                return self.pipe.read(buffer);
            }
        }
    }
}
