//! Each rule has a named counter. The name depends on the rule's content instead of its position, so
//! that a count stays with its rule when other rules are added or removed.

use std::collections::BTreeMap;

use proto_types::documents::{FirewallDocuments, FirewallRule, FirewallScope};

use crate::hash;

/// The names of the counters of a scope's rules, in the order of the rules.
#[must_use]
pub fn counter_names(documents: &FirewallDocuments, scope: &FirewallScope) -> Vec<String> {
    let mut seen: BTreeMap<u64, u32> = BTreeMap::new();
    let name = |rule: &FirewallRule| {
        let rule = FirewallRule { comment: String::new(), ..rule.clone() };
        let content = hash(format!("{scope} {rule:?}").as_bytes());
        let copies = seen.entry(content).or_default();
        *copies += 1;
        format!("rule_{content:016x}_{copies}")
    };
    documents.rules(scope).iter().map(name).collect()
}

pub(crate) fn declaration(name: &str, packets: u64, bytes: u64) -> String {
    format!("counter {name} {{ packets {packets} bytes {bytes}; }}\n")
}

/// The table with its counters starting at `counts`: packets and bytes, by name.
#[must_use]
pub fn with_counts(table: &str, counts: &BTreeMap<String, (u64, u64)>) -> String {
    let mut text = String::with_capacity(table.len());
    for line in table.split_inclusive('\n') {
        let name = line.strip_prefix("counter ").and_then(|rest| rest.split(' ').next());
        match name.and_then(|name| counts.get_key_value(name)) {
            Some((name, (packets, bytes))) => text += &declaration(name, *packets, *bytes),
            None => text += line,
        }
    }
    text
}
