//! Pure readings of the HA API that the agent and `clusterctl` share. The agent runs `ha events` and
//! `ha rehearse`; `clusterctl` needs the same logic for an agent that predates those RPCs.

pub mod events;
mod pending;
pub mod rehearsal;
mod states;

pub use states::{NodeState, TaskState};
