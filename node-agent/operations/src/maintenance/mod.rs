//! Taking a node out of service: drain, reboot, power-off, the agent's own termination, and a failover
//! test.

pub mod absence;
pub mod cluster_shutdown;
pub mod crash;
mod disk_copies;
pub mod drain;
mod guests;
mod handles;
pub mod leader_transfer;
pub mod rehearsal;
mod released;
pub mod termination;
pub mod update;

pub use handles::{Drain, Machine, Rehearsal, Reset};
