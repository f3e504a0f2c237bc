//! The private records of logins, under [`keys::LOGINS`], and the key that signs sessions.

use proto_types::keys;
use ring::hmac;

use crate::error::StoreError;
use crate::identity::SealingKey;
use crate::node::Node;
use crate::types::{Txn, Write};

/// Refuses the private keys that do not belong to logins.
pub(crate) fn check_key(key: &str) -> Result<(), StoreError> {
    match key.starts_with(keys::PRIV) && !key.starts_with(keys::LOGINS) {
        true => Err(StoreError::Private(key.to_owned())),
        false => Ok(()),
    }
}

/// Refuses a transaction that names a private key, unless it only deletes a record of logins.
pub(crate) fn check_public(txn: &Txn) -> Result<(), StoreError> {
    let written = txn.writes.iter().filter_map(|write| match write {
        Write::Delete { key } if key.starts_with(keys::LOGINS) => None,
        Write::Delete { key } | Write::Put { key, .. } => Some(key),
    });
    let mut named = txn.compares.iter().map(|(key, _)| key).chain(written);
    match named.find(|key| key.starts_with(keys::PRIV)) {
        Some(key) => Err(StoreError::Private(key.clone())),
        None => Ok(()),
    }
}

/// Derived from the sealing key, so every member has it without a quorum, and no backup does.
pub(crate) fn session_key(node: &Node) -> Result<hmac::Key, StoreError> {
    let sealing = SealingKey::load(&node.config().data_dir)
        .map_err(|error| StoreError::Failed { why: error.to_string() })?;
    let purpose = format!("holdfast sessions\n{}", node.identity().cluster_id);
    let master = hmac::Key::new(hmac::HMAC_SHA256, sealing.bytes());
    Ok(hmac::Key::new(hmac::HMAC_SHA256, hmac::sign(&master, purpose.as_bytes()).as_ref()))
}
