//! Opening the connections of a migration from the source.

use std::io;
use std::net::{SocketAddr, TcpStream};
use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::time::{Duration, Instant};

use rustls::ClientConfig;
use rustls_pki_types::ServerName;

use super::handshake::{Handshake, Step};
use super::identity::SERVER_NAME;
use super::{Fingerprint, Identity};
use crate::migrate::stream::{Connector, Stream, TICK};
use crate::migrate::wire::DATA_CONNECTIONS_MAX;
use crate::migrate::{CancelToken, StreamError};
use crate::sockets::Sockets;

/// Most connections that a migration has at a time: those for pages, the control connection, and that by which a target asks
/// for pages.
pub const CONNECTIONS_MAX: usize = DATA_CONNECTIONS_MAX as usize + 2;

/// Opens the source's connections to one target.
#[derive(Debug)]
pub struct TlsConnector {
    target: SocketAddr,
    config: Arc<ClientConfig>,
    limit: Duration,
    /// `None`: it makes its own.
    sockets: Option<Sockets>,
}

impl TlsConnector {
    /// Connections to the process at `target` that holds the certificate with fingerprint `peer`;
    /// each attempt takes at most `limit`.
    ///
    /// # Errors
    /// [`StreamError::Tls`] if TLS can't be set up here.
    pub fn new(
        target: SocketAddr,
        identity: &Identity,
        peer: Fingerprint,
        limit: Duration,
    ) -> Result<Self, StreamError> {
        Ok(Self { target, config: Arc::new(identity.client_config(peer)?), limit, sockets: None })
    }

    /// The same for a process that may make no socket: it connects these, TCP sockets of the target's address family, each as
    /// often as it has to. A migration needs [`CONNECTIONS_MAX`] at most.
    #[must_use]
    pub fn with_sockets(self, sockets: Vec<OwnedFd>) -> Self {
        Self { sockets: Some(Sockets::new(sockets)), ..self }
    }
}

impl Connector for TlsConnector {
    fn connect(&mut self, cancel: &CancelToken) -> Result<Box<dyn Stream>, StreamError> {
        let doing = "connecting to the target";
        let connected = match &self.sockets {
            Some(sockets) => {
                sockets.connect(self.target, self.limit).map(|(socket, loan)| (socket, Some(loan)))
            }
            None => {
                TcpStream::connect_timeout(&self.target, self.limit).map(|socket| (socket, None))
            }
        };
        let (socket, loan) = connected.map_err(|source| StreamError::Io { doing, source })?;
        ticking(&socket).map_err(|source| StreamError::Io { doing, source })?;
        let tls = |reason: String| StreamError::Tls { reason };
        let name = ServerName::try_from(SERVER_NAME).map_err(|error| tls(error.to_string()))?;
        let config = Arc::clone(&self.config);
        let mut handshake =
            Handshake::client(config, name, socket).map_err(|error| tls(error.to_string()))?;
        let begin = Instant::now();
        while handshake.go_on()? == Step::Waiting {
            if cancel.is_cancelled() {
                return Err(StreamError::Cancelled);
            }
            if begin.elapsed() > self.limit {
                let (doing, limit) = ("negotiating TLS", self.limit);
                return Err(StreamError::Stalled { doing, limit });
            }
        }
        Ok(Box::new(handshake.finish()?.holding(loan)))
    }
}

/// Lets a socket block for one tick at most, as a [`Stream`] must.
pub(super) fn ticking(socket: &TcpStream) -> io::Result<()> {
    socket.set_nonblocking(false)?;
    socket.set_nodelay(true)?;
    socket.set_read_timeout(Some(TICK))?;
    socket.set_write_timeout(Some(TICK))
}
