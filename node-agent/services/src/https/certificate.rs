//! A server certificate with its key, and the private files that keep it across restarts.

use std::io::{self, Write as _};
use std::net::IpAddr;
use std::os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{SystemTime, UNIX_EPOCH};

use proto::v1;
use ring::digest::{SHA256, digest};
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::sign::CertifiedKey;
use x509_parser::prelude::{FromDer as _, GeneralName, X509Certificate};

use crate::config::Config;

#[derive(Debug)]
pub(super) struct Certificate {
    pub(super) key: Arc<CertifiedKey>,
    /// DNS names and IP addresses.
    pub(super) names: Vec<String>,
    pub(super) begins_unix_s: u64,
    pub(super) expires_unix_s: u64,
    issuer: String,
    fingerprint: String,
}

impl Certificate {
    /// Both texts are PEM, and may be the same. Errors never quote them.
    pub(super) fn parse(chain: &[u8], key: &[u8]) -> Result<Arc<Self>, String> {
        let chain: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(without_bom(chain)).collect();
        let chain = chain.map_err(|_| "the certificate is not valid PEM")?;
        let leaf = chain.first().ok_or("there is no certificate in PEM format")?.clone();
        let (_, parsed) = X509Certificate::from_der(&leaf)
            .map_err(|_| "the certificate is not a valid X.509 certificate")?;
        let key = PrivateKeyDer::from_pem_slice(without_bom(key))
            .map_err(|_| "there is no unencrypted private key in PEM format")?;
        #[expect(deprecated, reason = "ring is the only provider: see deny.toml")]
        let key = CertifiedKey::from_der(chain, key, &rustls::crypto::ring::default_provider());
        let key = key.map_err(|error| match error {
            rustls::Error::InconsistentKeys(_) => {
                "the private key does not belong to the first certificate".to_owned()
            }
            error => format!("TLS cannot use the certificate or its key: {error}"),
        })?;
        let alternatives = parsed.subject_alternative_name().ok().flatten();
        let names = alternatives.iter().flat_map(|names| &names.value.general_names);
        let seconds = |time: i64| u64::try_from(time).unwrap_or(0);
        let hash = digest(&SHA256, &leaf);
        let certificate = Self {
            key: Arc::new(key),
            names: names.filter_map(host).collect(),
            begins_unix_s: seconds(parsed.validity().not_before.timestamp()),
            expires_unix_s: seconds(parsed.validity().not_after.timestamp()),
            issuer: parsed.issuer().to_string(),
            fingerprint: hash.as_ref().iter().map(|byte| format!("{byte:02x}")).collect(),
        };
        Ok(Arc::new(certificate))
    }

    pub(super) fn life_s(&self) -> u64 {
        self.expires_unix_s.saturating_sub(self.begins_unix_s)
    }

    /// A certificate is renewed when a third of its life is left.
    pub(super) fn due_unix_s(&self) -> u64 {
        self.expires_unix_s - self.life_s() / 3
    }

    pub(super) fn message(&self, source: &str) -> v1::WebCertificate {
        v1::WebCertificate {
            source: source.to_owned(),
            names: self.names.clone(),
            issuer: self.issuer.clone(),
            expires_unix_s: self.expires_unix_s,
            fingerprint: self.fingerprint.clone(),
        }
    }
}

fn without_bom(text: &[u8]) -> &[u8] {
    text.strip_prefix("\u{feff}".as_bytes()).unwrap_or(text)
}

fn host(name: &GeneralName<'_>) -> Option<String> {
    match name {
        GeneralName::DNSName(name) => Some((*name).to_owned()),
        GeneralName::IPAddress(bytes) => {
            let address = <[u8; 4]>::try_from(*bytes).map(IpAddr::from);
            let address = address.or_else(|_| <[u8; 16]>::try_from(*bytes).map(IpAddr::from));
            address.ok().map(|address| address.to_string())
        }
        _ => None,
    }
}

pub(super) fn unix_now_s() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |since| since.as_secs())
}

/// A file under `https/` in the data directory. Its first line, the stamp, says what it was made for.
#[derive(Debug, Clone)]
pub(super) struct Stored(PathBuf);

impl Stored {
    pub(super) fn new(config: &Config, name: &str) -> Self {
        Self(config.data_dir.join("https").join(name))
    }

    /// The content, unless the file is unreadable or has another stamp.
    pub(super) async fn read(&self, stamp: &str) -> Option<String> {
        let text = tokio::fs::read_to_string(&self.0).await.ok()?;
        text.strip_prefix(&format!("# {stamp}\n")).map(str::to_owned)
    }

    pub(super) async fn certificate(&self, stamp: &str) -> Option<Arc<Certificate>> {
        let pem = self.read(stamp).await?;
        Certificate::parse(pem.as_bytes(), pem.as_bytes()).ok()
    }

    /// A failure is only logged: the content is still usable until the agent ends.
    pub(super) async fn write(&self, stamp: &str, content: &str) {
        let (path, text) = (self.0.clone(), format!("# {stamp}\n{content}"));
        let written = tokio::task::spawn_blocking(move || replace(&path, &text)).await;
        if let Ok(Err(error)) = written {
            tracing::warn!("cannot write {}: {error}", self.0.display());
        }
    }
}

fn replace(path: &Path, text: &str) -> io::Result<()> {
    if let Some(directory) = path.parent() {
        std::fs::DirBuilder::new().recursive(true).mode(0o700).create(directory)?;
    }
    let new = path.with_extension("new");
    let mut options = std::fs::File::options();
    let mut file = options.write(true).create(true).truncate(true).mode(0o600).open(&new)?;
    file.write_all(text.as_bytes())?;
    file.sync_all()?;
    std::fs::rename(new, path)
}
