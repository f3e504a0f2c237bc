//! The firewall documents of the cluster, of a node and of a VM.
//!
//! A new connection is matched against the cluster's rules, then against the rules of the VM or
//! node. The first match decides. Without a match, the default of the VM or node applies, then the
//! cluster's default, and otherwise the connection is accepted.

mod all;
mod rule;

use std::collections::BTreeMap;

pub use all::{FirewallDocuments, FirewallScope};
pub use rule::{FirewallAction, FirewallDirection, FirewallProtocol, FirewallRule};

use super::parse::{Document, Faults};
use crate::schema::table;
use crate::{AddressRange, Name};

table! {
    /// Firewall rules for all VMs and all nodes, and the groups and address sets that any rule can
    /// use. These rules are matched before those of a VM or a node.
    #[derive(Default)]
    pub struct FirewallDocument {
        /// Named lists of addresses, for example `[sets.office]`. A rule uses one as `set:office`.
        #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
        sets: BTreeMap<Name, AddressSet>, otherwise "none",
            where "at most 1000 sets" => |sets| sets.len() <= 1000;
        /// Named lists of rules, for example `[[groups.web.rules]]`. A rule uses one as
        /// `group = "web"`.
        #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
        groups: BTreeMap<Name, RuleGroup>, otherwise "none",
            where "at most 1000 groups" => |groups| groups.len() <= 1000;
        /// Rules and defaults for all VMs. A rule with `tags` applies only to some.
        #[serde(default)]
        vms: FirewallPolicy, otherwise "no filtering";
        /// Rules and defaults for all nodes. A change is rolled back unless it is confirmed with
        /// `clusterctl firewall confirm`.
        #[serde(default)]
        nodes: FirewallPolicy, otherwise "no filtering";
        /// How long a change of node rules stays in force without confirmation.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        confirm_within: Option<crate::TimeSpan>, otherwise "60s",
            where "5s to 1h" => |time| time.is_none_or(|time| (5_000..=3_600_000).contains(&time.as_ms()));
    }

    /// A named list of IPv4 and IPv6 addresses.
    #[derive(Default)]
    pub struct AddressSet {
        /// Addresses, subnets and ranges, for example `["192.0.2.0/24", "2001:db8::1"]`. An empty
        /// set matches nothing.
        #[serde(default)]
        addresses: Vec<AddressRange>, default "[]",
            where "at most 20000 entries" => |addresses| addresses.len() <= 20_000;
        /// Free-form notes.
        #[serde(default, skip_serializing_if = "String::is_empty")]
        comment: String, default "\"\"", where "at most 256 bytes" => |text| text.len() <= 256;
    }

    /// A named list of rules. A group cannot use another group.
    #[derive(Default)]
    pub struct RuleGroup {
        /// The rules, in the order in which they are matched.
        #[serde(default)]
        rules: Vec<FirewallRule>, default "[]",
            where "at most 1000 rules" => |rules| rules.len() <= 1000;
    }

    /// Firewall rules, and the actions for connections that no rule matches. Replies to accepted
    /// connections always pass, and so does a node's cluster traffic.
    #[derive(Default)]
    pub struct FirewallPolicy {
        /// The action for incoming connections that no rule matches.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        default_in: Option<FirewallAction>, otherwise "the cluster's default, or accept";
        /// The action for outgoing connections that no rule matches.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        default_out: Option<FirewallAction>, otherwise "the cluster's default, or accept";
        /// The rules, in the order in which they are matched.
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        rules: Vec<FirewallRule>, default "[]",
            where "at most 1000 rules" => |rules| rules.len() <= 1000;
    }

    /// The firewall of one VM. The file name is the VM's name. Changes apply at once.
    #[derive(Default)]
    pub struct VmFirewallDocument {
        /// The action for incoming connections that no rule matches.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        default_in: Option<FirewallAction>, otherwise "the cluster's default, or accept";
        /// The action for outgoing connections that no rule matches.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        default_out: Option<FirewallAction>, otherwise "the cluster's default, or accept";
        /// The rules, in the order in which they are matched. The cluster's rules come first.
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        rules: Vec<FirewallRule>, default "[]",
            where "at most 1000 rules" => |rules| rules.len() <= 1000;
    }
}

impl FirewallDocument {
    /// How long a change of node rules stays in force without confirmation.
    #[must_use]
    pub fn confirm_within_ms(&self) -> u64 {
        self.confirm_within.map_or(60_000, |time| time.as_ms())
    }
}

impl FirewallPolicy {
    /// The default that this policy itself sets for a direction.
    #[must_use]
    pub fn default_for(&self, direction: FirewallDirection) -> Option<FirewallAction> {
        match direction {
            FirewallDirection::In => self.default_in,
            FirewallDirection::Out => self.default_out,
        }
    }

    /// Whether it has an enabled rule, or a default other than accept.
    #[must_use]
    pub fn filters(&self) -> bool {
        let mut defaults = self.default_in.iter().chain(&self.default_out);
        defaults.any(|action| *action != FirewallAction::Accept)
            || self.rules.iter().any(|rule| !rule.disabled)
    }
}

impl VmFirewallDocument {
    /// Its rules and defaults.
    #[must_use]
    pub fn policy(&self) -> FirewallPolicy {
        let (default_in, default_out) = (self.default_in, self.default_out);
        FirewallPolicy { default_in, default_out, rules: self.rules.clone() }
    }
}

impl Document for FirewallDocument {
    fn check_whole(&self, faults: &mut Faults) {
        for (name, group) in &self.groups {
            faults.within("groups", |faults| {
                faults.within(name, |faults| rule::check(&group.rules, rule::Place::Group, faults));
            });
        }
        faults.within("vms", |faults| rule::check(&self.vms.rules, rule::Place::AllVms, faults));
        faults.within("nodes", |faults| rule::check(&self.nodes.rules, rule::Place::Node, faults));
    }
}

/// The document of one node.
impl Document for FirewallPolicy {
    fn check_whole(&self, faults: &mut Faults) {
        rule::check(&self.rules, rule::Place::Node, faults);
    }
}

impl Document for VmFirewallDocument {
    fn check_whole(&self, faults: &mut Faults) {
        rule::check(&self.rules, rule::Place::Vm, faults);
    }
}
