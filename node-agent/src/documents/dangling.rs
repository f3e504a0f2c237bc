//! Removes a deleted VM from the HA rules, the backup jobs, the port forwards and other VMs' `ha.after`,
//! in the transaction that deletes it. An export that named it would be refused, and a new VM of its name
//! would inherit its rules.
//! A removed node leaves the rules and the networks' `uplinks` after its removal.

use std::collections::BTreeSet;

use cluster::{Consistency, FileChange};
use ha_manager::ClusterState;
use proto::documents::{DocumentPath, RulesDocument};
use proto::{Name, Reason, keys};
use toml_edit::{Array, DocumentMut, Item};

use super::plan::{Plan, Present, extend};
use super::renamed::{in_mappings, in_uplinks, rewrite};
use crate::failure::Failure;
use crate::store::{RecordError, Store, lenient};

/// Adds the edits to the plan. A file that the commit writes itself stays as it is written.
pub(super) async fn remove(
    store: &Store,
    state: &ClusterState,
    present: &Present,
    changes: &[FileChange],
    plan: &mut Plan,
) -> Result<(), RecordError> {
    let deleted: BTreeSet<Name> = changes
        .iter()
        .filter(|change| change.content.is_none() && present.files.contains_key(&change.path))
        .filter_map(|change| match DocumentPath::of(&change.path) {
            Some(DocumentPath::Vm(name)) => Some(name),
            _ => None,
        })
        .collect();
    if deleted.is_empty() {
        return Ok(());
    }
    let mut paths = vec![keys::RULES_DOCUMENT.to_owned(), keys::NETWORKS_DOCUMENT.to_owned()];
    if !store.cluster().level().is_first_release() {
        paths.push(keys::BACKUPS_DOCUMENT.to_owned());
    }
    for (name, vm) in &state.vms {
        if vm.wishes.after.iter().any(|before| deleted.contains(before)) {
            paths.push(keys::vm_document(name));
        }
    }
    paths.retain(|path| changes.iter().all(|change| change.path != *path));
    for path in paths {
        let Some(file) = store.text(&path, Consistency::Stale).await? else { continue };
        let edited = match path.as_str() {
            keys::RULES_DOCUMENT => in_rules(&file.value, &deleted),
            keys::BACKUPS_DOCUMENT => in_jobs(&file.value, &deleted, &mut plan.effects),
            keys::NETWORKS_DOCUMENT => {
                super::overlays::forwards::without_vms(&file.value, &deleted)
            }
            _ => in_start_order(&file.value, &deleted),
        };
        let Some(text) = edited else { continue };
        plan.effects.push(format!("References to the deleted VMs are removed from {path}."));
        extend(plan, |txn| txn.if_revision(path.clone(), file.revision).put(path, text));
    }
    Ok(())
}

/// A rule that is left with too few VMs is removed. `None`: nothing changed, or the text is not TOML.
fn in_rules(text: &str, deleted: &BTreeSet<Name>) -> Option<String> {
    let mut document: DocumentMut = text.parse().ok()?;
    let rules = document.get_mut("rules")?.as_table_like_mut()?;
    let (mut is_changed, mut void) = (false, Vec::new());
    for (name, rule) in rules.iter_mut() {
        let Some(rule) = rule.as_table_like_mut() else { continue };
        let is_for_nodes = rule.get("kind").and_then(Item::as_str) == Some("node-affinity");
        let Some(vms) = rule.get_mut("vms").and_then(Item::as_array_mut) else { continue };
        if remove_from(vms, deleted) {
            is_changed = true;
            if vms.is_empty() || (vms.len() == 1 && !is_for_nodes) {
                void.push(name.get().to_owned());
            }
        }
    }
    for name in void {
        rules.remove(&name);
    }
    is_changed.then(|| document.to_string())
}

/// A job that is left with nothing to select is removed, because it would make the document invalid.
fn in_jobs(text: &str, deleted: &BTreeSet<Name>, effects: &mut Vec<String>) -> Option<String> {
    let mut document: DocumentMut = text.parse().ok()?;
    let jobs = document.get_mut("jobs")?.as_table_like_mut()?;
    let (mut is_changed, mut void) = (false, Vec::new());
    for (name, job) in jobs.iter_mut() {
        let Some(job) = job.as_table_like_mut() else { continue };
        for key in ["vms", "exclude"] {
            if let Some(vms) = job.get_mut(key).and_then(Item::as_array_mut) {
                is_changed |= remove_from(vms, deleted);
            }
        }
        let is_on = |key: &str| job.get(key).and_then(Item::as_bool) == Some(true);
        let has =
            |key: &str| job.get(key).and_then(Item::as_array).is_some_and(|it| !it.is_empty());
        if !(is_on("all") || is_on("configuration") || has("vms") || has("tags")) {
            void.push(name.get().to_owned());
        }
    }
    for name in void.into_iter().filter(|_| is_changed) {
        jobs.remove(&name);
        effects.push(format!("Backup job `{name}` is deleted, because it has no VM left."));
    }
    is_changed.then(|| document.to_string())
}

fn in_start_order(text: &str, deleted: &BTreeSet<Name>) -> Option<String> {
    let mut document: DocumentMut = text.parse().ok()?;
    let after = document.get_mut("ha")?.as_table_like_mut()?.get_mut("after")?.as_array_mut()?;
    remove_from(after, deleted).then(|| document.to_string())
}

/// Returns whether the list had any of them.
fn remove_from(list: &mut Array, deleted: &BTreeSet<Name>) -> bool {
    let count = list.len();
    list.retain(|item| {
        let name = item.as_str().and_then(|name| name.parse::<Name>().ok());
        !name.is_some_and(|name| deleted.contains(&name))
    });
    list.len() < count
}

/// Refuses to remove the only node of a strict rule: without the rule, its VMs could run anywhere.
pub(crate) async fn check_node(store: &Store, node: &str) -> Result<(), Failure> {
    let Some(file) = store.text(keys::RULES_DOCUMENT, Consistency::Stale).await? else {
        return Ok(());
    };
    for (name, rule) in lenient::by_entry::<RulesDocument>(&file.value).value.rules {
        if rule.strict && rule.nodes.keys().map(Name::as_str).eq([node]) {
            let cause = format!("`{node}` is the only node of the strict HA rule `{name}`");
            let remedy =
                "give the rule another node, or delete it (see `clusterctl ha rules --help`)";
            return Err(Failure::new(Reason::RuleConflict, cause).with_remedy(remedy));
        }
    }
    Ok(())
}

/// Removes the references to a node that has left the cluster.
pub(crate) async fn remove_node(store: &Store, node: &str, author: &str) -> Result<(), Failure> {
    super::firewall::remove_node(store, node, author).await?;
    rewrite(store, keys::RULES_DOCUMENT, author, |text| without_node(text, node)).await?;
    let devices = |text: &str| in_mappings(text, |nodes| nodes.remove(node).is_some());
    rewrite(store, keys::MAPPINGS_DOCUMENT, author, devices).await?;
    let uplinks = |text: &str| in_uplinks(text, |nodes| nodes.remove(node).is_some());
    rewrite(store, keys::NETWORKS_DOCUMENT, author, uplinks).await
}

/// A rule that has no other node is removed, unless it is strict: then it stays as it is.
fn without_node(text: &str, node: &str) -> Option<String> {
    let mut document: DocumentMut = text.parse().ok()?;
    let rules = document.get_mut("rules")?.as_table_like_mut()?;
    let (mut is_changed, mut void) = (false, Vec::new());
    for (name, rule) in rules.iter_mut() {
        let Some(rule) = rule.as_table_like_mut() else { continue };
        let is_strict = rule.get("strict").and_then(Item::as_bool) == Some(true);
        let Some(nodes) = rule.get_mut("nodes").and_then(Item::as_table_like_mut) else { continue };
        if (nodes.len() > 1 || !is_strict) && nodes.remove(node).is_some() {
            is_changed = true;
            if nodes.is_empty() {
                void.push(name.get().to_owned());
            }
        }
    }
    for name in void {
        rules.remove(&name);
    }
    is_changed.then(|| document.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_rule_loses_the_vm_and_goes_when_too_few_remain() {
        let deleted = BTreeSet::from(["db".parse().unwrap()]);
        let kept = "# ours\n[rules.three]\nkind = 'affinity'\nvms = ['a', 'b', 'db']\n\
                    [rules.pinned]\nkind = 'node-affinity'\nvms = ['a', 'db']\nnodes.n1 = 1\n";
        let void = "[rules.pair]\nkind = 'anti-affinity'\nvms = ['db', 'c']\n\
                    [rules.alone]\nkind = 'node-affinity'\nvms = ['db']\nnodes.n1 = 1\n";
        let edited = in_rules(&format!("{kept}{void}"), &deleted).unwrap();
        assert_eq!(edited, kept.replace(", 'db'", ""));
        assert_eq!(in_rules(&edited, &deleted), None);
    }
}
