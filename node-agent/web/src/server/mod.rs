//! The HTTPS server: HTTP/1.1 on rustls, with limits for clients that are not yet authenticated.

mod admission;
mod plain;
mod socket;

use std::convert::Infallible;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::body::Body;
use axum::response::{IntoResponse as _, Response};
use http::{HeaderValue, Method, Request};
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use rustls::ServerConfig;
use rustls::server::ResolvesServerCert;
use tokio::net::TcpListener;
use tokio::time::timeout;
use tokio_rustls::TlsAcceptor;
use tower::ServiceExt as _;

pub use self::plain::serve_challenges;
use self::socket::Socket;
use crate::gateway::{Gateway, Remote};
use crate::{assets, credential, gzip, manual, metrics, proxmox, rest};

/// How long a client may take for its first byte, and again for the TLS handshake.
const HANDSHAKE_LIMIT: Duration = Duration::from_secs(5);
/// How long a client may take to send a request's headers. It also ends idle connections.
const HEADER_LIMIT: Duration = Duration::from_secs(10);
const HEADER_BYTES: usize = 32 << 10;
const BUFFER_BYTES: usize = 128 << 10;
/// The first byte of a TLS handshake.
const TLS_HANDSHAKE: u8 = 0x16;

/// Every answer has these, unless its route sets the header itself.
///
/// `Strict-Transport-Security` is left out. It would apply to all ports of the host, and would keep
/// users from accepting a certificate of the cluster's own CA.
const HEADERS: [(&str, &str); 7] = [
    // The terminal emulator creates style elements.
    (
        "content-security-policy",
        "default-src 'none'; script-src 'self'; style-src 'self' 'unsafe-inline'; \
         img-src 'self' data:; font-src 'self'; connect-src 'self'; base-uri 'none'; \
         form-action 'self'; frame-ancestors 'none'",
    ),
    ("x-content-type-options", "nosniff"),
    ("x-frame-options", "DENY"),
    ("referrer-policy", "same-origin"),
    ("cross-origin-opener-policy", "same-origin"),
    ("cross-origin-resource-policy", "same-origin"),
    ("cache-control", "no-store"),
];

/// Serves the gateway until the future is dropped. Each handshake asks `certificate` anew.
pub async fn serve(
    listener: TcpListener,
    gateway: Gateway,
    certificate: Arc<dyn ResolvesServerCert>,
) {
    #[expect(deprecated, reason = "ring is the only provider: see deny.toml")]
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let mut tls = ServerConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .expect("ring supports TLS 1.2 and 1.3")
        .with_no_client_auth()
        .with_cert_resolver(certificate);
    // Proxmox clients read errors from the reason phrase, which HTTP/2 lacks.
    tls.alpn_protocols = vec![b"http/1.1".to_vec(), b"http/1.0".to_vec()];
    let acceptor = TlsAcceptor::from(Arc::new(tls));
    let router = rest::router(gateway.clone())
        .merge(metrics::router(gateway.clone()))
        .merge(proxmox::router(gateway))
        .merge(manual::router())
        .fallback(assets::serve);
    let serve = move |socket, remote| connection(socket, remote, acceptor.clone(), router.clone());
    admission::accept(listener, serve).await;
}

fn http1_builder() -> http1::Builder {
    let mut builder = http1::Builder::new();
    builder.timer(TokioTimer::new()).header_read_timeout(HEADER_LIMIT);
    builder.max_header_size(HEADER_BYTES).max_buf_size(BUFFER_BYTES);
    builder
}

async fn connection(socket: Socket, remote: IpAddr, acceptor: TlsAcceptor, router: Router) {
    let Ok(Some(first)) = timeout(HANDSHAKE_LIMIT, socket.first_byte()).await else { return };
    if first != TLS_HANDSHAKE {
        return plain::serve_one(socket, plain::redirect).await;
    }
    let Ok(Ok(stream)) = timeout(HANDSHAKE_LIMIT, acceptor.accept(socket)).await else { return };
    let service = service_fn(move |request| answer(router.clone(), remote, request));
    let served = http1_builder().serve_connection(TokioIo::new(stream), service).with_upgrades();
    if let Err(error) = served.await {
        tracing::debug!(%remote, "an HTTPS connection failed: {error}");
    }
}

async fn answer(
    router: Router,
    remote: IpAddr,
    mut request: Request<Incoming>,
) -> Result<Response, Infallible> {
    request.extensions_mut().insert(Remote(remote));
    // New secrets come in answers to other methods, and compression could reveal them by its size.
    let compresses = request.method() == Method::GET && gzip::is_accepted(request.headers());
    let allowed = credential::check_origin(request.method(), request.headers());
    let mut response = match allowed {
        Ok(()) => router.oneshot(request.map(Body::new)).await?,
        Err(rejected) => rejected.into_response(),
    };
    for (name, value) in HEADERS {
        response.headers_mut().entry(name).or_insert(HeaderValue::from_static(value));
    }
    Ok(if compresses { gzip::answer(response).await } else { response })
}
