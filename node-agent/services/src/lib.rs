//! The agent's services: records, VM processes, migration, tasks, access and calls to peers.
//!
//! One layer of the crate `node-agent`, which re-exports the released paths.

#![allow(
    missing_debug_implementations,
    reason = "public only for the layers above; some hold secrets"
)]

pub mod access;
pub mod audit;
pub mod failure;
pub mod https;
pub mod migration;
pub mod operation;
pub mod peers;
pub mod store;
pub mod supervisor;
pub mod task;

// Every layer names a module by the same `crate::` path.
use node_agent_drivers::{config, host, network, storage};
