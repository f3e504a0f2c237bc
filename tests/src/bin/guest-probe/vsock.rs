//! The server once more, for whoever comes without a network: at the vsock port of the same number.

use std::fs::File;
use std::io;
use std::os::fd::AsRawFd;
use std::sync::Arc;
use std::thread;

use nix::sys::socket::{
    AddressFamily, Backlog, SockFlag, SockType, VsockAddr, accept, bind, listen, socket,
};

use crate::{Shared, server};

/// Serves for ever, a thread for each connection. Fails where the guest has no driver.
pub(crate) fn serve(shared: &Arc<Shared>) -> io::Result<()> {
    let listener = socket(AddressFamily::Vsock, SockType::Stream, SockFlag::SOCK_CLOEXEC, None)?;
    let address = VsockAddr::new(libc::VMADDR_CID_ANY, tests::guest::PORT.into());
    bind(listener.as_raw_fd(), &address)?;
    listen(&listener, Backlog::MAXCONN)?;
    loop {
        let stream = File::from(accept(&listener)?);
        let shared = Arc::clone(shared);
        thread::spawn(move || {
            // A client that went away needs no answer.
            let _ = stream.try_clone().and_then(|from| server::converse(&shared, from, stream));
        });
    }
}
