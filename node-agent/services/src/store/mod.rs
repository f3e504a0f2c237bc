//! The replicated configuration as typed things: documents, placements, node, pool and network
//! records. One thin layer over [`cluster::Cluster`], so that nobody else spells keys or JSON.
//!
//! Two views are kept in memory. The [`Board`] follows the placements and may lag. The index behind
//! [`Snapshot`] catches up before each read. Never: decides.
//!
//! Reads of many objects isolate an unreadable one: `lenient.rs` reads the rest of a document,
//! `salvage.rs` the rest of a record, and `unreadable.rs` says what is disabled.

mod addresses;
pub mod backups;
mod cache;
mod catch_up;
pub mod declared;
mod disk_versions;
mod documents;
mod error;
pub mod events;
pub mod firewall;
mod host_cpus;
mod index;
#[cfg(test)]
mod index_tests;
pub mod lenient;
pub mod mappings;
mod parsed;
mod records;
mod replicas;
mod salvage;
mod snapshot;
#[cfg(test)]
pub(crate) mod test_store;
pub mod ticket;
mod unreadable;
#[cfg(test)]
mod unreadable_tests;
mod vmids;

pub use addresses::{Addresses, GuestAddress};
pub use cache::{Board, BoardView};
pub use disk_versions::SavedDisks;
pub use error::unknown_vm;
pub use error::{RecordError, UpdateError, store_status};
pub use records::json;
pub use records::{Store, Versioned, giving_to};
pub use snapshot::Snapshot;
pub use vmids::{Reservation, taking_vmid, vmid_in};
