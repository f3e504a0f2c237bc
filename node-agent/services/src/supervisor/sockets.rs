//! The sockets by which a VM leaves, and by which its guest's port is looked at. Its process has no network and can make none:
//! they are made here, and handed over to it right before it is asked to use them.

use std::io::{self, ErrorKind};
use std::net::SocketAddr;
use std::path::Path;

use nix::sys::socket::{AddressFamily, SockFlag, SockType, socket};
use proto::Name;
use vm_process::handover;
use vmm_core::migrate::tls::CONNECTIONS_MAX;

use super::{Live, Supervisor, VmError};

impl Supervisor {
    /// Gives a VM's process the sockets for a migration to `target`.
    ///
    /// # Errors
    /// [`VmError`].
    pub(crate) fn give_sockets(&self, vm: &Name, target: SocketAddr) -> Result<(), VmError> {
        give(&self.live(vm)?.files.migration_socket(), target, CONNECTIONS_MAX)
    }
}

impl Live {
    /// Gives it the socket to look at a port by.
    pub(super) fn give_probe(&self, port: SocketAddr) -> Result<(), VmError> {
        give(&self.files.probe_socket(), port, 1)
    }
}

/// Sends so many sockets to `path` that can be connected to `peer`.
fn give(path: &Path, peer: SocketAddr, count: usize) -> Result<(), VmError> {
    let family = if peer.is_ipv4() { AddressFamily::Inet } else { AddressFamily::Inet6 };
    let make = |_| socket(family, SockType::Stream, SockFlag::SOCK_CLOEXEC, None);
    let sockets = (0..count).map(make).collect::<Result<Vec<_>, _>>().map_err(io::Error::from);
    let sockets = sockets.map_err(VmError::io("making sockets for", path))?;
    match handover::send(path, &sockets) {
        // It has ended, which is seen when it is asked; or it is of an earlier version, and makes its own.
        Err(error)
            if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::ConnectionRefused) =>
        {
            Ok(())
        }
        // It has not taken those of requests that never reached it, and makes room only when one does.
        Err(error) if error.kind() == ErrorKind::WouldBlock => Ok(()),
        sent => sent.map_err(VmError::io("sending sockets to", path)),
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::net::UnixDatagram;

    use super::*;

    #[test]
    fn a_process_that_has_not_taken_its_sockets_is_asked_all_the_same() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("probe.sock");
        let _stalled = UnixDatagram::bind(&path).unwrap();
        let none: [std::fs::File; 0] = [];
        let full = std::iter::repeat_with(|| handover::send(&path, &none)).find_map(Result::err);
        assert_eq!(full.unwrap().kind(), ErrorKind::WouldBlock);
        give(&path, "127.0.0.1:80".parse().unwrap(), 1).unwrap();
    }
}
