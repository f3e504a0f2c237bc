//! High availability on the Raft leader's node: hears heartbeats, plans, carries the plan out.
//!
//! Three safety rules live here, all about acknowledging a heartbeat, which lets a node go on:
//!
//! - **Never while that node is being fenced.** [`Leader`] keeps the nodes whose fencing is under
//!   way; the detector's verdict is asked once more under the same lock that the heartbeats note
//!   themselves under.
//! - **Never by a leader that an earlier leader's fencing could overtake.** A new leader first
//!   writes [`proto::keys::HA_LEADER`]; every transaction of HA compares it. So a fencing that an
//!   earlier leader still has in flight either was committed before, and is seen, or never will be.
//! - **Never two machines that claim to be one node**: see [`holders`].
//!
//! Owns: the detector, the last plan, the executor. Never: decides what to do (`ha-manager` does),
//! starts or stops a VM process (the owner's reconciler does).

pub(crate) mod agents;
pub mod arming;
pub(crate) mod checks;
pub(crate) mod events;
mod execute;
mod fencing;
mod holders;
mod journal;
mod leader;
mod manual_fence;
mod observe;
mod planning;
pub(crate) mod power;
mod remote;
pub(crate) mod status;
pub mod tolerance;
pub(crate) mod troubles;
mod warmup;

pub(crate) use execute::HA_USER;
pub use leader::{Leader, NodeLook};
pub use manual_fence::fence_by_hand;
pub(crate) use manual_fence::fence_manually;
pub use observe::{movable, observe};
pub use planning::run;
pub use remote::observations;
pub(crate) use remote::{leader_observations, leader_observations_via};
pub use warmup::hear_out;
pub(crate) use warmup::{ask_warm_leader, await_heartbeats};

pub use crate::store::Snapshot;
