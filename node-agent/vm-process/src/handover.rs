//! Open files on their way from the agent to a VM's process, which can open none: a datagram for each device, for a
//! copy of its memory, and for the sockets of a migration or a heartbeat (SCM_RIGHTS, unix(7)).
//! The taps that a VM starts with travel the same way, on the startup connection.

use std::io::{self, IoSlice, IoSliceMut};
use std::os::fd::{AsRawFd, FromRawFd, OwnedFd, RawFd};
use std::os::unix::net::UnixDatagram;
use std::path::Path;

use nix::sys::socket::{ControlMessage, ControlMessageOwned, MsgFlags, recvmsg, sendmsg};
use vmm_core::migrate::tls::CONNECTIONS_MAX;

/// Most files at a time: those of a migration. A network card has two for each pair of its queues.
const FILES_MAX: usize = CONNECTIONS_MAX;
const _: () = assert!(FILES_MAX >= 2 * proto_types::NIC_QUEUES_MAX as usize);

/// Where they come in. What may come at the same time has sockets of its own, as only what came last counts.
#[derive(Debug)]
pub(super) struct Arrivals {
    /// Files of devices, and for a copy of the VM's memory.
    pub(super) files: UnixDatagram,
    /// Sockets for a migration from here.
    pub(super) migration: UnixDatagram,
    /// The socket by which the guest's port is looked at.
    pub(super) probe: UnixDatagram,
    /// The scratch file and the sockets of a backup.
    pub(super) backup: UnixDatagram,
}

/// Sends files that belong together to the process behind a socket.
///
/// # Errors
/// The system's: nobody is there, or takes it.
pub fn send(socket: &Path, files: &[impl AsRawFd]) -> io::Result<()> {
    let sender = UnixDatagram::unbound()?;
    sender.connect(socket)?;
    let files: Vec<RawFd> = files.iter().map(AsRawFd::as_raw_fd).collect();
    send_message(sender.as_raw_fd(), &[0], &files)
}

/// Sends one short message with descriptors. Does not block.
pub(super) fn send_message(socket: RawFd, data: &[u8], files: &[RawFd]) -> io::Result<()> {
    let rights = [ControlMessage::ScmRights(files)];
    let flags = MsgFlags::MSG_DONTWAIT | MsgFlags::MSG_NOSIGNAL;
    sendmsg::<()>(socket, &[IoSlice::new(data)], &rights, flags, None)?;
    Ok(())
}

/// The files that came last, if some have come. Those before them are of an agent that ended before it said what for.
pub(super) fn receive(socket: &UnixDatagram) -> Vec<OwnedFd> {
    let (socket, flags) = (socket.as_raw_fd(), MsgFlags::MSG_DONTWAIT);
    let mut last = Vec::new();
    while let Ok((_, files)) = receive_message::<FILES_MAX>(socket, &mut [0], flags) {
        last = files;
    }
    last
}

/// Receives one message into `data`. Returns its length and its descriptors, or no descriptors if
/// there are more than `MAX`.
pub(super) fn receive_message<const MAX: usize>(
    socket: RawFd,
    data: &mut [u8],
    flags: MsgFlags,
) -> io::Result<(usize, Vec<OwnedFd>)> {
    let mut parts = [IoSliceMut::new(data)];
    let mut space = nix::cmsg_space!([RawFd; MAX]);
    let flags = flags | MsgFlags::MSG_CMSG_CLOEXEC;
    let message = recvmsg::<()>(socket, &mut parts, Some(&mut space), flags)?;
    let mut received = Vec::new();
    for rights in message.cmsgs().into_iter().flatten() {
        let ControlMessageOwned::ScmRights(files) = rights else { continue };
        for file in files {
            // SAFETY: the kernel has just made this descriptor for this message, and nobody else has it.
            received.push(unsafe { OwnedFd::from_raw_fd(file) });
        }
    }
    Ok((message.bytes, received))
}

#[cfg(test)]
mod tests {
    use std::fs::File;
    use std::io::{Read, Seek, Write};

    use super::*;

    #[test]
    fn the_last_files_arrive_open_and_in_order() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("devices.sock");
        let file = || tempfile::tempfile().unwrap();
        let (mut disk, mut other) = (file(), file());
        assert!(send(&path, &[file()]).is_err(), "nobody is there");
        let socket = UnixDatagram::bind(&path).unwrap();
        assert!(receive(&socket).is_empty());
        send(&path, &[file()]).unwrap();
        send(&path, &[disk.try_clone().unwrap(), other.try_clone().unwrap()]).unwrap();
        let arrived = receive(&socket);
        assert!(receive(&socket).is_empty());
        disk.write_all(b"a disk").unwrap();
        other.write_all(b"another").unwrap();
        drop((disk, other));
        let texts = arrived.into_iter().map(|file| {
            let (mut file, mut text) = (File::from(file), String::new());
            file.rewind().unwrap();
            file.read_to_string(&mut text).unwrap();
            text
        });
        assert_eq!(texts.collect::<Vec<_>>(), ["a disk", "another"]);
    }
}
