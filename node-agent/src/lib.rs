//! The Holdfast daemon as a library: `main.rs` is a thin shell over it, and the tests drive it. It
//! wires the replicated configuration (`cluster`), the HA decisions (`ha-manager`) and the virtual
//! machine monitor (`vmm-core`) together.
//!
//! A module imports only from its own layer or a lower one, and never in a cycle.
//! `tests/tests/tidy/layers.rs` enforces that.
//!
//! | Layer | Modules |
//! | --- | --- |
//! | Entry points | [`agent`], [`api`] |
//! | Operations | [`vms`], [`documents`], `backups`, `firewalls`, `images`, `volumes`, `maintenance`, `check`, `upgrade`, `users` |
//! | Control loops | [`reconcile`], [`ha`], [`lease`], [`health`], `monitoring`, `notify`, and [`node`], their shared state |
//! | Services | `https`, [`migration`], [`supervisor`], `peers`, [`access`], `audit`, `operation`, [`task`], [`store`] |
//! | Drivers | [`storage`], [`network`], [`power`], `host`, [`config`], and [`failure`], the error of operations |
//!
//! Architecture invariants:
//! - Only this crate and its `storage` know `cluster`, `ha-manager` and `vmm-core`. A VM's process knows `vmm-core` alone.
//! - Each VM runs in a process of its own, which outlives the agent. It is started only by the node
//!   that its placement names, at that generation, for HA VMs while the node's lease is fresh.
//! - A placement changes only by a transaction that compares its revision.
//! - What is decided is decided in `ha-manager`; this crate executes.

pub mod access;
pub mod agent;
pub mod api;
mod audit;
mod backups;
mod check;
pub mod config;
pub mod documents;
pub mod failure;
mod firewalls;
pub mod ha;
pub mod health;
mod host;
mod https;
mod images;
pub mod lease;
mod maintenance;
pub mod migration;
mod monitoring;
pub mod network;
pub mod node;
mod notify;
mod operation;
mod peers;
pub mod power;
pub mod reconcile;
pub mod storage;
pub mod store;
pub mod supervisor;
pub mod task;
mod upgrade;
mod users;
pub mod vms;
mod volumes;

// Released paths. Code in this crate uses the paths on the left.
pub use agent::{mount as tree, rebuild, recover, witness};
pub use ha::{arming, tolerance as outlook};
pub use host::{clock, hardware, telemetry, watchdog};
pub use maintenance::{absence, drain, leader_transfer as leading};
pub use reconcile::{liveness as heartbeat, memory, migrated_disks as transit, readiness as ready};
pub use store::events;
pub use task::vm_lock as jobs;
