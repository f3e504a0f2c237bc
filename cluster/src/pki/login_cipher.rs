//! Encrypts the secrets inside login records with the sealing key, which no backup contains.
//!
//! A secret is bound to its record's key but not to the cluster, so that the old sealing key is
//! enough to carry it into a restored or recovered cluster.

use std::path::Path;

use zeroize::Zeroizing;

use super::authority::own_ca;
use crate::error::StoreError;
use crate::identity::{SealedSecret, SealingKey};
use crate::node::Node;

/// Takes the place of the cluster's ID.
const PURPOSE: &str = "logins";
/// How the directories in the data directory begin that hold an earlier cluster's files.
const EARLIER: &str = "before-";

/// Encrypts and decrypts the secrets of login records with one sealing key.
#[derive(Debug)]
pub struct LoginCipher(SealingKey);

impl LoginCipher {
    /// Refuses a key that does not open the CA: no other member could read what it encrypts.
    pub(crate) fn current(node: &Node) -> Result<Self, StoreError> {
        let directory = &node.config().data_dir;
        own_ca(node.db(), directory, &node.identity().cluster_id).map_err(failed)?;
        SealingKey::load(directory).map(Self).map_err(failed)
    }

    pub(crate) fn earlier(data_dir: &Path) -> Vec<Self> {
        let entries = std::fs::read_dir(data_dir).into_iter().flatten().flatten();
        let kept = entries.filter(|it| it.file_name().to_string_lossy().starts_with(EARLIER));
        kept.filter_map(|it| SealingKey::load(&it.path()).ok()).map(Self).collect()
    }

    /// Encrypts a secret for the record at `key`.
    ///
    /// # Errors
    /// [`StoreError::Failed`]: the random number generator failed.
    pub fn seal(&self, key: &str, secret: &str) -> Result<String, StoreError> {
        let sealed = SealedSecret::seal(secret.as_bytes(), &self.0, PURPOSE, key);
        sealed.map(|it| it.sealed).map_err(failed)
    }

    /// `None`: the text is damaged, or belongs to another record or sealing key.
    #[must_use]
    pub fn open(&self, key: &str, sealed: &str) -> Option<Zeroizing<String>> {
        let clear = SealedSecret { sealed: sealed.to_owned() }.open(&self.0, PURPOSE, key)?;
        String::from_utf8(clear.to_vec()).ok().map(Zeroizing::new)
    }
}

fn failed(error: impl std::fmt::Display) -> StoreError {
    StoreError::Failed { why: error.to_string() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_secret_opens_only_with_its_key_and_for_its_record() {
        let [old, new] = [(); 2].map(|()| LoginCipher(SealingKey::make().unwrap()));
        let sealed = old.seal("ann", "secret").unwrap();
        assert!(old.open("bob", &sealed).is_none() && new.open("ann", &sealed).is_none());

        let data_dir = tempfile::tempdir().unwrap();
        let kept = data_dir.path().join("before-restore");
        std::fs::create_dir(&kept).unwrap();
        assert!(LoginCipher::earlier(data_dir.path()).is_empty());
        old.0.store(&kept).unwrap();
        let opened = LoginCipher::earlier(data_dir.path())[0].open("ann", &sealed).unwrap();
        assert_eq!(opened.as_str(), "secret");
    }
}
