//! Whether rules can hold together: asked when a rule is written, so that the answer names the
//! rules, not a VM that stays down one night.

use std::collections::{BTreeMap, BTreeSet};

use proto_types::Name;

use super::{Kind, Rule, Rules, WEIGHT_MAX};

/// Why rules are refused. `rule` and `other` are their names; of one without, its number from 1.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Conflict {
    /// A rule about nothing.
    #[error("rule {rule}: it names no VMs")]
    NoResources {
        /// Which.
        rule: String,
    },
    /// A set of one.
    #[error("rule {rule}: {kind} needs two VMs or more, not `{only}` alone")]
    Alone {
        /// Which.
        rule: String,
        /// Its kind.
        kind: &'static str,
        /// The one.
        only: Name,
    },
    /// The same twice in one rule.
    #[error("rule {rule}: VM `{resource}` is listed twice")]
    Twice {
        /// Which.
        rule: String,
        /// What.
        resource: Name,
    },
    /// No such VM.
    #[error("rule {rule}: there is no VM `{resource}`")]
    UnknownResource {
        /// Which.
        rule: String,
        /// What.
        resource: Name,
    },
    /// No such node, or one that is there to vote.
    #[error("rule {rule}: there is no node `{node}` that runs VMs")]
    UnknownNode {
        /// Which.
        rule: String,
        /// What.
        node: Name,
    },
    /// Node affinity to nothing.
    #[error("rule {rule}: node-affinity names no nodes")]
    NoNodes {
        /// Which.
        rule: String,
    },
    /// Nodes where they mean nothing.
    #[error("rule {rule}: `nodes` belongs to node-affinity, not to {kind}")]
    StrayNodes {
        /// Which.
        rule: String,
        /// Its kind.
        kind: &'static str,
    },
    /// Beyond [`WEIGHT_MAX`].
    #[error("rule {rule}: the weight of node `{node}` is {weight}; 0 to {WEIGHT_MAX} are allowed")]
    Weight {
        /// Which.
        rule: String,
        /// Whose.
        node: Name,
        /// The weight.
        weight: u32,
    },
    /// Two rules about the nodes of one VM.
    #[error(
        "rules {other} and {rule}: both set the node affinity of `{resource}`; merge them into one rule"
    )]
    TwoNodeAffinities {
        /// Which.
        rule: String,
        /// The other one.
        other: String,
        /// Of what.
        resource: Name,
    },
    /// Together and apart.
    #[error(
        "rule {rule}: `{first}` and `{second}` must be apart, but strict affinity (rule {other}) keeps them together"
    )]
    TogetherAndApart {
        /// The one of anti-affinity.
        rule: String,
        /// One of affinity.
        other: String,
        /// One.
        first: Name,
        /// The other.
        second: Name,
    },
    /// VMs that belong together, on different nodes.
    #[error(
        "rules {other} and {rule}: `{first}` and `{second}` must be together, but no node is allowed for both"
    )]
    NoNodeForAll {
        /// Which.
        rule: String,
        /// The other one.
        other: String,
        /// One.
        first: Name,
        /// The other.
        second: Name,
    },
    /// More VMs apart than nodes.
    #[error(
        "rule {rule}: {members} VMs must be apart from each other, but they may run on {nodes} nodes only ({allowed})"
    )]
    TooFewNodes {
        /// Which.
        rule: String,
        /// How many must be apart.
        members: usize,
        /// On how many nodes.
        nodes: usize,
        /// Which nodes.
        allowed: String,
    },
}

impl Conflict {
    /// The rule that is refused, by its name or number.
    #[must_use]
    pub fn rule(&self) -> &str {
        match self {
            Self::NoResources { rule }
            | Self::Alone { rule, .. }
            | Self::Twice { rule, .. }
            | Self::UnknownResource { rule, .. }
            | Self::UnknownNode { rule, .. }
            | Self::NoNodes { rule }
            | Self::StrayNodes { rule, .. }
            | Self::Weight { rule, .. }
            | Self::TwoNodeAffinities { rule, .. }
            | Self::TogetherAndApart { rule, .. }
            | Self::NoNodeForAll { rule, .. }
            | Self::TooFewNodes { rule, .. } => rule,
        }
    }
}

pub(super) fn check(
    rules: &Rules,
    vms: &BTreeSet<Name>,
    nodes: &BTreeSet<Name>,
) -> Result<(), Conflict> {
    let mut placed: BTreeMap<&Name, usize> = BTreeMap::new();
    for (index, rule) in rules.list().iter().enumerate() {
        check_alone(rule, || rules.label(index), vms, nodes)?;
        if rule.kind == Kind::NodeAffinity {
            for resource in &rule.resources {
                if let Some(other) = placed.insert(resource, index) {
                    let (rule, other) = (rules.label(index), rules.label(other));
                    let resource = resource.clone();
                    return Err(Conflict::TwoNodeAffinities { rule, other, resource });
                }
            }
        }
    }
    let allowed = Allowed { rules, nodes };
    allowed.check_bundles(&placed)?;
    for (index, rule) in rules.list().iter().enumerate() {
        if rule.kind == Kind::AntiAffinity && rule.strict {
            check_apart(rules, rule, index)?;
            allowed.check_room(rule, index)?;
        }
    }
    Ok(())
}

fn check_alone(
    rule: &Rule,
    label: impl Fn() -> String,
    vms: &BTreeSet<Name>,
    nodes: &BTreeSet<Name>,
) -> Result<(), Conflict> {
    let mut seen = BTreeSet::new();
    for resource in &rule.resources {
        if !vms.contains(resource) {
            return Err(Conflict::UnknownResource { rule: label(), resource: resource.clone() });
        }
        if !seen.insert(resource) {
            return Err(Conflict::Twice { rule: label(), resource: resource.clone() });
        }
    }
    let kind = rule.kind.word();
    match (rule.kind, rule.resources.as_slice()) {
        (_, []) => return Err(Conflict::NoResources { rule: label() }),
        (Kind::Affinity | Kind::AntiAffinity, [only]) => {
            return Err(Conflict::Alone { rule: label(), kind, only: only.clone() });
        }
        (Kind::Affinity | Kind::AntiAffinity, _) if !rule.nodes.is_empty() => {
            return Err(Conflict::StrayNodes { rule: label(), kind });
        }
        (Kind::NodeAffinity, _) if rule.nodes.is_empty() => {
            return Err(Conflict::NoNodes { rule: label() });
        }
        (Kind::NodeAffinity | Kind::Affinity | Kind::AntiAffinity, _) => {}
    }
    for (node, weight) in &rule.nodes {
        if !nodes.contains(node) {
            return Err(Conflict::UnknownNode { rule: label(), node: node.clone() });
        }
        if *weight > WEIGHT_MAX {
            return Err(Conflict::Weight { rule: label(), node: node.clone(), weight: *weight });
        }
    }
    Ok(())
}

/// No two of them may be of one bundle.
fn check_apart(rules: &Rules, rule: &Rule, index: usize) -> Result<(), Conflict> {
    for (at, first) in rule.resources.iter().enumerate() {
        let bundle = rules.bundle(first);
        if let Some(second) = rule.resources[..at].iter().find(|name| bundle.contains(name)) {
            let strict = |other: &Rule| other.kind == Kind::Affinity && other.strict;
            let other = rules.list().iter().position(|r| strict(r) && r.resources.contains(first));
            return Err(Conflict::TogetherAndApart {
                rule: rules.label(index),
                other: other.map(|other| rules.label(other)).unwrap_or_default(),
                first: second.clone(),
                second: first.clone(),
            });
        }
    }
    Ok(())
}

struct Allowed<'a> {
    rules: &'a Rules,
    nodes: &'a BTreeSet<Name>,
}

impl Allowed<'_> {
    /// Where strict rules let a VM and its bundle run.
    fn nodes(&self, vm: &Name) -> BTreeSet<Name> {
        let bundle = self.rules.bundle(vm);
        let members = if bundle.is_empty() { std::slice::from_ref(vm) } else { bundle };
        let mut allowed = self.nodes.clone();
        for member in members {
            if let Some(rule) = self.rules.node_affinity(member).filter(|rule| rule.strict) {
                allowed.retain(|node| rule.nodes.contains_key(node));
            }
        }
        allowed
    }

    fn check_bundles(&self, placed: &BTreeMap<&Name, usize>) -> Result<(), Conflict> {
        for bundle in &self.rules.bundles {
            let strict = |vm: &&Name| self.rules.node_affinity(vm).is_some_and(|rule| rule.strict);
            let bound: Vec<&Name> = bundle.iter().filter(strict).collect();
            let [first, .., last] = bound.as_slice() else { continue };
            if self.nodes(first).is_empty() {
                let label = |vm: &Name| placed.get(vm).map(|index| self.rules.label(*index));
                return Err(Conflict::NoNodeForAll {
                    rule: label(last).unwrap_or_default(),
                    other: label(first).unwrap_or_default(),
                    first: (*first).clone(),
                    second: (*last).clone(),
                });
            }
        }
        Ok(())
    }

    /// Each of the VMs needs a node of its own: a matching of VMs to nodes (Kuhn's algorithm).
    fn check_room(&self, rule: &Rule, index: usize) -> Result<(), Conflict> {
        let choices: Vec<BTreeSet<Name>> = rule.resources.iter().map(|vm| self.nodes(vm)).collect();
        let mut taken: BTreeMap<Name, usize> = BTreeMap::new();
        for vm in 0..choices.len() {
            let mut tried = BTreeSet::new();
            if !assign(vm, &choices, &mut taken, &mut tried) {
                // Those that compete for the nodes that were tried are too many for them.
                let members = choices.iter().filter(|nodes| nodes.is_subset(&tried)).count();
                let allowed: Vec<&str> = tried.iter().map(Name::as_str).collect();
                return Err(Conflict::TooFewNodes {
                    rule: self.rules.label(index),
                    members,
                    nodes: tried.len(),
                    allowed: allowed.join(", "),
                });
            }
        }
        Ok(())
    }
}

fn assign(
    vm: usize,
    choices: &[BTreeSet<Name>],
    taken: &mut BTreeMap<Name, usize>,
    tried: &mut BTreeSet<Name>,
) -> bool {
    let Some(nodes) = choices.get(vm) else { return false };
    for node in nodes {
        if !tried.insert(node.clone()) {
            continue;
        }
        let free = match taken.get(node).copied() {
            None => true,
            Some(other) => assign(other, choices, taken, tried),
        };
        if free {
            taken.insert(node.clone(), vm);
            return true;
        }
    }
    false
}

#[cfg(test)]
mod tests {
    use super::*;

    fn names(text: &str) -> BTreeSet<Name> {
        text.split_whitespace().map(|name| name.parse().unwrap()).collect()
    }

    /// `kind[!] a b c [@ node=weight …]`, `!` for strict; VMs a to f, nodes n1 to n3.
    fn rule(text: &str) -> Rule {
        let (head, nodes) = text.split_once('@').unwrap_or((text, ""));
        let mut words = head.split_whitespace();
        let kind = words.next().unwrap();
        let strict = kind.ends_with('!');
        let kind = match kind.trim_end_matches('!') {
            "nodes" => Kind::NodeAffinity,
            "together" => Kind::Affinity,
            "apart" => Kind::AntiAffinity,
            other => panic!("{other}"),
        };
        let nodes = nodes.split_whitespace().map(|node| {
            let (name, weight) = node.split_once('=').unwrap_or((node, "0"));
            (name.parse().unwrap(), weight.parse().unwrap())
        });
        let resources = words.map(|name| name.parse().unwrap()).collect();
        Rule { name: None, kind, resources, nodes: nodes.collect(), strict }
    }

    fn refused(rules: &[&str]) -> String {
        let list = rules.iter().map(|text| rule(text)).collect();
        Rules::new(list, &names("a b c d e f"), &names("n1 n2 n3"))
            .map_or_else(|conflict| conflict.to_string(), |_| "accepted".to_owned())
    }

    #[test]
    fn rules_that_can_hold_are_taken() {
        let cases: [&[&str]; 6] = [
            &[],
            &["nodes! a b @n1=2 n2=1", "apart! a b", "together! c d"],
            &["apart! a b c"],
            &["together a b", "apart! a b"],
            &["together! a b", "apart a b"],
            &["together! a b", "together! b c", "apart! a d e"],
        ];
        for rules in cases {
            assert_eq!(refused(rules), "accepted", "{rules:?}");
        }
    }

    #[test]
    fn a_rule_with_a_name_is_called_by_it() {
        let mut list = vec![rule("nodes! a @n1"), rule("nodes! b @n2"), rule("together! a b")];
        list[1].name = Some("b-at-home".parse().unwrap());
        let conflict = Rules::new(list, &names("a b"), &names("n1 n2")).unwrap_err();
        assert_eq!(conflict.rule(), "b-at-home");
        assert!(conflict.to_string().starts_with("rules 1 and b-at-home: "), "{conflict}");
    }

    #[test]
    fn rules_that_cannot_hold_are_refused_with_the_reason() {
        let cases: [(&[&str], &str); 14] = [
            (&["apart"], "rule 1: it names no VMs"),
            (&["apart! a"], "rule 1: anti-affinity needs two VMs or more, not `a` alone"),
            (&["apart a b a"], "rule 1: VM `a` is listed twice"),
            (&["apart a x"], "rule 1: there is no VM `x`"),
            (&["nodes a @n9"], "rule 1: there is no node `n9` that runs VMs"),
            (&["nodes a"], "rule 1: node-affinity names no nodes"),
            (&["apart a b @n1"], "rule 1: `nodes` belongs to node-affinity, not to anti-affinity"),
            (
                &["nodes a @n1=1001"],
                "rule 1: the weight of node `n1` is 1001; 0 to 1000 are allowed",
            ),
            (
                &["nodes a @n1", "nodes b a @n2"],
                "rules 1 and 2: both set the node affinity of `a`; merge them into one rule",
            ),
            (
                &["together! a b", "together! b c", "apart! a d c"],
                "rule 3: `a` and `c` must be apart, but strict affinity (rule 2) keeps them together",
            ),
            (
                &["together! a b", "nodes! a @n1", "nodes! b @n2"],
                "rules 2 and 3: `a` and `b` must be together, but no node is allowed for both",
            ),
            (
                &["apart! a b c d"],
                "rule 1: 4 VMs must be apart from each other, but they may run on 3 nodes only (n1, n2, n3)",
            ),
            (
                &["nodes! a b c @n1 n2", "apart! a b c"],
                "rule 2: 3 VMs must be apart from each other, but they may run on 2 nodes only (n1, n2)",
            ),
            // Through a bundle: c is tied to n1 by d, so a and c compete for it.
            (
                &["nodes! a d @n1", "together! c d", "apart! a b c"],
                "rule 3: 2 VMs must be apart from each other, but they may run on 1 nodes only (n1)",
            ),
        ];
        for (rules, expected) in cases {
            assert_eq!(refused(rules), expected, "{rules:?}");
        }
    }
}
