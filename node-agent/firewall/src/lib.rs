//! Turns the firewall documents into nftables tables, and explains what they do to a packet.
//!
//! | File | Contents |
//! | --- | --- |
//! | `guards.rs` | The stateless table against spoofing on overlay networks |
//! | `vms.rs`, `node.rs` | The stateful tables for VMs and for the node, and what they always pass |
//! | `rules.rs` | Which rules and defaults apply to a NIC or a node |
//! | `chains.rs`, `table.rs` | Rules as chains; the syntax of a table |
//! | `counters.rs` | The names of the rules' counters |
//! | `explain.rs` | The same decisions for one packet, without the kernel |
//!
//! Architecture invariant: no I/O and no clock. A table contains only generated identifiers, numbers,
//! parsed addresses and plain interface names, never a name or a comment from a document.

#![forbid(unsafe_code)]

mod chains;
mod counters;
mod explain;
mod guards;
mod nic;
mod node;
mod rules;
mod table;
#[cfg(test)]
mod tests;
mod vms;

pub use counters::{counter_names, with_counts};
pub use explain::{Cause, Explanation, Packet, explain_node, explain_node_with_links, explain_vm};
pub use guards::{GUARDS_TABLE, guards_table};
pub use nic::{Nic, nic_mark, zone};
pub use node::{ClusterTraffic, NODE_TABLE, Trial, node_table, node_table_with_links};
pub use rules::{Peers, is_filtered};
pub use vms::{VMS_TABLE, vms_table};

/// FNV-1a. Zones and marks depend on it, and must be the same in every release.
fn hash(bytes: &[u8]) -> u64 {
    let step = |hash: u64, byte: &u8| (hash ^ u64::from(*byte)).wrapping_mul(0x0100_0000_01b3);
    bytes.iter().fold(0xcbf2_9ce4_8422_2325, step)
}
