//! Rules as nftables chains. NICs with the same rules share a chain, and rules with the same addresses
//! or ports share a set, so a table grows with the documents rather than with the number of NICs.

use std::collections::BTreeMap;
use std::fmt::Display;

use proto_types::documents::{
    FirewallAction, FirewallDirection, FirewallDocuments, FirewallProtocol, FirewallRule,
    FirewallScope,
};
use proto_types::{AddressRange, FirewallPeer, PortRange};

use crate::counter_names;
use crate::rules::{Peers, Subject};
use crate::table::Table;

/// Writes the chains for one version of the documents into a table.
#[derive(Debug)]
pub(crate) struct Chains<'a> {
    pub(crate) table: Table,
    documents: &'a FirewallDocuments,
    peers: &'a Peers,
    /// Begins each generated name.
    prefix: &'static str,
    /// The chain for a scope, a direction (true: in) and the indexes of the rules that apply.
    lists: BTreeMap<(FirewallScope, bool, Vec<usize>), String>,
    /// What matches some peers in one family (true: IPv6). `None`: they have no such address.
    addresses: BTreeMap<(Vec<FirewallPeer>, bool), Option<String>>,
    counters: BTreeMap<FirewallScope, Vec<String>>,
    /// The names of the chains and sets, by content.
    names: BTreeMap<Vec<String>, String>,
}

impl<'a> Chains<'a> {
    pub(crate) fn new(
        table: Table,
        documents: &'a FirewallDocuments,
        peers: &'a Peers,
        prefix: &'static str,
    ) -> Self {
        Self {
            table,
            documents,
            peers,
            prefix,
            lists: BTreeMap::new(),
            addresses: BTreeMap::new(),
            counters: BTreeMap::new(),
            names: BTreeMap::new(),
        }
    }

    /// The chain that decides a subject's packets: first `always_in` or `always_out`, which the caller
    /// writes, then the rules, then the default.
    pub(crate) fn policy(&mut self, subject: Subject<'_>, direction: FirewallDirection) -> String {
        let mut lines = vec![match direction {
            FirewallDirection::In => "jump always_in".to_owned(),
            FirewallDirection::Out => "jump always_out".to_owned(),
        }];
        for scope in subject.scopes() {
            lines.extend(self.jump(subject, scope, direction));
        }
        let fallback = subject.fallback(self.documents, direction);
        let action = fallback.map_or(FirewallAction::Accept, |(action, _)| action);
        lines.push(self.verdict(subject.effect(action, direction)));
        self.chain(lines)
    }

    /// The jump to a scope's rules, if any of them applies.
    fn jump(
        &mut self,
        subject: Subject<'_>,
        scope: FirewallScope,
        direction: FirewallDirection,
    ) -> Option<String> {
        let documents = self.documents;
        let indexes = subject.rules(documents, &scope, direction);
        if indexes.is_empty() {
            return None;
        }
        let key = (scope, direction == FirewallDirection::In, indexes);
        if let Some(name) = self.lists.get(&key) {
            return Some(format!("jump {name}"));
        }
        let (scope, _, indexes) = &key;
        let mut lines = Vec::new();
        for &index in indexes {
            let rule = &documents.rules(scope)[index];
            let verdict = match (&rule.group, rule.action) {
                (Some(group), _) if !matches!(scope, FirewallScope::Group(_)) => {
                    self.jump(subject, FirewallScope::Group(group.clone()), direction)
                }
                (None, Some(action)) => Some(self.verdict(subject.effect(action, direction))),
                _ => None,
            };
            let Some(verdict) = verdict else { continue };
            let counter = self.counter(scope, index);
            for conditions in self.conditions(subject, rule) {
                lines.push(format!("{conditions}counter name \"{counter}\" {verdict}"));
            }
        }
        let name = self.chain(lines);
        let jump = format!("jump {name}");
        self.lists.insert(key, name);
        Some(jump)
    }

    fn counter(&mut self, scope: &FirewallScope, index: usize) -> String {
        let documents = self.documents;
        let names = self.counters.entry(scope.clone());
        let name = names.or_insert_with(|| counter_names(documents, scope))[index].clone();
        self.table.counter(&name);
        name
    }

    fn verdict(&mut self, action: FirewallAction) -> String {
        match action {
            FirewallAction::Accept => "accept".to_owned(),
            FirewallAction::Drop => "drop".to_owned(),
            FirewallAction::Reject => {
                let lines = [
                    "meta l4proto 6 reject with tcp reset",
                    "reject with icmpx type port-unreachable",
                    "drop",
                ];
                format!("goto {}", self.chain(lines.map(str::to_owned).into()))
            }
        }
    }

    /// The conditions of each nftables rule that a rule needs: at most one for each IP version. Every
    /// condition ends with a space.
    fn conditions(&mut self, subject: Subject<'_>, rule: &FirewallRule) -> Vec<String> {
        let ports = self.ports("sport", &rule.source_ports) + &self.ports("dport", &rule.ports);
        let transport = |ipv6: bool| match rule.protocol {
            Some(protocol) => format!("meta l4proto {} {ports}", protocol.number(ipv6)),
            None => String::new(),
        };
        if rule.peers().next().is_none() && rule.protocol != Some(FirewallProtocol::Icmp) {
            return vec![transport(false)];
        }
        let mut all = Vec::new();
        for (ipv6, family) in [(false, "ip"), (true, "ip6")] {
            let source = self.peers(&format!("{family} saddr"), &rule.source, ipv6);
            let destination = self.peers(&format!("{family} daddr"), &rule.destination, ipv6);
            if let Some((source, destination)) = source.zip(destination) {
                let version = match subject {
                    Subject::Nic(_) => format!("protocol {family}"),
                    Subject::Node(_) => format!("nfproto ipv{}", if ipv6 { 6 } else { 4 }),
                };
                all.push(format!("meta {version} {source}{destination}{}", transport(ipv6)));
            }
        }
        all
    }

    fn ports(&mut self, field: &str, ports: &[PortRange]) -> String {
        if ports.is_empty() {
            return String::new();
        }
        let ranges = merged(ports.iter().map(|it| (it.first(), it.last())).collect());
        let ranges = ranges.into_iter().filter_map(|(first, last)| PortRange::new(first, last));
        format!("th {field} {} ", self.value("inet_service", ranges))
    }

    /// `None` if no packet of this family can match.
    fn peers(&mut self, field: &str, peers: &[FirewallPeer], ipv6: bool) -> Option<String> {
        if peers.is_empty() {
            return Some(String::new());
        }
        let key = (peers.to_vec(), ipv6);
        if !self.addresses.contains_key(&key) {
            let all = self.peers.resolve(self.documents, peers).into_iter();
            let all = all.filter(|it| it.first().is_ipv6() == ipv6);
            let ranges = merged(all.map(|it| (it.first(), it.last())).collect());
            let kind = if ipv6 { "ipv6_addr" } else { "ipv4_addr" };
            let has_any = !ranges.is_empty();
            let ranges =
                ranges.into_iter().filter_map(|(first, last)| AddressRange::new(first, last));
            let value = has_any.then(|| self.value(kind, ranges));
            self.addresses.insert(key.clone(), value);
        }
        self.addresses[&key].as_ref().map(|value| format!("{field} {value} "))
    }

    /// A single range as itself, and several as a set.
    fn value<T: Display>(&mut self, kind: &str, ranges: impl Iterator<Item = T>) -> String {
        let ranges: Vec<String> = ranges.map(|range| range.to_string()).collect();
        if let [only] = ranges.as_slice() {
            return only.clone();
        }
        if let Some(name) = self.names.get(&ranges) {
            return format!("@{name}");
        }
        let name = format!("{}_set_{}", self.prefix, self.names.len());
        self.table.set(&format!("set {name}"), &format!("type {kind}; flags interval"), &ranges);
        let value = format!("@{name}");
        self.names.insert(ranges, name);
        value
    }

    fn chain(&mut self, lines: Vec<String>) -> String {
        if let Some(name) = self.names.get(&lines) {
            return name.clone();
        }
        let name = format!("{}_{}", self.prefix, self.names.len());
        self.table.chain(&name, &lines);
        self.names.insert(lines, name.clone());
        name
    }
}

/// Sorts ranges and joins those that overlap, because a set refuses them.
pub(crate) fn merged<T: Ord + Copy>(mut ranges: Vec<(T, T)>) -> Vec<(T, T)> {
    ranges.sort_unstable();
    let mut joined: Vec<(T, T)> = Vec::new();
    for (first, last) in ranges {
        match joined.last_mut() {
            Some((_, end)) if first <= *end => *end = last.max(*end),
            _ => joined.push((first, last)),
        }
    }
    joined
}
