//! The planner and the leases, tested through the public interface.

mod admission;
mod by_hand;
mod common;
mod cpu_features;
mod cpu_vendors;
mod eligible_nodes;
mod forecast;
mod lease_simulation;
mod plan_properties;
mod plan_transcripts;
mod reserve;
mod stopped_vms;
mod unwell;
