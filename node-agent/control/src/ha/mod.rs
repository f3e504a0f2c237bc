//! High availability on the Raft leader's node: hears heartbeats, plans, carries the plan out.
//!
//! Three safety rules say when a heartbeat is acknowledged, which lets a node keep running:
//!
//! - **Never while that node is being fenced.** [`Leader`] keeps the nodes whose fencing is under
//!   way; the detector's verdict is asked once more under the same lock that the heartbeats note
//!   themselves under.
//! - **Never by a leader that an earlier leader's fencing could overtake.** A new leader first
//!   writes [`proto::keys::HA_LEADER`]; every transaction of HA compares it. So a fencing that an
//!   earlier leader still has in flight either was committed before, and is seen, or never will be.
//! - **Never two machines that claim to be one node**: see `node/leader/holders.rs`.
//!
//! Owns: the planning loop and the executor. Never: decides what to do (`ha-manager` does),
//! starts or stops a VM process (the owner's reconciler does).

pub mod agents;
pub mod arming;
pub mod checks;
pub mod events;
mod execute;
mod journal;
mod manual_fence;
mod observe;
mod planning;
pub mod power;
mod remote;
pub mod status;
pub mod tolerance;
mod warmup;

pub use manual_fence::fence_by_hand;
pub use manual_fence::fence_manually;
pub use observe::{movable, observe};
pub use planning::run;
pub(crate) use remote::leader_observations;
pub use remote::leader_observations_via;
pub use remote::observations;
pub use warmup::hear_out;
pub use warmup::{ask_warm_leader, await_heartbeats};

pub use crate::node::leader::{HA_USER, links, troubles};
pub use crate::node::leader::{Leader, NodeObservation as NodeLook};
pub use crate::store::Snapshot;
