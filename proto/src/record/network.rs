//! A view of one network of the networks document.

use serde::{Deserialize, Serialize};

use crate::Name;

/// A network that NICs plug into: a bridge of this name on every node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NetworkRecord {
    /// Name.
    pub name: Name,
    /// Bridge interface, made where missing.
    pub bridge: String,
    /// NIC to enslave to a bridge that was made; empty: none.
    #[serde(default)]
    pub uplink: String,
}
