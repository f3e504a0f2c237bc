//! The agent's drivers: its configuration file, the host, networks and fence agents.
//!
//! One layer of the crate `node-agent`, which re-exports the released paths.

#![allow(
    missing_debug_implementations,
    reason = "public only for the layers above; some hold secrets"
)]

pub mod config;
pub mod host;
pub mod network;
pub mod power;

pub use storage;
