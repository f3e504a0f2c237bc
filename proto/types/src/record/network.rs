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
    /// VLAN of the NICs that do not set their own.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub vlan: Option<u16>,
    /// MTU to announce to guests.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub mtu: Option<u16>,
    /// `host:port` of this node's API, which the uplink must not carry. Empty: unknown.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub node_address: String,
    /// Whether it is an overlay network.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub overlay: bool,
}
