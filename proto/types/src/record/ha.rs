//! High availability: the HA leader, lease holders, fencing and disarming.

use serde::{Deserialize, Serialize};

use super::Unknown;
use crate::NodeId;

/// Which leader may act for HA, and acknowledge heartbeats. Each new leader writes it before it
/// does either; whatever an earlier leader still has in flight compares it and so comes to nothing.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct HaLeaderRecord {
    /// Who.
    pub node: NodeId,
    /// In which Raft term.
    pub term: u64,
    /// The node lease by which it counts, milliseconds; 0: unknown.
    #[serde(default)]
    pub lease_ms: u64,
}

/// The machine that holds a node's lease, since its last boot. A node's disk can be copied: then two
/// machines show its certificate, and what is the node's must run on one.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LeaseHolder {
    /// What tells it from other machines; empty: unknown.
    pub machine: String,
    /// The kernel's id of the boot.
    pub boot: String,
    /// The agent's run folder, which lasts as long as the boot.
    pub run: String,
}

impl LeaseHolder {
    /// Whether both are one run of one machine; its interfaces may have changed meanwhile.
    #[must_use]
    pub fn is(&self, other: &Self) -> bool {
        (&self.boot, &self.run) == (&other.boot, &other.run)
    }

    /// Whether both are one machine, in different boots. Which is the later one it does not say.
    #[must_use]
    pub fn is_reboot_of(&self, former: &Self) -> bool {
        !self.machine.is_empty() && self.machine == former.machine && self.boot != former.boot
    }
}

/// A node was declared dead: its VMs' generations were raised in the same transaction.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FencedRecord {
    /// The Raft term in which it was declared.
    pub term: u64,
    /// The node that declared it.
    pub by: NodeId,
    /// Why, for people.
    pub reason: String,
    /// What became of its VMs, for people; empty: it had none.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub vms: String,
}

/// What was last done to a node's power from outside, or tried, or how its previous boot ended.
/// Earlier events are in the record's history.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PowerRecord {
    /// Why, by which agents of which levels, and what came of it, for people. Never an agent's own words.
    pub event: String,
}

/// When a node was fenced for its silence, as long as that counts.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct FailuresRecord {
    /// Unix milliseconds of the leaders that fenced it, the latest last.
    pub at_unix_ms: Vec<u64>,
    /// They are so many that HA VMs go there only where no other node can take them.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub quarantine: bool,
    /// Why those before count no more, for people.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub forgiven: Option<String>,
    /// Fields of a newer release.
    #[serde(flatten)]
    pub unknown: Unknown,
}

impl FailuresRecord {
    /// None counts any more, and why.
    #[must_use]
    pub fn forgiven(reason: String) -> Self {
        Self { forgiven: Some(reason), ..Self::default() }
    }
}

/// What becomes of HA VMs while HA is disarmed. What people ask for is done, either way.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Disarm {
    /// They stay as they are, whatever happens: one that ends is started when HA is armed again.
    Freeze,
    /// As if they were not highly available: their nodes treat them like all other VMs.
    Ignore,
}

impl Disarm {
    /// As people write it.
    #[must_use]
    pub fn word(self) -> &'static str {
        match self {
            Self::Freeze => "freeze",
            Self::Ignore => "ignore",
        }
    }
}

/// HA does nothing by itself.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DisarmedRecord {
    /// What becomes of HA VMs meanwhile.
    pub mode: Disarm,
    /// Who asked for it.
    pub by: String,
    /// Since when, by the clock of the node that was asked.
    pub since_unix_ms: u64,
}

/// A node's lease does not bind its HA VMs, or soon will not: its silence proves nothing.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct UnarmedRecord {
    /// Since when, by the node's clock.
    pub since_unix_ms: u64,
    /// Each VM process there has been told: no lease ends one any more.
    #[serde(default)]
    pub done: bool,
    /// Fields of a newer release.
    #[serde(flatten)]
    pub unknown: Unknown,
}
