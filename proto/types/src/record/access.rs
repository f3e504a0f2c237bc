//! Access control: administrators and issued certificates.

use serde::{Deserialize, Serialize};

use super::Unknown;
use crate::{Name, NodeId};

/// Who administers the cluster. Changes that may each leave one administrator, and together none,
/// meet here.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AdministrationRecord {
    /// Those with the role `admin` by their documents, who have a certificate or not.
    pub administrators: Vec<Name>,
}

/// A certificate that the cluster's CA, or one before it, has issued. It stays until some time after its end; one that
/// was revoked stays for ever.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CertificateRecord {
    /// Whose it is.
    pub holder: CertificateHolder,
    /// Seconds since 1970, by the clock of the node that signed it.
    pub issued_unix_s: u64,
    /// Its end, seconds since 1970.
    pub expires_unix_s: u64,
    /// SHA-256 of its public key, hexadecimal: no key gets a second certificate.
    pub key_hash: String,
    /// Its node may show it. Set before the node first does, cleared once the node shows another
    /// one; of a client's nothing is known.
    #[serde(default)]
    pub in_use: bool,
    /// It counts no more.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub revoked: Option<Revocation>,
    /// Why its holder, a node, has not got the next one yet.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub trouble: Option<String>,
    /// Which CA signed it: the identifier of that one's key, lower-case hexadecimal.
    pub authority: String,
    /// Fields of a newer release.
    #[serde(flatten)]
    pub unknown: Unknown,
}

/// Whom a certificate names.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum CertificateHolder {
    /// A node of the cluster.
    Node(NodeId),
    /// A client.
    Client(String),
}

/// When a certificate was revoked, and by whom.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Revocation {
    /// Seconds since 1970.
    pub at_unix_s: u64,
    /// Who asked for it.
    pub by: String,
    /// Fields of a newer release.
    #[serde(flatten)]
    pub unknown: Unknown,
}
