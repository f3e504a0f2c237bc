//! Edits the lists of VM names in HA rules, backup jobs and `ha.after`. Comments stay.

use std::collections::BTreeSet;

use cluster::{Consistency, StoreError};
use proto::{Name, keys};
use toml_edit::{Array, DocumentMut, Item, Value};

use crate::store::Store;

/// The documents of the other VMs that start after one of these.
pub(super) async fn followers(
    store: &Store,
    vms: &BTreeSet<Name>,
) -> Result<Vec<String>, StoreError> {
    let found = store.with_specs(Consistency::Stale, |specs| {
        let others = specs.iter().filter(|(name, _)| !vms.contains(*name));
        let after = others.filter(|(_, spec)| spec.ha.after.iter().any(|it| vms.contains(it)));
        after.map(|(name, _)| keys::vm_document(name)).collect::<Vec<String>>()
    });
    found.await
}

/// The backup jobs without a free name in `exclude`; `None` if no job has it there.
pub(super) fn without_exclusion(text: &str, name: &Name) -> Option<String> {
    let mut document: DocumentMut = text.parse().ok()?;
    let (names, mut is_changed) = (BTreeSet::from([name.clone()]), false);
    for (_, job) in document.as_table_mut().get_mut("jobs")?.as_table_like_mut()?.iter_mut() {
        let list = job.as_table_like_mut().and_then(|job| job.get_mut("exclude"));
        is_changed |= list.and_then(Item::as_array_mut).is_some_and(|it| remove_from(it, &names));
    }
    is_changed.then(|| document.to_string())
}

/// A rule that is left with too few VMs is removed. `None`: nothing changed, or the text is not TOML.
pub(super) fn in_rules(text: &str, deleted: &BTreeSet<Name>) -> Option<String> {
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
pub(super) fn in_jobs(
    text: &str,
    deleted: &BTreeSet<Name>,
    effects: &mut Vec<String>,
) -> Option<String> {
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

pub(super) fn in_start_order(text: &str, deleted: &BTreeSet<Name>) -> Option<String> {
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

/// The rules, the backup jobs or another VM's document; `None` if it does not name the VM.
pub(super) fn with_reference(text: &str, old: &Name, new: &Name) -> Option<String> {
    let mut document: DocumentMut = text.parse().ok()?;
    let mut changed = start_order(&mut document).is_some_and(|after| in_list(after, old, new));
    if let Some(rules) = document.as_table_mut().get_mut("rules").and_then(Item::as_table_like_mut)
    {
        for (_, rule) in rules.iter_mut() {
            let vms = rule.as_table_like_mut().and_then(|rule| rule.get_mut("vms"));
            changed |= vms.and_then(Item::as_array_mut).is_some_and(|vms| in_list(vms, old, new));
        }
    }
    if let Some(jobs) = document.as_table_mut().get_mut("jobs").and_then(Item::as_table_like_mut) {
        for (_, job) in jobs.iter_mut() {
            for key in ["vms", "exclude"] {
                let vms = job.as_table_like_mut().and_then(|job| job.get_mut(key));
                changed |=
                    vms.and_then(Item::as_array_mut).is_some_and(|vms| in_list(vms, old, new));
            }
        }
    }
    changed.then(|| document.to_string())
}

pub(super) fn start_order(document: &mut DocumentMut) -> Option<&mut Array> {
    document.as_table_mut().get_mut("ha")?.as_table_like_mut()?.get_mut("after")?.as_array_mut()
}

fn in_list(names: &mut Array, old: &Name, new: &Name) -> bool {
    if !names.iter().any(|name| name.as_str() == Some(old.as_str())) {
        return false;
    }
    names.retain(|name| name.as_str() != Some(new.as_str()));
    for name in names.iter_mut().filter(|name| name.as_str() == Some(old.as_str())) {
        replace(name, new);
    }
    true
}

/// Keeps the comments and spaces around the value.
pub(super) fn replace(value: &mut Value, name: &Name) {
    let decor = value.decor().clone();
    *value = Value::from(name.as_str());
    *value.decor_mut() = decor;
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

    #[test]
    fn only_references_to_the_vm_are_rewritten() {
        let rewritten =
            |text: &str| with_reference(text, &"web".parse().unwrap(), &"shop".parse().unwrap());
        let rules = "[rules.web] # web\nvms = ['db', 'web']\nnodes = { web = 1 }\n";
        assert_eq!(rewritten(rules).unwrap(), rules.replace("'web'", "\"shop\""));
        assert_eq!(rewritten("[ha]\nafter = ['web']\n").unwrap(), "[ha]\nafter = [\"shop\"]\n");
        assert_eq!(rewritten("[ha]\nafter = ['web-2']\n"), None);
    }
}
