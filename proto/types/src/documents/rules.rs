//! Where HA VMs belong: on which nodes, together, apart.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::parse::Document;
use crate::Name;
use crate::schema::{Described, Shape, table};

/// The largest weight of a node.
pub const WEIGHT_MAX: u32 = 1000;

table! {
    /// VM placement rules. Conflicting rules are rejected. Running VMs that violate a strict rule
    /// are moved. Other rules are preferences, applied when a node is chosen for a VM. Names of VMs
    /// or nodes that no longer exist are ignored.
    #[derive(Default)]
    pub struct RulesDocument {
        /// One table per rule, for example `[rules.databases]`.
        #[serde(default)]
        rules: BTreeMap<Name, RuleSpec>, otherwise "none",
            where "at most 1000 rules" => |rules| rules.len() <= 1000;
    }

    /// A placement rule.
    pub struct RuleSpec {
        /// Rule type. `node-affinity`: run the VMs on the nodes in `nodes`. `affinity`: run the VMs
        /// on the same node. `anti-affinity`: run each VM on a different node.
        kind: RuleKind, required;
        /// VMs that the rule applies to: at least one for `node-affinity`, at least two for the
        /// other types.
        vms: Vec<Name>, required,
            where "1 to 10000 VMs" => |vms| (1..=10_000).contains(&vms.len());
        /// For `node-affinity`: node names and their weights. Nodes with a higher weight are
        /// preferred.
        #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
        nodes: BTreeMap<Name, u32>, otherwise "none",
            where "weights of 0 to 1000" => |nodes| nodes.values().all(|weight| *weight <= WEIGHT_MAX);
        /// Make the rule a requirement instead of a preference. A VM does not run if running it
        /// would violate a strict rule.
        #[serde(default)]
        strict: bool, default "false";
        /// Free-form notes.
        #[serde(default, skip_serializing_if = "String::is_empty")]
        notes: String, default "\"\"", where "at most 4096 bytes" => |notes| notes.len() <= 4096;
    }
}

/// What a rule asks for.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum RuleKind {
    /// The VMs belong on these nodes.
    NodeAffinity,
    /// The VMs belong together.
    Affinity,
    /// No two of the VMs belong on the same node.
    AntiAffinity,
}

impl RuleKind {
    /// The word in documents.
    #[must_use]
    pub fn word(self) -> &'static str {
        match self {
            Self::NodeAffinity => "node-affinity",
            Self::Affinity => "affinity",
            Self::AntiAffinity => "anti-affinity",
        }
    }
}

impl Described for RuleKind {
    const SHAPE: Shape = Shape::Words(&["node-affinity", "affinity", "anti-affinity"]);
}

// What rules mean together is judged where VMs and nodes are known.
impl Document for RulesDocument {}
