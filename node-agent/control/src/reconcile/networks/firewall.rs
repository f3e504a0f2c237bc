//! Reads what the firewall's tables depend on from the node's own copy of the configuration.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{SystemTime, UNIX_EPOCH};

use cluster::Consistency;
use proto::keys;

use crate::network::firewall::{Documents, Stored};
use crate::node::Node;
use crate::storage::replicated::link;
use crate::store::firewall::FirewallState;

/// The keys whose changes can change what [`read`] returns.
pub(super) const PREFIXES: &[&str] =
    &[keys::FIREWALL, "status/firewall/", link::PREFIX, keys::NODE_DOCUMENTS];

/// Needs no quorum.
pub(super) async fn read(node: &Node) -> Result<Documents, String> {
    let state = node.store.shared_firewall(Consistency::Stale).await;
    let state = state.map_err(|error| format!("cannot read the firewall documents: {error}"))?;
    if *state == FirewallState::default() {
        return Ok(Documents::default());
    }
    let trial = state.trial.as_ref().map(|trial| {
        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        let left = node.store.trial_left(trial);
        // An end in the past stays the same, so that the table is not written again and again.
        let until_s = if left.is_zero() { 1 } else { (now + left).as_secs() + 1 };
        ::firewall::Trial { confirmed: trial.confirmed.clone(), until_s }
    });
    let links = node.cluster().range(link::PREFIX, "", 0, Consistency::Stale).await;
    let links = links.map_err(|error| format!("cannot read the replication links: {error}"))?;
    let replication_addresses: BTreeSet<_> =
        links.kvs.iter().flat_map(|kv| link::addresses_in(&kv.value)).collect();
    let nodes = node.store.node_documents(Consistency::Stale).await;
    let nodes = nodes.map_err(|error| format!("cannot read the node documents: {error}"))?;
    let stored: Arc<dyn Stored> = state;
    Ok(Documents {
        stored: Some(stored),
        trial,
        node: Some(node.name()),
        listen_ports: vec![node.config.listen.port(), node.config.enrol_listen.port()],
        replication_addresses,
        has_links: nodes.values().any(|it| !it.links.is_empty()),
    })
}
