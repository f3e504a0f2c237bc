//! Scenarios in which VM processes support [`ha_manager::isolation`].
//!
//! The judge adds I9: a VM resumes only if it has not run on another node in the meantime.

use std::collections::BTreeMap;

pub use ha_manager::isolation::Storage;
use proto::Name;

use crate::replicated::DiskOutcome;
use crate::world::World;
use crate::{Checked, Outcome};

/// A rule of isolation that is broken on purpose.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Mistake {
    /// A VM resumes as soon as its node reaches a leader.
    ResumesUnconfirmed,
    /// The leader does not wait for nodes that return late from an outage.
    NoGrace,
    /// A deadline is extended although the lease is too old to pet the watchdog.
    RenewsLate,
}

/// The settings that a scenario file does not have.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct Setup {
    /// The storage of VMs without a replicated disk.
    pub storage: Storage,
    /// The replicated disks, as for [`crate::replicated::run`].
    pub second_copies: BTreeMap<String, Name>,
    /// How long `restart-agent` takes; `None`: up to 2.5 s.
    pub agent_restart_ms: Option<u64>,
    /// Whether another process pets the watchdog, by the agent's rule, while no agent runs.
    pub pets_without_agent: bool,
    /// The rule to break.
    pub mistake: Option<Mistake>,
}

impl Setup {
    /// All VMs are on this storage.
    #[must_use]
    pub fn new(storage: Storage) -> Self {
        Self {
            storage,
            second_copies: BTreeMap::new(),
            agent_restart_ms: None,
            pets_without_agent: false,
            mistake: None,
        }
    }
}

/// Plays a scenario.
#[must_use]
pub fn run(scenario: &Checked, setup: &Setup) -> (Outcome, BTreeMap<String, DiskOutcome>) {
    let world = World::new(scenario, scenario.spec.seed, None);
    world.with_isolation(setup.clone()).run_replicated(&setup.second_copies, None)
}
