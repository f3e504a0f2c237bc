//! A TLS connection over a TCP socket that returns after each tick without progress, with nothing
//! lost: the caller calls again. Many records are sent and received at a time.

use std::io::{self, ErrorKind, Read, Write};
use std::net::TcpStream;
use std::ops::Range;

use rustls::kernel::KernelConnection;
use rustls::{AlertDescription, ConnectionTrafficSecrets, ContentType, ExtractedSecrets};

use super::record::{self, DATA_MAX, HEADER_BYTES, RECORD_MAX, RecordKey, invalid};
use crate::sockets::Loan;

/// Records that wait for the socket: a batch of pages fits.
const OUTGOING_BYTES: usize = 20 * RECORD_MAX;
/// What is received at once, and the rest of a record before it.
const INCOMING_BYTES: usize = 17 * RECORD_MAX;
/// Records in a row that carry no data: a peer that sends more does nothing else.
const SILENT_RECORDS_MAX: u32 = 32;
/// The handshake message `key_update` (section 4.6.3 of RFC 8446), without its last byte: whether the other
/// side is asked to do the same.
const KEY_UPDATE: [u8; 4] = [24, 0, 0, 1];

type Secrets = (u64, ConnectionTrafficSecrets);

/// Gives the keys that follow the first ones.
pub(super) trait Keys: Send {
    /// Records after which a key must be replaced.
    fn records_max(&self) -> u64;
    fn next_sending(&mut self) -> Result<Secrets, rustls::Error>;
    fn next_receiving(&mut self) -> Result<Secrets, rustls::Error>;
}

impl<Data: Send> Keys for KernelConnection<Data> {
    fn records_max(&self) -> u64 {
        let suite = self.negotiated_cipher_suite().tls13();
        suite.map_or(0, |suite| suite.common.confidentiality_limit)
    }

    fn next_sending(&mut self) -> Result<Secrets, rustls::Error> {
        self.update_tx_secret()
    }

    fn next_receiving(&mut self) -> Result<Secrets, rustls::Error> {
        self.update_rx_secret()
    }
}

pub(super) struct TlsStream {
    socket: TcpStream,
    _loan: Option<Loan>,
    keys: Box<dyn Keys>,
    sending: RecordKey,
    /// The peer asked for a new key of ours.
    renew: bool,
    /// Records, of which the first `sent` bytes are sent.
    outgoing: Vec<u8>,
    sent: usize,
    receiving: RecordKey,
    silent_records: u32,
    incoming: Box<[u8]>,
    /// Of `incoming`: received, not decrypted.
    received: Range<usize>,
    /// Of `incoming`: decrypted, not read.
    data: Range<usize>,
}

impl TlsStream {
    /// What a handshake ended with: `data` and the `received` bytes came right behind it, decrypted and not.
    pub(super) fn new(
        socket: TcpStream,
        secrets: &ExtractedSecrets,
        keys: Box<dyn Keys>,
        data: &[u8],
        received: &[u8],
    ) -> io::Result<Self> {
        let mut incoming = vec![0; INCOMING_BYTES].into_boxed_slice();
        let end = data.len() + received.len();
        let Some(room) = incoming.get_mut(..end) else {
            return Err(invalid("too much data follows the handshake"));
        };
        room[..data.len()].copy_from_slice(data);
        room[data.len()..].copy_from_slice(received);
        Ok(Self {
            socket,
            _loan: None,
            keys,
            sending: RecordKey::new(&secrets.tx)?,
            renew: false,
            outgoing: Vec::with_capacity(OUTGOING_BYTES),
            sent: 0,
            receiving: RecordKey::new(&secrets.rx)?,
            silent_records: 0,
            incoming,
            received: data.len()..end,
            data: 0..data.len(),
        })
    }

    /// The same, whose socket goes back when it ends.
    pub(super) fn holding(self, loan: Option<Loan>) -> Self {
        Self { _loan: loan, ..self }
    }

    /// The connection below.
    pub(super) fn socket(&self) -> &TcpStream {
        &self.socket
    }

    /// Decrypts the next record, if all of it is here.
    fn open_record(&mut self) -> io::Result<bool> {
        let received = &mut self.incoming[self.received.clone()];
        let Some(length) = record::length(received)? else { return Ok(false) };
        let Some(whole) = received.get_mut(..length) else { return Ok(false) };
        let (kind, bytes) = self.receiving.open(whole)?;
        let begin = self.received.start + HEADER_BYTES;
        self.received.start += length;
        let content = begin..begin + bytes;
        self.silent_records += 1;
        match kind {
            ContentType::ApplicationData if bytes > 0 => {
                (self.data, self.silent_records) = (content, 0);
            }
            _ if self.silent_records > SILENT_RECORDS_MAX => {
                return Err(invalid("too many consecutive empty records"));
            }
            ContentType::ApplicationData => {}
            ContentType::Handshake => self.renew_receiving(content)?,
            ContentType::Alert => return Err(alert(&self.incoming[content])),
            _ => return Err(invalid("a record of an unexpected type")),
        }
        Ok(true)
    }

    fn renew_receiving(&mut self, message: Range<usize>) -> io::Result<()> {
        let [kind @ .., asks] = &self.incoming[message] else {
            return Err(invalid("an empty handshake message"));
        };
        if *kind != KEY_UPDATE || *asks > 1 {
            return Err(invalid("a handshake message after the handshake"));
        }
        self.renew |= *asks == 1;
        self.receiving = RecordKey::new(&self.keys.next_receiving().map_err(io::Error::other)?)?;
        Ok(())
    }

    /// Tells the peer that the next record has another key, and uses that.
    fn renew_sending(&mut self) -> io::Result<()> {
        let [a, b, c, d] = KEY_UPDATE;
        self.sending.seal(ContentType::Handshake, &[a, b, c, d, 0], &mut self.outgoing)?;
        self.sending = RecordKey::new(&self.keys.next_sending().map_err(io::Error::other)?)?;
        self.renew = false;
        Ok(())
    }

    /// Reads from the socket once.
    fn receive(&mut self) -> io::Result<()> {
        if self.received.is_empty() {
            self.received = 0..0;
        } else if self.incoming.len() - self.received.start < RECORD_MAX {
            self.incoming.copy_within(self.received.clone(), 0);
            self.received = 0..self.received.len();
        }
        match self.socket.read(&mut self.incoming[self.received.end..])? {
            0 => Err(ErrorKind::UnexpectedEof.into()),
            count => {
                self.received.end += count;
                Ok(())
            }
        }
    }
}

/// What the peer said as it gave the connection up.
fn alert(message: &[u8]) -> io::Error {
    match message {
        [_, description] => match AlertDescription::from(*description) {
            AlertDescription::CloseNotify => ErrorKind::UnexpectedEof.into(),
            description => {
                io::Error::new(ErrorKind::InvalidData, rustls::Error::AlertReceived(description))
            }
        },
        _ => invalid("a damaged alert"),
    }
}

impl Read for TlsStream {
    /// Asks the socket once at most: a peer whose bytes drip in gets past no limit of the caller's.
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let mut received = false;
        while self.data.is_empty() && !buffer.is_empty() {
            if self.open_record()? {
                continue;
            }
            if std::mem::replace(&mut received, true) {
                return Err(ErrorKind::Interrupted.into());
            }
            self.receive()?;
        }
        let count = self.data.len().min(buffer.len());
        let end = self.data.start + count;
        buffer[..count].copy_from_slice(&self.incoming[self.data.start..end]);
        self.data.start = end;
        Ok(count)
    }
}

impl Write for TlsStream {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let mut taken = 0;
        for data in bytes.chunks(DATA_MAX) {
            // Room for this record, and one that announces a new key.
            if self.outgoing.len() + 2 * RECORD_MAX > OUTGOING_BYTES {
                if taken > 0 {
                    break;
                }
                self.flush()?;
            }
            if self.renew || self.sending.records() + 1 >= self.keys.records_max() {
                self.renew_sending()?;
            }
            self.sending.seal(ContentType::ApplicationData, data, &mut self.outgoing)?;
            taken += data.len();
        }
        Ok(taken)
    }

    fn flush(&mut self) -> io::Result<()> {
        while self.sent < self.outgoing.len() {
            match self.socket.write(&self.outgoing[self.sent..])? {
                0 => return Err(ErrorKind::WriteZero.into()),
                count => self.sent += count,
            }
        }
        self.outgoing.clear();
        self.sent = 0;
        Ok(())
    }
}

#[cfg(test)]
#[path = "stream_tests.rs"]
mod tests;
