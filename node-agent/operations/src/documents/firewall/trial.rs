//! Node rules are on trial until they are confirmed.
//!
//! The transaction that changes them also records the last confirmed documents. Each node's kernel
//! returns to the confirmed rules by itself when the time is over, and then any node restores the
//! documents. A rollback restores only what node rules use, so changes of VM rules stay.

use std::time::Duration;

use cluster::{Consistency, Txn};
use proto::documents::{DocumentPath, FirewallDocument, FirewallDocuments};
use proto::record::FirewallTrial;
use proto::{FirewallPeer, Reason, Revision, keys};

use super::{TRIES, busy, marked, text};
use crate::documents::plan::{Plan, extend};
use crate::failure::Failure;
use crate::store::firewall::Trial;
use crate::store::{Store, json};

const TICK: Duration = Duration::from_secs(1);

/// The rules of nodes, with the groups and sets that they use.
pub(super) fn node_part(all: &FirewallDocuments) -> FirewallDocuments {
    let mut part = FirewallDocuments { nodes: all.nodes.clone(), ..FirewallDocuments::default() };
    part.nodes.retain(|_, policy| *policy != proto::documents::FirewallPolicy::default());
    part.cluster.nodes = all.cluster.nodes.clone();
    let policies = all.nodes.values().chain([&all.cluster.nodes]);
    let mut rules: Vec<_> = policies.flat_map(|policy| &policy.rules).collect();
    while let Some(rule) = rules.pop() {
        if let Some(name) = &rule.group
            && let Some(group) = all.cluster.groups.get(name)
            && part.cluster.groups.insert(name.clone(), group.clone()).is_none()
        {
            rules.extend(&group.rules);
        }
        for peer in rule.peers() {
            if let FirewallPeer::Set(name) = peer
                && let Some(set) = all.cluster.sets.get(name)
            {
                part.cluster.sets.entry(name.clone()).or_insert_with(|| set.clone());
            }
        }
    }
    part
}

/// Whether any node has other rules.
pub(super) fn differ(old: &FirewallDocuments, new: &FirewallDocuments) -> bool {
    node_part(old) != node_part(new)
}

/// Starts or restarts the trial. Rules that cannot lock anybody out end it instead.
pub(super) fn begin(
    plan: &mut Plan,
    mut record: FirewallTrial,
    confirmed: &FirewallDocuments,
    after: &FirewallDocuments,
) {
    let filters = after.cluster.nodes.filters() || after.nodes.values().any(|it| it.filters());
    if !filters || !differ(confirmed, after) {
        extend(plan, |txn| txn.delete(keys::FIREWALL_TRIAL));
        return;
    }
    record.timeout_ms = after.cluster.confirm_within_ms();
    plan.effects.push(format!(
        "The node firewall rules are rolled back in {} s unless you run `clusterctl firewall \
         confirm`.",
        record.timeout_ms / 1000
    ));
    extend(plan, |txn| txn.put(keys::FIREWALL_TRIAL, json(&record)));
}

/// How a trial ends.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Verdict {
    Confirm,
    Rollback,
}

/// Ends the trial, if it is the `expected` one. Returns the revision of the change.
pub async fn end(
    store: &Store,
    verdict: Verdict,
    expected: Option<Revision>,
    author: &str,
) -> Result<Revision, Failure> {
    cluster::retry_cas!(TRIES, busy(keys::FIREWALL_DOCUMENT), {
        let state = store.shared_firewall(Consistency::Linearizable).await?;
        let is_open =
            |trial: &&Trial| verdict == Verdict::Rollback || !store.trial_left(trial).is_zero();
        let Some(trial) = state.trial.as_ref().filter(is_open) else {
            let cause = "no node firewall rules await confirmation";
            return Err(Failure::new(Reason::NothingToConfirm, cause).with_remedy(
                "they were confirmed or rolled back; see `clusterctl firewall show --all-nodes`",
            ));
        };
        if expected.is_some_and(|expected| expected != trial.revision) {
            let cause = "the node firewall rules have changed again";
            return Err(Failure::new(Reason::RevisionMismatch, cause)
                .with_remedy("see `clusterctl firewall status`"));
        }
        let txn = Txn::new().by(author).if_revision(keys::FIREWALL_TRIAL, trial.revision);
        let mut txn = marked(txn.delete(keys::FIREWALL_TRIAL));
        if verdict == Verdict::Rollback {
            txn = restoring(store, txn, trial).await?;
        }
        let outcome = store.cluster().txn(txn).await?;
        if outcome.committed() {
            return Ok(outcome.revision());
        }
    })
}

async fn restoring(store: &Store, mut txn: Txn, trial: &Trial) -> Result<Txn, Failure> {
    let record = store.firewall_trial().await?.map(|record| record.value).unwrap_or_default();
    let members = store.cluster().members();
    for (path, confirmed) in record.confirmed {
        let file = store.text(&path, Consistency::Stale).await?;
        txn = txn.if_revision(path.clone(), file.as_ref().map_or(Revision(0), |it| it.revision));
        let current = file.map(|file| file.value);
        let restored = match DocumentPath::of(&path) {
            Some(DocumentPath::Firewall) => {
                restored_cluster(current.as_deref(), confirmed, &trial.confirmed)?
            }
            Some(DocumentPath::NodeFirewall(node)) => {
                confirmed.filter(|_| members.iter().any(|member| member.name == node.as_str()))
            }
            _ => continue,
        };
        if restored != current {
            txn = match restored {
                Some(text) => txn.put(path, text),
                None => txn.delete(path),
            };
        }
    }
    Ok(txn)
}

/// The cluster's document with the confirmed node rules. `None`: it is deleted.
fn restored_cluster(
    current: Option<&str>,
    confirmed_text: Option<String>,
    confirmed: &FirewallDocuments,
) -> Result<Option<String>, Failure> {
    let part = node_part(confirmed).cluster;
    let restore = |document: &mut FirewallDocument| -> Result<bool, Failure> {
        document.nodes = part.nodes.clone();
        document.groups.extend(part.groups.clone());
        document.sets.extend(part.sets.clone());
        Ok(*document == confirmed.cluster)
    };
    let (text, is_as_before) =
        text::changed(keys::FIREWALL_DOCUMENT, current.unwrap_or_default(), &restore)?;
    Ok(if is_as_before { confirmed_text } else { Some(text) })
}

/// Rolls back each trial whose time is over. Never returns.
pub async fn roll_back_expired(store: Store) {
    let mut reported = None;
    loop {
        tokio::time::sleep(TICK).await;
        if !matches!(store.firewall_trial().await, Ok(Some(_))) {
            continue;
        }
        let Ok(state) = store.shared_firewall(Consistency::Stale).await else { continue };
        let Some(trial) = state.trial.as_ref().filter(|it| store.trial_left(it).is_zero()) else {
            continue;
        };
        match end(&store, Verdict::Rollback, Some(trial.revision), "firewall rollback").await {
            Ok(_) => tracing::warn!("node firewall rules were not confirmed, and are rolled back"),
            // Another node was faster, or the rules have changed again.
            Err(failure)
                if matches!(
                    failure.reason(),
                    Reason::NothingToConfirm | Reason::RevisionMismatch
                ) => {}
            Err(failure) => {
                if reported.replace(trial.revision) != Some(trial.revision) {
                    tracing::warn!(
                        "cannot restore the confirmed firewall documents yet: {failure}"
                    );
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const CLUSTER: &str = "# ours\nsets.office.addresses = ['192.0.2.1']\nsets.other.addresses = []\n\
        [[groups.ssh.rules]]\naction = 'accept'\nsource = ['set:office']\n\
        [[nodes.rules]]\ngroup = 'ssh'\n";

    fn documents(cluster: &str) -> FirewallDocuments {
        let mut documents = FirewallDocuments::default();
        documents.set(keys::FIREWALL_DOCUMENT, Some(cluster.as_bytes()));
        assert!(documents.unreadable.is_empty(), "{:?}", documents.unreadable);
        documents
    }

    #[test]
    fn only_what_node_rules_use_needs_confirmation() {
        let needs = |text: String| differ(&documents(CLUSTER), &documents(&text));
        assert!(needs(CLUSTER.replace("192.0.2.1", "192.0.2.2")));
        assert!(needs(CLUSTER.replace("accept", "drop")));
        assert!(!needs(CLUSTER.replace("[]", "['::1']")));
        assert!(!needs(format!("{CLUSTER}[vms]\ndefault_in = 'drop'\n")));
    }

    #[test]
    fn a_rollback_keeps_the_changes_for_vms() {
        let restored = |current: &str| {
            restored_cluster(Some(current), Some(CLUSTER.to_owned()), &documents(CLUSTER))
                .unwrap()
                .unwrap()
        };
        let locked = format!("{}[nodes]\ndefault_in = 'drop'\n", CLUSTER.replace(".1'", ".2'"));
        assert_eq!(restored(&locked), CLUSTER);
        let vms = "[[groups.new.rules]]\naction = 'drop'\n[[vms.rules]]\ngroup = 'new'\n";
        let text = restored(&format!("{locked}{vms}"));
        assert_eq!(documents(&text), documents(&format!("{CLUSTER}{vms}")));
        assert!(text.starts_with("# ours\n"), "{text}");
    }
}
