//! Lists rules with their counters.

use std::collections::{BTreeMap, BTreeSet};

use cluster::Consistency;
use proto::documents::{FirewallDocuments, FirewallPolicy, FirewallScope, Role};
use proto::record::Placement;
use proto::{FirewallPeer, Name, NodeId, keys, v1};

use super::messages::{action_word, rule_message, texts};
use super::{Firewalls, reports};
use crate::access::Caller;
use crate::failure::Failure;

fn policy(documents: &FirewallDocuments, scope: &FirewallScope) -> FirewallPolicy {
    match scope {
        FirewallScope::Vms => documents.cluster.vms.clone(),
        FirewallScope::Nodes => documents.cluster.nodes.clone(),
        FirewallScope::Node(node) => documents.nodes.get(node).cloned().unwrap_or_default(),
        FirewallScope::Vm(vm) => documents.vms.get(vm).map(|it| it.policy()).unwrap_or_default(),
        FirewallScope::Group(_) => {
            FirewallPolicy { rules: documents.rules(scope).to_vec(), ..FirewallPolicy::default() }
        }
    }
}

/// What a request selects.
struct Selection {
    scopes: Vec<FirewallScope>,
    /// Only the rules for a VM with these tags.
    tags: Option<Vec<String>>,
    /// Only this node has counters.
    node: Option<NodeId>,
}

async fn select(
    firewalls: &Firewalls,
    documents: &FirewallDocuments,
    scope: FirewallScope,
) -> Result<Selection, Failure> {
    let store = &firewalls.store;
    let (first, tags, node) = match &scope {
        FirewallScope::Vm(vm) => {
            let tags = store.with_specs(Consistency::Stale, |specs| {
                specs.get(vm).map(|spec| spec.tags.clone()).unwrap_or_default()
            });
            let tags = tags.await?;
            let key = keys::placement(vm);
            let placement = store.record::<Placement>(&key, Consistency::Stale).await?;
            (Some(FirewallScope::Vms), Some(tags), placement.map(|it| it.value.owner))
        }
        FirewallScope::Node(node) => {
            (Some(FirewallScope::Nodes), None, Some(firewalls.member(node.as_str())?))
        }
        FirewallScope::Group(name) if !documents.cluster.groups.contains_key(name) => {
            return Err(super::change::missing("firewall group", name));
        }
        FirewallScope::Vms | FirewallScope::Nodes | FirewallScope::Group(_) => (None, None, None),
    };
    let mut scopes: Vec<FirewallScope> = first.into_iter().chain([scope]).collect();
    let mut groups = BTreeSet::new();
    for rule in scopes.iter().flat_map(|scope| documents.rules(scope)) {
        if tags.as_deref().is_none_or(|tags| rule.selects(tags)) {
            groups.extend(rule.group.clone());
        }
    }
    scopes.extend(groups.into_iter().map(FirewallScope::Group));
    Ok(Selection { scopes, tags, node })
}

pub async fn show(
    firewalls: &Firewalls,
    caller: &Caller,
    scope: &str,
) -> Result<v1::FirewallView, Failure> {
    let (store, is_all) = (&firewalls.store, scope.is_empty());
    let scope = firewalls.scope(caller, if is_all { "vms" } else { scope }, Role::Viewer).await?;
    let state = store.shared_firewall(store.freshest()).await?;
    let documents = &state.documents;
    let Selection { scopes, tags, node } = match is_all {
        true => Selection { scopes: documents.scopes(), tags: None, node: None },
        false => select(firewalls, documents, scope).await?,
    };
    let mut view = v1::FirewallView::default();
    let mut counters: BTreeMap<(String, u32), (u64, u64)> = BTreeMap::new();
    if scopes.iter().any(|scope| !documents.rules(scope).is_empty()) {
        for (name, report) in reports::gather(firewalls, caller, node, true).await {
            let report = match report {
                Ok(report) => report,
                Err(failure) => {
                    view.warnings.push(format!("the counters of {name} are missing: {failure}"));
                    continue;
                }
            };
            if !report.problem.is_empty() && !caller.is_limited() {
                view.warnings.push(format!("{name}: {}", report.problem));
            }
            for counter in report.counters {
                let sum = counters.entry((counter.scope, counter.position)).or_default();
                *sum = (sum.0.saturating_add(counter.packets), sum.1.saturating_add(counter.bytes));
            }
        }
    }
    let mut used: BTreeSet<Name> = BTreeSet::new();
    for scope in &scopes {
        let (policy, path) = (policy(documents, scope), scope.document().to_string());
        let (file, _) = store.cluster().get(&path, Consistency::Stale).await?;
        let mut list = v1::FirewallRuleList {
            scope: scope.to_string(),
            default_in: action_word(policy.default_in),
            default_out: action_word(policy.default_out),
            rules: Vec::new(),
            revision: file.map_or(0, |file| file.mod_revision.0),
        };
        for (position, rule) in (1u32..).zip(&policy.rules) {
            if tags.as_deref().is_some_and(|tags| !rule.selects(tags)) {
                continue;
            }
            for peer in rule.peers() {
                if let FirewallPeer::Set(name) = peer {
                    used.insert(name.clone());
                }
            }
            let counted = counters.get(&(list.scope.clone(), position));
            let (packets, bytes) = counted.copied().unwrap_or_default();
            let rule = Some(rule_message(rule));
            list.rules.push(v1::CountedFirewallRule { position, rule, packets, bytes });
        }
        view.lists.push(list);
    }
    for (name, set) in &documents.cluster.sets {
        if is_all || used.contains(name) {
            let (addresses, comment) = (texts(&set.addresses), set.comment.clone());
            view.sets.push(v1::FirewallSet { name: name.to_string(), addresses, comment });
        }
    }
    if !caller.is_limited() {
        view.pending = firewalls.pending(&state);
        view.warnings.extend(reports::ignored_files(documents));
    }
    Ok(view)
}
