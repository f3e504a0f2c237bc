//! Pure decisions: who is dead, what runs where, what to do next.
//!
//! - [`lease`]: how long a node may act for its HA VMs without hearing from the leader.
//! - [`isolation`]: when a VM may outlive its lease in memory, and resume.
//! - [`detector`]: when the leader may call a node dead.
//! - [`placement`]: which node can take a VM, and why the others cannot.
//! - [`admission`]: whether a VM that a person starts may, and where; and whether one that runs can have more memory.
//! - [`by_hand`]: what a person's `node fence` releases.
//! - [`locks`]: when a recovered VM may pass the disk locks of a fenced node.
//! - [`rules`]: which VMs belong together, apart, or on which nodes, and whether that can hold.
//! - [`plan`]: what to do now, as values that an executor carries out; [`edit`]: what that writes.
//! - [`replication`]: which copy of a replicated disk may be used without the other.
//! - [`drain`]: which node gets a copy of a replicated disk, so that its VM can leave.
//! - [`requested`]: what people ask for a VM, and what it means that HA leaves one alone.
//! - [`owner`]: what a node does about the VMs that the placements say are its own.
//! - [`handover`]: how a migration gives a VM away with one message.
//! - [`transition`]: how a start, stop, migration or snapshot restore changes a placement.
//!
//! For safety the three parties never compare absolute clocks: each `now_ms` is milliseconds of the caller's
//! own monotonic clock that also counts suspended time (`CLOCK_BOOTTIME`), and only clock *rates*
//! have to agree, within 20 %.
//!
//! Architecture invariant: no I/O, no clock, no async, no randomness, no hash order. The same
//! inputs give the same plan everywhere.

#![forbid(unsafe_code)]

pub mod admission;
pub mod by_hand;
pub mod detector;
mod devices;
pub mod drain;
pub mod edit;
pub mod forecast;
pub mod handover;
mod host_cpus;
pub mod isolation;
pub mod lease;
mod load;
pub mod locks;
mod outages;
pub mod owner;
pub mod placement;
pub mod plan;
pub mod policy;
pub mod replication;
pub mod requested;
pub mod reserve;
pub mod rules;
mod sites;
pub mod state;
mod succession;
pub mod transition;
mod unreadable;

pub use admission::{Admitted, GrowthDenied, StartDenied, admit, admit_memory, admit_running};
pub use by_hand::{ByHand, FenceDenied, plan_by_hand};
pub use detector::{Detector, NodeState, Verdict};
pub use devices::Devices;
pub use edit::{Edit, edits, edits_confirmed_off};
pub use host_cpus::HostCpus;
pub use lease::{Ack, InvalidLease, LeaseState, NodeLease, Timing, UnfitWatchdog};
pub use outages::note_lost_pools;
pub use placement::{
    Denied, NoPlace, check_start, check_stopped, check_target, place, place_stopped,
};
pub use plan::{Action, Cause, Explainer, FencedVm, Place, Plan, VmReport, plan};
pub use policy::{Admission, Balance, Policy, Shutdown};
pub use rules::{Conflict, Rule, Rules};
pub use state::{
    Attempts, ClusterState, Disarm, DiskFault, FencingCheck, Heat, Mobility, NodeView, Now,
    Observations, Outages, PowerFencing, Usage, VmRef, VmView, Wishes,
};
pub use unreadable::Unreadable;
