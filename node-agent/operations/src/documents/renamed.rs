//! HA's rules, the `nodes` of pools and the `uplinks` of networks follow a node to its new name.
//!
//! First they name it by both, then the node is renamed, then the old name goes: at no moment does a
//! strict rule forbid the node that it means.

use cluster::{Consistency, Txn};
use proto::record::NodeRecord;
use proto::{Name, NodeId, keys};
use toml_edit::{DocumentMut, Item, TableLike};
use tonic::Status;

pub use super::released::{drop_old, name_both};
use crate::failure::Failure;
use crate::peers::Peers;
use crate::store::Store;

/// Renames a member, in the membership, its record, the HA rules and the pools.
pub async fn rename_node(
    store: &Store,
    peers: &Peers,
    id: NodeId,
    name: &Name,
    author: &str,
) -> Result<(), Failure> {
    let old = peers.name_of(id).parse::<Name>().ok().filter(|old| old != name);
    // The rename is refused then: no rule is to name the other node.
    let old = old.filter(|_| peers.find(name.as_str()).is_none());
    if let Some(old) = &old {
        super::firewall::copy_node(store, old, name, author).await?;
        change(store, author, |nodes| add_new(nodes, old, name)).await?;
        rewrite(store, keys::STORAGE_DOCUMENT, author, |text| in_pools(text, old, name, true))
            .await?;
        let uplinks = |text: &str| in_uplinks(text, |nodes| add_new(nodes, old, name));
        rewrite(store, keys::NETWORKS_DOCUMENT, author, uplinks).await?;
        let devices = |text: &str| in_mappings(text, |nodes| add_new(nodes, old, name));
        rewrite(store, keys::MAPPINGS_DOCUMENT, author, devices).await?;
    }
    store.cluster().rename_node(id, name, author).await.map_err(Status::from)?;
    // The node does it too; one that is down does not.
    let renamed = |record: Option<NodeRecord>| {
        record.map(|record| NodeRecord { name: name.clone(), ..record })
    };
    store.update_node(id, renamed).await?;
    if let Some(old) = &old {
        super::firewall::remove_node(store, old.as_str(), author).await?;
        change(store, author, |nodes| remove_old(nodes, old, name)).await?;
        rewrite(store, keys::STORAGE_DOCUMENT, author, |text| in_pools(text, old, name, false))
            .await?;
        let uplinks = |text: &str| in_uplinks(text, |nodes| remove_old(nodes, old, name));
        rewrite(store, keys::NETWORKS_DOCUMENT, author, uplinks).await?;
        let devices = |text: &str| in_mappings(text, |nodes| remove_old(nodes, old, name));
        rewrite(store, keys::MAPPINGS_DOCUMENT, author, devices).await?;
    }
    Ok(())
}

pub(super) fn add_new(nodes: &mut dyn TableLike, old: &Name, new: &Name) -> bool {
    match nodes.get(old.as_str()).cloned() {
        Some(weight) if !nodes.contains_key(new.as_str()) => {
            nodes.insert(new.as_str(), weight);
            true
        }
        _ => false,
    }
}

pub(super) fn remove_old(nodes: &mut dyn TableLike, old: &Name, new: &Name) -> bool {
    nodes.contains_key(new.as_str()) && nodes.remove(old.as_str()).is_some()
}

pub(super) async fn change(
    store: &Store,
    author: &str,
    edit: impl Fn(&mut dyn TableLike) -> bool,
) -> Result<(), Failure> {
    rewrite(store, keys::RULES_DOCUMENT, author, move |text| edited(text, &edit)).await
}

/// Replaces a document's text, unless `edit` returns `None`.
pub(super) async fn rewrite(
    store: &Store,
    key: &str,
    author: &str,
    edit: impl Fn(&str) -> Option<String>,
) -> Result<(), Failure> {
    cluster::retry_cas!(Failure::contended(key), {
        let Some(file) = store.text(key, Consistency::Linearizable).await? else {
            return Ok(());
        };
        let Some(text) = edit(&file.value) else { return Ok(()) };
        let txn = Txn::new().if_revision(key, file.revision).put(key, text).by(author);
        let outcome = store.cluster().txn(txn).await?;
        if outcome.committed() {
            return Ok(());
        }
    })
}

/// The document with each rule's `nodes` edited; `None`: nothing changed, or it cannot be read.
fn edited(text: &str, edit: impl Fn(&mut dyn TableLike) -> bool) -> Option<String> {
    in_entries(text, ("rules", "nodes"), edit)
}

/// The same for each network's `uplinks`.
pub(super) fn in_uplinks(text: &str, edit: impl Fn(&mut dyn TableLike) -> bool) -> Option<String> {
    in_entries(text, ("networks", "uplinks"), edit)
}

/// The same for each mapping's `nodes`.
pub(super) fn in_mappings(text: &str, edit: impl Fn(&mut dyn TableLike) -> bool) -> Option<String> {
    in_entries(text, ("mappings", "nodes"), edit)
}

fn in_entries(
    text: &str,
    (section, key): (&str, &str),
    edit: impl Fn(&mut dyn TableLike) -> bool,
) -> Option<String> {
    let mut document: DocumentMut = text.parse().ok()?;
    let entries = document.get_mut(section).and_then(Item::as_table_like_mut)?;
    let mut changed = false;
    for (_, entry) in entries.iter_mut() {
        let nodes = entry.as_table_like_mut().and_then(|entry| entry.get_mut(key));
        if let Some(nodes) = nodes.and_then(Item::as_table_like_mut) {
            changed |= edit(nodes);
        }
    }
    changed.then(|| document.to_string())
}

/// `storage.toml` with `new` in each `nodes` that has `old`; `None`: nothing changed, or it cannot be read.
fn in_pools(text: &str, old: &Name, new: &Name, keep_old: bool) -> Option<String> {
    let mut document: DocumentMut = text.parse().ok()?;
    let pools = document.get_mut("pools").and_then(Item::as_table_like_mut)?;
    let mut changed = false;
    for (_, pool) in pools.iter_mut() {
        let nodes = pool.as_table_like_mut().and_then(|pool| pool.get_mut("nodes"));
        let Some(nodes) = nodes.and_then(Item::as_array_mut) else { continue };
        let [has_old, has_new] =
            [old, new].map(|name| nodes.iter().any(|node| node.as_str() == Some(name.as_str())));
        if has_old && !has_new {
            nodes.push(new.as_str());
            changed = true;
        }
        if has_old && !keep_old {
            nodes.retain(|node| node.as_str() != Some(old.as_str()));
            nodes.fmt();
            changed = true;
        }
    }
    changed.then(|| document.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pool_names_both_and_then_the_new_one() {
        let [old, new] = ["n1", "east"].map(|name| name.parse::<Name>().unwrap());
        let text =
            "[pools.a] # ours\nnodes = [\"n1\", \"n2\"]\n[pools.b]\nnodes = [\"n2\", \"n3\"]\n";
        let both = in_pools(text, &old, &new, true).unwrap();
        assert_eq!(both, text.replace("\"n1\", \"n2\"", "\"n1\", \"n2\", \"east\""));
        let renamed = in_pools(&both, &old, &new, false).unwrap();
        assert_eq!(renamed, text.replace("\"n1\", \"n2\"", "\"n2\", \"east\""));
        assert_eq!(in_pools(&renamed, &old, &new, false), None);
    }

    #[test]
    fn a_rule_names_both_and_then_the_new_one() {
        let text = "# ours\n[rules.a]\nkind = \"node-affinity\" # why\nvms = [\"web\"]\n\
                    nodes = { n1 = 2, n2 = 1 }\n[rules.b]\nnodes.n1 = 7\n[rules.c]\nvms = []\n";
        let both = edited(text, |nodes| match nodes.get("n1").cloned() {
            Some(weight) => nodes.insert("east", weight).is_none(),
            None => false,
        });
        let both = both.unwrap();
        let parsed: toml::Table = toml::from_str(&both).unwrap();
        assert_eq!(parsed["rules"]["a"]["nodes"]["east"].as_integer(), Some(2));
        assert_eq!(parsed["rules"]["b"]["nodes"]["east"].as_integer(), Some(7));
        assert!(both.starts_with("# ours\n") && both.contains("# why"), "{both}");
        let new = edited(&both, |nodes| nodes.remove("n1").is_some()).unwrap();
        let parsed: toml::Table = toml::from_str(&new).unwrap();
        assert!(parsed["rules"]["a"]["nodes"].get("n1").is_none(), "{new}");
        assert_eq!(edited(&new, |nodes| nodes.remove("n1").is_some()), None);
        assert_eq!(edited("x = [", |_| true), None);
    }
}
