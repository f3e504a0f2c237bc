//! Taking a node out of service: drain, reboot, power-off, the agent's own termination, and the crash
//! of a failover test.

pub mod absence;
pub(crate) mod crash;
pub mod drain;
mod guests;
pub mod leader_transfer;
pub(crate) mod termination;
