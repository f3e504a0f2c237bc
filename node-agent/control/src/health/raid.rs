//! Watches the redundancy of this machine's md arrays, and of the zpools of its `zfs` pools.
//!
//! Apart from the SMART loop, where a dying disk can hold each command until its time limit.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use cluster::Consistency;
use proto::documents::StorageDocument;
use proto::keys;

use crate::host::disks::md::{self, Array};
use crate::node::Node;
use crate::storage::zfs;

const POLL_EVERY: Duration = Duration::from_secs(10);

/// The state of each zpool that is not `ONLINE`, by its name.
type Faults = BTreeMap<String, String>;

/// Returns only if this agent does not scan disks.
pub async fn follow(node: Arc<Node>) {
    let mut faults = Faults::new();
    while node.config.scans_disks() {
        if let Some(states) = zpool_states(&node).await {
            faults = next_faults(&faults, states);
        }
        let lines = warnings(node.name().as_str(), &md::arrays(), &faults);
        let before = node.health.raid_warnings.send_replace(lines.clone());
        for line in lines.iter().filter(|line| !before.contains(*line)) {
            tracing::warn!("{line}");
        }
        tokio::time::sleep(POLL_EVERY).await;
    }
}

/// Each zpool with its state, if that can be read.
async fn zpool_states(node: &Node) -> Option<Vec<(String, Option<String>)>> {
    let read = node.store.entries::<StorageDocument>(keys::STORAGE_DOCUMENT, Consistency::Stale);
    let pools = read.await.ok()?.value.pools;
    let name = node.name();
    let zpools: BTreeSet<String> = pools
        .values()
        .filter(|pool| !node.config.node.witness && pool.includes(&name))
        .filter_map(|pool| pool.dataset.as_deref())
        .map(|dataset| zfs::zpool_of(dataset).to_owned())
        .collect();
    let with_state = |zpool: String| {
        let state = zfs::health(&zpool).ok();
        (zpool, state)
    };
    tokio::task::spawn_blocking(move || zpools.into_iter().map(with_state).collect()).await.ok()
}

/// A zpool whose state is unknown keeps its fault, so that no repair is notified.
fn next_faults(before: &Faults, states: Vec<(String, Option<String>)>) -> Faults {
    let fault = |(zpool, state): (String, Option<String>)| {
        let state = match state.as_deref() {
            Some("ONLINE") => return None,
            None | Some("TRANSITIONING") => before.get(&zpool)?.clone(),
            Some(other) => other.to_lowercase(),
        };
        Some((zpool, state))
    };
    states.into_iter().filter_map(fault).collect()
}

/// Each new text is notified, so a line does not change when a rebuild begins.
fn warnings(node: &str, arrays: &[Array], faults: &Faults) -> Vec<String> {
    let arrays = arrays.iter().filter(|array| array.missing > 0).map(|Array { name, .. }| {
        format!(
            "RAID array {name} of node {node} is degraded: see `mdadm --detail /dev/{name}`, \
             and replace the failed disk"
        )
    });
    let zpools = faults.iter().map(|(name, state)| {
        format!(
            "zpool `{name}` of node {node} is {state}: see `zpool status {name}`, \
             and replace the failed disk"
        )
    });
    arrays.chain(zpools).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_degraded_array_has_one_line_until_it_is_rebuilt() {
        let lines = |missing, is_rebuilding| {
            let array = Array { name: "md127".to_owned(), missing, is_rebuilding };
            warnings("n1", &[array], &Faults::new())
        };
        assert!(lines(1, false)[0].starts_with("RAID array md127 of node n1 is degraded"));
        assert_eq!(lines(1, true), lines(1, false));
        assert!(lines(0, false).is_empty());
    }

    #[test]
    fn a_zpool_keeps_its_fault_until_it_is_online_or_unused() {
        let mut faults = Faults::new();
        for (state, expected) in [
            (None, None),
            (Some("DEGRADED"), Some("degraded")),
            (Some("TRANSITIONING"), Some("degraded")),
            (None, Some("degraded")),
            (Some("ONLINE"), None),
            (Some("SUSPENDED"), Some("suspended")),
        ] {
            faults = next_faults(&faults, vec![("tank".to_owned(), state.map(str::to_owned))]);
            assert_eq!(faults.get("tank").map(String::as_str), expected, "{state:?}");
        }
        assert!(warnings("n1", &[], &faults)[0].contains("`tank` of node n1 is suspended"));
        assert!(next_faults(&faults, Vec::new()).is_empty());
    }
}
