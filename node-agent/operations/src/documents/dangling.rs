//! Removes a node that leaves the cluster from the HA rules, the mappings and the networks' `uplinks`.

use cluster::Consistency;
use proto::documents::RulesDocument;
use proto::{Name, Reason, keys};
use toml_edit::{DocumentMut, Item};

use super::renamed::{in_mappings, in_uplinks, rewrite};
use crate::failure::Failure;
use crate::store::{Store, lenient};

/// Refuses to remove the only node of a strict rule: without the rule, its VMs could run anywhere.
pub async fn check_node(store: &Store, node: &str) -> Result<(), Failure> {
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
pub async fn remove_node(store: &Store, node: &str, author: &str) -> Result<(), Failure> {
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
