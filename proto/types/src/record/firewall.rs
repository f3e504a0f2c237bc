//! The record of node firewall rules that await confirmation.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// A change of node rules that is rolled back unless it is confirmed. Each node counts the time from
/// when it first sees this revision of the record, so no clocks are compared.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct FirewallTrial {
    /// The last confirmed text of each changed document, by path. `None`: it did not exist.
    pub confirmed: BTreeMap<String, Option<String>>,
    /// How long the change stays in force.
    pub timeout_ms: u64,
}
