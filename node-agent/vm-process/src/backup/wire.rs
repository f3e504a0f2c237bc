//! How the agent reads a backup's disks from the VM process, over a Unix socket.
//!
//! ```text
//! request:  disk (u32) | length (u32) | offset (u64), little-endian
//! answer:   0 | the bytes
//!           1 | the reason as text | end of stream
//!           2, if all bytes are zero
//! ```
//!
//! When the instant ends, the process sends the second answer on every socket, without a request.

use std::io::{self, Read, Write};
use std::net::Shutdown;
use std::os::unix::net::UnixStream;

const DATA: u8 = 0;
const FAILURE: u8 = 1;
const ZEROS: u8 = 2;
const LENGTH_MAX: usize = 1 << 20;
const REASON_MAX_BYTES: u64 = 4096;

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
    let mut parts = (offset..).step_by(LENGTH_MAX).zip(buffer.chunks_mut(LENGTH_MAX));
    let read = parts.try_for_each(|(offset, part)| read_part(socket, disk, offset, part));
    if read.is_err() {
        // A late answer must not be taken for that of the next request.
        let _ = socket.shutdown(Shutdown::Both);
    }
    read
}

fn read_part(mut socket: &UnixStream, disk: usize, offset: u64, part: &mut [u8]) -> io::Result<()> {
    let word =
        |number: usize| u32::try_from(number).map(u32::to_le_bytes).map_err(io::Error::other);
    let request = [&word(disk)?[..], &word(part.len())?[..], &offset.to_le_bytes()[..]].concat();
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

/// The disk, the offset and the length.
pub(super) fn receive_request(mut socket: &UnixStream) -> io::Result<(usize, u64, usize)> {
    let (mut disk, mut length, mut offset) = ([0; 4], [0; 4], [0; 8]);
    socket.read_exact(&mut disk)?;
    socket.read_exact(&mut length)?;
    socket.read_exact(&mut offset)?;
    let length = u32::from_le_bytes(length) as usize;
    if length > LENGTH_MAX {
        return Err(io::ErrorKind::InvalidInput.into());
    }
    Ok((u32::from_le_bytes(disk) as usize, u64::from_le_bytes(offset), length))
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
    fn a_read_gives_its_bytes_or_the_reason() {
        let (agent, process) = UnixStream::pair().unwrap();
        let mut buffer = [0; 5000];
        for (first, last) in [(7, 0), (0, 0), (0, 9)] {
            let bytes = [&[first][..], &[0; 4998], &[last]].concat();
            send_data(&process, &mut [&[5][..], &bytes].concat()).unwrap();
            read_backup(&agent, 3, 1 << 40, &mut buffer).unwrap();
            assert_eq!(buffer[..], bytes);
            assert_eq!(receive_request(&process).unwrap(), (3, 1 << 40, 5000));
        }
        send_failure(&process, "it has ended");
        assert_eq!(read_backup(&agent, 0, 0, &mut buffer).unwrap_err().to_string(), "it has ended");
    }
}
