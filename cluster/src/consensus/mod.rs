//! Raft, by openraft: the only module that names that crate.
//!
//! [`log_store`](LogStore) and [`state`](StateMachine) keep Raft's data in the database,
//! [`network`](Network) sends its messages, [`encoding`] defines their bytes, [`start`] puts them
//! together.

mod ack_policy;
pub(crate) mod change;
mod checksum;
pub(crate) mod encoding;
mod fault;
mod first_heartbeats;
mod follower_acks;
pub(crate) mod lead;
mod log_cache;
mod log_store;
mod messages;
mod network;
mod offline;
mod reachability;
pub(crate) mod rebuild;
mod recent;
mod snapshot;
mod start;
mod state;
pub(crate) mod takeover;
mod types;
mod unreachable_peers;
mod wire;

#[cfg(test)]
mod golden_tests;
#[cfg(test)]
mod suite_tests;

pub(crate) use ack_policy::Owed;
pub(crate) use change::Seen;
pub(crate) use checksum::{Checked, Checksum, says_damage};
pub(crate) use encoding::{from_message, to_message};
pub(crate) use fault::{fault, lacks_committed};
pub(crate) use lead::current_metrics;
pub(crate) use log_store::LogStore;
pub(crate) use messages::{AppendResponse, Candidacy};
pub(crate) use network::{Network, Peers, ask, hello, renew};
pub use network::{never_connected, says_removed};
pub(crate) use offline::{Held, held, settled};
pub use reachability::is_repeated_peer_warning;
pub(crate) use recent::Look;
#[cfg(test)]
pub(crate) use snapshot::Outgoing;
pub(crate) use snapshot::{SnapshotData, SnapshotFile, clean_up};
pub(crate) use start::start;
pub(crate) use state::{Applied, StateMachine, position};
pub(crate) use types::{MemberNode, Metrics, Raft, Resume, Snapshot, SnapshotMeta, Vote};
pub(crate) use wire::{AppendRequest, Forward, Forwarded, begins_a_term};
