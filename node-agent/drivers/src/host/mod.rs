//! The machine that the agent runs on: clocks, hardware, KVM, the watchdog, systemd and logs.
//!
//! Nothing here knows the cluster.

pub mod clock;
pub mod counters;
pub mod disks;
pub mod hardware;
pub mod ksm;
pub mod kvm;
pub mod packages;
pub mod passthrough;
pub mod reserve;
pub mod systemd;
pub mod telemetry;
pub mod watchdog;
pub mod zfs_cache;
