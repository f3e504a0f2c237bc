//! Keeps TOTP secrets encrypted with the cluster's sealing key, from feature level 2.
//!
//! A secret that cannot be decrypted never turns the second factor off: recovery codes still work.

use std::time::Duration;

use cluster::Cluster;
use proto::Level;

use super::account::TotpSecret;
use super::{Directory, Logins, UserId};
use crate::failure::Failure;

const CHECK_EVERY: Duration = Duration::from_secs(2);

/// The users whose secret is encrypted, in order. A restored cluster lacks the key for them.
pub async fn sealed_users(cluster: &Cluster) -> Vec<String> {
    let directory = Directory::read(cluster, false).await.unwrap_or_default();
    let mut sealed = stored_secrets(&directory);
    sealed.retain(|(_, secret)| matches!(secret, TotpSecret::Sealed(_)));
    let mut users: Vec<String> = sealed.iter().map(|(user, _)| user.to_string()).collect();
    users.sort();
    users
}

fn stored_secrets(directory: &Directory) -> Vec<(&UserId, &TotpSecret)> {
    let accounts = directory.accounts.iter();
    accounts.filter_map(|(user, it)| Some((user, &it.as_ref()?.totp.as_ref()?.secret))).collect()
}

impl Logins {
    /// A secret in the form in which this cluster stores it.
    pub fn seal_totp(&self, user: &UserId, secret: &str) -> Result<TotpSecret, Failure> {
        let cluster = self.store.cluster();
        if cluster.level() < Level::TWO {
            return Ok(TotpSecret::Clear(secret.to_owned()));
        }
        Ok(TotpSecret::Sealed(cluster.login_cipher()?.seal(&user.account_key(), secret)?))
    }

    /// `None`: this node's sealing key does not decrypt the secret.
    pub fn open_totp(&self, user: &UserId, stored: &TotpSecret) -> Option<String> {
        match stored {
            TotpSecret::Clear(secret) => Some(secret.clone()),
            TotpSecret::Sealed(sealed) => {
                let cipher = self.store.cluster().login_cipher().ok()?;
                cipher.open(&user.account_key(), sealed).map(|it| it.as_str().to_owned())
            }
        }
    }

    /// Encrypts the secrets from before an upgrade, a restore or a recovery. Never returns.
    pub(super) async fn keep_totp_sealed(&self) {
        let (cluster, mut checked) = (self.store.cluster(), None);
        loop {
            tokio::time::sleep(CHECK_EVERY).await;
            let directory = self.directory();
            if directory.version == checked || cluster.level() < Level::TWO {
                continue;
            }
            match self.seal_all(&directory).await {
                Ok(true) => checked = directory.version,
                Ok(false) => {}
                Err(failure) => tracing::debug!("cannot encrypt the TOTP secrets yet: {failure}"),
            }
        }
    }

    /// Returns false if a secret waits for the sealing key of an earlier cluster.
    async fn seal_all(&self, directory: &Directory) -> Result<bool, Failure> {
        let (cluster, secrets) = (self.store.cluster(), stored_secrets(directory));
        if secrets.is_empty() {
            return Ok(true);
        }
        let (cipher, earlier) = (cluster.login_cipher()?, cluster.earlier_login_ciphers());
        let mut outcome = Ok(true);
        for (user, stored) in secrets {
            let key = user.account_key();
            let sealed = match stored {
                TotpSecret::Clear(secret) => cipher.seal(&key, secret)?,
                TotpSecret::Sealed(text) if cipher.open(&key, text).is_some() => continue,
                TotpSecret::Sealed(text) => {
                    let Some(secret) = earlier.iter().find_map(|old| old.open(&key, text)) else {
                        outcome = outcome.and(Ok(false));
                        continue;
                    };
                    cipher.seal(&key, &secret)?
                }
            };
            let replaced = self.change(user, "system", |account| {
                if let Some(totp) = account.totp.as_mut().filter(|it| it.secret == *stored) {
                    totp.secret = TotpSecret::Sealed(sealed.clone());
                }
                Ok(())
            });
            match replaced.await {
                Ok(()) => tracing::info!(%user, "encrypted the TOTP secret"),
                Err(failure) => outcome = Err(failure),
            }
        }
        outcome
    }
}
