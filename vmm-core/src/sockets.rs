//! The sockets of a process that may make none, and has no network of its own: it is given some, which are not
//! connected yet.
//!
//! Invariant: they are not used up. Each comes back when its connection has ended, or did not come about, and is connected
//! anew (connect(2), `AF_UNSPEC`): post-copy does that as often as its link breaks.

use std::collections::VecDeque;
use std::io;
use std::net::{Shutdown, SocketAddr, TcpStream};
use std::os::fd::{AsRawFd, OwnedFd};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use socket2::Socket;

/// Those that are free; the first has been so for longest.
#[derive(Debug, Clone)]
pub struct Sockets(Arc<Mutex<VecDeque<Socket>>>);

/// One of them is in use until this is dropped, which ends its connection.
#[derive(Debug)]
pub struct Loan {
    socket: Option<Socket>,
    home: Sockets,
}

impl Sockets {
    /// Of TCP sockets.
    #[must_use]
    pub fn new(sockets: Vec<OwnedFd>) -> Self {
        Self(Arc::new(Mutex::new(sockets.into_iter().map(Socket::from).collect())))
    }

    fn free(&self) -> MutexGuard<'_, VecDeque<Socket>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Connects one, within `limit`.
    ///
    /// # Errors
    /// What connect(2) says; `TimedOut`; or all are in use.
    pub fn connect(&self, target: SocketAddr, limit: Duration) -> io::Result<(TcpStream, Loan)> {
        let loan = Loan { socket: self.free().pop_front(), home: self.clone() };
        let socket = loan.socket.as_ref();
        let socket = socket.ok_or_else(|| io::Error::other("all of its sockets are in use"))?;
        disconnect(socket)?;
        socket.connect_timeout(&target.into(), limit)?;
        Ok((socket.try_clone()?.into(), loan))
    }
}

impl Drop for Loan {
    fn drop(&mut self) {
        if let Some(socket) = self.socket.take() {
            // As to close it would: what was written is sent first. It fails where there is no connection to end.
            let _ = socket.shutdown(Shutdown::Both);
            self.home.free().push_back(socket);
        }
    }
}

/// Makes a socket one that was never connected.
fn disconnect(socket: &Socket) -> io::Result<()> {
    const BYTES: libc::socklen_t = 16;
    const AF_UNSPEC: libc::sa_family_t = 0;
    let nowhere = libc::sockaddr { sa_family: AF_UNSPEC, sa_data: [0; 14] };
    // SAFETY: the kernel reads one `sockaddr`, of 16 bytes, which outlives the call.
    match unsafe { libc::connect(socket.as_raw_fd(), &raw const nowhere, BYTES) } {
        0 => Ok(()),
        _ => Err(io::Error::last_os_error()),
    }
}

#[cfg(test)]
mod tests {
    use std::io::{ErrorKind, Read, Write};
    use std::net::TcpListener;

    use socket2::{Domain, Type};

    use super::*;

    const LIMIT: Duration = Duration::from_secs(10);

    fn socket() -> Socket {
        Socket::new(Domain::IPV4, Type::STREAM, None).unwrap()
    }

    #[test]
    fn one_socket_makes_any_number_of_connections_however_they_end() {
        let sockets = Sockets::new(vec![socket().into()]);
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap();
        // It has a port, and does not listen.
        let deaf = socket();
        deaf.bind(&SocketAddr::from(([127, 0, 0, 1], 0)).into()).unwrap();
        let deaf = deaf.local_addr().unwrap().as_socket().unwrap();
        for round in 0..12_u8 {
            let (mut ours, loan) = sockets.connect(address, LIMIT).unwrap();
            let (mut theirs, _) = listener.accept().unwrap();
            assert!(sockets.connect(address, LIMIT).is_err(), "the only one is in use");
            let mut byte = [0xff];
            theirs.write_all(&[round]).unwrap();
            ours.read_exact(&mut byte).unwrap();
            assert_eq!(byte, [round], "nothing is left of the connection before");
            theirs.write_all(b"never read").unwrap();
            ours.peek(&mut byte).unwrap();
            ours.write_all(&[round]).unwrap();
            if round % 3 == 0 {
                // With a byte unread, which resets the connection.
                drop((theirs, ours, loan));
            } else {
                drop((ours, loan));
                let mut all = Vec::new();
                theirs.read_to_end(&mut all).unwrap();
                assert_eq!(all, [round], "the last words arrive, then the end");
            }
            if round % 2 == 0 {
                let refused = sockets.connect(deaf, LIMIT).unwrap_err();
                assert_eq!(refused.kind(), ErrorKind::ConnectionRefused);
            }
        }
    }

    #[test]
    fn one_that_got_no_answer_is_connected_later() {
        let sockets = Sockets::new(vec![socket().into()]);
        // It has room for one who waits, and answers no other.
        let full = socket();
        full.bind(&SocketAddr::from(([127, 0, 0, 1], 0)).into()).unwrap();
        full.listen(0).unwrap();
        let address = full.local_addr().unwrap().as_socket().unwrap();
        let _first = TcpStream::connect(address).unwrap();
        let unanswered = sockets.connect(address, Duration::from_millis(50)).unwrap_err();
        assert_eq!(unanswered.kind(), ErrorKind::TimedOut);
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap();
        assert_eq!(sockets.connect(address, LIMIT).unwrap().0.peer_addr().unwrap(), address);
    }
}
