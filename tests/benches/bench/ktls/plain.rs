//! A migration's own TLS records beside those of rustls, with the same batches and cipher.

use std::io::{self, BufReader, IoSlice, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::Arc;
use std::thread;

use anyhow::anyhow;
use rustls::crypto::ring::{self, cipher_suite};
use rustls::{
    ClientConfig, ClientConnection, RootCertStore, ServerConfig, ServerConnection, StreamOwned,
};
use rustls_pki_types::{PrivateKeyDer, ServerName};

use super::{BATCH_BYTES, Ends, FIGURES, in_process, run};
use crate::ways::{Ways, machine};

const NAME: &str = "bench.invalid";

pub(crate) fn measure(rounds: u32) -> anyhow::Result<Ways> {
    let mut figures = Ways::new(["own", "rustls"], machine()?, None);
    for (case, buffered) in [("rustls as it comes", false), ("rustls with buffers", true)] {
        figures.measure(case, FIGURES, rounds, || run(in_process()?), || run(plain(buffered)?))?;
    }
    Ok(figures)
}

/// A socket with a buffer for reading: rustls asks for 4 KiB at a time.
struct Socket(BufReader<TcpStream>);

impl Read for Socket {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.0.read(buffer)
    }
}

impl Write for Socket {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.get_mut().write(bytes)
    }

    fn write_vectored(&mut self, parts: &[IoSlice<'_>]) -> io::Result<usize> {
        self.0.get_mut().write_vectored(parts)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.0.get_mut().flush()
    }
}

/// `buffered`: a whole batch is sent and received by one system call, as with our own records.
fn plain(buffered: bool) -> anyhow::Result<Ends> {
    let (mut client, mut server) = connections()?;
    let listener = TcpListener::bind("127.0.0.1:0")?;
    let mut source = TcpStream::connect(listener.local_addr()?)?;
    let (mut target, _) = listener.accept()?;
    source.set_nodelay(true)?;
    target.set_nodelay(true)?;
    thread::scope(|scope| {
        let accepted = scope.spawn(|| server.complete_io(&mut target));
        client.complete_io(&mut source)?;
        accepted.join().map_err(|_| anyhow!("the accepting thread broke"))??;
        anyhow::Ok(())
    })?;
    if buffered {
        client.set_buffer_limit(None);
    }
    let capacity = if buffered { BATCH_BYTES + (16 << 10) } else { 0 };
    let target = Socket(BufReader::with_capacity(capacity, target));
    let ends: Ends =
        [Box::new(StreamOwned::new(client, source)), Box::new(StreamOwned::new(server, target))];
    Ok(ends)
}

fn connections() -> anyhow::Result<(ClientConnection, ServerConnection)> {
    let key = rcgen::KeyPair::generate()?;
    let certificate = rcgen::CertificateParams::new(vec![NAME.to_owned()])?.self_signed(&key)?;
    let mut roots = RootCertStore::empty();
    roots.add(certificate.der().clone())?;
    #[expect(deprecated, reason = "ring is the only provider: see deny.toml")]
    let mut provider = ring::default_provider();
    // As in `vmm-core/src/migrate/tls/identity.rs`.
    provider.cipher_suites = vec![if std::arch::is_x86_feature_detected!("aes") {
        cipher_suite::TLS13_AES_128_GCM_SHA256
    } else {
        cipher_suite::TLS13_CHACHA20_POLY1305_SHA256
    }];
    let provider = Arc::new(provider);
    let client = ClientConfig::builder_with_provider(Arc::clone(&provider))
        .with_protocol_versions(&[&rustls::version::TLS13])?
        .with_root_certificates(roots)
        .with_no_client_auth();
    let key = PrivateKeyDer::Pkcs8(key.serialize_der().into());
    let mut server = ServerConfig::builder_with_provider(provider)
        .with_protocol_versions(&[&rustls::version::TLS13])?
        .with_no_client_auth()
        .with_single_cert(vec![certificate.der().clone()], key)?;
    // The sender never reads, and a socket that closes with unread bytes resets the connection.
    server.send_tls13_tickets = 0;
    let client = ClientConnection::new(Arc::new(client), ServerName::try_from(NAME)?)?;
    Ok((client, ServerConnection::new(Arc::new(server))?))
}
