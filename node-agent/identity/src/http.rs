//! An HTTPS client for identity providers and ACME servers. It follows no redirects and never uses
//! plain HTTP.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use bytes::Bytes;
use http::header::{HeaderValue, USER_AGENT};
use http::{Request, Response};
use http_body_util::{BodyExt as _, Full, Limited};
use hyper_rustls::{HttpsConnector, HttpsConnectorBuilder};
use hyper_util::client::legacy;
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::rt::TokioExecutor;
use rustls::{ClientConfig, RootCertStore};
use rustls_pki_types::CertificateDer;
use rustls_pki_types::pem::PemObject as _;

/// Longest time for one request, from connecting to the last byte of the response.
const TIMEOUT: Duration = Duration::from_secs(10);
/// Largest response body, in bytes.
const BODY_MAX: usize = 1 << 20;

/// Why a request failed. The text names the server, but no path or query.
#[derive(Debug, Clone, thiserror::Error)]
#[error("{0}")]
pub struct HttpError(String);

/// An HTTPS client. Clones share their connections.
#[derive(Debug, Clone)]
pub struct Client(legacy::Client<HttpsConnector<HttpConnector>, Full<Bytes>>);

impl Client {
    /// A client that trusts the PEM certificates in `ca`, or the system's CAs if it is `None`.
    ///
    /// # Errors
    /// There is no usable CA certificate.
    pub fn new(ca: Option<&str>) -> Result<Self, HttpError> {
        let connector = HttpsConnectorBuilder::new()
            .with_tls_config(tls_config(ca)?)
            .https_only()
            .enable_http1()
            .build();
        Ok(Self(legacy::Client::builder(TokioExecutor::new()).build(connector)))
    }

    /// Sends a request and reads the whole response, whatever its status.
    ///
    /// # Errors
    /// The server is unreachable, untrusted or too slow, or its response is too large.
    pub async fn send(&self, request: Request<Vec<u8>>) -> Result<Response<Vec<u8>>, HttpError> {
        let host = request.uri().host().unwrap_or_default().to_owned();
        let mut request = request.map(|body| Full::new(Bytes::from(body)));
        request.headers_mut().entry(USER_AGENT).or_insert(HeaderValue::from_static("holdfast"));
        let failed = |cause: String| HttpError(format!("HTTPS request to {host} failed: {cause}"));
        match tokio::time::timeout(TIMEOUT, self.exchange(request)).await {
            Ok(result) => result.map_err(failed),
            Err(_) => Err(failed(format!("no response within {} s", TIMEOUT.as_secs()))),
        }
    }

    async fn exchange(&self, request: Request<Full<Bytes>>) -> Result<Response<Vec<u8>>, String> {
        let response = self.0.request(request).await.map_err(|error| causes(&error))?;
        let (parts, body) = response.into_parts();
        let body = Limited::new(body, BODY_MAX).collect().await.map_err(|error| causes(&*error))?;
        Ok(Response::from_parts(parts, body.to_bytes().to_vec()))
    }
}

/// TLS settings that trust the PEM certificates in `ca`, or the system's CAs if it is `None`.
pub(crate) fn tls_config(ca: Option<&str>) -> Result<ClientConfig, HttpError> {
    let certificates: Vec<CertificateDer<'static>> = match ca {
        Some(pem) => CertificateDer::pem_slice_iter(pem.trim_start_matches('\u{feff}').as_bytes())
            .collect::<Result<_, _>>()
            .map_err(|error| HttpError(format!("the CA certificate is not valid PEM: {error}")))?,
        None => system_certificates(),
    };
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(certificates);
    if roots.is_empty() {
        let text = match ca {
            Some(_) => "the configured CA contains no usable certificate",
            None => {
                "this node trusts no CA: install the package ca-certificates, or configure a CA"
            }
        };
        return Err(HttpError(text.to_owned()));
    }
    #[expect(deprecated, reason = "ring is the only provider: see deny.toml")]
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let builder = ClientConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .map_err(|error| HttpError(error.to_string()))?;
    Ok(builder.with_root_certificates(roots).with_no_client_auth())
}

/// Anonymous logins lead here, so the files are read at most once a minute.
fn system_certificates() -> Vec<CertificateDer<'static>> {
    static CACHE: Mutex<Option<(Instant, Vec<CertificateDer<'static>>)>> = Mutex::new(None);
    let mut cache = CACHE.lock().unwrap_or_else(PoisonError::into_inner);
    cache.take_if(|(read, _)| read.elapsed() > Duration::from_secs(60));
    let load = || (Instant::now(), rustls_native_certs::load_native_certs().certs);
    cache.get_or_insert_with(load).1.clone()
}

/// An error and its sources on one line.
pub(crate) fn causes(error: &dyn std::error::Error) -> String {
    let mut text = error.to_string();
    let mut source = error.source();
    while let Some(cause) = source {
        let more = cause.to_string();
        if !text.contains(&more) {
            text = format!("{text}: {more}");
        }
        source = cause.source();
    }
    one_line(&text)
}

/// Text from another server, bounded and without control characters.
pub(crate) fn one_line(text: &str) -> String {
    text.chars().take(500).map(|c| if c.is_control() { ' ' } else { c }).collect()
}
