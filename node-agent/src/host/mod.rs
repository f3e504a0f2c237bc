//! The machine that the agent runs on: clocks, hardware, KVM, the watchdog, systemd and logs.
//!
//! Nothing here knows the cluster.

pub mod clock;
pub(crate) mod counters;
pub mod hardware;
pub(crate) mod ksm;
pub(crate) mod kvm;
pub(crate) mod passthrough;
pub(crate) mod systemd;
pub mod telemetry;
pub mod watchdog;
