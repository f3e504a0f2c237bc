//! The operator's certificate. It is loaded again when its files change.

use std::path::{Path, PathBuf};

use ring::digest::{SHA256, digest};

use super::certificate::Certificate;
use super::{Https, Source};
use crate::config::Config;

#[derive(Debug)]
pub(super) struct Supplied {
    /// The certificate's file and the key's, if they are configured.
    files: Option<(PathBuf, PathBuf)>,
    /// Of the contents that were parsed last.
    hash: Vec<u8>,
}

impl Supplied {
    pub(super) fn new(config: &Config) -> Self {
        let files = config.web.certificate.clone().map(|certificate| {
            let key = config.web.key.clone().unwrap_or_else(|| certificate.clone());
            (certificate, key)
        });
        Self { files, hash: Vec::new() }
    }

    pub(super) async fn refresh(&mut self, https: &Https) {
        let Some((chain_path, key_path)) = &self.files else { return };
        let outcome = match (read(chain_path).await, read(key_path).await) {
            (Ok(chain), Ok(key)) => {
                let hash = digest(&SHA256, &[chain.as_slice(), key.as_slice()].concat());
                if hash.as_ref() == self.hash.as_slice() {
                    return;
                }
                self.hash = hash.as_ref().to_vec();
                Certificate::parse(&chain, &key)
            }
            (Err(why), _) | (_, Err(why)) => {
                self.hash.clear();
                Err(why)
            }
        };
        let explain = |why: String| {
            format!("cannot use the HTTPS certificate {}: {why}", chain_path.display())
        };
        https.update(Source::File, outcome.map_err(explain));
    }
}

async fn read(path: &Path) -> Result<Vec<u8>, String> {
    tokio::fs::read(path).await.map_err(|error| format!("cannot read {}: {error}", path.display()))
}
