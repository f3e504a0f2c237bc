//! Pools whose disks are kernel block devices.
//!
//! `driver.rs` has the interface that each kind implements. `BlockPool` builds the agent's view of a
//! pool from a driver and a directory on each node's own disk:
//!
//! - Writable disks and UEFI variables are *volumes* of the driver.
//! - Imported images and the memory of snapshots are *files* in the directory. In a shared pool the
//!   catalog lists them, and every node of the pool gets a copy.
//! - The disks of a restored or imported VM are written straight to volumes.
//! - A disk from `image import` becomes a volume when a VM first writes to it. While both exist, the volume counts.

pub mod activation;
mod attachments;
pub mod catalog;
mod context;
mod disks;
mod driver;
mod files;
mod incoming;
mod pool;
mod program;
mod room;
#[cfg(test)]
mod room_tests;
mod snapshots;
#[cfg(test)]
mod test_driver;
#[cfg(test)]
mod tests;
mod transit;
#[cfg(test)]
mod transit_tests;

pub use attachments::Attachment;
pub(super) use attachments::{Hold, data_ranges, volume_at};
pub use context::Context;
pub use driver::{BlockDriver, Hint, Role, SnapshotMode, Staged, User, Volume};
pub(super) use incoming::Incoming;
pub use incoming::VolumeTarget;
pub(super) use pool::{BlockPool, ByRecord};
pub use program::{Finished, Program, load_module};
pub(super) use room::Room;
