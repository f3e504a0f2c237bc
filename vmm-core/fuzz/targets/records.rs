//! The TLS records of a migration's connection, with rustls as the other end: writes, reads and new keys in any order,
//! bytes that arrive in any pieces, records that are damaged, and authentic records with any content.
//!
//! An input is a byte for the [`connect`]ion, the number of steps, four bytes for each [`Pair::step`], and then what
//! [`Pair::forge`] sends.

#![no_main]

// The record layer is private to vmm-core, so its files are compiled here.
#[allow(dead_code)]
#[path = "../../src/migrate/tls/handshake.rs"]
mod handshake;
#[allow(dead_code)]
#[path = "../../src/migrate/tls/identity.rs"]
mod identity;
#[path = "../../src/migrate/tls/record.rs"]
mod record;
#[allow(dead_code)]
#[path = "../../src/migrate/tls/stream.rs"]
mod stream;
#[path = "../../src/migrate/tls/verify.rs"]
mod verify;
mod sockets {
    pub(crate) type Loan = ();
}

use std::io::{self, ErrorKind, Read, Write};
use std::net::TcpStream;
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::sync::{Arc, LazyLock};

use handshake::{Handshake, Step};
use identity::{Fingerprint, Identity, SERVER_NAME};
use libfuzzer_sys::fuzz_target;
use record::{DATA_MAX, RecordKey};
use rustls::crypto::ring as provider;
use rustls::pki_types::{PrivateKeyDer, ServerName};
use rustls::{
    ClientConfig, ClientConnection, Connection, ContentType, ServerConfig, ServerConnection,
};
use stream::TlsStream;
use verify::PinnedPeer;
use vmm_core::migrate;

/// Too few for a row of records without data that either side refuses.
const STEPS_MAX: usize = 32;
/// Several times the buffers of a stream and its socket.
const BYTES_MAX: usize = 2 << 20;

/// Both directions carry the start of this text. No part of it repeats.
static TEXT: LazyLock<Vec<u8>> =
    LazyLock::new(|| (0_u32..).flat_map(u32::to_le_bytes).take(BYTES_MAX).collect());

type Configs = (Arc<ClientConfig>, Arc<ServerConfig>);

/// Ours and the peer's, for each cipher.
static CONFIGS: LazyLock<Vec<[Configs; 2]>> =
    LazyLock::new(|| provider::ALL_CIPHER_SUITES.iter().filter_map(configs).collect());

fn configs(suite: &rustls::SupportedCipherSuite) -> Option<[Configs; 2]> {
    suite.tls13()?;
    let ours = Identity::generate().unwrap();
    let key = rcgen::KeyPair::generate().unwrap();
    let parameters = rcgen::CertificateParams::new(vec![SERVER_NAME.to_owned()]).unwrap();
    let certificate = parameters.self_signed(&key).unwrap().der().clone();
    let key = PrivateKeyDer::Pkcs8(key.serialize_der().into());
    let peer = Fingerprint::of(&certificate);

    #[expect(deprecated, reason = "ring is the only provider: see deny.toml")]
    let mut provider = provider::default_provider();
    provider.cipher_suites = vec![*suite];
    let provider = Arc::new(provider);
    let verifier = Arc::new(PinnedPeer::new(ours.fingerprint(), &provider));
    let mut client = ClientConfig::builder_with_provider(provider.clone())
        .with_protocol_versions(&[&rustls::version::TLS13])
        .unwrap()
        .dangerous()
        .with_custom_certificate_verifier(verifier.clone())
        .with_client_auth_cert(vec![certificate.clone()], key.clone_key())
        .unwrap();
    client.enable_secret_extraction = true;
    let mut server = ServerConfig::builder_with_provider(provider)
        .with_protocol_versions(&[&rustls::version::TLS13])
        .unwrap()
        .with_client_cert_verifier(verifier)
        .with_single_cert(vec![certificate], key)
        .unwrap();
    server.enable_secret_extraction = true;
    server.send_tls13_tickets = 0;
    Some([
        (Arc::new(ours.client_config(peer).unwrap()), Arc::new(ours.server_config(peer).unwrap())),
        (Arc::new(client), Arc::new(server)),
    ])
}

/// `None` where the caller is to ask again.
fn unless_waiting<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::Interrupted) => {
            Ok(None)
        }
        other => other.map(Some),
    }
}

/// So many bytes of the text from `at` on, as far as it goes.
fn text(at: usize, bytes: usize) -> &'static [u8] {
    &TEXT[at..BYTES_MAX.min(at + bytes)]
}

/// The end that rustls has.
struct Peer {
    tls: Connection,
    socket: UnixStream,
    /// Its records that are not in the socket yet.
    held: Vec<u8>,
    written: usize,
    read: usize,
}

impl Peer {
    fn write(&mut self, bytes: usize) {
        let text = text(self.written, bytes);
        self.tls.writer().write_all(text).unwrap();
        self.written += text.len();
        self.hold();
    }

    fn hold(&mut self) {
        while self.tls.wants_write() {
            self.tls.write_tls(&mut self.held).unwrap();
        }
    }

    fn deliver(&mut self, bytes: usize) {
        let piece = &self.held[..bytes.min(self.held.len())];
        let sent = unless_waiting(self.socket.write(piece)).unwrap();
        self.held.drain(..sent.unwrap_or(0));
    }

    /// Reads all that is in the socket.
    fn read(&mut self) {
        while let Some(1..) = unless_waiting(self.tls.read_tls(&mut self.socket)).unwrap() {
            let state = self.tls.process_new_packets().expect("rustls refuses our records");
            let mut heard = vec![0; state.plaintext_bytes_to_read()];
            self.tls.reader().read_exact(&mut heard).unwrap();
            assert!(heard == text(self.read, heard.len()), "rustls read what we did not write");
            self.read += heard.len();
        }
        self.hold();
    }
}

struct Pair {
    ours: TlsStream,
    peer: Peer,
    written: usize,
    read: usize,
    /// How much the peer had written before the first damaged record.
    intact: Option<usize>,
    /// Our end has refused that record.
    refused: bool,
}

/// Bit 0: ours is the server. Bit 1: the peer's data follows its handshake at once. The others: the cipher.
fn connect(how: u8) -> Pair {
    let [ours, theirs] = CONFIGS[usize::from(how >> 2) % CONFIGS.len()].clone();
    // Not TCP: a connection for each input would use up the ports. Only reads and writes reach the socket.
    let (near, far) = UnixStream::pair().unwrap();
    near.set_nonblocking(true).unwrap();
    far.set_nonblocking(true).unwrap();
    let near = TcpStream::from(OwnedFd::from(near));
    let name = ServerName::try_from(SERVER_NAME).unwrap();
    let (mut handshake, mut tls) = if how & 1 == 1 {
        let client = ClientConnection::new(theirs.0, name).unwrap();
        (Handshake::server(ours.1, near).unwrap(), Connection::Client(client))
    } else {
        let server = ServerConnection::new(theirs.1).unwrap();
        (Handshake::client(ours.0, name, near).unwrap(), Connection::Server(server))
    };
    tls.set_buffer_limit(None);
    let mut peer = Peer { tls, socket: far, held: Vec::new(), written: 0, read: 0 };
    if how & 2 == 2 {
        peer.write(100);
        peer.write(DATA_MAX);
    }
    while handshake.go_on().unwrap() == Step::Waiting {
        peer.read();
        peer.deliver(usize::MAX);
    }
    peer.read();
    let ours = handshake.finish().unwrap();
    Pair { ours, peer, written: 0, read: 0, intact: None, refused: false }
}

impl Pair {
    fn step(&mut self, [kind, a, b, c]: [u8; 4]) {
        let number = u32::from_le_bytes([a, b, c & 7, 0]) as usize;
        match kind % 8 {
            0 => self.peer.write(number),
            1 => self.peer.deliver(number),
            2 => self.peer.read(),
            3 => {
                self.peer.tls.refresh_traffic_keys().unwrap();
                self.peer.hold();
            }
            4 => {
                let taken = unless_waiting(self.ours.write(text(self.written, number)));
                self.written += taken.unwrap().unwrap_or(0);
            }
            5 => _ = self.flush(),
            6 => _ = self.read(number),
            _ => self.damage(usize::from(a), usize::from(u16::from_le_bytes([b, c]))),
        }
    }

    /// Whether all is sent.
    fn flush(&mut self) -> bool {
        unless_waiting(self.ours.flush()).unwrap().is_some()
    }

    /// Whether there may be more to read at once.
    fn read(&mut self, bytes: usize) -> bool {
        if self.refused {
            return false;
        }
        let mut heard = vec![0; bytes];
        match self.ours.read(&mut heard) {
            Ok(count) => {
                assert!(heard[..count] == *text(self.read, count), "rustls did not write this");
                assert!(count > 0 || bytes == 0, "the connection seems closed");
                self.read += count;
                assert!(self.read <= self.intact.unwrap_or(self.peer.written), "read too much");
                true
            }
            Err(error) if error.kind() == ErrorKind::Interrupted => true,
            Err(error) if error.kind() == ErrorKind::WouldBlock => false,
            Err(error) => {
                assert_eq!(self.intact, Some(self.read), "an intact record is refused: {error}");
                self.refused = true;
                false
            }
        }
    }

    /// The peer writes one record, of which one bit changes.
    fn damage(&mut self, bytes: usize, bit: usize) {
        let (written, begin) = (self.peer.written, self.peer.held.len());
        self.peer.write(bytes + 1);
        let record = &mut self.peer.held[begin..];
        if !record.is_empty() {
            record[bit / 8 % record.len()] ^= 1 << (bit % 8);
            self.intact.get_or_insert(written);
        }
    }

    /// All that was written arrives, up to a damaged record.
    fn settle(&mut self) {
        while !self.flush() {
            self.peer.read();
        }
        self.peer.read();
        assert_eq!(self.peer.read, self.written);
        loop {
            self.peer.deliver(usize::MAX);
            while self.read(DATA_MAX) {}
            if self.refused || self.peer.held.is_empty() {
                break;
            }
        }
        assert_eq!(self.read, self.intact.unwrap_or(self.peer.written));
    }

    /// Sends records under the peer's key. Each is a length, then data, type and padding (RFC 8446, section 5.2).
    fn forge(self, mut input: &[u8]) {
        let Self { mut ours, peer: Peer { tls, mut socket, .. }, .. } = self;
        let mut key = RecordKey::new(&tls.dangerous_extract_secrets().unwrap().tx).unwrap();
        while let Some((length, rest)) = input.split_first() {
            let mut content;
            (content, input) = rest.split_at(usize::from(*length).min(rest.len()));
            let mut record = Vec::new();
            // The type 0 is one more byte of padding.
            key.seal(ContentType::from(0_u8), content, &mut record).unwrap();
            socket.write_all(&record).unwrap();
            while let [unpadded @ .., 0] = content {
                content = unpadded;
            }
            let mut heard = [0; 256];
            match (content, unless_waiting(ours.read(&mut heard))) {
                ([data @ .., 23], Ok(Some(count @ 1..))) => assert_eq!(data, &heard[..count]),
                ([23], Ok(None)) => {}
                // Too many records without data, or a new key, which is not known here.
                ([23], Err(_)) | ([24, 0, 0, 1, 0 | 1, 22], Ok(None)) => return,
                ([.., 23], outcome) | (_, outcome @ Ok(_)) => panic!("{content:?}: {outcome:?}"),
                (_, Err(_)) => return,
            }
        }
    }
}

fuzz_target!(|input: &[u8]| {
    let [how, steps, rest @ ..] = input else { return };
    let steps = (usize::from(*steps) % (STEPS_MAX + 1)).min(rest.len() / 4);
    let (steps, forged) = rest.split_at(4 * steps);
    let mut pair = connect(*how);
    for step in steps.as_chunks::<4>().0 {
        pair.step(*step);
    }
    pair.settle();
    if pair.intact.is_none() {
        pair.forge(forged);
    }
});
