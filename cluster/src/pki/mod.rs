//! The cluster's public key infrastructure, stored in the replicated state.
//!
//! - [`authority`]: the CA and its rotation.
//! - [`certificates`]: issuing, listing and revoking certificates.
//! - [`https`]: server certificates for browsers.
//! - [`secrets`]: values that are stored encrypted.
//! - [`trusted_cas`] and [`renewal`]: the loops that keep this node's trusted CAs and its own
//!   certificate current.

pub(crate) mod authority;
pub(crate) mod certificates;
pub(crate) mod https;
pub(crate) mod login_cipher;
pub(crate) mod logins;
mod renewal;
pub(crate) mod secrets;
mod trusted_cas;

use std::sync::Arc;

use tokio::task::JoinHandle;

use crate::config::ClusterConfig;
use crate::error::OpenError;
use crate::identity::Identity;
use crate::node::Node;
use crate::storage::Db;

/// Before a member starts: updates its trusted CAs, and replaces its certificate if that is unusable.
pub(crate) fn prepare(
    config: &ClusterConfig,
    identity: &mut Identity,
    db: &Db,
) -> Result<(), OpenError> {
    identity.trusted = trusted_cas::at_start(identity, db, &config.data_dir);
    renewal::replace_if_useless(config, identity, db)
        .map_err(|detail| OpenError::Unusable { path: config.data_dir.clone(), detail })
}

/// Starts the loops that follow the trusted CAs and renew the member's certificate.
pub(crate) fn spawn(node: &Arc<Node>) -> Vec<JoinHandle<()>> {
    vec![tokio::spawn(trusted_cas::follow(node.clone())), tokio::spawn(renewal::keep(node.clone()))]
}
