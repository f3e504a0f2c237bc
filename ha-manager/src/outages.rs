//! Tracks which nodes have lost which storage pools, and since when.
//!
//! After a storage server restarts, its clients recover one by one: each waits out its own
//! reconnect and retry backoff. A node that is merely the last to recover must keep its VMs.

use std::collections::BTreeMap;

use proto_types::{Name, NodeId};

use crate::state::Outages;

/// Outages of one pool that began this close together are taken to have the same cause.
const SAME_CAUSE_MS: u64 = 30_000;
/// Extra time for the other nodes once the first has recovered. An NFS 4 client with default
/// options takes up to about a minute to reconnect, then up to 15 s to retry after the grace period.
const RECOVERY_SPREAD_MS: u64 = 90_000;

/// Records that `node` now reports exactly the pools `lost`.
///
/// When it regains a pool that other nodes lost together with it, the start of their outages is
/// moved into the future, once, which delays the evacuation of their VMs.
pub fn note_lost_pools(
    outages: &mut BTreeMap<NodeId, Outages>,
    node: NodeId,
    lost: impl IntoIterator<Item = Name>,
    now_ms: u64,
) {
    let mut regained = outages.remove(&node).unwrap_or_default();
    let with_start = |pool: Name| {
        let since_ms = regained.remove(&pool).unwrap_or(now_ms);
        (pool, since_ms)
    };
    let still_lost: Outages = lost.into_iter().map(with_start).collect();
    for (pool, began_ms) in regained {
        for since_ms in outages.values_mut().filter_map(|other| other.get_mut(&pool)) {
            if *since_ms <= now_ms && since_ms.abs_diff(began_ms) <= SAME_CAUSE_MS {
                *since_ms = now_ms.saturating_add(RECOVERY_SPREAD_MS);
            }
        }
    }
    if !still_lost.is_empty() {
        outages.insert(node, still_lost);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_outages_with_the_same_cause_are_postponed_and_only_once() {
        let pool: Name = "shared".parse().unwrap();
        let mut outages = BTreeMap::new();
        let mut note = |node, lost: bool, now_ms| {
            note_lost_pools(&mut outages, NodeId(node), lost.then(|| pool.clone()), now_ms);
            outages.iter().map(|(node, lost)| (node.0, lost[&pool])).collect::<Vec<_>>()
        };
        note(1, true, 0);
        note(2, true, 100_000);
        note(3, true, 105_000);
        note(4, true, 105_000);
        assert_eq!(note(3, true, 150_000), [(1, 0), (2, 100_000), (3, 105_000), (4, 105_000)]);
        assert_eq!(note(2, false, 200_000), [(1, 0), (3, 290_000), (4, 290_000)]);
        assert_eq!(note(3, false, 220_000), [(1, 0), (4, 290_000)]);
    }
}
