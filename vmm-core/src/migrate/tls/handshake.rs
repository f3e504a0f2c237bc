//! The TLS handshake of a migration's connection, by rustls. What comes of it is a [`TlsStream`].
//!
//! Whoever drives it may be a stranger: it returns whenever the socket has nothing, and holds little memory.

use std::io::{self, ErrorKind, Read, Write};
use std::net::TcpStream;
use std::sync::Arc;

use rustls::client::UnbufferedClientConnection;
use rustls::server::UnbufferedServerConnection;
use rustls::unbuffered::{ConnectionState, EncodeError, EncodeTlsData, UnbufferedStatus};
use rustls::{ClientConfig, ServerConfig};
use rustls_pki_types::ServerName;

use super::record::{RECORD_MAX, invalid};
use super::stream::{Keys, TlsStream};
use crate::migrate::StreamError;

/// Most bytes that are held of a handshake: certificates here take less than one record.
const INCOMING_MAX: usize = 2 * RECORD_MAX;
const READ_BYTES: usize = 4096;
const DOING: &str = "negotiating TLS";

/// How far a handshake is.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Step {
    /// For the peer's next message.
    Waiting,
    /// The peer is the expected one.
    Done,
}

enum Side {
    Client(UnbufferedClientConnection),
    Server(UnbufferedServerConnection),
}

/// What is to be done next.
enum Next {
    Process,
    Receive,
    Nothing,
}

pub(super) struct Handshake {
    socket: TcpStream,
    side: Side,
    /// Received, not processed yet.
    incoming: Vec<u8>,
    /// To be sent.
    outgoing: Vec<u8>,
    /// What the peer said right behind its handshake, decrypted.
    data: Vec<u8>,
}

impl Handshake {
    /// `socket` returns after a tick, or at once.
    pub(super) fn client(
        config: Arc<ClientConfig>,
        name: ServerName<'static>,
        socket: TcpStream,
    ) -> Result<Self, rustls::Error> {
        Ok(Self::new(Side::Client(UnbufferedClientConnection::new(config, name)?), socket))
    }

    /// The same for the side that was connected to.
    pub(super) fn server(
        config: Arc<ServerConfig>,
        socket: TcpStream,
    ) -> Result<Self, rustls::Error> {
        Ok(Self::new(Side::Server(UnbufferedServerConnection::new(config)?), socket))
    }

    fn new(side: Side, socket: TcpStream) -> Self {
        Self { socket, side, incoming: Vec::new(), outgoing: Vec::new(), data: Vec::new() }
    }

    /// The connection below.
    pub(super) fn socket(&self) -> &TcpStream {
        &self.socket
    }

    /// Goes on as far as it goes with what the socket gives at once: the caller looks at its time often,
    /// however slowly the bytes of a message drip in.
    ///
    /// # Errors
    /// [`StreamError`]: the handshake has failed.
    pub(super) fn go_on(&mut self) -> Result<Step, StreamError> {
        let Err(error) = self.finish_messages() else { return Ok(Step::Done) };
        match error.kind() {
            ErrorKind::WouldBlock | ErrorKind::TimedOut | ErrorKind::Interrupted => {
                Ok(Step::Waiting)
            }
            ErrorKind::InvalidData => Err(StreamError::NotThePeer { reason: error.to_string() }),
            ErrorKind::UnexpectedEof => Err(StreamError::Closed { doing: DOING }),
            _ => Err(StreamError::Io { doing: DOING, source: error }),
        }
    }

    /// The connection, after [`Step::Done`].
    ///
    /// # Errors
    /// [`StreamError`] if it is not done.
    pub(super) fn finish(self) -> Result<TlsStream, StreamError> {
        let Self { socket, side, incoming, outgoing: _, data } = self;
        let tls = |error: rustls::Error| StreamError::Tls { reason: error.to_string() };
        let (secrets, keys): (_, Box<dyn Keys>) = match side {
            Side::Client(client) => {
                let (secrets, keys) = client.dangerous_into_kernel_connection().map_err(tls)?;
                (secrets, Box::new(keys))
            }
            Side::Server(server) => {
                let (secrets, keys) = server.dangerous_into_kernel_connection().map_err(tls)?;
                (secrets, Box::new(keys))
            }
        };
        TlsStream::new(socket, &secrets, keys, &data, &incoming)
            .map_err(|source| StreamError::Io { doing: DOING, source })
    }

    fn finish_messages(&mut self) -> io::Result<()> {
        let mut received = false;
        loop {
            self.send()?;
            match self.process()? {
                Next::Process => {}
                Next::Receive if received => return Err(ErrorKind::Interrupted.into()),
                Next::Receive => {
                    self.receive()?;
                    received = true;
                }
                Next::Nothing => return Ok(()),
            }
        }
    }

    fn process(&mut self) -> io::Result<Next> {
        let (discard, next) = self.handle();
        self.incoming.drain(..discard.min(self.incoming.len()));
        next.map_err(|error| {
            // The alert says to the peer why; if it can't be sent, the error here is enough. Not every
            // error has one, and without it rustls would go on with input that is gone.
            self.incoming.clear();
            if self.has_alert() {
                let _ = self.handle();
                let _ = self.send();
            }
            io::Error::new(ErrorKind::InvalidData, error)
        })
    }

    fn has_alert(&self) -> bool {
        match &self.side {
            Side::Client(client) => client.wants_write(),
            Side::Server(server) => server.wants_write(),
        }
    }

    /// Does what rustls wants next; how many bytes of `incoming` are done with.
    fn handle(&mut self) -> (usize, Result<Next, rustls::Error>) {
        let Self { side, incoming, outgoing, data, .. } = self;
        match side {
            Side::Client(client) => handle(client.process_tls_records(incoming), outgoing, data),
            Side::Server(server) => handle(server.process_tls_records(incoming), outgoing, data),
        }
    }

    fn send(&mut self) -> io::Result<()> {
        while !self.outgoing.is_empty() {
            let sent = self.socket.write(&self.outgoing)?;
            if sent == 0 {
                return Err(ErrorKind::WriteZero.into());
            }
            self.outgoing.drain(..sent);
        }
        Ok(())
    }

    fn receive(&mut self) -> io::Result<()> {
        if self.incoming.len() >= INCOMING_MAX {
            return Err(invalid("the handshake is too long"));
        }
        let mut bytes = [0; READ_BYTES];
        match self.socket.read(&mut bytes)? {
            0 => Err(ErrorKind::UnexpectedEof.into()),
            count => {
                self.incoming.extend_from_slice(&bytes[..count]);
                Ok(())
            }
        }
    }
}

fn handle<Data>(
    status: UnbufferedStatus<'_, '_, Data>,
    outgoing: &mut Vec<u8>,
    data: &mut Vec<u8>,
) -> (usize, Result<Next, rustls::Error>) {
    let next = status.state.and_then(|state| match state {
        ConnectionState::EncodeTlsData(mut message) => {
            encode(&mut message, outgoing);
            Ok(Next::Process)
        }
        ConnectionState::TransmitTlsData(sending) => {
            sending.done(); // it waits in `outgoing`, which is sent before anything else
            Ok(Next::Process)
        }
        ConnectionState::ReadTraffic(mut records) => {
            while let Some(record) = records.next_record() {
                data.extend_from_slice(record?.payload);
            }
            Ok(Next::Process)
        }
        ConnectionState::BlockedHandshake => Ok(Next::Receive),
        ConnectionState::WriteTraffic(_) => Ok(Next::Nothing),
        _ => Err(rustls::Error::General("the peer closed the connection".to_owned())),
    });
    (status.discard, next)
}

fn encode<Data>(message: &mut EncodeTlsData<'_, Data>, outgoing: &mut Vec<u8>) {
    // Asked with no room, it says how much it takes.
    if let Err(EncodeError::InsufficientSize(size)) = message.encode(&mut []) {
        let at = outgoing.len();
        outgoing.resize(at + size.required_size, 0);
        let encoded = message.encode(outgoing.get_mut(at..).unwrap_or_default());
        debug_assert!(encoded.is_ok());
    }
}
