//! The identity of an authenticated caller.

use std::fmt;

use proto_types::NodeId;

/// The authenticated other end.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum PeerIdentity {
    /// A node of this cluster.
    Node(NodeId),
    /// A client with a certificate of this cluster.
    Client(String),
    /// Root on this machine, over the local Unix socket.
    LocalRoot,
}

impl fmt::Display for PeerIdentity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Node(id) => write!(f, "node {id}"),
            Self::Client(name) => write!(f, "client `{name}`"),
            Self::LocalRoot => f.write_str("root on this machine"),
        }
    }
}
