//! How the agent reads a backup's disks from the VM process, over a Unix socket.
//!
//! ```text
//! request:  disk (u16) | verb (u16) | length (u32) | offset (u64), little-endian
//! answer:   0 | the bytes
//!           1 | the reason as text | end of stream
//!           2, if all bytes are zero
//! ```
//!
//! When the instant ends, the process sends the second answer on every socket, without a request.

use std::io::{self, Read, Write};
use std::net::Shutdown;
use std::ops::Range;
use std::os::unix::net::UnixStream;

const DATA: u8 = 0;
const FAILURE: u8 = 1;
const ZEROS: u8 = 2;
const LENGTH_MAX: usize = 1 << 20;
const REASON_MAX_BYTES: u64 = 4096;

/// What a request asks for. Only a process that says `tracks_segments` knows more than `Read`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Verb {
    Read = 0,
    /// Offset and length count segments. The answer has a byte of flags for each.
    Map = 1,
    /// Offset and length count segments. The answer is all zeros.
    Release = 2,
}

pub(super) const ALLOCATED: u8 = 1;
pub(super) const CHANGED: u8 = 2;

/// Finds the segments of a disk that may have held data at the instant. On entry, `data` has those that the storage has
/// reported as allocated after the instant, or all.
///
/// # Errors
/// As [`read_backup`].
pub fn map_backup(socket: &UnixStream, disk: usize, data: &mut [bool]) -> io::Result<()> {
    let mut flags = vec![0; data.len()];
    ask(socket, Verb::Map, disk, 0, &mut flags)?;
    for (has_data, flags) in data.iter_mut().zip(flags) {
        *has_data = *has_data && flags & ALLOCATED != 0 || flags & CHANGED != 0;
    }
    Ok(())
}

/// Tells the process that these segments of a disk will not be read.
///
/// # Errors
/// As [`read_backup`].
pub fn release_backup(socket: &UnixStream, disk: usize, segments: Range<u64>) -> io::Result<()> {
    ask(socket, Verb::Release, disk, segments.start, &mut vec![0; segments.count()])
}

/// Fills `buffer` from a disk, which is given by its position in the `BeginBackup` request.
///
/// # Errors
/// The process's reason, or the socket's. The socket is unusable afterwards.
pub fn read_backup(
    socket: &UnixStream,
    disk: usize,
    offset: u64,
    buffer: &mut [u8],
) -> io::Result<()> {
    ask(socket, Verb::Read, disk, offset, buffer)
}

fn ask(
    socket: &UnixStream,
    verb: Verb,
    disk: usize,
    offset: u64,
    buffer: &mut [u8],
) -> io::Result<()> {
    let subject = disk | ((verb as usize) << 16);
    let mut parts = (offset..).step_by(LENGTH_MAX).zip(buffer.chunks_mut(LENGTH_MAX));
    let read = parts.try_for_each(|(offset, part)| read_part(socket, subject, offset, part));
    if read.is_err() {
        // A late answer must not be taken for that of the next request.
        let _ = socket.shutdown(Shutdown::Both);
    }
    read
}

fn read_part(
    mut socket: &UnixStream,
    subject: usize,
    offset: u64,
    part: &mut [u8],
) -> io::Result<()> {
    let word =
        |number: usize| u32::try_from(number).map(u32::to_le_bytes).map_err(io::Error::other);
    let request = [&word(subject)?[..], &word(part.len())?[..], &offset.to_le_bytes()[..]].concat();
    // If this fails, the reason may still be waiting.
    let sent = socket.write_all(&request);
    let mut kind = [FAILURE];
    socket.read_exact(&mut kind).map_err(|error| match error.kind() {
        io::ErrorKind::WouldBlock => io::Error::other("the VM's storage does not answer"),
        _ => io::Error::other("the VM was stopped"),
    })?;
    if kind == [DATA] {
        return sent.and_then(|()| socket.read_exact(part));
    }
    if kind == [ZEROS] {
        part.fill(0);
        return sent;
    }
    let mut reason = Vec::new();
    // The stream is reset after the reason if the process has not read the request.
    let _ = socket.take(REASON_MAX_BYTES).read_to_end(&mut reason);
    Err(io::Error::other(String::from_utf8_lossy(&reason).into_owned()))
}

/// The verb, the disk, the offset and the length.
pub(super) fn receive_request(mut socket: &UnixStream) -> io::Result<(Verb, usize, u64, usize)> {
    let (mut disk, mut verb, mut length, mut offset) = ([0; 2], [0; 2], [0; 4], [0; 8]);
    socket.read_exact(&mut disk)?;
    socket.read_exact(&mut verb)?;
    socket.read_exact(&mut length)?;
    socket.read_exact(&mut offset)?;
    let length = u32::from_le_bytes(length) as usize;
    if length > LENGTH_MAX {
        return Err(io::ErrorKind::InvalidInput.into());
    }
    let verb = match u16::from_le_bytes(verb) {
        0 => Verb::Read,
        1 => Verb::Map,
        2 => Verb::Release,
        _ => return Err(io::ErrorKind::InvalidInput.into()),
    };
    Ok((verb, u16::from_le_bytes(disk).into(), u64::from_le_bytes(offset), length))
}

/// `answer` has the bytes after one spare byte.
pub(super) fn send_data(mut socket: &UnixStream, answer: &mut [u8]) -> io::Result<()> {
    // Slices are compared with memcmp, which is faster than a loop over bytes.
    if answer[1..].chunks(4096).all(|page| *page == [0; 4096][..page.len()]) {
        return socket.write_all(&[ZEROS]);
    }
    answer[0] = DATA;
    socket.write_all(answer)
}

pub(super) fn send_failure(mut socket: &UnixStream, reason: &str) {
    // The agent may be gone.
    let _ = socket.write_all(&[&[FAILURE][..], reason.as_bytes()].concat());
    let _ = socket.shutdown(Shutdown::Both);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_segment_that_was_discarded_after_the_instant_counts_as_data() {
        let (agent, process) = UnixStream::pair().unwrap();
        send_data(&process, &mut [0, ALLOCATED, 0, ALLOCATED, CHANGED]).unwrap();
        let mut data = [true, true, false, false];
        map_backup(&agent, 2, &mut data).unwrap();
        assert_eq!(data, [true, false, false, true]);
        assert_eq!(receive_request(&process).unwrap(), (Verb::Map, 2, 0, 4));
    }

    #[test]
    fn a_read_gives_its_bytes_or_the_reason() {
        let (agent, process) = UnixStream::pair().unwrap();
        let mut buffer = [0; 5000];
        for (first, last) in [(7, 0), (0, 0), (0, 9)] {
            let bytes = [&[first][..], &[0; 4998], &[last]].concat();
            send_data(&process, &mut [&[5][..], &bytes].concat()).unwrap();
            read_backup(&agent, 3, 1 << 40, &mut buffer).unwrap();
            assert_eq!(buffer[..], bytes);
            assert_eq!(receive_request(&process).unwrap(), (Verb::Read, 3, 1 << 40, 5000));
        }
        send_failure(&process, "it has ended");
        assert_eq!(read_backup(&agent, 0, 0, &mut buffer).unwrap_err().to_string(), "it has ended");
    }
}
